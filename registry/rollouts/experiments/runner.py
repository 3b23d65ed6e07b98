"""Stops a chaos experiment that has expired, does harm, or has a stop condition without measurements.

Sidecars stop their faults at the deadline by themselves. The leader only cleans up, or stops them early.
"""

from dataclasses import replace
from functools import partial

import structlog

from weft.protocol.automatic_steps import QUIET_SPAN_S, REQUESTS_MIN

from ...audit.event import Event, Outcome
from ...audit.log import Audit
from ...catalog.tables import experiments
from ...catalog.tables.experiments import EXPERIMENTS, REASON_CHARS_MAX, Experiment
from ...catalog.tables.log_time import is_ahead
from ...config_entries.stop_conditions import Condition, parse
from ...observe.aggregator import Aggregator
from ...replica.writer import Writer
from ..judge.stop_conditions import (
    NO_DATA_TIMEOUT_S,
    SPAN_S,
    ConditionResult,
    callers_view,
    evaluate_condition,
)

log = structlog.get_logger(__name__)

EXPIRED = "its time was over"
CLOCK_WENT_BACK = "the clock was set back"  # a reason to end an experiment, which would otherwise overrun
LONG_DELAY_MS = 1000  # an injected delay of at least this length can explain a stalled call


def evaluate_stop_conditions(aggregator: Aggregator, row: Experiment) -> list[ConditionResult]:
    conditions = (parse(text, f"StopIf[{at}]") for at, text in enumerate(row.stop_if))
    delay = experiments.decode_fault(row.fault).delay
    longest_ms = max(delay.fixed_ms, delay.mean_ms + delay.deviation_ms, delay.most_ms) if delay else 0
    delays = longest_ms >= LONG_DELAY_MS
    # A forged report can only stop the experiment, which is harmless.
    evaluate = partial(evaluate_stop_condition, aggregator, delays=delays, trusts_any_caller=True)
    return [evaluate(condition, row.service) for condition in conditions]


def evaluate_stop_condition(
    aggregator: Aggregator,
    condition: Condition,
    service: str,
    *,
    delays: bool = False,
    trusts_any_caller: bool = False,
) -> ConditionResult:
    """Evaluates a condition. It applies to `service` unless it names another service.

    If the last SPAN_S have too few calls, the last QUIET_SPAN_S count.
    """
    watched = condition.watched_service(service)

    def evaluate(span_s: float) -> ConditionResult:
        edges = aggregator.calls_to({watched}, span_s)
        callers = callers_view(edges, trusts_any_caller=trusts_any_caller)
        instances = aggregator.instance_tallies(watched, span_s)
        finding = evaluate_condition(condition, service, instances, callers, delays=delays)
        return replace(finding, span_s=span_s)

    recent = evaluate(SPAN_S)
    if recent.is_known or not aggregator.instance_tallies(watched, QUIET_SPAN_S):
        return recent
    # Instances are counted one by one only while they are watched, so a busy service looks quiet at first.
    received = [tally for edge, tally in aggregator.calls_to({watched}, SPAN_S).items() if edge.inbound]
    if evaluate_condition(condition, service, received, delays=delays).is_known:
        return recent
    longer = evaluate(QUIET_SPAN_S)
    return longer if longer.is_known else recent


def sees_too_few_calls(aggregator: Aggregator, finding: ConditionResult) -> bool:
    """Whether the watched service has too few calls for the condition ever to be met.

    Injected failures count here: a fault that answers every call leaves nothing to protect.
    """
    if finding.is_known:
        return False
    tallies = aggregator.instance_tallies(finding.service, QUIET_SPAN_S)
    return sum(tally.ended + tally.stalled - tally.refused for tally in tallies) < REQUESTS_MIN


class Experiments:
    """Checks the running experiments. The leader calls `poll` once a second."""

    def __init__(self, writer: Writer, aggregator: Aggregator, audit: Audit) -> None:
        self._writer = writer
        self._aggregator = aggregator
        self._audit = audit
        # Since when each stop condition has lacked measurements, by (experiment's create index, condition).
        self._no_data_since: dict[tuple[int, Condition], float] = {}

    async def poll(self) -> None:
        """Ends each experiment that must stop. Raises the errors of `Log.propose`."""
        running = {row.indexes.create: row for row in self._writer.view()[EXPERIMENTS].values() if row.runs}
        self._no_data_since = {key: at for key, at in self._no_data_since.items() if key[0] in running}
        for row in running.values():
            if reason := self._stop_reason(row):
                await self._end(row, reason[-REASON_CHARS_MAX:])  # keep the end, which names the condition

    def _stop_reason(self, row: Experiment) -> str:
        """Returns why the experiment must end, or "" if it continues."""
        if self._writer.now_ms() >= row.ends_ms:
            return EXPIRED
        if is_ahead(row.started_ms, self._writer.now_ms()):
            return CLOCK_WENT_BACK
        findings = evaluate_stop_conditions(self._aggregator, row)
        reasons = (
            finding.message if finding.is_met else self._no_data_reason(row, finding) for finding in findings
        )
        return next(filter(None, reasons), "")

    def _no_data_reason(self, row: Experiment, finding: ConditionResult) -> str:
        """Returns why the experiment must end for lack of measurements, or "" if it continues."""
        key = row.indexes.create, finding.condition
        sight = self._aggregator.coverage(finding.service, SPAN_S)
        gap = sight.gap
        if not (gap or sees_too_few_calls(self._aggregator, finding)):
            self._no_data_since.pop(key, None)
            return ""
        now = self._aggregator.now()
        since = max(self._no_data_since.setdefault(key, now), self._aggregator.collecting_since_s)
        if now - since < (NO_DATA_TIMEOUT_S if gap else QUIET_SPAN_S) and not sight.has_losses:
            return ""
        gap = gap or f"its service got under {REQUESTS_MIN} calls through the mesh in {QUIET_SPAN_S} s"
        return f"a stop condition is blind: {gap} {finding.condition.limit_suffix}"

    async def _end(self, row: Experiment, reason: str) -> None:
        endings = ((row.name, row.indexes.create),)
        end = partial(experiments.end_experiments, endings=endings, reason=reason)
        command = self._writer.build_command(end)
        result = await self._writer.propose_stamped(command)
        if not result.value:
            return  # the experiment had already ended
        log.warning("chaos experiment ended", name=row.name, service=row.service, reason=reason)
        self._audit.record(
            Event("chaos end", Outcome.DONE, resource=row.name, index=result.index, reason=reason,
                  request_id=command.request_id.hex(), detail={"service": row.service}, command=command)
        )  # fmt: skip
