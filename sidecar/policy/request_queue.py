"""The slots of `MaxInboundRequests`, and the queue of the requests that wait for one. Sans-IO.

A free slot goes to the calling service that holds the fewest, and has used them least. The queue has two
modes. Normally a service's oldest request goes first, and may wait for seconds. In an *overload* its newest
goes first, and the wait is short.

Only the normal mode can find an overload, and each overload ends within a fixed time. What the queue does in
an overload is thus never evidence of one: refused callers that come back at once would look like one for
ever. The short wait leaves no old requests behind, so the normal mode begins afresh.

Times are monotonic seconds.
"""

from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

LENGTH_MAX = 4096
# A request waits for a few times as long as the longest recent one has taken, within these bounds.
# An answer is recent for `WAIT_MAX_S`, or until `RECENT_ANSWERS` more have come.
RECENT_ANSWERS = 30
WAIT_FACTOR = 4
WAIT_MIN_S = 3.0
WAIT_MAX_S = 30.0
# The normal mode is judged by intervals. Each lasts for this long, and until so many requests,
# and one for each slot, were served or so many were lost. Fewer would let a few hang-ups decide.
INTERVAL_S = 0.25
INTERVAL_REQUESTS = 5
OVERLOAD_MAX_S = 30.0  # finding a lasting overload again wastes a few requests each time
OVERLOAD_WAIT_SHARE = 1 / 8  # of the normal wait
# After so long, a request that only waits for its caller lends its slot. Slow clients could hold them all.
LEND_AFTER_S = 0.5


@dataclass(slots=True, eq=False)
class _Caller[R]:
    name: str
    used_s: float  # for how long its requests have held slots; only differences between callers matter
    slots: int = 0
    waiting: OrderedDict[R, None] = field(default_factory=OrderedDict)


@dataclass(slots=True)
class _Entry[R]:
    caller: _Caller[R]
    since: float  # when it began to wait, or to hold its slot
    has_lent: bool = False


class _Answer(NamedTuple):
    number: int
    at: float
    took_s: float


@dataclass(slots=True)
class _Interval:
    """What became of the requests in a short stretch of the normal mode."""

    began: float
    length_before: int = 0
    was_falling_behind: bool = False  # in the previous interval
    served: int = 0
    lost: int = 0  # ended without an answer, in the queue or in a slot


