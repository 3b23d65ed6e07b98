"""What one seed stands for: the servers, the calls, and what happens meanwhile. Times are seconds."""

from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from sidecar.config.snapshot import Protocol


class ServerKind(StrEnum):
    THREAD = "one thread"
    POOL = "pool"
    LOOP = "event loop"
    SHEDDING = "shedding"


class CallKind(StrEnum):
    QUICK = "quick"
    SLOW = "slow"
    POLL = "poll"
    WATCH = "watch"


class Action(StrEnum):
    STOP = "application stops"
    START = "application starts"
    FREEZE = "application freezes"
    THAW = "application thaws"
    FAIL = "errors begin"
    MEND = "errors end"
    SLOW_DOWN = "application gets ten times slower"
    SPEED_UP = "application is quick again"
    KILL_SIDECAR = "sidecar dies"
    STOP_SIDECAR = "sidecar stops"
    START_SIDECAR = "sidecar starts"
    PASSING = "listed as passing"
    CRITICAL = "listed as critical"
    UNLISTED = "unlisted"


class Step(NamedTuple):
    at_s: float
    instance: int
    action: Action


class Call(NamedTuple):
    number: int
    at_s: float
    caller: int
    kind: CallKind
    path: str
    deadline_s: float
    cost_s: float = 0.0  # the work that it is for a server
    hold_s: float = 0.0  # how long a server keeps a long poll or a watch open
    is_broken: bool = False  # every instance answers it with an error

    @property
    def expires(self) -> bool:
        """Whether this is a long poll for which nothing happens in time."""
        return self.hold_s > self.deadline_s


@dataclass(frozen=True)
class Service:
    instances: int
    kind: ServerKind
    protocol: Protocol
    is_declared: bool  # otherwise the sidecars detect the protocol
    workers: int
    blocking_share: float  # the part of a call's cost for which an event loop does nothing else
    backlog: int
    error_status: int

    @property
    def is_multiplexed(self) -> bool:
        return self.protocol in (Protocol.GRPC, Protocol.HTTP2)

    @property
    def has_sync_workers(self) -> bool:
        return self.kind in (ServerKind.THREAD, ServerKind.POOL) and not self.is_multiplexed

    @property
    def can_hold_calls(self) -> bool:
        return self.kind is not ServerKind.THREAD and not self.has_sync_workers

    @property
    def places(self) -> int:
        """The calls that one instance works on at once."""
        return round(self.workers / self.blocking_share)

    @property
    def capacity(self) -> float:
        """The seconds of cost that all instances together get through in one second."""
        return self.instances * self.workers / self.blocking_share

    def __str__(self) -> str:
        size = f" of {self.workers}" if self.workers > 1 else ""
        if self.kind is ServerKind.LOOP:
            size = f" that blocks {self.blocking_share:.0%}"
        protocol = f"{self.protocol.value}{'' if self.is_declared else ' (detected)'}"
        return f"{self.instances} x {self.kind}{size}, {protocol}, backlog {self.backlog}"


@dataclass(frozen=True)
class Scene:
    seed: int
    service: Service
    duration_s: float  # calls begin during this time
    load: float  # as a share of the capacity, without bursts
    callers_start_s: tuple[float, ...]
    calls: tuple[Call, ...]
    steps: tuple[Step, ...]
    events: tuple[str, ...]  # in words
    lasting_fault: Step | None  # set if the only event is that one of several instances goes bad for good
    requests_max: int = 0  # MaxInboundRequests

    def __str__(self) -> str:
        mix = []
        for kind in CallKind:
            if calls := [it for it in self.calls if it.kind is kind]:
                mean_s = sum(it.cost_s for it in calls) / len(calls)
                timing = f" ({mean_s:.2g} s, deadline {calls[0].deadline_s:.3g} s)" if mean_s else ""
                mix.append(f"{len(calls)} {kind}{timing}")
        callers = " and ".join(f"{it:.0f}" for it in self.callers_start_s)
        limit = f", limit {self.requests_max}" if self.requests_max else ""
        return (
            f"{self.service}{limit}; load {self.load:.2f} for {self.duration_s:.0f} s; {', '.join(mix)}; "
            f"callers from {callers} s; {', '.join(self.events) or 'no event'}"
        )
