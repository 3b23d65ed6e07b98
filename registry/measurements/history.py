"""The last hour, in compressed steps of 10 s. A step keeps counters and quantiles, but no histogram."""

import zlib
from collections import deque
from collections.abc import Iterable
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


class History:
    """Beyond a bound it forgets its oldest steps early."""

    def __init__(self) -> None:
        self.steps: deque[_Step] = deque()  # oldest first
        self.totals: Totals = {}
        self.bytes = 0

    def record(self, step: Traffic) -> Steps[None]:
        chunks = []
        for start in range(0, len(step.flows), _CHUNK_FLOWS):
            flows = step.flows[start : start + _CHUNK_FLOWS]
            chunks.append(_pack(flows))
            count(self.totals, flows)
            yield
        self.steps.append(_Step(step.since_s, step.until_s, step.left_out, chunks))
        self.bytes += sum(map(len, chunks))
        while self.steps and self._is_too_long(step.until_s):
            for chunk in self.steps.popleft().chunks:
                self.bytes -= len(chunk)
                count(self.totals, _unpack(chunk), -1)
                yield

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
            flows += _unpack(chunk)
            yield
        return Traffic(step.since_s, step.until_s, STEP_S, step.left_out, flows)


def count(totals: Totals, flows: Iterable[Flow], sign: int = 1) -> None:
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
    sources, destinations, figures, rerouted = zip(*flows, strict=True)
    return zlib.compress(orjson.dumps([sources, destinations, rerouted, *zip(*figures, strict=True)]), 1)


def _unpack(chunk: bytes) -> Iterable[Flow]:
    sources, destinations, rerouted, *figures = orjson.loads(zlib.decompress(chunk))
    return map(Flow, sources, destinations, map(Figures, *figures), rerouted)
