"""Tells when a crowd of proxies is coming back to a server that has just started.

Meanwhile, the upkeep of those that are back must leave the server's time to those that still wait.
"""

import math
from collections.abc import Callable

CROWD_PROXIES = 500  # fewer are back within seconds anyway
QUIET_S = 10.0  # a proxy's longest back-off: if none comes for this long, none waits
LONGEST_S = 120.0
SLOW_PERIOD_S = 30  # for reports and heartbeats while it is crowded


class Comeback:
    """It ends for good after QUIET_S without a returning proxy, and LONGEST_S after the server got ready.

    `now` is a monotonic clock in seconds.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._returned = 0
        self._ends_s = math.inf
        self.deadline_s = math.inf

    def on_ready(self) -> None:
        """The server has joined its cluster, so proxies can subscribe. Only the first call counts."""
        if self.deadline_s == math.inf:
            self._ends_s = self._now() + QUIET_S
            self.deadline_s = self._now() + LONGEST_S

    def on_return(self) -> None:
        """A proxy that already has a configuration has subscribed."""
        if not self.is_over:
            self._returned += 1
            if self.deadline_s < math.inf:
                self._ends_s = min(self._now() + QUIET_S, self.deadline_s)

    @property
    def is_over(self) -> bool:
        return self._now() >= self._ends_s

    @property
    def is_crowded(self) -> bool:
        return self._returned >= CROWD_PROXIES and self.deadline_s < math.inf and not self.is_over
