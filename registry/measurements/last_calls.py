"""Keeps the last report of each gRPC method and named route, because the traffic history stores neither."""

from collections.abc import Iterator
from itertools import chain

from weft.kernel.steps import Steps

from .history import HOUR_S
from .operations import UNNAMED
from .tally import METHOD, Edge, Key, Part, Row
from .window import Moment, Span

KEYS_MAX = 20_000  # at about 700 bytes each


class LastCalls:
    def __init__(self) -> None:
        self.rows: dict[Key, tuple[float, Row]] = {}  # with the monotonic time of the report

    def record(self, calls: Span[Edge], parts: Span[Part], now_s: float) -> Steps[None]:
        """Stores the latest row of each named route and gRPC method, and drops rows older than an hour.

        Beyond KEYS_MAX, new keys are left out.
        """
        news: dict[Key, tuple[float, Row]] = {}
        latest: Iterator[list[Moment[Edge]] | list[Moment[Part]]] = chain(
            calls.moments(lambda edge: edge.route not in UNNAMED, newest=1),
            parts.moments(lambda part: part.kind == METHOD, newest=1),
        )
        for moments in latest:
            for key, at_s, row, _ in moments:
                if key not in news or news[key][0] < at_s:
                    news[key] = at_s, row
            yield
        kept = {key: last_call for key, last_call in self.rows.items() if now_s - last_call[0] < HOUR_S}
        for key, last_call in news.items():
            if key in kept or len(kept) < KEYS_MAX:
                kept[key] = last_call
            yield
        self.rows = kept  # replaced, so that a reader can keep the old one