class RequestQueue[R]:
    """A request is `add`ed, and either `remove`d while it waits, or `release`d after it has got a slot."""

    def __init__(self) -> None:
        self.slots = 0  # 0: no limit
        self._callers: dict[str, _Caller[R]] = {}
        self._waiting: OrderedDict[R, _Entry[R]] = OrderedDict()
        self._holding: dict[R, _Entry[R]] = {}
        self._lent: set[R] = set()  # those that hold a slot, but do not count
        self._longest: deque[_Answer] = deque()  # the recent answers that took longer than all later ones
        self._answers = 0
        self._interval = _Interval(0.0)
        self._overload_began = -inf
        self._overloaded_until = -inf

    def __len__(self) -> int:
        return len(self._waiting)

    def is_waiting(self, request: R) -> bool:
        return request in self._waiting

    @property
    def has_free_slot(self) -> bool:
        return not self.slots or len(self._holding) - len(self._lent) < self.slots

    def wait_max_s(self, now: float) -> float:
        """For how long a request may wait in the normal mode."""
        while self._longest and not self._is_recent(self._longest[0], now):
            self._longest.popleft()
        longest_s = self._longest[0].took_s if self._longest else 0.0
        return min(max(WAIT_FACTOR * longest_s, WAIT_MIN_S), WAIT_MAX_S)

    def _is_recent(self, answer: _Answer, now: float) -> bool:
        return now - answer.at <= WAIT_MAX_S and self._answers - answer.number < RECENT_ANSWERS

    def _is_overloaded(self, now: float) -> bool:
        return now < self._overloaded_until

    # --- arriving ------------------------------------------------------------------------------------

    def add(self, request: R, caller_name: str, now: float) -> bool:
        """Returns whether the request has got a slot. Otherwise it waits."""
        entry = _Entry(self._caller(caller_name), now)
        if self.has_free_slot and not self._waiting:
            self._interval = _Interval(now)  # earlier losses say nothing about the next queue
            self._hold(request, entry)
            return True
        self._waiting[request] = entry
        entry.caller.waiting[request] = None
        return False

    def _caller(self, name: str) -> _Caller[R]:
        if name not in self._callers:
            least_s = min((caller.used_s for caller in self._callers.values()), default=0.0)
            self._callers[name] = _Caller(name, least_s)
        return self._callers[name]

    # --- leaving the queue ---------------------------------------------------------------------------

    def pop(self, now: float) -> R | None:
        """Gives a free slot to a waiting request, and returns that."""
        if not (self._waiting and self.has_free_slot):
            return None
        caller = self._next_caller()
        request = next(reversed(caller.waiting) if self._is_overloaded(now) else iter(caller.waiting))
        entry = self._unlist(request)
        entry.since = now
        self._hold(request, entry)
        return request

    def _next_caller(self) -> _Caller[R]:
        """The waiting caller whose turn it is. Cuts each one's lead in used time to `WAIT_MAX_S`."""
        callers = [caller for caller in self._callers.values() if caller.waiting]
        used_max_s = min(caller.used_s for caller in callers) + WAIT_MAX_S
        for caller in callers:
            caller.used_s = min(caller.used_s, used_max_s)
        return min(callers, key=_share_so_far)

    def shed(self, now: float) -> list[R]:
        """Removes the requests that must be refused now, and returns them."""
        if not self._is_overloaded(now):
            self._judge_interval(now)
        is_overloaded = self._is_overloaded(now)
        wait_s = self.wait_max_s(now) * (OVERLOAD_WAIT_SHARE if is_overloaded else 1)
        shed = []
        while (request := self._next_to_shed(now - wait_s)) is not None:
            self.remove(request, is_lost=True)
            shed.append(request)
        if is_overloaded:
            if self._interval.lost:
                self._prolong_overload(now)
            self._interval = _Interval(now, len(self))
        return shed

    def _judge_interval(self, now: float) -> None:
        """Begins an overload if the interval is complete, and shows that waiting in order does not work.

        That is so if more requests were lost than served. Patient callers would show that only after seconds,
        so it is also so if the queue fell behind: it grew, and at the interval's pace it cannot be served
        within the longest wait. A burst or a long request does that once, so it must happen twice in a row.

        The rule errs if most callers of an interval hang up for reasons of their own.
        """
        interval = self._interval
        lasted_s = now - interval.began
        has_enough_requests = max(interval.served, interval.lost) >= max(INTERVAL_REQUESTS, self.slots)
        if lasted_s < INTERVAL_S or not has_enough_requests:
            return
        is_losing = interval.lost > interval.served
        servable = interval.served / lasted_s * self.wait_max_s(now)
        is_falling_behind = len(self) > max(interval.length_before, servable)
        if is_losing or (is_falling_behind and interval.was_falling_behind):
            self._overload_began = now
            self._prolong_overload(now)
        self._interval = _Interval(now, len(self), is_falling_behind)

    def _prolong_overload(self, now: float) -> None:
        """Lets the overload last for one more normal wait, but not beyond `OVERLOAD_MAX_S` in all."""
        self._overloaded_until = min(now + self.wait_max_s(now), self._overload_began + OVERLOAD_MAX_S)

    def _next_to_shed(self, arrived_before: float) -> R | None:
        if len(self) > LENGTH_MAX:
            return next(iter(max(self._callers.values(), key=lambda caller: len(caller.waiting)).waiting))
        oldest = next(iter(self._waiting), None)
        return oldest if oldest is not None and self._waiting[oldest].since < arrived_before else None

    def remove(self, request: R, *, is_lost: bool) -> None:
        """Takes a waiting request out of the queue. It is not lost if another instance gets it."""
        if is_lost:
            self._interval.lost += 1
        self._forget_if_idle(self._unlist(request).caller)

    def _unlist(self, request: R) -> _Entry[R]:
        entry = self._waiting.pop(request)
        del entry.caller.waiting[request]
        return entry

    # --- slots --------------------------------------------------------------------------------------

    def _hold(self, request: R, entry: _Entry[R]) -> None:
        self._holding[request] = entry
        entry.caller.slots += 1

    def release(self, request: R, now: float, *, is_answered: bool) -> None:
        entry = self._holding.pop(request)
        held_s = now - entry.since
        self._lent.discard(request)
        entry.caller.slots -= 1
        entry.caller.used_s += held_s
        self._forget_if_idle(entry.caller)
        if entry.has_lent:  # its caller has set the pace, so it says nothing about the application
            return
        if is_answered:
            self._interval.served += 1
            self._answers += 1
            while self._longest and self._longest[-1].took_s <= held_s:
                self._longest.pop()
            self._longest.append(_Answer(self._answers, now, held_s))
        else:
            self._interval.lost += 1

    def lend_slots(self, waits_for_caller: Callable[[R], bool], now: float) -> None:
        """Decides anew which requests do not count. One that needs its slot again exceeds the limit."""
        old = (request for request, entry in self._holding.items() if now - entry.since >= LEND_AFTER_S)
        self._lent = set(filter(waits_for_caller, old))
        for request in self._lent:
            self._holding[request].has_lent = True

    def _forget_if_idle(self, caller: _Caller[R]) -> None:
        if not (caller.slots or caller.waiting):
            del self._callers[caller.name]


def _share_so_far[R](caller: _Caller[R]) -> tuple[int, float]:
    return caller.slots, caller.used_s
