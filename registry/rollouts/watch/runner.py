"""The leader's loop for `weft apply --watch`: judges each change once a second, and undoes a harmful one.

A leader that is new, or whose process was stalled, lacks measurements. So it watches for the whole duration
again.

An undo takes the way back of `way_back/runner.py`.
"""

import asyncio
import math
from collections.abc import Iterator, Sequence
from functools import partial

import structlog

from weft.kernel.errors import WeftError
from weft.pb.catalog.v1.change_pb2 import EndWatch
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.automatic_steps import LEADER
from weft.protocol.findings import Kind, RolloutFinding, grounds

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
from ...catalog.tables.changes import CHANGES, HISTORY_HEAD
from ...catalog.tables.services import SERVICES
from ...changes.plan import Plan
from ...measurements.tally import Edge, Tally
from ...measurements.window import SPAN_S
from ...observe.aggregator import Aggregator
from ...observe.proxies import Proxies
from ...observe.traffic import compute_in_slices
from ...replica.writer import Writer
from ..judge.sentences import describe_all
from ..way_back.runner import RECENT_S, WayBack
from .evaluator import ChangeEvaluator, Judgement
from .operation_baseline import EarlierReports
from .undo_step import Undo

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 1.0
CURRENT_REPORT_S = 0.1  # counting one report takes less than this


class Watches:
    def __init__(
        self, writer: Writer, aggregator: Aggregator, proxies: Proxies, audit: Audit, default_allow: bool
    ) -> None:
        self._writer = writer
        self._aggregator = aggregator
        self._audit = audit
        self._default_allow = default_allow
        self._evaluators: dict[int, ChangeEvaluator] = {}
        self.way_back = WayBack(writer.view, aggregator, proxies, self._recent_undos)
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
        return EarlierReports(
            now_s, (store.window.span(*span), store.parts.span(*span)), store.last_calls.rows
        )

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
        await self.way_back.tick()

    async def _evaluate(self, state: State, now: float, evaluator: ChangeEvaluator) -> None:
        evaluator.resumed_s = self._aggregator.resumed_s()
        evaluator.has_losses |= any(
            self._aggregator.has_losses(service, evaluator.began_s) for service in evaluator.watch.services
        )
        if verdict := await compute_in_slices(evaluator.evaluate(state, now)):
            await self._end(evaluator, verdict)

    async def _end(self, evaluator: ChangeEvaluator, verdict: Judgement) -> None:
        watch = evaluator.watch
        verdict = self._with_injected(verdict, evaluator.began_s)
        if verdict.outcome != Outcome.UNDONE:
            await self._record(watch.number, verdict)
            return

        async def record(result: Judgement, plan: Plan | None, undoes: int) -> int:
            written = await self._record(watch.number, result, plan, undoes)
            for other in self._evaluators.values():
                if result.outcome == Outcome.UNDONE and other.watch.number < watch.number:
                    other.reset_services(set(watch.services), self._aggregator.now())
            return written

        undo = Undo(watch.number, verdict, self._writer.view, record, self._default_allow)
        await self.way_back.go(undo, evaluator.began_s)

    def _with_injected(self, verdict: Judgement, since_s: float) -> Judgement:
        """Injected failures count, as the change may be their cause. But the operator must hear of them."""
        if verdict.findings[0].kind not in (Kind.FAILED, Kind.MISSING):
            return verdict
        source, destination = verdict.pair
        reports = self._aggregator.calls_to({destination}, min(SPAN_S, self._aggregator.now() - since_s))
        injected = sum(tally.injected for edge, tally in reports.items() if edge.source == source)
        note = [RolloutFinding(Kind.INJECTED, injected)] if injected else []
        return verdict._replace(findings=(*verdict.findings, *note))

    def _recent_undos(self) -> Iterator[tuple[Undo, RolloutFinding]]:
        state = self._writer.view()
        since_ms = self._writer.now_ms() - RECENT_S * 1000
        for number in range(state[HISTORY_HEAD].last, 0, -1):
            change = state[CHANGES].get((number,))
            if change is None or change.time_ms < since_ms:
                return
            watch = state[CHANGE_WATCHES].get((change.undoes,)) if change.actor == LEADER else None
            if watch and watch.findings and watch.findings[-1].kind == Kind.TAKEN_BACK:
                pair = watch.verdict.source, watch.verdict.destination
                verdict = Judgement(Outcome.UNDONE, watch.findings[:-1], pair)
                record = partial(self._record, watch.number)
                undo = Undo(watch.number, verdict, self._writer.view, record, self._default_allow, number)
                yield undo, watch.findings[-1]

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


def _in_words(verdict: Judgement) -> Verdict:
    reason = describe_all(grounds(verdict.findings), is_undone=verdict.outcome == Outcome.UNDONE)
    return Verdict(verdict.outcome, reason, *verdict.pair)
