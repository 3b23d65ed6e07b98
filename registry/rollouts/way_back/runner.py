"""Runs each automatic rollback of a canary or a config change (a "step") on the leader, and checks it.

A step moves calls only to a destination that is known to serve. Until then it is held, for up to RETURN_S.
Once taken, it is reversed if callers fare worse. That happens once, or two bad destinations would take turns.
"""

from collections.abc import Callable, Collection, Hashable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Protocol

import structlog

from weft.kernel.errors import WeftError
from weft.protocol.findings import Kind, RolloutFinding

from ...catalog.state import State
from ...observe.aggregator import Aggregator
from ...observe.enforcement import LOOKUP_S
from ...observe.proxies import Proxies
from .check import CHECK_S, Before, Check, Reports, measure_before
from .destinations import Destination, Move

log = structlog.get_logger(__name__)

RETURN_S = 600  # how long a step waits for its destination, which may only be restarting
RECENT_S = 2 * CHECK_S  # a new leader checks the steps that are younger


class Step(Protocol):
    """The rollback of one canary, or the undo of one change. The writes record their finding in the log."""

    key: Hashable
    service: str  # whose calls the step is to mend

    @property
    def only_routes(self) -> bool: ...

    def is_current(self, state: State) -> bool:
        """Whether nobody has stepped in since the last write."""

    async def find_move(self) -> Move:
        """Returns which calls the step moves, or has moved."""

    async def hold(self, why: RolloutFinding, move: Move, callers: Collection[str]) -> bool:
        """Leaves the calls where they are. Returns False instead if that would weaken a guard."""

    async def take(self, before: RolloutFinding) -> bool:
        """Returns False if the old entries are no longer valid."""

    async def reverse(self, why: RolloutFinding, move: Move, callers: Collection[str]) -> bool:
        """Returns the calls to where they were. Returns False instead if that would weaken a guard."""

    async def give_up(self, why: RolloutFinding) -> None: ...


async def can_serve(state: State, places: Iterable[Destination], proxies: Proxies) -> bool:
    """A lost agent says nothing of its instances, so the servers are asked whether their sidecars answer."""
    doubtful = [place for place in places if not place.can_serve(state)]
    rows = (row for place in doubtful if not place.peer for row in place.endpoints(state))
    unknown = {row.instance_key: state.index for row in rows if row.is_unknown}
    statuses, _ = await proxies.find_confirmations(unknown, LOOKUP_S)
    running = {key for key, status in statuses.items() if not (status.has_left or status.is_stale)}
    return all(place.can_serve(state, running) for place in doubtful)


class _Held(NamedTuple):
    step: Step
    move: Move
    until_s: float


@dataclass(slots=True)
class _Taken:
    step: Step
    check: Check
    move: Move | None = None


class WayBack:
    """`recent` yields the steps of the last RECENT_S that the log holds, each with its `Before.finding`."""

    def __init__(
        self,
        view: Callable[[], State],
        aggregator: Aggregator,
        proxies: Proxies,
        recent: Callable[[], Iterable[tuple[Step, RolloutFinding]]],
    ) -> None:
        self._view = view
        self._aggregator = aggregator
        self._proxies = proxies
        self._recent = recent
        self._held: dict[Hashable, _Held] = {}
        self._taken: dict[Hashable, _Taken] = {}
        self._complete_since_s = aggregator.complete_since_s

    async def go(self, step: Step, since_s: float) -> None:
        """Takes or holds the step. `since_s` is when the routing that it ends came into force."""
        move = await step.find_move()
        if not await self._can_serve(move.destinations):
            why = RolloutFinding(Kind.NO_DESTINATION)
            if await step.hold(why, move, self._callers(step, move)):
                self._held[step.key] = _Held(step, move, self._aggregator.now() + RETURN_S)
                return
        before = measure_before(self._reports(step, move), self._aggregator.now() - since_s)
        if await step.take(before.finding):
            self._taken[step.key] = _Taken(step, self._new_check(step, before), move)
        self._held.pop(step.key, None)

    def unsettled(self) -> set[Hashable]:
        """Returns the keys of the steps that are taken, and not yet known to leave callers no worse off."""
        self._follow_log()
        checks = ((key, taken.check) for key, taken in self._taken.items())
        return {key for key, check in checks if not (check.is_over or check.is_no_worse)}

    async def tick(self) -> None:
        self._follow_log()
        entries: list[_Held | _Taken] = [*self._held.values(), *self._taken.values()]
        for entry in entries:
            try:
                await (self._resume(entry) if isinstance(entry, _Held) else self._check(entry))
            except WeftError as error:
                log.warning(
                    "failed to check a step back; retrying", service=entry.step.service, error=str(error)
                )

    def _follow_log(self) -> None:
        """A leader that is new, or has stood still, checks the recent steps from the start."""
        now_s = self._aggregator.now()
        leads = self._aggregator.leads
        if self._complete_since_s != self._aggregator.complete_since_s:
            self._complete_since_s = self._aggregator.complete_since_s
            self._taken = {}
        self._held = {key: held for key, held in self._held.items() if leads and now_s < held.until_s}
        recent = {step.key: (step, finding) for step, finding in self._recent()} if leads else {}
        self._taken = {
            key: taken for key, taken in self._taken.items() if key in recent or not taken.check.is_over
        }
        for key, (step, finding) in recent.items():
            if key not in self._taken:
                self._taken[key] = _Taken(step, self._new_check(step, Before.from_finding(finding)))

    def _new_check(self, step: Step, before: Before) -> Check:
        now_s = self._aggregator.now()
        complete_since_s = self._aggregator.complete_since_s
        return Check(before, now_s, counts_refusals=step.only_routes, complete_since_s=complete_since_s)

    async def _resume(self, held: _Held) -> None:
        if not held.step.is_current(self._view()):
            self._held.pop(held.step.key, None)
        elif await self._can_serve(held.move.destinations):
            await self.go(held.step, held.until_s - RETURN_S)

    async def _check(self, taken: _Taken) -> None:
        step = taken.step
        check = taken.check
        if check.is_over or not step.is_current(self._view()):
            check.is_over = True
            return
        move = taken.move = taken.move or await step.find_move()
        worse = check.find_harm(self._reports(step, move), self._aggregator.now())
        if worse:
            callers = self._callers(step, move)
            is_reversed = await self._can_serve(move.origins) and await step.reverse(worse, move, callers)
            if not is_reversed:
                await step.give_up(worse._replace(kind=Kind.NO_WAY_BACK))
            check.is_over = True

    def _reports(self, step: Step, move: Move) -> Reports:
        return partial(self._aggregator.calls_to, {step.service, *move.services})

    def _callers(self, step: Step, move: Move) -> set[str]:
        return {edge.source for edge in self._reports(step, move)(CHECK_S)}

    async def _can_serve(self, places: Iterable[Destination]) -> bool:
        return await can_serve(self._view(), places, self._proxies)
