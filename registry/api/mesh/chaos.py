"""`/v1/mesh/chaos/*`: fault injection experiments.

An experiment needs service:write on its service. The audit log records each start and end.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from typing import Annotated

from weft.answers import Json, Schema
from weft.answers import traffic as answers
from weft.formats.json_fields import by_canonical_key, canonical_key
from weft.formats.regex import pattern_budget
from weft.kernel.timestamps import rfc3339
from weft.protocol.warning_header import warning_header

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.caller import ReadFilter
from ...catalog.state import State
from ...catalog.tables import experiments
from ...catalog.tables.experiments import EXPERIMENTS, Experiment
from ...config_entries import checks
from ...config_entries.errors import UnreadableEntry
from ...config_entries.fields import nested, optional_duration, texts
from ...config_entries.fields import text as text_field
from ...config_entries.inbound import FaultRule
from ...config_entries.schema import read, to_document
from ...config_entries.stop_conditions import Condition, parse
from ...effects.effect import Effect
from ...mesh.validation import check_nested_objects
from ...rollouts.experiments.runner import evaluate_stop_conditions
from ...rollouts.judge.stop_conditions import ConditionResult
from .. import review
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call
from ..http.operation import CONFLICT, NOT_FOUND, WARNS, Rights, Sees
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import at_leader
from .chaos_effect import render_effects, start_warnings
from .common_parameters import MAY_READ_SOME

ROUTES = Routes("traffic")
_NAME = parameters.text("name", "The experiment's name.")
_NUMBERED = parameters.flag(
    "numbered",
    "If a listed experiment has the `Name`, append the first free number. Without this, a new experiment "
    "replaces an ended one of its name.",
)

DURATION_MS = 5 * 60 * 1000  # an experiment's default duration
DURATION_SLACK_MS = 1000  # an experiment's end is set a moment before its start is


@dataclass(frozen=True, slots=True, kw_only=True)
class ExperimentRequest:
    """The body that starts an experiment. `fault` is a rule of service-faults, without its end time."""

    name: str = text_field("Name", "The experiment's name.", check=checks.service_name)
    service: str = text_field("Service", "The affected service.", check=checks.service_name)
    for_ms: int | None = optional_duration("Duration", "How long the experiment runs; 5m by default.")
    stop_if: tuple[str, ...] = texts("StopIf", "Early stop conditions.", maximum=experiments.CONDITIONS_MAX)
    fault: FaultRule | None = nested("Fault", FaultRule, "The fault to inject.")


@ROUTES.add(
    "PUT /v1/mesh/chaos/experiment",
    IN_HANDLER,
    answers.Experiment,
    Rights("`service:write` on the service, and `service:read` on those in `StopIf`"),
    _NUMBERED,
    review.ACCEPT,
    review.SHOWN,
    WARNS,
    CONFLICT,
    review.reviewed,
)
async def start(call: Call, body: Annotated[Json, Schema("ExperimentRequest")]) -> Reply:
    """Start an experiment.

    Its `Fault` has neither `Name` nor `EndsAt`. If the same experiment runs already, it stays as it is.
    """
    request = _read_request(call, body)
    for condition in _parse_conditions(request.stop_if):
        call.caller.require("service", condition.watched_service(request.service), Access.READ)
    now_ms = call.parts.writer.now_ms()
    state = call.parts.log.view()
    is_numbered = _NUMBERED.of(call.query)
    name = _free_name(state, request.name) if is_numbered else request.name
    row = _build_experiment(replace(request, name=name), now_ms, call.caller.accessor_id)
    warnings = await start_warnings(call, row)
    review.require_shown(call, warnings)
    running = (
        stored
        for stored in experiments.running_experiments(state, row.service)
        if _is_running(stored, now_ms) and (is_numbered or stored.name == name)
    )
    if repeated := next(filter(partial(_is_repeat, row), running), None):
        row = repeated
    else:
        await call.parts.writer.propose(partial(experiments.start_experiment, row=row))
        review.add_effect(call, Effect())
    return call.json(_render_experiment(row, []), warning_header(warnings))


def _free_name(state: State, stem: str) -> str:
    names = (f"{stem}-{number}" if number > 1 else stem for number in count(1))
    return next(name for name in names if (name,) not in state[EXPERIMENTS])


def _is_repeat(row: Experiment, stored: Experiment) -> bool:
    """Whether two experiments on one service differ only in name, owner and start."""
    ends_at = _format_time(stored.ends_ms)
    fault = replace(experiments.decode_fault(row.fault), name=stored.name, ends_at=ends_at)
    longer_ms = (row.ends_ms - row.started_ms) - (stored.ends_ms - stored.started_ms)
    return (
        row.stop_if == stored.stop_if
        and experiments.encode_fault(fault) == stored.fault
        and abs(longer_ms) < DURATION_SLACK_MS
    )


def _read_request(call: Call, body: Json) -> ExperimentRequest:
    """Checks service:write before it reads the fault, which compiles regular expressions.

    Raises BadRequest, InvalidEntry, PermissionDenied.
    """
    fields = by_canonical_key(body, lambda key: UnreadableEntry(key[:100], "is written twice"))
    _, fault = fields.pop("fault", ("", None))
    request = read(ExperimentRequest, dict(fields.values()), "")
    call.caller.require("service", request.service, Access.WRITE)
    if not isinstance(fault, dict):
        raise BadRequest("Fault: is required; use the same format as a Faults item in service-faults")
    if any(canonical_key(key) in ("name", "endsat") for key in fault):
        raise BadRequest("Fault: Name and EndsAt are set by the experiment; omit them")
    # The end time is not known yet, so the validation uses placeholders.
    placeholders = {"Name": "experiment", "EndsAt": "2026-01-01T00:00:00Z"}
    with pattern_budget():
        request = replace(request, fault=read(FaultRule, fault | placeholders, "Fault"))
    check_nested_objects(request)
    return request


def _build_experiment(request: ExperimentRequest, now_ms: int, owner: str) -> Experiment:
    if not request.name or not request.service or request.fault is None:
        raise BadRequest("Name, Service and Fault are required")
    if request.for_ms == 0:
        raise BadRequest("Duration: must be more than 0s")
    stop_if = tuple(map(str, _parse_conditions(request.stop_if)))
    ends_ms = now_ms + (request.for_ms or DURATION_MS)
    rule = replace(request.fault, name=request.name, ends_at=_format_time(ends_ms))
    fault = experiments.encode_fault(rule)
    return Experiment(request.name, request.service, fault, ends_ms, now_ms, stop_if, owner)


def _parse_conditions(texts: Iterable[str]) -> list[Condition]:
    return [parse(text, f"StopIf[{at}]") for at, text in enumerate(texts)]


@ROUTES.add(
    "GET /v1/mesh/chaos/experiments",
    IN_HANDLER,
    list[answers.Experiment],
    MAY_READ_SOME,
    Sees("experiments and conditions with `service:read`"),
    at_leader,
)
async def list_all(call: Call) -> Reply:
    """List the experiments of the last hour."""
    may = call.caller.may
    if not may.allows_any("service", Access.READ):
        raise call.caller.denied_error("service:read")
    state = call.parts.log.view()
    now_ms = call.parts.writer.now_ms()
    rows = call.read_filter.filter(state[EXPERIMENTS].values(), _may_read)
    aggregator = call.parts.server.aggregator
    redacted = [_redact(row, call.read_filter) for row in rows]
    shown = []
    for row, (injected, effect) in zip(redacted, await render_effects(call, redacted), strict=True):
        observed = evaluate_stop_conditions(aggregator, row) if _is_running(row, now_ms) else []
        shown.append(_render_experiment(row, observed, now_ms) | {"Injected": injected, "Effect": effect})
    return call.json(shown)


def _redact(row: Experiment, read_filter: ReadFilter) -> Experiment:
    conditions = _parse_conditions(row.stop_if)
    readable = read_filter.filter(
        conditions, lambda may, condition: can_read.service_name(may, condition.watched_service(row.service))
    )
    hides_reason = any(
        condition.caused_stop(row.reason) for condition in conditions if condition not in readable
    )
    reason = "a condition on another service was met" if hides_reason else row.reason
    return replace(row, stop_if=tuple(map(str, readable)), reason=reason)


def _may_read(may: Authorizer, row: Experiment) -> bool:
    return can_read.service_name(may, row.service)


def _is_running(row: Experiment, now_ms: int) -> bool:
    return row.runs and now_ms < row.ends_ms


@ROUTES.add(
    "DELETE /v1/mesh/chaos/experiment/{name}",
    IN_HANDLER,
    answers.Stopped,
    Rights("`service:write` on its service"),
    _NAME,
    NOT_FOUND,
)
async def stop(call: Call) -> Reply:
    """Stop an experiment.

    For one that has ended within the last hour, `Stopped` is empty.
    """
    # An experiment that the token may not read counts as missing.
    name = call.require_name("Missing experiment name")
    row = call.parts.log.view()[EXPERIMENTS].get((name,))
    if row is None or not _may_read(call.caller.may, row):
        _require_any_write(call)
        raise NotFound(f"no experiment {name[:128]!r}; see: weft chaos list --all")
    call.caller.require("service", row.service, Access.WRITE)
    stopped = await _stop_experiments(call, [row]) if row.runs else []
    return call.json(answers.Stopped(Stopped=stopped, Denied=[]))


@ROUTES.add(
    "DELETE /v1/mesh/chaos/experiments",
    IN_HANDLER,
    answers.Stopped,
    Rights("`service:write` on some service"),
)
async def stop_all(call: Call) -> Reply:
    """Stop all experiments that the token may stop."""
    _require_any_write(call)
    may = call.caller.may
    running = [row for row in call.parts.log.view()[EXPERIMENTS].values() if row.runs]
    rows = call.read_filter.filter(running, _may_read)
    ours = [row for row in rows if may.allows("service", row.service, Access.WRITE)]
    denied = [row.name for row in rows if row not in ours]
    return call.json(answers.Stopped(Stopped=await _stop_experiments(call, ours), Denied=denied))


def _require_any_write(call: Call) -> None:
    if not call.caller.may.allows_any("service", Access.WRITE):
        raise call.caller.denied_error("service:write")


async def _stop_experiments(call: Call, rows: list[Experiment]) -> list[str]:
    if not rows:
        return []
    who = f" by {call.caller.accessor_id}" if call.caller.accessor_id else ""
    endings = [(row.name, row.indexes.create) for row in rows]
    build = partial(experiments.end_experiments, endings=endings, reason=f"stopped{who}")
    result = await call.parts.writer.propose(build)
    return result.value.split(",") if result.value else []


def _render_experiment(
    row: Experiment, observed: list[ConditionResult], now_ms: int = 0
) -> answers.Experiment:
    return {
        "Name": row.name,
        "Service": row.service,
        "Status": "running" if _is_running(row, now_ms) else "ended",
        "Reason": row.reason,
        "StartedAt": _format_time(row.started_ms),
        "EndsAt": _format_time(row.ends_ms),
        "EndedAt": _format_time(row.ended_ms) if row.ended_ms else "",
        "Owner": row.owner,
        "StopIf": list(row.stop_if),
        "Observed": [_render_finding(finding) for finding in observed],
        "Fault": to_document(experiments.decode_fault(row.fault)),
    }


def _render_finding(finding: ConditionResult) -> answers.Observation:
    """Returns a stop condition's measurement as JSON. `Value` is null if there is too little data."""
    value = finding.value if finding.is_known else None
    return {
        "Condition": str(finding.condition),
        "Service": finding.service,
        "Requests": finding.requests,
        "WindowS": finding.span_s,
        "Value": value,
        "Told": finding.message,
    }


def _format_time(unix_ms: int) -> str:
    return rfc3339(unix_ms / 1000, "milliseconds")
