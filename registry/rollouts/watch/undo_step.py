"""The automatic undo of `weft apply --watch`, as a `Step` that `way_back/runner.py` takes and checks."""

from collections.abc import Awaitable, Callable, Collection, Hashable, Sequence

from weft.protocol.findings import RolloutFinding

from ...catalog.state import State
from ...catalog.tables.change_watches import Outcome
from ...catalog.tables.changes import REVISIONS, Revision, first_change_after
from ...changes.plan import Plan
from ...config_entries.service_intentions import ServiceIntentions
from ...errors import CommandRefused
from ...observe.traffic import compute_in_slices
from ..way_back.destinations import ROUTING_KINDS, Move, find_move
from .evaluator import Judgement
from .undo import is_irreversible, put_back_plan, undo_plan

Record = Callable[[Judgement, Plan | None, int], Awaitable[int]]
"""Commits a verdict with a plan, which undoes the change with that number. Returns the plan's number."""


class Undo:
    """`taken_as` is the number of the undo itself, once it is written."""

    def __init__(
        self,
        number: int,
        verdict: Judgement,
        view: Callable[[], State],
        record: Record,
        default_allow: bool,
        taken_as: int = 0,
    ) -> None:
        self.key: Hashable = number
        self.service = verdict.pair[1]
        self._number = number
        self._verdict = verdict
        self._view = view
        self._record = record
        self._default_allow = default_allow
        self._taken_as = taken_as
        self._last = taken_as or number  # the last change of the entries that the leader knows of

    @property
    def _revisions(self) -> Sequence[Revision]:
        return list(self._view()[REVISIONS].prefix((self._taken_as or self._number,)))

    @property
    def only_routes(self) -> bool:
        return all(revision.kind in ROUTING_KINDS for revision in self._revisions)

    def is_current(self, state: State) -> bool:
        keys = [revision.key for revision in self._revisions]
        routing = [key for key in keys if key[0] in ROUTING_KINDS]
        return not any(first_change_after(state, key, self._last) for key in routing or keys)

    async def _plan(self) -> Plan | None:
        """Returns the plan of the undo or, after it, of its reversal. There is none if it is invalid."""
        try:
            plan = await compute_in_slices(undo_plan(self._view(), self._taken_as or self._number))
        except CommandRefused:
            return None
        return plan if plan.revisions and not plan.refusals else None

    async def find_move(self) -> Move:
        plan = await self._plan()
        if plan is None:
            return Move()
        states = (plan.after, plan.before) if self._taken_as else (plan.before, plan.after)
        return await compute_in_slices(find_move(*states, plan.writes, self.service))

    async def hold(self, why: RolloutFinding, move: Move, callers: Collection[str]) -> bool:
        """Undoes all but the routing, and the intentions without which its callers would be denied."""
        plan = await self._plan()
        routing = plan and await compute_in_slices(put_back_plan(plan.after, plan.edits, self._default_allow))
        if not (plan and routing):
            return False
        kept = set(routing.writes)
        if move.locks_out(plan.after, callers, self._default_allow):
            kept |= {(ServiceIntentions.KIND, place.service) for place in move.origins - move.destinations}
        rest = await compute_in_slices(undo_plan(plan.before, self._number, kept))
        written = await self._end(Outcome.STUCK, why, rest if rest.revisions else None, self._number)
        self._last = written or self._last
        return True

    async def take(self, before: RolloutFinding) -> bool:
        """The verdict is STUCK if an entry has to stay. The other entries still go back where they can."""
        plan = await self._plan()
        if plan is None:
            await self._record(self._verdict._replace(outcome=Outcome.STUCK), None, 0)
            return False
        is_partial = any(is_irreversible(plan.before, revision) for revision in self._revisions)
        outcome = Outcome.STUCK if is_partial else Outcome.UNDONE
        self._taken_as = await self._end(outcome, before, plan, self._number)
        self._last = self._taken_as
        return True

    async def reverse(self, why: RolloutFinding, move: Move, callers: Collection[str]) -> bool:
        state = self._view()
        if move.locks_out(state, callers, self._default_allow):
            return False
        plan = await compute_in_slices(put_back_plan(state, self._revisions, self._default_allow))
        if plan:
            await self._end(Outcome.STUCK, why, plan, self._taken_as)
        return plan is not None

    async def give_up(self, why: RolloutFinding) -> None:
        await self._end(Outcome.STUCK, why, None, 0)

    async def _end(self, outcome: Outcome, why: RolloutFinding, plan: Plan | None, undoes: int) -> int:
        verdict = self._verdict._replace(outcome=outcome, findings=(*self._verdict.findings, why))
        return await self._record(verdict, plan, undoes)
