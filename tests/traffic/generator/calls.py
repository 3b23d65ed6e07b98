"""Draws the calls of a scene."""

import math
import random
from typing import Any

from sidecar.config.snapshot import Protocol
from tests.traffic.generator.events import Events
from tests.traffic.generator.scene import Call, CallKind, Noise, Scene, SceneKind, Service

MEAN_COST_MAX_S = 2.0
SLOW_FACTOR = 8  # the cost of a slow call, in quick ones
HELD_CALLS = 5, 30  # of long polls, and of watches
CLOSED_LOOP_SHARE = 0.2  # of the scenes
UPLOAD_BYTES = 300, 5_000, 40_000, 70_000, 100_000  # the last two exceed HTTP/2's first window

# For each kind of call, the HTTP paths and the gRPC methods.
PATHS = {
    CallKind.QUICK: (("/items/{}", "/users/{}/cart", "/search?q={}"), ("GetItem", "GetCart", "Search")),
    CallKind.SLOW: (("/reports/{}",), ("MakeReport",)),
    CallKind.POLL: (("/changes?after={}",), ("AwaitChange",)),
    CallKind.WATCH: (("/feeds/{}",), ("WatchFeed",)),
}
BROKEN_PATH = ("/invoices/{}",), ("GetInvoice",)


