"""The reports of the last minute, each with its arrival time in monotonic seconds."""

import math
from collections import deque
from collections.abc import Callable, Sequence
from itertools import takewhile
from operator import attrgetter
from typing import NamedTuple

from .tally import Edge, Part, Row, Tally

SPAN_S = 60
SPAN_MIN_S = 20  # even a full window keeps this much, so that the history can record a whole 10 s interval
TALLIES_MAX = 300_000  # the window's capacity; at about 550 bytes per tally, 165 MB


def match_all(_: object) -> bool:
    return True


class Batch[K: (Edge, Part)](NamedTuple):
    at_s: float
    edges: Sequence[K]
    rows: Sequence[Row]


class Window[K: (Edge, Part)]:
    """A sliding window of the sidecars' recent call reports, with a bounded size.

    When it is full, it drops the oldest reports, so that the rest has no gaps. It holds all reports after
    `complete_since_s`. If even SPAN_MIN_S does not fit, it drops new tallies and counts them in `dropped`.
    """

    def __init__(self) -> None:
        self._batches: deque[Batch[K]] = deque()  # oldest first
        self._made_s: deque[float] = deque()  # when each of `_batches` was made
        self.held = 0
        self.added = 0
        self.dropped = 0
        self.complete_since_s = -math.inf

    def add(self, now_s: float, edge: K, tally: Tally) -> bool:
        return self.add_batch(Batch(now_s, (edge,), (tally.row,)))

    def add_batch(self, batch: Batch[K], late_s: float = 0.0) -> bool:
        """Appends a batch that arrives `late_s` after it was made. Returns False if the window is full."""
        size = len(batch.rows)
        self.expire(batch.at_s)
        while self.held + size > TALLIES_MAX:
            if not self._evict_oldest(batch.at_s - SPAN_MIN_S):
                self.dropped += size
                return False
        self._batches.append(batch)
        self._made_s.append(batch.at_s - late_s)
        self.held += size
        self.added += size
        return True

    def expire(self, now_s: float) -> None:
        while self._evict_oldest(now_s - SPAN_S):
            pass

    def _evict_oldest(self, until_s: float) -> bool:
        if not self._batches or self._batches[0].at_s > until_s:
            return False
        oldest = self._batches.popleft()
        self._made_s.popleft()
        self.held -= len(oldest.rows)
        self.complete_since_s = oldest.at_s
        return True

    def batches(self, since_s: float, until_s: float) -> list[Batch[K]]:
        """Returns the batches in (since_s, until_s], newest first."""
        recent = takewhile(lambda batch: batch.at_s > since_s, reversed(self._batches))
        return [batch for batch in recent if batch.at_s <= until_s]

    def dated_batches(self, since_s: float, until_s: float) -> list[Batch[K]]:
        """Like `batches`, but by the time when each was made, which replaces its `at_s`."""
        newest_first = zip(reversed(self._batches), reversed(self._made_s), strict=True)
        dated = [
            batch if made_s == batch.at_s else batch._replace(at_s=made_s)
            for batch, made_s in takewhile(lambda pair: pair[0].at_s > since_s, newest_first)
            if since_s < made_s <= until_s
        ]
        return sorted(dated, key=attrgetter("at_s"), reverse=True)

    def edges(
        self, now_s: float, span_s: float = SPAN_S, wanted: Callable[[K], bool] = match_all
    ) -> dict[K, Tally]:
        by_edge: dict[K, list[Row]] = {}
        for batch in self.batches(now_s - span_s, now_s):
            for edge, row in zip(batch.edges, batch.rows, strict=True):
                if wanted(edge):
                    by_edge.setdefault(edge, []).append(row)
        return {edge: Tally.from_rows(rows) for edge, rows in by_edge.items()}
