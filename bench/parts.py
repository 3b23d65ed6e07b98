"""What can be measured. Each part starts its own processes, and ends them."""

import gc
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Literal

from . import (
    agent,
    agent_sides,
    envoy,
    features,
    footprint,
    gateways,
    haproxy,
    idle,
    ingress,
    mesh,
    nginx,
    parked,
    real,
    registry,
    registry_servers,
    report,
    run,
    start,
    streams,
)
from .errors import BenchError, PeerMissing
from .fleet import run as fleet
from .guard import Guard
from .measure import Rounds
from .results import Json
from .uneven import report as uneven_report
from .uneven import run as uneven
from .uneven.scenes import SCENES, SEED, USUAL, Scene, Variant
from .wide import run as wide
from .wide import table as wide_table
from .workloads import HEADLINE, LATENCY, ON_PAGE, WORKLOADS

FLEETS = {"fleet-500": 500, "fleet-5000": 5000}
_FLEET_EVENTS = ("idle", "flap", "deploy", "kill_agent", "cold_start")
_ALSO_PLAIN = ("rest", "grpc")
_HEADLINE_S = 5.0
_ROUND_S = 2.0
_TRIAL_SIDECARS = 80
_TRIAL_SERVICES = 12


@dataclass(frozen=True, slots=True)
class Settings:
    """The defaults are those of a recording."""

    guard: Guard = field(default_factory=Guard)
    progress: Callable[[str], None] = print
    count: int = 3  # of rounds
    seconds: float | None = None  # of a round; by default, each part has its own
    rows: str = ""  # a pattern
    sides: Sequence[str] = ()
    before: Path | None = None  # the checkout of the side "before"
    variants: Sequence[Variant] = USUAL[:1]
    scenes: Sequence[Scene] = tuple(SCENES.values())
    seed: int = SEED
    is_trial: bool = False  # fleets and catalogs are tiny

    def rounds(self, seconds: float = _ROUND_S) -> Rounds:
        return Rounds(self.count, self.seconds or seconds, self.guard, self.progress)

    def weft_before(self) -> Sequence[str]:
        return mesh.of_checkout(self.before) if self.before else ()


@dataclass(frozen=True, slots=True)
class Part:
    measure: Callable[[Settings], Json]
    show: Callable[[Json], str]  # for the terminal
    minutes: float = 0  # in a recording on two slow cores; 0 if the page does not show the part
    method: Callable[[Settings], str] = lambda _: "one round"
    peers: tuple[Callable[[], str], ...] = ()  # each returns a program's version
    # With `before`, the part has one more side, or it measures that checkout instead of this one.
    before: Literal["beside", "instead", ""] = ""


def _timed(settings: Settings, seconds: float = _ROUND_S) -> str:
    return f"{settings.count} rounds of {settings.rounds(seconds).seconds:g} s"


def _workload(name: str) -> Part:
    usual = [
        "weft",
        "envoy",
        "haproxy",
        *["plain"] * (name in _ALSO_PLAIN),
        *[run.DIRECT] * (name in LATENCY),
    ]
    seconds = _HEADLINE_S if name in HEADLINE else _ROUND_S

    def measure(settings: Settings) -> Json:
        sides = settings.sides or (["weft"] if settings.before else usual)
        pairs = {side: pair for side, pair in run.PAIRS.items() if side in sides}
        if settings.before:
            pairs["before"] = partial(mesh.start, weft=settings.weft_before())
        return run.compare(WORKLOADS[name], pairs, settings.rounds(seconds), direct=run.DIRECT in sides)

    return Part(
        measure,
        lambda found: report.in_detail({name: found}),
        (len(usual) * (3 * seconds + 1.5) + 8) / 60 if name in ON_PAGE else 0,
        partial(_timed, seconds=seconds),
        (envoy.version, haproxy.version, real.version),
        "beside",
    )


def _fleet(sidecars: int, minutes: float) -> Part:
    def measure(settings: Settings) -> Json:
        size = _TRIAL_SIDECARS if settings.is_trial else sidecars
        checkout = settings.before or mesh.CHECKOUT
        try:
            return settings.guard.round(
                lambda: fleet.measure(size, 1, _FLEET_EVENTS, settings.progress, checkout=checkout)
            )
        finally:
            gc.enable()  # the simulator switches it off
            gc.collect()

    return Part(
        measure, lambda found: fleet.markdown({f"{sidecars:,} on 1": found}), minutes, before="instead"
    )


def _footprint(settings: Settings) -> Json:
    return settings.guard.round(lambda: footprint.measure(settings.before, settings.progress))


def _idle_connections(settings: Settings) -> Json:
    pairs = {side: run.PAIRS[side] for side in ("weft", "envoy")}
    if settings.before:
        pairs["before"] = partial(mesh.start, weft=settings.weft_before())
    return idle.compare(pairs, settings.progress)


