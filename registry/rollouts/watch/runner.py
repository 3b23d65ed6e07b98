"""The leader judges each watched change once a second, and undoes one that does harm.

A leader that is new, or whose process was stalled, lacks measurements. So it watches for the whole duration
again.

An undo that moves calls is checked before and after. If their old destination is the worse place, the routing
stays as the change made it. If it is only down, the undo follows once it has returned.
"""

import asyncio
import math
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import structlog

from weft.kernel.errors import WeftError
from weft.pb.catalog.v1.change_pb2 import EndWatch
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.findings import Finding, Kind

from ...audit import event
from ...audit.log import Audit
from ...catalog.cross_table.entry_sets import apply_entries
from ...catalog.state import State
from ...catalog.tables.change_watches import (
    CHANGE_WATCHES,
    RUNNING_WATCHES,
    Outcome,
    Verdict,
    end_watch,
    verdict_to_pb,
)
from ...catalog.tables.changes import REVISIONS
from ...catalog.tables.services import SERVICES
from ...changes.plan import Plan
from ...config_entries.service_intentions import ServiceIntentions
from ...errors import CommandRefused
from ...measurements.flows import Steps
from ...measurements.tally import Edge, Part, Tally
from ...measurements.window import SPAN_S, Batch
from ...observe.aggregator import Aggregator
from ...observe.traffic import compute_in_slices
from ...replica.writer import Writer
from ..judge.sentences import describe_all
from ..way_back.destinations import ROUTING_KINDS, Move, find_move
from ..way_back.step_check import RETURN_S, StepCheck
from .evaluator import ChangeEvaluator, Judgement
from .operation_baseline import EarlierReports
from .undo import is_edited, is_irreversible, put_back_plan, undo_plan

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 1.0
CURRENT_REPORT_S = 0.1  # counting one report takes less than this


class _Undo(NamedTuple):
    """An automatic undo that the leader still checks."""

    check: StepCheck
    number: int  # of the undo itself
    plan: Plan
    verdict: Judgement
    callers: frozenset[str]


class _Postponed(NamedTuple):
    """An undo that waits for its destination."""

    evaluator: ChangeEvaluator
    verdict: Judgement
    move: Move
    until_s: float


