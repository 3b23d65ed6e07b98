"""What one seed stands for: the servers, the calls, and what happens meanwhile. Times are seconds."""

from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from sidecar.config.snapshot import Protocol

PLAIN_POLICIES = "least_request", "round_robin", "random"
HASH_POLICIES = "ring_hash", "maglev"


class SceneKind(StrEnum):
    NOTHING = "nothing"
    DEPLOY = "deploy"
    OVERLOAD = "overload"
    ERRORS = "errors"
    SLOW_ERRORS = "slow-errors"
    FLAKY = "flaky"
    WRONG_ANSWERS = "wrong-answers"
    FROZEN = "frozen"
    SLOW_INSTANCE = "slow-instance"
    CRASHING_REQUEST = "crashing-request"
    NOISE = "noise"  # beside a bad instance
    MANY_CALLERS = "many-callers"
    MIXED = "mixed"  # several events at once
    NAMED_POLICY = "named-policy"  # a bad instance under a policy without a hash
    HASHED_USERS = "hashed-users"  # a bad instance under a hash
    UNLUCKY_USERS = "unlucky-users"  # under a hash, some users' calls go wrong at any instance
    RIGHTFUL_4XX = "rightful-4xx"  # one instance serves calls that it should reject, or the reverse
    MISTAKES = "mistakes"  # of a caller, at healthy instances
    LONG_CALLS = "long-calls"  # many calls of seconds are open at a bad instance
    SUBSETS = "subsets"
    TCP = "tcp"


def scene_kinds(text: str) -> list[SceneKind]:
    return [SceneKind(name) for name in text.split(",")]


class Noise(StrEnum):
    """Calls that end alike at every instance, and so say nothing about any."""

    THROTTLED = "throttled client"
    BROKEN_PAGE = "broken page"
    POLLS = "expiring polls"
    HANG_UPS = "hang-ups"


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
    FAIL_SLOWLY = "slow errors begin"
    FAIL_SOME = "errors for a share of the calls begin"
    LOSE_ROUTES = "404s begin"
    RAISE = "uncaught exceptions begin"  # 500, or gRPC's UNKNOWN
    ANSWER_WRONGLY = "wrong 200s begin"
    ADMIT_ALL = "200s for calls that deserve a 4xx begin"
    REJECT_ALL = "403s begin"
    MEND = "errors end"
    SLOW_DOWN = "application gets ten times slower"
    SPEED_UP = "application is quick again"
    KILL_SIDECAR = "sidecar dies"
    STOP_SIDECAR = "sidecar stops"
    START_SIDECAR = "sidecar starts"
    PASSING = "listed as passing"
    CRITICAL = "listed as critical"
    UNLISTED = "unlisted"


ERROR_ACTIONS = (
    Action.FAIL,
    Action.FAIL_SLOWLY,
    Action.FAIL_SOME,
    Action.LOSE_ROUTES,
    Action.RAISE,
    Action.ANSWER_WRONGLY,
    Action.ADMIT_ALL,
    Action.REJECT_ALL,
)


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
    is_throttled: bool = False  # every instance answers it with 429
    crashes: bool = False  # the application that reads it dies
    hang_up_s: float | None = None  # the client leaves after so long, whatever deadline it has announced
    upload_bytes: int = 0
    user: int | None = None  # the calls of one user begin only when the previous one has ended (closed loop)
    luck: float = 0.5  # from 0 to 1: whether a flaky instance fails it, and how long a slow error takes
    hashed_user: int | None = None  # sent in `x-user`
    is_tester: bool = False  # it asks for the subset of testers
    due_status: int = 200  # any other answer is a failure
    is_misdirected: bool = False  # it is gRPC, and the service speaks only HTTP/1.1

    @property
    def is_noise(self) -> bool:
        """Whether no choice of an instance can save this call. It then never counts as failed."""
        is_refused = self.is_broken or self.is_throttled or self.is_misdirected
        return is_refused or self.crashes or self.expires or self.hang_up_s is not None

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
    flaky_share: float = 0.3  # of the calls, which a flaky instance fails
    error_wait_s: float = 0.3  # the mean wait for a slow error
    fails_late: bool = False  # a flaky instance fails a call only after the time that it takes
    policy: str = ""  # of load balancing; "" if no entry names one
    choice_count: int = 2  # of least_request
    testers: int = 0  # so many instances, from the first on, are a subset for testers
    fails_over: bool = False  # each subset to the other

    def subset(self, is_tester: bool) -> range:
        return range(self.testers) if is_tester else range(self.testers, self.instances)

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
    def slots(self) -> int:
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
        policy = f", {self.policy}" if self.policy else ""
        subsets = f", {self.testers} for testers{' with fail-over' * self.fails_over}" if self.testers else ""
        return f"{self.instances} x {self.kind}{size}, {protocol}, backlog {self.backlog}{policy}{subsets}"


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
    kind: SceneKind = SceneKind.MIXED

    @property
    def has_hidden_errors(self) -> bool:
        """Whether an instance fails where no proxy can see it: in a 200, or in a stream of bytes."""
        actions = {step.action for step in self.steps}
        if self.service.protocol is Protocol.TCP:
            return not actions.isdisjoint(ERROR_ACTIONS)
        return Action.ANSWER_WRONGLY in actions

    def __str__(self) -> str:
        mix = []
        for kind in CallKind:
            if calls := [it for it in self.calls if it.kind is kind]:
                mean_s = sum(it.cost_s for it in calls) / len(calls)
                timing = f" ({mean_s:.2g} s, deadline {calls[0].deadline_s:.3g} s)" if mean_s else ""
                mix.append(f"{len(calls)} {kind}{timing}")
        if uploads := sum(call.upload_bytes > 0 for call in self.calls):
            mix.append(f"{uploads} of them uploads")
        if users := {call.user for call in self.calls} - {None}:
            mix.append(f"from {len(users)} users who wait for each answer")
        if hashed_users := {call.hashed_user for call in self.calls} - {None}:
            mix.append(f"of {len(hashed_users)} hashed users")
        callers = f"{len(self.callers_start_s)} callers, the last from {self.callers_start_s[-1]:.0f} s"
        limit = f", limit {self.requests_max}" if self.requests_max else ""
        return (
            f"{self.kind}: {self.service}{limit}; "
            f"load {self.load:.2f} for {self.duration_s:.0f} s; {', '.join(mix)}; "
            f"{callers}; {', '.join(self.events) or 'no event'}"
        )
