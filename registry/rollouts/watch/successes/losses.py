"""Decides what the missing successes of one proxy's edges prove.

A caller that stops looks like an outage. So a loss proves harm only if bad calls have taken the place of the
good ones, or if it began with a change of their listener or the end of their export. Bad calls that come on
top cost no success.

The edges of a proxy are judged together: its own refusals name no service, and a gateway's rules move calls
between its edges.
"""

import math
from collections.abc import Collection, Iterator
from typing import NamedTuple

from weft.kernel.outcomes import OUTSIDE
from weft.protocol.findings import Doubt, Finding, Kind
from weft.protocol.peers import split_qualified
from weft.protocol.stop_conditions import REQUESTS_MIN

from ....catalog.tables.change_watches import Exposure, Profile
from ...judge.operation_checks import SUSPECT_CALLS_MIN
from .rates import Rates, Span

CEASED = 0.1  # of the expected successes
MOVED = 0.25  # missing successes have moved if other edges gain this share of them
SILENT_CALLS_MIN = 5  # chance explains the absence of this many calls once in 150 times


class _Alternatives(NamedTuple):
    """The sums over the edges to which an edge's calls may move."""

    gained: float
    squared_noise: float


class ProxyLosses:
    """Judges the edges whose calls one proxy takes first, in one span."""

    def __init__(self, edges: Collection[Rates], span: Span) -> None:
        self._edges = edges
        self._span = span
        self._refused_at_proxy = sum(edge.excess_bad for edge in edges if edge.baseline.source == OUTSIDE)
        self._excess_bad = sum(edge.excess_bad for edge in edges)
        self._alternatives: dict[tuple[bool, int], _Alternatives] = {}

    def has_loss(self, edge: Rates) -> bool:
        """A later span needs enough calls. In the first, the time of the loss is evidence too."""
        return edge.lost > 0 and (self._span.begins_with_change or edge.expected >= REQUESTS_MIN)

    def is_short(self, edge: Rates) -> bool:
        """Whether the edge has lost successes that no other edge has taken over."""
        return self.has_loss(edge) and self._alternatives_of(edge.profile).gained < edge.missing * MOVED

    def judge(self, edge: Rates, *, began_with_change: bool) -> Iterator[Finding]:
        """`began_with_change` says that a loss of this edge, if it has one, dates from the change."""
        if self.is_short(edge):
            yield self._judge_loss(edge, began_with_change=began_with_change)
        if not self._span.begins_with_change:
            return
        if not self.has_loss(edge):
            yield from self._judge_bad_calls(edge)
        is_silent = not edge.good and edge.expected >= SILENT_CALLS_MIN
        if is_silent and not self._alternatives_of(edge.profile).gained:
            yield self._finding(edge, Doubt.FEW_CALLS)

    def _judge_loss(self, edge: Rates, *, began_with_change: bool) -> Finding:
        if edge.profile.exposure == Exposure.DIRECT:  # a gateway's rules may send its calls to any edge
            excess_bad = self._excess_bad
        else:
            excess_bad = edge.excess_bad + self._refused_at_proxy
        has_ceased = edge.good <= edge.expected * CEASED
        has_halved_at_change = began_with_change and edge.good <= edge.expected / 2
        is_replaced = excess_bad >= max(SUSPECT_CALLS_MIN, edge.lost / 2)
        if is_replaced or (has_halved_at_change and edge.baseline.may_close):
            is_confirmed = edge.confirmed < edge.expected - edge.noise  # the called side misses them too
            doubt = Doubt.NONE if is_confirmed else Doubt.ONE_SIDE
        elif (has_ceased or has_halved_at_change) and edge.missing > self._hidden_moves(edge):
            doubt = Doubt.CALLER_STOPPED
        else:
            doubt = Doubt.CHANCE if edge.baseline.may_close else Doubt.FEWER_CALLS
        return self._finding(edge, doubt, excess_bad)

    def _judge_bad_calls(self, edge: Rates) -> Iterator[Finding]:
        """For an edge without a significant loss."""
        if edge.profile.exposure == Exposure.DIRECT:
            if edge.excess_bad >= SUSPECT_CALLS_MIN:
                yield Finding(Kind.UNUSUAL, round(edge.excess_bad), doubt=Doubt.OUTSIDE)
            return
        was_in_use = edge.baseline.calls or edge.profile.was_open
        is_shut = edge.baseline.may_close and was_in_use and not edge.good
        if is_shut and self._refused_at_proxy >= SUSPECT_CALLS_MIN:
            yield Finding(Kind.UNPARSED, round(self._refused_at_proxy))

    def _hidden_moves(self, edge: Rates) -> float:
        """How many calls may have moved to other edges unseen, within the noise of those."""
        squared_noise = self._alternatives_of(edge.profile).squared_noise
        if edge.profile.is_shifted:  # it is among its own alternatives
            squared_noise -= edge.noise**2
        return math.sqrt(max(0, squared_noise))

    def _alternatives_of(self, profile: Profile) -> _Alternatives:
        """Cached, because a gateway may have a thousand edges, and few kinds of them."""
        kind = profile.is_shifted, profile.port_bits
        if kind not in self._alternatives:
            others = [edge for edge in self._edges if _may_exchange_calls(profile, edge.profile)]
            self._alternatives[kind] = _Alternatives(
                gained=sum(edge.gained for edge in others),
                squared_noise=sum(edge.noise**2 for edge in others),
            )
        return self._alternatives[kind]

    def _finding(self, edge: Rates, doubt: Doubt, excess_bad: float = 0) -> Finding:
        kind = Kind.MISSING
        if edge.baseline.may_close:
            _, peer = split_qualified(edge.baseline.source)
            kind = Kind.UNEXPORTED if peer else Kind.CLOSED
        bad = round(excess_bad) if excess_bad >= SUSPECT_CALLS_MIN else 0
        per_minute = round(edge.good / self._span.least_s * 60)
        return Finding(kind, bad, per_minute, old_calls=edge.baseline.per_minute, doubt=doubt)


def _may_exchange_calls(one: Profile, other: Profile) -> bool:
    return (one.is_shifted or other.is_shifted) and bool(one.port_bits & other.port_bits)
