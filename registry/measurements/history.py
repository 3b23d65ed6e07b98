"""The last hour, in compressed steps of 10 s. A step keeps counters and quantiles, but no histogram.

Both sidecars report a call, and their reports can fall into neighbouring steps. The history counts the
call once: it drops the called side's flow if the caller reported that pair one step earlier or later.
"""

import zlib
from collections import deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import orjson

from .flows import Figures, Flow, LeftOut, Pair, Steps, Traffic

STEP_S = 10
HOUR_S = 3600
BYTES_MAX = 96 * 1024 * 1024  # of all steps; a busy pair takes some 10 bytes in each
PAIRS_MAX = 100_000  # in the totals, each some 300 bytes
_CHUNK_FLOWS = 1000  # packed or unpacked at once, in about 2 ms

Totals = dict[Pair, tuple[int, int]]
"""Requests and denials, by the caller and the service where they arrived."""


class _Step(NamedTuple):
    since_s: float
    until_s: float
    left_out: LeftOut
    chunks: list[bytes]
    repeated: set[Pair]  # flows in the chunks that the next step counts

    def flows(self, chunk: bytes) -> list[Flow]:
        return _without(_unpack(chunk), self.repeated)


class History:
    """Beyond a bound it forgets its oldest steps early."""

    def __init__(self) -> None:
        self.steps: deque[_Step] = deque()  # oldest first
        self.totals: Totals = {}
        self.bytes = 0
        self._by_callers: set[Pair] = set()  # what callers reported in the newest step
        self._by_called: list[Flow] = []  # what only the called side reported in it

    def record(self, step: Traffic) -> Steps[None]:
        chunks, by_callers, by_called = [], set[Pair](), list[Flow]()
        for start in range(0, len(step.flows), _CHUNK_FLOWS):
            if flows := _without(step.flows[start : start + _CHUNK_FLOWS], self._by_callers):
                chunks.append(_pack(flows))
                _count(self.totals, flows)
                by_callers |= _reported_by_callers(flows)
                by_called += (it for it in flows if not it.by_caller)
            yield
        if repeated := self._repeated(by_callers):
            _count(self.totals, repeated, -1)
            self.steps[-1].repeated.update((it.source, it.destination) for it in repeated)
        self._by_callers, self._by_called = by_callers, by_called
        self.steps.append(_Step(step.since_s, step.until_s, step.left_out, chunks, set()))
        self.bytes += sum(map(len, chunks))
        while self.steps and self._is_too_long(step.until_s):
            oldest = self.steps.popleft()
            for chunk in oldest.chunks:
                self.bytes -= len(chunk)
                _count(self.totals, oldest.flows(chunk), -1)
                yield

    def totals_with(self, later: Sequence[Flow]) -> Totals:
        """The totals, with the flows of the seconds after the newest step."""
        totals = dict(self.totals)
        _count(totals, self._repeated(_reported_by_callers(later)), -1)
        _count(totals, _without(later, self._by_callers))
        return totals

    def _repeated(self, by_callers: set[Pair]) -> list[Flow]:
        """The flows of the newest step that callers reported after it."""
        return [it for it in self._by_called if (it.source, it.destination) in by_callers and self.steps]

    def _is_too_long(self, now_s: float) -> bool:
        is_old = round(now_s - self.steps[0].until_s) >= HOUR_S
        return is_old or self.bytes > BYTES_MAX or len(self.totals) > PAIRS_MAX

    def at(self, at_s: float) -> Steps[Traffic | None]:
        """The step that holds this moment. The newest also stands for the one that is being measured."""
        step = next((it for it in reversed(self.steps) if it.since_s <= at_s), None)
        if step is None or at_s >= step.until_s + (STEP_S if step is self.steps[-1] else 0):
            return None
        flows: list[Flow] = []
        for chunk in step.chunks:
            flows += step.flows(chunk)
            yield
        return Traffic(step.since_s, step.until_s, STEP_S, step.left_out, flows)


def _reported_by_callers(flows: Iterable[Flow]) -> set[Pair]:
    return {(it.source, service) for it in flows if it.by_caller for service, _, _ in it.arrivals}


def _without(flows: Iterable[Flow], by_callers: set[Pair]) -> list[Flow]:
    """Leaves out what the called side reported of these pairs."""
    return [it for it in flows if it.by_caller or (it.source, it.destination) not in by_callers]


def _count(totals: Totals, flows: Iterable[Flow], sign: int = 1) -> None:
    """Adds the flows, or takes them away."""
    for flow in flows:
        for service, requests, denied in flow.arrivals:
            pair = flow.source, service
            had_requests, had_denied = totals.get(pair, (0, 0))
            if left := had_requests + sign * requests:
                totals[pair] = left, had_denied + sign * denied
            else:
                totals.pop(pair, None)


def _pack(flows: Iterable[Flow]) -> bytes:
    """Column by column, which compresses better than rows."""
    sources, destinations, figures, rerouted, by_caller = zip(*flows, strict=True)
    columns = [sources, destinations, rerouted, by_caller, *zip(*figures, strict=True)]
    return zlib.compress(orjson.dumps(columns), 1)


def _unpack(chunk: bytes) -> Iterable[Flow]:
    sources, destinations, rerouted, by_caller, *figures = orjson.loads(zlib.decompress(chunk))
    return map(Flow, sources, destinations, map(Figures, *figures), rerouted, by_caller)