def _pairs(settings: Settings) -> int:
    """A feature's samples are short, so it gets more of them."""
    return 2 * settings.count - 1


def _features(settings: Settings) -> Json:
    requests = 100 if settings.is_trial else features.REQUESTS
    weft = settings.weft_before() or mesh.WEFT
    return features.measure(
        _pairs(settings), settings.progress, requests, rows=settings.rows, weft=weft, guard=settings.guard
    )


def _ingress(settings: Settings) -> Json:
    wanted = settings.sides or (["weft"] if settings.before else ingress.SIDES)
    sides = {name: side for name, side in ingress.SIDES.items() if name in wanted}
    if settings.before:
        sides["before"] = partial(mesh.start_ingress, weft=settings.weft_before())
    return ingress.measure(settings.rounds(), sides, settings.rows)


def _load(settings: Settings) -> Json:
    plays = {
        variant.name: partial(uneven.measure, variant, settings.scenes, settings.seed, settings.progress)
        for variant in settings.variants
    }
    return {name: settings.guard.round(play, uneven_report.lateness) for name, play in plays.items()}


def _consul() -> tuple[str, str]:
    """The program and its version. Raises PeerMissing."""
    if (program := agent_sides.consul_program()) and (version := agent_sides.consul_version(program)):
        return program, version
    raise PeerMissing("Consul is not installed: run `tests/interop/install-consul-peers consul`")


def _agent(settings: Settings) -> Json:
    consul = None if settings.before else _consul()[0]
    return settings.guard.round(
        lambda: agent.measure(settings.count, consul, settings.progress, settings.weft_before())
    )


def _catalog(settings: Settings) -> Json:
    scale, queries = (
        (partial(registry.scale, 400, 40, 10), 100) if settings.is_trial else (registry.scale, parked.QUERIES)
    )
    return settings.guard.round(scale) | parked.measure(queries)


def _wide(settings: Settings) -> Json:
    services = _TRIAL_SERVICES if settings.is_trial else wide.SERVICES
    return wide.measure(services, settings.before or mesh.CHECKOUT, settings.rows, settings.progress)


def _listed(found: Json) -> str:
    return report.table(("", ""), ((key, str(value)) for key, value in found.items()))


# In the order of a run. The footprint comes before the fleets, which leave this process large.
PARTS: dict[str, Part] = {
    "footprint": Part(_footprint, footprint.markdown, 3.5, before="instead"),
    "connections": Part(_idle_connections, _listed, 0.3, peers=(envoy.version,), before="beside"),
    **{name: _workload(name) for name in WORKLOADS},
    "features": Part(
        _features,
        features.markdown,
        3.7,
        lambda settings: (
            f"{_pairs(settings)} rounds of {features.REQUESTS // 2:,} or {features.REQUESTS:,} requests"
        ),
        (real.version,),
        "instead",
    ),
    "fleet-500": _fleet(FLEETS["fleet-500"], 1.5),
    "fleet-5000": _fleet(FLEETS["fleet-5000"], 8),
    "load": Part(_load, uneven_report.markdown, 2.2, peers=(envoy.version, haproxy.version, real.version)),
    "ingress": Part(_ingress, report.in_detail, 1.6, _timed, (envoy.version, nginx.version), "beside"),
    "registry": Part(
        lambda settings: registry.consensus(settings.rounds(), settings.weft_before(), settings.rows),
        registry.markdown,
        1.5,
        _timed,
        (registry_servers.etcd_version,),
        "beside",
    ),
    "agent": Part(
        _agent,
        agent.markdown,
        1.8,
        lambda settings: f"{settings.count} rounds",
        (lambda: _consul()[1],),
        "beside",
    ),
    "catalog": Part(_catalog, _listed, 2.2),
    "gateways": Part(lambda settings: gateways.measure(settings.rounds()), report.in_detail),
    "streams": Part(lambda settings: streams.measure(settings.count, settings.progress), streams.markdown),
    "start": Part(lambda settings: start.measure(settings.count), start.markdown),
    "wide": Part(_wide, wide_table.markdown, before="instead"),
}
GROUPS = {"sidecar": tuple(WORKLOADS), "fleet": tuple(FLEETS)}


def named(names: Sequence[str]) -> list[str]:
    """The parts that these names of parts and groups stand for, in the order of a run."""
    wanted = {part for name in names for part in GROUPS.get(name, (name,))}
    return [name for name in PARTS if name in wanted]


def attempt(name: str, settings: Settings, failures: dict[str, str]) -> Json | None:
    """Measures a part. Whatever goes wrong is noted in `failures`, so that the other parts still run."""
    try:
        settings.guard.begin_part()
        return PARTS[name].measure(settings)
    except Exception as error:
        failures[name] = str(error) if isinstance(error, BenchError) else repr(error)
        settings.progress(f"{name} failed: {failures[name]}")
        return None
