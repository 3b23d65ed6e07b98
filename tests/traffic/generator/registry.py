"""Stands in for the registry: the list of instances, which reaches the callers a little later."""

import asyncio
import math

from tests.traffic.generator.scene import Action
from tests.traffic.generator.sides import Listing, Side

DELIVERY_S = 0.1
WATCH_S = 2.0  # how often `weft run` asks a sidecar that is not well for its state


class Registry:
    def __init__(self, side: Side) -> None:
        self._side = side
        self._loop = asyncio.get_running_loop()
        self._states = dict.fromkeys(side.listing, Action.PASSING)
        self._unhealthy: set[int] = set()
        self._is_closed = False
        self.passing_since = -math.inf  # since when the callers' list has had a passing instance; else inf
        self.changes: list[tuple[float, Listing]] = []
        self._loop.call_later(WATCH_S, self._watch_sidecars)

    def report(self, instance: int, state: Action) -> None:
        self._states[instance] = state
        self._publish()

    def close(self) -> None:
        self._is_closed = True

    def _watch_sidecars(self) -> None:
        if self._is_closed:
            return
        self._loop.call_later(WATCH_S, self._watch_sidecars)
        if (unhealthy := self._side.unhealthy_instances()) != self._unhealthy:
            self._unhealthy = unhealthy
            self._publish()

    def _publish(self) -> None:
        listing = {
            instance: state is Action.PASSING and instance not in self._unhealthy
            for instance, state in self._states.items()
            if state is not Action.UNLISTED
        }
        self._loop.call_later(DELIVERY_S, self._deliver, listing)

    def _deliver(self, listing: Listing) -> None:
        if not self._is_closed and listing != self._side.listing:
            now = self._loop.time()
            self.passing_since = min(self.passing_since, now) if any(listing.values()) else math.inf
            self.changes.append((now, listing))
            self._side.update(listing)