class Traffic:
    """About `count` calls that arrive at random, some of them perhaps uploads.

    Unless it is plain, it may also have long polls and watches, or users who wait for each answer.
    """

    def __init__(
        self,
        rng: random.Random,
        service: Service,
        duration_s: float,
        callers: int,
        count: float,
        load: float,
        is_plain: bool = False,
        mean_cost_s: float | None = None,  # in place of what `load` gives
    ) -> None:
        self._rng = rng
        self._service = service
        self._duration_s = duration_s
        self.count = round(count)
        late_s = rng.choice((0.0, rng.uniform(0.2, 0.5) * duration_s))
        self._callers_start_s = (0.0,) * max(1, callers - 1) + (late_s,) * (callers > 1)
        self._upload_share = rng.choice((0.0, 0.0, 0.1))
        rate = count / duration_s
        mean_cost_s = mean_cost_s or min(MEAN_COST_MAX_S, load * service.capacity / rate)
        self._load = mean_cost_s * rate / service.capacity
        self._slow_share = rng.choice((0.0, 0.03, 0.15))
        self._quick_s = mean_cost_s / (1 + self._slow_share * (SLOW_FACTOR - 1))
        self._deadline_s = log_uniform(rng, 1, 30)
        self._calls: list[Call] = []
        for at_s in self._times(self.count, 0, duration_s):
            self._add_work(at_s)
        if is_plain:
            return
        if rng.random() < CLOSED_LOOP_SHARE:
            self._close_loop(open_calls=mean_cost_s * rate)
        if service.can_hold_calls and rng.random() < 0.3:
            self._add_polls()
        if service.can_hold_calls and rng.random() < 0.3:
            self._add_watches()

    def add_burst(self, at_s: float, count: int, for_s: float) -> str:
        for when_s in self._times(count, at_s, at_s + for_s):
            self._add_work(when_s)
        return f"burst of {count} in {for_s} s at {at_s:.0f} s"

    def add_noise(self, noise: Noise, count: int, from_s: float = 0.0, to_s: float | None = None) -> str:
        deadline_s = self._deadline_for(self._quick_s)
        poll_s = self._rng.uniform(3, 15)
        for at_s in self._times(count, from_s, to_s or self._duration_s):
            match noise:
                case Noise.THROTTLED:
                    self._add(at_s, CallKind.QUICK, deadline_s, is_throttled=True)
                case Noise.BROKEN_PAGE:
                    self._add(at_s, CallKind.QUICK, deadline_s, is_broken=True)
                case Noise.POLLS:
                    self._add(at_s, CallKind.POLL, poll_s, hold_s=2 * poll_s)
                case Noise.HANG_UPS:
                    hang_up_s = self._quick_s * self._rng.uniform(0.1, 0.9)
                    self._add(at_s, CallKind.QUICK, deadline_s, cost_s=self._quick_s, hang_up_s=hang_up_s)
        return f"{count} calls of noise ({noise}) from {from_s:.0f} s"

    def add_mistakes(self, at_s: float, count: int, for_s: float, status: int | None) -> str:
        """Adds calls that deserve `status`. Without one, they are gRPC calls to a service of HTTP/1.1."""
        how = {"due_status": status} if status else {"is_misdirected": True}
        for when_s in self._times(count, at_s, at_s + for_s):
            self._add(when_s, CallKind.QUICK, self._deadline_for(self._quick_s), **how)
        return f"{count} mistakes ({abs(status) if status else 'gRPC'}) in {for_s} s at {at_s:.0f} s"

    def add_unlucky_user(self, user: int, noise: Noise, count: int) -> str:
        """Gives a user calls of noise, in a burst or all the time."""
        first = len(self._calls)
        from_s = self._rng.uniform(0, self._duration_s / 2)
        self.add_noise(noise, count, from_s, self._rng.choice((from_s + 2, self._duration_s)))
        self._calls[first:] = [call._replace(hashed_user=user) for call in self._calls[first:]]
        return f"a user with {count} calls of noise ({noise}) from {from_s:.0f} s"

    def mark(self, share: float, **fields: Any) -> None:
        """Gives these fields to a share of the calls."""
        self._calls = [
            call._replace(**fields) if self._rng.random() < share else call for call in self._calls
        ]

    def deal_to_hashed_users(self, users: int, share: float) -> None:
        """The other calls have no user, and so no hash."""
        self._calls = [
            call._replace(hashed_user=self._rng.randrange(users)) if self._rng.random() < share else call
            for call in self._calls
        ]

    def add_crashing_requests(self, count: int) -> str:
        times_s = sorted(self._times(count, 2, 0.8 * self._duration_s))
        for at_s in times_s:
            kind = self._rng.choice((CallKind.QUICK, CallKind.QUICK, CallKind.SLOW))  # GET or POST
            self._add(at_s, kind, self._deadline_for(self._quick_s), crashes=True)
        return f"requests that crash at {', '.join(f'{at_s:.0f}' for at_s in times_s)} s"

    def add_broken_path(self, at_s: float) -> str:
        count, for_s = self._rng.randint(8, 40), self._rng.choice((0.5, 3, self._duration_s - at_s))
        for when_s in self._times(count, at_s, at_s + for_s):
            self._add(when_s, CallKind.QUICK, self._deadline_for(self._quick_s), is_broken=True)
        return f"{count} calls of a broken path in {for_s:.2g} s at {at_s:.0f} s"

    def scene(self, seed: int, kind: SceneKind, events: Events, is_lasting: bool) -> Scene:
        calls = sorted(self._calls, key=lambda call: call.at_s)
        return Scene(
            seed,
            self._service,
            self._duration_s,
            self._load,
            self._callers_start_s,
            tuple(call._replace(number=number) for number, call in enumerate(calls)),
            tuple(sorted(events.steps, key=lambda step: step.at_s)),
            tuple(events.words),
            events.steps[0] if is_lasting else None,
            kind=kind,
        )

    def _close_loop(self, open_calls: float) -> None:
        """Deals the calls out to just enough users to keep up with them while all is well."""
        users_per_caller = math.ceil(1.5 * open_calls / len(self._callers_start_s))
        self._calls = [
            call._replace(user=call.caller * users_per_caller + self._rng.randrange(users_per_caller))
            for call in self._calls
        ]

    def _add_work(self, at_s: float) -> None:
        is_slow = self._rng.random() < self._slow_share
        kind, cost_s = (
            (CallKind.SLOW, self._quick_s * SLOW_FACTOR) if is_slow else (CallKind.QUICK, self._quick_s)
        )
        upload_bytes = self._rng.choice(UPLOAD_BYTES) if self._rng.random() < self._upload_share else 0
        deadline_s = self._deadline_for(cost_s)
        cost_s *= self._rng.uniform(0.5, 1.5)
        self._add(at_s, kind, deadline_s, cost_s=cost_s, upload_bytes=upload_bytes)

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
        self._calls.append(Call(0, at_s, caller, kind, path, deadline_s, luck=self._rng.random(), **more))

    def _deadline_for(self, cost_s: float) -> float:
        """An idle server meets every deadline."""
        return max(self._deadline_s, 2.5 * cost_s)

    def _times(self, count: int, from_s: float, to_s: float) -> list[float]:
        return [self._rng.uniform(from_s, to_s) for _ in range(count)]


def log_uniform(rng: random.Random, low: float, high: float) -> float:
    return math.exp(rng.uniform(math.log(low), math.log(high)))
