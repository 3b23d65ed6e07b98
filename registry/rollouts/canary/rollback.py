"""The automatic rollback of a canary, as a `Step` that `way_back/runner.py` carries out and checks."""

from collections.abc import Awaitable, Callable, Collection, Hashable, Sequence

import structlog

from weft.protocol.findings import Kind, RolloutFinding

from ...catalog.cross_table.canaries import SPLITTER, splitter_index, store_canary
from ...catalog.cross_table.entry_sets import Write
from ...catalog.schema import new_draft
from ...catalog.state import State
from ...catalog.tables.config_entries import get_config
from ...changes.plan import Plan, build_plan
from ...config_entries.canary import ROLLED_BACK, ServiceCanary
from ...config_entries.inbound import parse_time_ms
from ...config_entries.kinds import decode_entry, encode_entry
from ...errors import Conflict
from ...observe.traffic import compute_in_slices
from ...replica.writer import Writer
from ..judge.sentences import A_PERSON_MUST_DECIDE, NO_DESTINATION, UNLESS_IT_RETURNS, worse_at
from ..way_back.destinations import Move, find_move
from ..way_back.runner import RECENT_S
from .decide import Decision
from .transition import Setting, Transition, apply_decision, halt_canary, note_rollback, setting_of

log = structlog.get_logger(__name__)

Commit = Callable[[State, str, Transition, Sequence[RolloutFinding]], Awaitable[None]]
"""Writes a transition, with the grounds of its event. It gets the action's name for the audit log."""


def last_findings(canary: ServiceCanary) -> tuple[RolloutFinding, ...]:
    return tuple(stored.finding for event in canary.state.history[-1:] for stored in event.findings)


def recent_findings(canary: ServiceCanary, now_ms: int) -> tuple[RolloutFinding, ...]:
    """Returns the findings of the canary's automatic rollback, if that is its last event, and recent."""
    findings = last_findings(canary)
    if not findings or findings[-1].kind != Kind.TAKEN_BACK:
        return ()
    age_ms = now_ms - parse_time_ms(canary.state.since, "Since")
    return findings if age_ms < RECENT_S * 1000 else ()


async def plan_transition(state: State, move: Transition) -> Plan:
    if move.canary.version:
        write = Write((ServiceCanary.KIND, move.canary.name), move.canary, encode_entry(move.canary))
        draft = new_draft(state, state.index + 1, state.time_ms)
        store_canary(draft, move.canary)
        return Plan(state, draft.state, {write.key: write}, (), (), frozenset())
    entry = decode_entry(move.splitter) if move.splitter else None
    writes = [Write((SPLITTER, move.canary.name), entry, move.splitter)] if entry or move.drops else []
    return await compute_in_slices(build_plan(state, writes, is_undo=True))


def _last_event(canary: ServiceCanary) -> tuple[str, str]:
    return canary.state.since, canary.state.history[-1].reason


class Rollback:
    only_routes = True

    def __init__(self, canary: ServiceCanary, decision: Decision, writer: Writer, commit: Commit) -> None:
        self.key: Hashable = canary.name
        self.service = canary.name
        self._event = _last_event(canary)
        self._decision = decision
        self._writer = writer
        self._commit = commit

    def is_current(self, state: State) -> bool:
        canary = get_config(state, ServiceCanary.KIND, self.service)
        return (
            isinstance(canary, ServiceCanary)
            and _last_event(canary) == self._event
            and canary.state.splitter_index == splitter_index(state, canary)
        )

    @property
    def _canary(self) -> ServiceCanary:
        state = self._writer.view()
        canary = get_config(state, ServiceCanary.KIND, self.service)
        if not (isinstance(canary, ServiceCanary) and self.is_current(state)):
            raise Conflict(f"the canary of {self.service!r} has changed meanwhile")
        return canary

    @property
    def _setting(self) -> Setting:
        return setting_of(self._writer.view(), self.service)

    async def find_move(self) -> Move:
        state = self._writer.view()
        is_taken = self._canary.state.phase == ROLLED_BACK
        other = self._halted("") if is_taken else self._rolled_back()
        plan = await plan_transition(state, other)
        states = (plan.after, state) if is_taken else (state, plan.after)
        return await compute_in_slices(find_move(*states, plan.writes, self.service))

    async def hold(self, why: RolloutFinding, move: Move, callers: Collection[str]) -> bool:
        reason = f"not rolled back, as {NO_DESTINATION}; {UNLESS_IT_RETURNS}, {A_PERSON_MUST_DECIDE}"
        await self._stay(reason, why)
        return True

    async def take(self, before: RolloutFinding) -> bool:
        await self._write("roll_back", self._rolled_back(), before)
        return True

    async def reverse(self, why: RolloutFinding, move: Move, callers: Collection[str]) -> bool:
        state = self._writer.view()
        if self._canary.version and not any(place.can_serve(state) for place in move.destinations):
            return True  # the rejected version takes the calls already, as the last resort
        reason = f"{A_PERSON_MUST_DECIDE}: the rollback was put back, as {worse_at(why)}"
        await self._stay(reason, why)
        return True

    async def give_up(self, why: RolloutFinding) -> None:
        reason = f"{A_PERSON_MUST_DECIDE}: {worse_at(why)}, and the new version cannot serve"
        noted = note_rollback(self._canary, f"{reason}; {self._decision.reason}", self._writer.now_ms())
        await self._get_stuck(noted, why)

    def _rolled_back(self) -> Transition:
        move = apply_decision(self._canary, self._decision, self._writer.now_ms(), self._setting)
        assert move
        return move

    def _halted(self, reason: str) -> Transition:
        return halt_canary(self._canary, reason, self._writer.now_ms(), self._setting)

    async def _stay(self, reason: str, why: RolloutFinding) -> None:
        if rest := 100 - self._canary.weight:
            reason += f"; {rest:g} % of the calls still go to the old version, and may fail"
        await self._get_stuck(self._halted(f"{reason}; {self._decision.reason}"), why)

    async def _get_stuck(self, move: Transition, why: RolloutFinding) -> None:
        await self._write("halt", move, why)
        log.error("canary is stuck", service=self.service, error=move.canary.state.history[-1].reason)

    async def _write(self, action: str, move: Transition, finding: RolloutFinding) -> None:
        await self._commit(self._writer.view(), action, move, (*self._decision.findings, finding))
        self._event = _last_event(move.canary)