class Watches:
    def __init__(self, writer: Writer, aggregator: Aggregator, audit: Audit, default_allow: bool) -> None:
        self._writer = writer
        self._aggregator = aggregator
        self._audit = audit
        self._default_allow = default_allow
        self._evaluators: dict[int, ChangeEvaluator] = {}
        self._undos: dict[int, _Undo] = {}  # by the number of the watched change
        self._postponed: dict[int, _Postponed] = {}  # likewise
        self._rows: object = None  # the table that `_evaluators` follows
        self._complete_since_s = aggregator.complete_since_s
        aggregator.on_any = self._on_report
        aggregator.on_judged_methods = self._on_methods

    def _sync_evaluators(self) -> tuple[State, float]:
        """Keeps one evaluator per watched config change, and returns the state and the monotonic time.

        It runs before each traffic report, because the first report after a change may hold its only
        failures.
        """
        state = self._writer.view()
        now = self._aggregator.now()
        rows = state[RUNNING_WATCHES] if self._aggregator.leads else None
        if (since_s := self._aggregator.complete_since_s) != self._complete_since_s:
            self._complete_since_s = since_s
            self._rows = None
            self._evaluators = {}
        if rows is not self._rows:
            old = self._evaluators
            self._rows = rows
            self._evaluators = {}
            if not rows:
                return state, now
            for watch in rows.values():
                evaluator = old.get(watch.number)
                if not (evaluator and evaluator.watch == watch):
                    earlier = self._reports_before(now) if now >= since_s else None
                    evaluator = ChangeEvaluator(watch, now, since_s, self._default_allow, earlier)
                self._evaluators[watch.number] = evaluator
        return state, now

    def _reports_before(self, now_s: float) -> EarlierReports:
        """Returns the traffic reports of the last SPAN_S, as the baseline for a change.

        It leaves out the report that is being counted, which may already show the change.
        """
        store = self._aggregator.store
        span = max(now_s - SPAN_S, self._aggregator.collecting_since_s), now_s - CURRENT_REPORT_S
        batches: list[Batch[Edge] | Batch[Part]] = [*store.window.batches(*span), *store.parts.batches(*span)]
        return EarlierReports(now_s, now_s - span[0], batches, store.last_calls.rows)

    def _on_methods(self, tallies: Sequence[tuple[Edge, Tally]]) -> None:
        _, now = self._sync_evaluators()
        for evaluator in self._evaluators.values():
            for edge, tally in tallies:
                evaluator.add_method(now, edge, tally)

    def _on_report(self, tallies: Sequence[tuple[Edge, Tally]]) -> None:
        state, now = self._sync_evaluators()
        for evaluator in self._evaluators.values():
            for edge, tally in tallies:
                evaluator.add(state, now, edge, tally)

    async def run(self) -> None:
        """Evaluates the watched changes every POLL_INTERVAL_S. Call it once the catalog is up to date.

        If the catalog has no proxy yet, no report can be missing, so the measurements count as complete from
        the start.
        """
        state, _ = self._sync_evaluators()
        if not any(row.proxy or row.is_gateway for row in state[SERVICES].values()):
            self._aggregator.complete_since_s = -math.inf
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            await self.tick()

    async def tick(self) -> None:
        """Evaluates each config change under watch, and rolls back those that do harm.

        The newest comes first, so that its rollback keeps older changes from being blamed for the same
        failures.
        """
        self._sync_evaluators()
        for number in sorted(self._evaluators, reverse=True):
            state, now = self._sync_evaluators()
            if evaluator := self._evaluators.get(number):
                try:
                    await self._evaluate(state, now, evaluator)
                except WeftError as error:
                    log.warning(
                        "failed to evaluate a watched config change; retrying",
                        change=number,
                        error=str(error),
                    )
        for number, undo in list(self._undos.items()):
            try:
                await self._check_undo(number, undo)
            except WeftError as error:
                log.warning("failed to check an undo; retrying", change=number, error=str(error))
        for number, postponed in list(self._postponed.items()):
            try:
                await self._resume_undo(number, postponed)
            except WeftError as error:
                log.warning("failed to undo a change; retrying", change=number, error=str(error))

    async def _evaluate(self, state: State, now: float, evaluator: ChangeEvaluator) -> None:
        evaluator.has_losses |= any(
            self._aggregator.has_losses(service, evaluator.began_s) for service in evaluator.watch.services
        )
        if verdict := await compute_in_slices(evaluator.evaluate(state, now)):
            await self._end(evaluator, verdict)

    async def _end(self, evaluator: ChangeEvaluator, verdict: Judgement) -> None:
        number = evaluator.watch.number
        if verdict.outcome != Outcome.UNDONE:
            await self._record(number, verdict)
            return
        plan, move, result = await compute_in_slices(self._plan_undo(evaluator, verdict))
        if result.findings[-1].kind == Kind.NO_DESTINATION:
            await self._record(number, result, plan, number)
            self._postponed[number] = _Postponed(evaluator, verdict, move, self._aggregator.now() + RETURN_S)
        elif plan:
            await self._undo(evaluator, plan, move, result)
        else:
            await self._record(number, result)

    async def _resume_undo(self, number: int, postponed: _Postponed) -> None:
        evaluator, verdict, move, until_s = postponed
        if self._aggregator.leads and self._aggregator.now() < until_s:
            if not move.can_arrive(self._writer.view()):
                return
            plan, move, result = await compute_in_slices(self._plan_undo(evaluator, verdict))
            if plan and result.outcome == Outcome.UNDONE:
                await self._undo(evaluator, plan, move, result)
        del self._postponed[number]

    async def _undo(self, evaluator: ChangeEvaluator, plan: Plan, move: Move, verdict: Judgement) -> None:
        number = evaluator.watch.number
        check = StepCheck(self._aggregator, move, evaluator.began_s, verdict.pair[1])
        undo_number = await self._record(number, verdict, plan, number)
        if any(kind in ROUTING_KINDS for kind, _ in plan.writes):
            self._undos[number] = _Undo(check, undo_number, plan, verdict, evaluator.callers)
        if verdict.outcome == Outcome.UNDONE:
            for other in self._evaluators.values():
                if other.watch.number < number:
                    other.reset_services(set(evaluator.watch.services), self._aggregator.now())

    def _plan_undo(
        self, evaluator: ChangeEvaluator, verdict: Judgement
    ) -> Steps[tuple[Plan | None, Move, Judgement]]:
        """Returns what to write to undo a change, which calls the whole undo moves, and the verdict.

        The verdict becomes STUCK if an entry has to stay. The other entries still go back where they can.
        """
        state = self._writer.view()
        number = evaluator.watch.number
        stuck = verdict._replace(outcome=Outcome.STUCK)
        try:
            plan = yield from undo_plan(state, number)
        except CommandRefused:
            return None, Move(), stuck
        if plan.refusals or not plan.revisions:
            return None, Move(), stuck
        move = yield from find_move(state, plan.after, plan.writes)
        if move.ends_nowhere and (
            routing := (yield from put_back_plan(plan.after, plan, self._default_allow))
        ):
            kept = set(routing.writes)
            if move.locks_out(
                plan.after, evaluator.callers, self._default_allow
            ):  # the route needs its allow
                kept |= {
                    (ServiceIntentions.KIND, place.service) for place in move.origins - move.destinations
                }
            rest = yield from undo_plan(state, number, kept)
            return (
                rest if rest.revisions else None,
                move,
                _needs_person(verdict, Finding(Kind.NO_DESTINATION)),
            )
        is_partial = any(is_irreversible(state, revision) for revision in state[REVISIONS].prefix((number,)))
        return plan, move, stuck if is_partial else verdict

    async def _check_undo(self, number: int, undo: _Undo) -> None:
        """Puts the routing back if the undo of change `number` has made things worse."""
        state = self._writer.view()
        if undo.check.is_over or is_edited(state, undo.plan):
            del self._undos[number]
        elif worse := undo.check.find_harm(state):
            move = undo.check.move
            plan = None
            if move.can_return(state) and not move.locks_out(state, undo.callers, self._default_allow):
                plan = await compute_in_slices(put_back_plan(state, undo.plan, self._default_allow))
            why = worse if plan else worse._replace(kind=Kind.NO_WAY_BACK)
            await self._record(number, _needs_person(undo.verdict, why), plan, undo.number)
            del self._undos[number]

    async def _record(
        self, number: int, verdict: Judgement, plan: Plan | None = None, undoes: int = 0
    ) -> int:
        """Commits a verdict with `plan`, which undoes the change `undoes`. Returns the plan's number."""
        ending = self._ending(number, verdict)
        if plan:
            command = self._undo_command(plan, undoes, ending)
        elif ending:
            command = self._writer.build_command(partial(end_watch, ending=ending))
        else:
            log.error(
                "failed to record the verdict of a watch", change=number, error=_in_words(verdict).reason
            )
            return 0
        result = await self._writer.propose_stamped(command)
        self._log_verdict(number, verdict, command, result.index)
        return int(result.value or 0)

    def _ending(self, number: int, verdict: Judgement) -> EndWatch | None:
        watch = self._writer.view()[CHANGE_WATCHES].get((number,))
        if watch is None or watch.verdict.outcome == verdict.outcome:
            return None
        return verdict_to_pb(number, Verdict(verdict.outcome, "", *verdict.pair), verdict.findings)

    def _undo_command(self, plan: Plan, undoes: int, ending: EndWatch | None) -> Command:
        body = plan.command()
        body.undoes = undoes
        if ending:
            body.verdict.CopyFrom(ending)
        return self._writer.build_command(partial(apply_entries, body=body))

    def _log_verdict(self, number: int, verdict: Judgement, command: Command, index: int) -> None:
        detail = {name: str(value) for name, value in _in_words(verdict)._asdict().items() if value}
        emit = log.info if verdict.outcome == Outcome.GOOD else log.warning
        if verdict.outcome == Outcome.STUCK:
            emit = log.error
        emit("finished watching a config change", change=number, **detail)
        self._audit.record(
            event.Event(
                f"watch {verdict.outcome}",
                event.Outcome.DONE,
                resource=f"/v1/mesh/change/{number}",
                index=index,
                request_id=command.request_id.hex(),
                detail=detail,
                command=command,
            )
        )


def _needs_person(verdict: Judgement, why: Finding) -> Judgement:
    return verdict._replace(outcome=Outcome.STUCK, findings=(*verdict.findings, why))


def _in_words(verdict: Judgement) -> Verdict:
    reason = describe_all(verdict.findings, is_undone=verdict.outcome == Outcome.UNDONE)
    return Verdict(verdict.outcome, reason, *verdict.pair)
