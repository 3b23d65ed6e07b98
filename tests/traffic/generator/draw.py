"""Draws the scene of a seed. Servers are slow and rates are low, because each call costs real CPU time."""

import math
import random
from dataclasses import replace

from sidecar.config.snapshot import Protocol
from tests.traffic.generator.events import Events
from tests.traffic.generator.scene import Call, CallKind, Scene, ServerKind, Service

CALLS_MAX = 400  # without bursts and held calls; a scene that would need more gets less load
MEAN_COST_MAX_S = 2.0
SLOW_FACTOR = 8  # the cost of a slow call, in quick ones
HELD_CALLS = 5, 30  # of long polls, and of watches
INCIDENT_S = 15.0  # events begin so close together that what a sidecar learns from one meets the next

SLOW_INSTANCE_PERIOD = 10  # in one of so many seeds, an instance gets slow for good
LASTING_FAULT_SHARE = 0.2  # of the scenes with several instances
# A fifth must be within reach. A freeze may stay unknown for 10 s, and errors for five calls of each caller.
# The fault lasts for ten times as much, which leaves as many failures again for trying the instance.
LASTING_FAULT_S = 100.0
LASTING_FAULT_CALLS = 50  # that round robin gives the bad instance, for each caller

# For each kind of call, the HTTP paths and the gRPC methods.
PATHS = {
    CallKind.QUICK: (("/items/{}", "/users/{}/cart", "/search?q={}"), ("GetItem", "GetCart", "Search")),
    CallKind.SLOW: (("/reports/{}",), ("MakeReport",)),
    CallKind.POLL: (("/changes?after={}",), ("AwaitChange",)),
    CallKind.WATCH: (("/feeds/{}",), ("WatchFeed",)),
}
BROKEN_PATH = ("/invoices/{}",), ("GetInvoice",)


def draw_scene(seed: int) -> Scene:
    rng = random.Random(seed)
    service = _draw_service(rng)
    can_compare = service.instances > 1 and service.protocol is not Protocol.TCP
    if can_compare and seed % SLOW_INSTANCE_PERIOD == SLOW_INSTANCE_PERIOD - 1:
        return _draw_lasting_fault(seed, rng, service, is_slow=True)
    if service.instances > 1 and rng.random() < LASTING_FAULT_SHARE:
        return _draw_lasting_fault(seed, rng, service)
    return _draw_any_events(seed, rng, service)


def with_request_limit(scene: Scene) -> Scene:
    """Sets MaxInboundRequests as its guide says: what an instance works on at once, and its long polls."""
    polls = [it for it in scene.calls if it.kind is CallKind.POLL]
    open_polls = (
        sum(it.at_s <= poll.at_s < it.at_s + min(it.hold_s, it.deadline_s) for it in polls) for poll in polls
    )
    per_instance = math.ceil(max(open_polls, default=0) / scene.service.instances)
    return replace(scene, requests_max=scene.service.places + per_instance)


def _draw_service(rng: random.Random) -> Service:
    kind = rng.choice(list(ServerKind))
    protocol = rng.choices((Protocol.HTTP, Protocol.GRPC, Protocol.HTTP2, Protocol.TCP), (9, 7, 2, 2))[0]
    is_slow_to_accept = kind in (ServerKind.THREAD, ServerKind.POOL)
    return Service(
        instances=rng.choice((1, 2, 2, 2, 3, 3, 3, 4, 4, 5, 6, 7, 8)),
        kind=kind,
        protocol=protocol,
        is_declared=rng.random() < 0.5,
        workers=rng.randint(2, 4) if kind in (ServerKind.POOL, ServerKind.SHEDDING) else 1,
        blocking_share=rng.choice((1.0, 0.5, 0.2, 0.02)) if kind is ServerKind.LOOP else 1.0,
        # The defaults of Python's socketserver, of Rust, of gunicorn and of Node.
        backlog=rng.choice((5, 128, 2048)) if is_slow_to_accept else 511,
        error_status=rng.choice((500, 503)),
    )


def _draw_any_events(seed: int, rng: random.Random, service: Service) -> Scene:
    load = rng.uniform(*rng.choices(((0.01, 0.2), (0.2, 0.8), (0.8, 1.3), (1.3, 3.0)), (3, 4, 2, 2))[0])
    duration_s = rng.uniform(40, 50 if load > 1.3 else 90)
    needed = load * service.capacity / MEAN_COST_MAX_S * duration_s
    count = min(CALLS_MAX, max(needed, _log_uniform(rng, 60, 250)))
    traffic = _Traffic(rng, service, duration_s, rng.choice((1, 2)), count, load)
    events = Events(rng, service.instances)
    names = "restart", "deploy", "deploy", "freeze", "crash", "errors", "path", "burst", "burst"
    first_s = rng.uniform(0, 0.3 * duration_s)
    for name in rng.sample(names, rng.choices(range(4), (1, 3, 4, 3))[0]):
        at_s = first_s + rng.uniform(0, INCIDENT_S)
        if name == "burst":
            events.words.append(traffic.add_burst(at_s))
        elif name == "path":
            events.words.append(traffic.add_broken_path(at_s))
        elif not events.has_instance_left:
            continue
        elif name == "deploy":
            events.deploy(at_s)
        elif name == "restart":
            events.restart(at_s)
        elif name == "crash":
            events.crash(at_s)
        else:
            (events.freeze if name == "freeze" else events.errors)(at_s, _log_uniform(rng, 2, 40))
    return traffic.scene(seed, events, is_lasting=False)


