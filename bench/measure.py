"""Interleaved rounds: each side in turn runs the workload, and the operating system says what it cost."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from . import procfs, real
from .errors import LoadFailed
from .guard import Guard
from .pair import Pair
from .processes import Child
from .workloads import Load, Workload

_WARM_REQUESTS_PER_CALL = 20  # per call in flight: enough to open connections and fill memos
_WARM_S = 1.0
_FIRST_ANSWER_TIMEOUT_S = 30.0
_RATE_REACHED = 0.97  # a round also waits for its last answer


@dataclass(frozen=True, slots=True)
class Hop:
    """One proxy of the chain."""

    cpu_us_per_request: float
    rss_mb: float


@dataclass(frozen=True, slots=True)
class Sample:
    """One run of one workload through one side. A side without proxies has no hops."""

    load: Load
    hops: tuple[Hop, ...]

    @property
    def cpu_us_per_request(self) -> float:
        return sum(hop.cpu_us_per_request for hop in self.hops)

    def __str__(self) -> str:
        return (
            f"{self.cpu_us_per_request:6.1f} µs CPU/request, p50 {self.load.p50_ms:.2f} ms, "
            f"{self.load.rps:,.0f} requests/s"
        )


@dataclass(frozen=True, slots=True)
class Side:
    """A way from the callers to the backend."""

    name: str
    port: int
    proxies: tuple[Child, ...]  # those whose CPU time counts

    @classmethod
    def of(cls, name: str, pair: Pair) -> Side:
        return cls(name, pair.port, (pair.first, pair.second))


@dataclass(frozen=True, slots=True)
class Rounds:
    """How often and how long each side runs."""

    count: int
    seconds: float
    guard: Guard
    progress: Callable[[str], None]


def wait_for_answer(side: Side, like: Workload) -> None:
    """Returns once a call through `side` succeeded. Raises NotReady."""
    one = Workload("one call", protocol=like.protocol, alpn=like.alpn)

    def answers() -> bool:
        try:
            real.send(one, side.port, 1, timeout_s=_FIRST_ANSWER_TIMEOUT_S)
        except LoadFailed:
            return False
        return True

    side.proxies[0].wait_until(answers, "a call through it succeeded", _FIRST_ANSWER_TIMEOUT_S)


def in_turns(
    workload: Workload, sides: Mapping[str, Side], backend: Child, rounds: Rounds
) -> dict[str, list[Sample]]:
    """Each side's samples. The order of the sides changes with every round. Raises BenchError."""
    in_flight = workload.connections * workload.streams
    for side in sides.values():
        _sample(workload, side, backend, in_flight * _WARM_REQUESTS_PER_CALL, min(_WARM_S, rounds.seconds))
    samples: dict[str, list[Sample]] = {name: [] for name in sides}
    for number in range(rounds.count):
        order = list(sides) if number % 2 == 0 else reversed(list(sides))
        for name in order:
            take = partial(_sample, workload, sides[name], backend, in_flight, rounds.seconds)
            samples[name].append(sample := rounds.guard.round(take, partial(missed_rate, workload, name)))
            rounds.progress(f"{workload.name} round {number + 1}/{rounds.count} {name:>7}: {sample}")
    return samples


def missed_rate(workload: Workload, side: str, sample: Sample) -> str:
    if sample.load.rps >= workload.rate * _RATE_REACHED:
        return ""
    return f"{side} reached only {sample.load.rps:,.0f} of {workload.rate:,} requests a second"


def _sample(workload: Workload, side: Side, backend: Child, requests_min: int, seconds: float) -> Sample:
    """Every request is accounted for: the backend must have seen each one."""
    seen_before = backend.ask()["requests"]
    before = [procfs.cpu_s(proxy.pid) for proxy in side.proxies]
    load = real.send(workload, side.port, requests_min, seconds)
    hops = tuple(
        Hop((procfs.cpu_s(proxy.pid) - then) / load.requests * 1e6, procfs.rss_mb(proxy.pid))
        for proxy, then in zip(side.proxies, before, strict=True)
    )
    if (seen := backend.ask()["requests"] - seen_before) != load.requests:
        raise LoadFailed(f"{side.name}: {load.requests} requests were answered, but the backend saw {seen}")
    return Sample(load, hops)
