"""Sans-IO. The places of `MaxInboundRequests`, and the queue of the requests that wait for one.

A free place goes to the calling service that holds the fewest, and has used them least. Its oldest request
goes first. While requests are being lost the newest goes first, because the oldest would be served too late.

A queue that has stopped growing is a burst, or callers that wait for each answer, and it is served. One that
keeps growing is an overload. So once a queue has stood for a while, it may not get much longer. Times are
monotonic seconds, and a *round* is one request for each place.
"""

from collections import OrderedDict
from dataclasses import dataclass, field
from math import inf
from typing import Generic, TypeVar

# A queue stands once its oldest request has waited for all of these. A few long requests are no overload.
STANDING_S, STANDING_ROUNDS = 0.25, 2
STANDING_FACTOR = 2  # times the longest recent request
GROWTH = 1.25  # a standing queue may grow by this factor
LENGTH_MIN_ROUNDS, LENGTH_MAX = 8, 4096
# A request waits for a few times as long as the longest recent one has taken, within these bounds.
WAIT_FACTOR, WAIT_MIN_S, WAIT_MAX_S = 4, 3.0, 30.0
LONGEST_DECAY = 0.99  # for each answer
# So many newest requests go first for each one that was lost in the queue, and for each one whose caller
# left after it had got a place. The second bounds the wasted work to 2 %.
NEWEST_PER_LOST, NEWEST_PER_WASTED = 2, 50

R = TypeVar("R")


@dataclass(slots=True, eq=False)
class _Caller(Generic[R]):
    name: str
    used_s: float  # for how long its requests have held places; only differences between callers matter
    places: int = 0
    waiting: OrderedDict[R, None] = field(default_factory=OrderedDict)


@dataclass(slots=True)
class _Entry(Generic[R]):
    caller: _Caller[R]
    since: float  # when it began to wait, or to hold its place
    served_before: int
    has_waited: bool = False


class RequestQueue(Generic[R]):
    """A request is `add`ed, and either `remove`d while it waits, or `release`d after it has got a place."""

    def __init__(self) -> None:
        self.places = 0  # 0: no limit
        self._callers: dict[str, _Caller[R]] = {}
        self._waiting: OrderedDict[R, _Entry[R]] = OrderedDict()
        self._holding: dict[R, _Entry[R]] = {}
        self._served = 0
        self._length_max: int | None = None  # set while the queue stands
        self._newest_first = 0  # for so many more places
        self._longest_s = 0.0

    def __len__(self) -> int:
        return len(self._waiting)

    def is_waiting(self, request: R) -> bool:
        return request in self._waiting

    def is_holding(self, request: R) -> bool:
        return request in self._holding

    @property
    def has_free_place(self) -> bool:
        return not self.places or len(self._holding) < self.places

    @property
    def wait_max_s(self) -> float:
        return min(max(WAIT_FACTOR * self._longest_s, WAIT_MIN_S), WAIT_MAX_S)

    # --- arriving ------------------------------------------------------------------------------------

    def add(self, request: R, caller_name: str, now: float) -> bool:
        """Returns whether the request has got a place. Otherwise it waits."""
        entry = _Entry(self._caller(caller_name), now, self._served)
        if self.has_free_place and not self._waiting:
            self._hold(request, entry)
            return True
        entry.has_waited = True
        self._waiting[request] = entry
        entry.caller.waiting[request] = None
        if self._length_max is None and self._is_standing(now):
            self._length_max = max(int(len(self) * GROWTH) + self.places, LENGTH_MIN_ROUNDS * self.places)
        return False

    def _caller(self, name: str) -> _Caller[R]:
        if name not in self._callers:
            least_s = min((it.used_s for it in self._callers.values()), default=0.0)
            self._callers[name] = _Caller(name, least_s)
        return self._callers[name]

    def _is_standing(self, now: float) -> bool:
        oldest = next(iter(self._waiting.values()))
        rounds = (self._served - oldest.served_before) / max(self.places, 1)
        return (
            now - oldest.since >= max(STANDING_S, STANDING_FACTOR * self._longest_s)
            and rounds >= STANDING_ROUNDS
        )

    # --- leaving the queue ---------------------------------------------------------------------------

    def pop(self, now: float) -> R | None:
        """Gives a free place to a waiting request, and returns that."""
        if not (self._waiting and self.has_free_place):
            return None
        caller = min((it for it in self._callers.values() if it.waiting), key=_share_so_far)
        request = next(reversed(caller.waiting) if self._newest_first else iter(caller.waiting))
        self._newest_first = max(0, self._newest_first - 1)
        entry = self._unlist(request)
        entry.since = now
        self._hold(request, entry)
        return request

    def next_to_shed(self, now: float) -> R | None:
        """A request that must be refused now. If there are too many, the caller with the most loses one."""
        if len(self) > min(self._length_max or LENGTH_MAX, LENGTH_MAX):
            return next(iter(max(self._callers.values(), key=lambda it: len(it.waiting)).waiting))
        return next(iter(self._waiting)) if now >= self.expires_at else None

    @property
    def expires_at(self) -> float:
        """When the oldest request has waited too long."""
        return next(iter(self._waiting.values())).since + self.wait_max_s if self._waiting else inf

    def remove(self, request: R, *, is_lost: bool) -> None:
        """A request is lost unless another instance gets it."""
        if is_lost:
            self._prefer_newest(NEWEST_PER_LOST)
        self._forget_if_idle(self._unlist(request).caller)

    def _unlist(self, request: R) -> _Entry[R]:
        entry = self._waiting.pop(request)
        del entry.caller.waiting[request]
        if not self._waiting:
            self._length_max, self._newest_first = None, 0
        return entry

    # --- places --------------------------------------------------------------------------------------

    def _hold(self, request: R, entry: _Entry[R]) -> None:
        self._holding[request] = entry
        entry.caller.places += 1

    def release(self, request: R, now: float, *, is_answered: bool) -> None:
        entry = self._holding.pop(request)
        held_s = now - entry.since
        self._served += 1
        entry.caller.places -= 1
        entry.caller.used_s += held_s
        self._forget_if_idle(entry.caller)
        if is_answered:
            self._longest_s = max(held_s, self._longest_s * LONGEST_DECAY)
        elif entry.has_waited and self._waiting:
            self._prefer_newest(NEWEST_PER_WASTED)

    def _prefer_newest(self, count: int) -> None:
        self._newest_first = min(self._newest_first + count, NEWEST_PER_WASTED * self.places)

    def _forget_if_idle(self, caller: _Caller[R]) -> None:
        if not (caller.places or caller.waiting):
            del self._callers[caller.name]


def _share_so_far(caller: _Caller[R]) -> tuple[int, float]:
    return caller.places, caller.used_s
