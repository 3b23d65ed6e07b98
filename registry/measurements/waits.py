"""Detects unusual waits on TCP connections, by comparing each pair of services with its past. Sans-IO.

A query that blocks on purpose looks like one that a lock holds up, and either may last any time. So a
wait's length tells little, but the number of *blocked* connections does: the workers of a queue block as many
as ever, while a lock fills a pool. That number is the higher of the open waits, and the mean number of
connections in a long wait.

An edge's usual number is the highest of its first intervals. Then it rises in minutes and falls in hours, so
workers that were busy for a while may all be idle again.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from weft.kernel.steps import Steps

from .flows import TOTAL_MAX, Flow, Pair, Reports, sum_batches
from .history import HOUR_S, PAIRS_MAX
from .tally import LONG_WAIT, WAIT, Part, Tally

FIRST_INTERVALS = 3  # of 10 s; an edge has a past once so many have begun since its first wait
FACTOR = 3  # over so many times the usual number of blocked connections are unusual
RISE_WEIGHT = 0.01  # a rise from nothing is unusual for 7 minutes
FALL_WEIGHT = 0.002  # a fall to nothing leaves the old number usual for 90 minutes


class Waits(NamedTuple):
    answered: Tally  # its `open` has the open waits
    longest_ms: int
    blocked: float


def sum_waits(reports: Reports, span_s: float) -> Steps[dict[Pair, Waits]]:
    tallies = yield from sum_batches(
        reports.parts, reports.open_parts, lambda part: part.kind in (WAIT, LONG_WAIT)
    )
    waits = {}
    for source, service in {(part.name, part.service) for part in tallies}:
        answered, times = (tallies.get(Part(kind, service, source)) or Tally() for kind in (WAIT, LONG_WAIT))
        blocked = max(answered.open, times.ended / 1000 / max(1.0, span_s))
        waits[source, service] = Waits(answered, times.open, blocked)
        yield
    return waits


class _Usual(NamedTuple):
    blocked: float
    first_interval: int
    at_s: float


class UsualWaits:
    def __init__(self) -> None:
        self._usual: dict[Pair, _Usual] = {}
        self._intervals = 0

    def add_to(self, flows: Sequence[Flow], waits: Mapping[Pair, Waits]) -> Steps[list[Flow]]:
        """Returns the flows with the figures of their waits."""
        result = list(flows)
        for at, flow in enumerate(flows if waits else ()):
            if own := waits.get(flow[:2]):
                p50_s, p99_s = own.answered.quantiles_s(0.5, 0.99)
                figures = flow.figures._replace(
                    waits=min(own.answered.ended, TOTAL_MAX),
                    wait_p50_us=round(p50_s * 1e6),
                    wait_p99_us=round(p99_s * 1e6),
                    open_waits=own.answered.open,
                    longest_wait_ms=own.longest_ms,
                    unusual_waits=round(own.blocked) if self._is_unusual(flow[:2], own.blocked) else 0,
                )
                result[at] = flow._replace(figures=figures)
                yield
        return result

    def _is_unusual(self, pair: Pair, blocked: float) -> bool:
        usual = self._usual.get(pair)
        return usual is not None and self._has_past(usual) and blocked > FACTOR * usual.blocked

    def _has_past(self, usual: _Usual) -> bool:
        return self._intervals - usual.first_interval >= FIRST_INTERVALS

    def record(self, blocked_by_pair: Mapping[Pair, float], at_s: float) -> Steps[None]:
        """Learns from one 10 s interval."""
        for pair, blocked in blocked_by_pair.items():
            old = self._usual.get(pair, _Usual(0.0, self._intervals, at_s))
            if pair in self._usual or len(self._usual) < PAIRS_MAX:
                rise_weight = RISE_WEIGHT if self._has_past(old) else 1
                weight = rise_weight if blocked > old.blocked else FALL_WEIGHT
                self._usual[pair] = _Usual(
                    old.blocked + weight * (blocked - old.blocked), old.first_interval, at_s
                )
            yield
        self._intervals += 1
        self._usual = {pair: usual for pair, usual in self._usual.items() if at_s - usual.at_s < HOUR_S}