def _draw_lasting_fault(seed: int, rng: random.Random, service: Service, is_slow: bool = False) -> Scene:
    at_s = rng.uniform(0, 15)
    duration_s = at_s + LASTING_FAULT_S
    callers = rng.choice((1, 2)) if service.instances <= 4 else 1
    count = LASTING_FAULT_CALLS * service.instances * callers * duration_s / LASTING_FAULT_S
    load_of_rest = rng.uniform(0.02, 0.2 if service.kind is ServerKind.SHEDDING else 0.6)
    traffic = _Traffic(rng, service, duration_s, callers, count, load_of_rest * (1 - 1 / service.instances))
    events = Events(rng, service.instances)
    # No proxy can see an error within a stream of bytes.
    faults = ("freeze", "crash") + ("errors",) * (service.protocol is not Protocol.TCP)
    match "slow" if is_slow else rng.choice(faults):
        case "slow":
            events.slow_down(at_s)
        case "freeze":
            events.freeze(at_s)
        case "crash":
            events.crash(at_s, is_noticed=False)
        case "errors":
            events.errors(at_s)
    return traffic.scene(seed, events, is_lasting=True)


class _Traffic:
    """About `count` calls that arrive at random (open loop), and perhaps long polls and watches."""

    def __init__(
        self, rng: random.Random, service: Service, duration_s: float, callers: int, count: float, load: float
    ) -> None:
        self._rng, self._service, self._duration_s = rng, service, duration_s
        late_s = rng.choice((0.0, rng.uniform(0.2, 0.5) * duration_s))
        self._callers_start_s = (0.0, late_s)[:callers]
        rate = count / duration_s
        mean_cost_s = min(MEAN_COST_MAX_S, load * service.capacity / rate)
        self._load = mean_cost_s * rate / service.capacity
        self._slow_share = rng.choice((0.0, 0.03, 0.15))
        self._quick_s = mean_cost_s / (1 + self._slow_share * (SLOW_FACTOR - 1))
        self._deadline_s = _log_uniform(rng, 1, 30)
        self._calls: list[Call] = []
        for at_s in self._times(round(count), 0, duration_s):
            self._add_work(at_s)
        if service.can_hold_calls and rng.random() < 0.4:
            self._add_polls()
        if service.can_hold_calls and rng.random() < 0.4:
            self._add_watches()

    def add_burst(self, at_s: float) -> str:
        count, for_s = self._rng.randint(30, 160), self._rng.choice((0, 2, 6))
        for when_s in self._times(count, at_s, at_s + for_s):
            self._add_work(when_s)
        return f"burst of {count} in {for_s} s at {at_s:.0f} s"

    def add_broken_path(self, at_s: float) -> str:
        count, for_s = self._rng.randint(8, 40), self._rng.choice((0.5, 3, self._duration_s - at_s))
        for when_s in self._times(count, at_s, at_s + for_s):
            self._add(when_s, CallKind.QUICK, self._deadline_for(self._quick_s), is_broken=True)
        return f"{count} calls of a broken path in {for_s:.2g} s at {at_s:.0f} s"

    def scene(self, seed: int, events: Events, is_lasting: bool) -> Scene:
        calls = sorted(self._calls, key=lambda it: it.at_s)
        return Scene(
            seed,
            self._service,
            self._duration_s,
            self._load,
            self._callers_start_s,
            tuple(it._replace(number=number) for number, it in enumerate(calls)),
            tuple(sorted(events.steps, key=lambda it: it.at_s)),
            tuple(events.words),
            events.steps[0] if is_lasting else None,
        )

    def _add_work(self, at_s: float) -> None:
        is_slow = self._rng.random() < self._slow_share
        kind, cost_s = (
            (CallKind.SLOW, self._quick_s * SLOW_FACTOR) if is_slow else (CallKind.QUICK, self._quick_s)
        )
        self._add(at_s, kind, self._deadline_for(cost_s), cost_s=cost_s * self._rng.uniform(0.5, 1.5))

    def _add_polls(self) -> None:
        deadline_s, answered_share = self._rng.uniform(3, 30), self._rng.choice((0.0, 0.5, 0.9))
        for at_s in self._times(self._rng.randint(*HELD_CALLS), 0, self._duration_s):
            share = self._rng.uniform(0.05, 0.8) if self._rng.random() < answered_share else 2
            self._add(at_s, CallKind.POLL, deadline_s, hold_s=share * deadline_s)

    def _add_watches(self) -> None:
        """The server ends a watch. So one at a frozen instance fails, whether or not a proxy cuts it."""
        for at_s in self._times(self._rng.randint(*HELD_CALLS), 0, 0.8 * self._duration_s):
            hold_s = self._rng.uniform(5, self._duration_s - at_s)
            self._add(at_s, CallKind.WATCH, hold_s + self._deadline_for(self._quick_s), hold_s=hold_s)

    def _add(self, at_s: float, kind: CallKind, deadline_s: float, **more: float) -> None:
        paths, methods = BROKEN_PATH if more.get("is_broken") else PATHS[kind]
        if self._service.protocol is Protocol.GRPC:
            path = f"/shop.Shop/{self._rng.choice(methods)}"
        else:
            path = self._rng.choice(paths).format(self._rng.randrange(100_000))
        caller = self._rng.choice([n for n, start_s in enumerate(self._callers_start_s) if start_s <= at_s])
        self._calls.append(Call(0, at_s, caller, kind, path, deadline_s, **more))

    def _deadline_for(self, cost_s: float) -> float:
        """An idle server meets every deadline."""
        return max(self._deadline_s, 2.5 * cost_s)

    def _times(self, count: int, from_s: float, to_s: float) -> list[float]:
        return [self._rng.uniform(from_s, to_s) for _ in range(count)]


def _log_uniform(rng: random.Random, low: float, high: float) -> float:
    return math.exp(rng.uniform(math.log(low), math.log(high)))
