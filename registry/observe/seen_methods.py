"""Buffers the gRPC methods that sidecars have reported, until they are written to the log. Sans-IO."""

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from weft.kernel.steps import Steps

from ..catalog.state import State
from ..catalog.tables.seen_calls import (
    METHODS_MAX,
    METHODS_PER_PAIR_MAX,
    PAIRS_MAX,
    SEEN_CALLS,
    SEEN_METHODS,
    SeenCall,
    room_for_methods,
)
from ..measurements.flows import Pair
from ..measurements.operations import is_path
from ..measurements.tally import Part, Tally

REFRESH_MS = 6 * 60 * 60 * 1000  # the time of a method's last call is exact to this
_METHOD = re.compile(r"[A-Za-z_][\w.]{0,127}/[A-Za-z_]\w{0,63}", re.ASCII)  # what a permission can name


@dataclass(slots=True)
class Called:
    methods: set[str] = field(default_factory=set)
    has_unnamed: bool = False


class MethodsByPair:
    """A bounded set of called gRPC methods for each pair of caller and service.

    A method that is invalid or exceeds a limit sets `has_unnamed`, which marks the pair's set as incomplete.
    """

    def __init__(self) -> None:
        self.pairs: dict[Pair, Called] = {}
        self._size = 0

    def add(self, pair: Pair, methods: Iterable[str], *, has_unnamed: bool = False) -> None:
        if pair not in self.pairs and len(self.pairs) >= PAIRS_MAX:
            return
        called = self.pairs.setdefault(pair, Called())
        called.has_unnamed |= has_unnamed
        for method in (method for method in methods if method not in called.methods):
            has_room = self._size < METHODS_MAX and len(called.methods) < METHODS_PER_PAIR_MAX
            if has_room and _METHOD.fullmatch(method):
                called.methods.add(method)
                self._size += 1
            else:
                called.has_unnamed = True

    def get(self, pair: Pair) -> Called:
        return self.pairs.get(pair) or Called()

    def remove(self, pair: Pair) -> None:
        self._size -= len(self.pairs.pop(pair, Called()).methods)


class PendingMethods:
    def __init__(self) -> None:
        self._reported = MethodsByPair()  # since the last `queue_writes`
        self.due = MethodsByPair()

    def on_report(self, tallies: Sequence[tuple[Part, Tally]]) -> None:
        for part, tally in tallies:
            if part.source and tally.is_admitted and not is_path(part.name):
                self._reported.add((part.source, part.service), (part.name,))

    def queue_writes(self, state: State, now_ms: int, may_record: Callable[[Pair], bool]) -> Steps[None]:
        """Queues in `due` the reported gRPC methods that must be written to the log.

        These are the methods that the log lacks, or last recorded REFRESH_MS or more ago.
        """
        reported, self._reported = self._reported, MethodsByPair()
        for pair, called in reported.pairs.items():
            news = _find_news(state, pair, called, now_ms)
            if (news.methods or news.has_unnamed) and may_record(pair):
                self.due.add(pair, news.methods, has_unnamed=news.has_unnamed)
            yield


def knows_of_unnamed(row: SeenCall | None, now_ms: int) -> bool:
    return row is not None and now_ms - row.last_unnamed_ms < REFRESH_MS


def _find_news(state: State, pair: Pair, called: Called, now_ms: int) -> Called:
    source, destination = pair
    rows = {method: state[SEEN_METHODS].get((destination, source, method)) for method in called.methods}
    new = sorted(name for name, row in rows.items() if row is None)
    stale = {name for name, row in rows.items() if row and now_ms - row.last_ms >= REFRESH_MS}
    room = room_for_methods(state, destination, source) if new else 0
    has_unnamed = called.has_unnamed or len(new) > room
    is_new_gap = has_unnamed and not knows_of_unnamed(state[SEEN_CALLS].get((destination, source)), now_ms)
    return Called(stale.union(new[:room]), is_new_gap)
