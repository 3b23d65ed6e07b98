"""Clocks that a test sets."""

import time

import pytest

from weft.kernel.clock import SystemClock

HOUR_S, DAY_S = 3600, 86_400


class MovedClock:
    """The machine's clocks. `ahead_s` is a jump of the wall clock, `passed_s` moves both."""

    def __init__(self, ahead_s: float = 0.0) -> None:
        self.ahead_s = ahead_s
        self.passed_s = 0.0

    def wall(self) -> float:
        return time.time() + self.passed_s + self.ahead_s

    def monotonic(self) -> float:
        return time.monotonic() + self.passed_s


def moved_system_clock(monkeypatch: pytest.MonkeyPatch) -> MovedClock:
    """Takes the place of every SystemClock in this process."""
    clock = MovedClock()
    monkeypatch.setattr(SystemClock, "wall", staticmethod(clock.wall))
    monkeypatch.setattr(SystemClock, "monotonic", staticmethod(clock.monotonic))
    return clock
