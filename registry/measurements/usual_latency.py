"""Learns how long the calls of each edge usually take, so that a clear rise can be told. Sans-IO.

The usual latency is a moving geometric mean of the p99 of 10 s intervals, over about 100 s. An interval that
is itself slow weighs a tenth as much. So a slowdown does not hide itself at once, and one that lasts becomes
the usual within half an hour. An edge with under one call a second is never called slow.
"""

import math
from collections.abc import Iterable
from typing import NamedTuple

from weft.kernel.steps import Steps

from .calls import FAR_SLOWER
from .flows import Flow, Pair
from .history import HOUR_S, PAIRS_MAX
from .verdict import SLOW_CALLS_MIN, is_slow

WEIGHT = 0.1
SLOW_WEIGHT = 0.01


class _Usual(NamedTuple):
    log_p99_s: float
    intervals: int
    at_s: float


class UsualLatency:
    def __init__(self) -> None:
        self._usual: dict[Pair, _Usual] = {}

    def slow_above_s(self, pair: Pair) -> float:
        """Returns the duration above which a call of this edge is slow, or infinity if that is unknown."""
        if (usual := self._usual.get(pair)) is None:
            return math.inf
        return FAR_SLOWER.above_s(math.exp(usual.log_p99_s))

    def record(self, flows: Iterable[Flow], at_s: float) -> Steps[None]:
        """Learns from the flows of one 10 s interval that had enough successes. Errors are often quick."""
        for flow in flows:
            figures = flow.figures
            pair = flow.source, flow.destination
            old = self._usual.get(pair, _Usual(0.0, 0, at_s))
            has_room = old.intervals or len(self._usual) < PAIRS_MAX
            if (
                has_room
                and figures.p99_us
                and figures.requests - figures.bad - figures.refused >= SLOW_CALLS_MIN
            ):
                weight = SLOW_WEIGHT if is_slow(figures) else max(WEIGHT, 1 / (old.intervals + 1))
                log_p99_s = old.log_p99_s + weight * (math.log(figures.p99_us / 1e6) - old.log_p99_s)
                self._usual[pair] = _Usual(log_p99_s, old.intervals + 1, at_s)
            yield
        self._usual = {pair: usual for pair, usual in self._usual.items() if at_s - usual.at_s < HOUR_S}
