"""Under `--mesh-discovery`, holds calls back from an application that listens but may still warm up. Sans-IO.

It counts as ready once it has registered itself, or after `WAIT_S`.
"""

import math

WAIT_S = 30.0  # for an application that never registers itself
NOTE = f"it listens, but has not registered itself; without --check-http, it gets {WAIT_S:g} s to do so"


class WarmUp:
    """`is_over` holds until the application closes its port. Times are monotonic seconds."""

    def __init__(self, *, is_over: bool = False) -> None:
        self.is_over = is_over
        self._ends = math.inf
        self._has_just_registered = False  # some applications register before they listen

    def on_registered(self) -> None:
        self.is_over = True
        self._has_just_registered = True

    def on_check(self, now: float, *, is_listening: bool) -> None:
        if is_listening:
            self._has_just_registered = False
            self._ends = min(self._ends, now + WAIT_S)
            self.is_over = self.is_over or now >= self._ends
        else:
            self._ends = math.inf
            self.is_over = self._has_just_registered
