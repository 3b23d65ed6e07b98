"""`/v1/mesh/plan` and `/v1/mesh/apply`: many config entries as one change.

The leader serves both, because only it has the measurements.
"""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Annotated

from weft.answers import Schema
from weft.answers import config as answers
from weft.kernel.codes import Code
from weft.kernel.durations import InvalidDuration, format_duration, parse_duration_s
from weft.protocol.changes import PROBLEMS_MAX, WATCH_S_MAX, WATCH_S_MIN, Risk, apply_error
from weft.protocol.warning_header import warning_header

from ...acl.access import Access
from ...catalog.cross_table.entry_sets import apply_entries, refuse_if_changed
from ...catalog.tables.change_watches import CHANGE_WATCHES, ChangeWatch, Outcome, watch_to_pb
from ...changes.access.finding import States
from ...changes.drift import adopts_entries, last_change
from ...changes.plan import Plan, Problem
from ...errors import Conflict
from ...measurements.preview import Effect
from ...observe.traffic import compute_in_slices
from ...rollouts.watch.baseline import EDGES_MAX, baseline_wait_s, build_watch
from .. import review
from ..connect import previews, warnings
from ..connect.config import WRITES
from ..connect.config_permission import MAY_WRITE
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import Rights, Status, Text
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import at_leader
from .forecast import forecast, measure_impact, plan_findings
from .methods import UNMATCHED
from .proposal import Proposal, plan_proposal, read_proposal, unpruned_warnings
from .risks import edit_risks, overwrite_risks, plan_id, unmeasured_services
from .views import render_diffs, visible_source

ROUTES = Routes("config")
_ProposalBody = Annotated[bytes, Schema("Proposal")]  # `read_proposal` reads it
_ApplyConflict = Annotated[
    Text,
    "An entry has changed after `Since`, a folder has the `Risk` `unseen`, `drift`, `takeover` or `empty`, "
    "or `Strict` meets another one, a watch that has not passed, or a plan's `BaselineInS`.",
]


@ROUTES.add(
    "POST /v1/mesh/plan",
    IN_HANDLER,
    answers.Plan,
    Rights("`intention:read`, `service:read` or `mesh:read` for each entry, by its kind as for a write"),
    UNMATCHED,
    Status(409, Annotated[Text, "An entry has changed after `Since`."]),
    at_leader,
    review.compares_once,
)
async def plan(call: Call, body: _ProposalBody) -> Reply:
    """Plan a change.

    It stores nothing. Send a body over 512 KiB as a gzip file, without `Content-Encoding`.
    """
    proposal = read_proposal(call, body, Access.READ)
    result = await _build_plan(call, proposal, Access.READ)
    if not isinstance(result, Plan):
        errors = [problem.document for problem in result[:PROBLEMS_MAX]]
        if line := proposal.line_number(result[0]):
            errors[0]["Line"] = line
        return call.json(answers.Plan(Errors=errors))
    expected = await forecast(call, result, proposal)
    expected["Notes"] += (f"{warning}." for warning in unpruned_warnings(result)[:PROBLEMS_MAX])
    shown: answers.Plan = {
        "Errors": [],
        "Since": result.since,
        "Accept": await plan_id(call, result),
        "Entries": await compute_in_slices(render_diffs(result.revisions)),
        "Unchanged": len(result.writes) - len(result.revisions),
        **expected,
    }
    return call.json(shown)


@ROUTES.add(
    "PUT /v1/mesh/apply",
    IN_HANDLER,
    answers.Applied,
    MAY_WRITE,
    *WRITES,
    UNMATCHED,
    review.ACCEPT,
    review.SHOWN,
    Status(409, _ApplyConflict),
    at_leader,
)
async def apply(call: Call, body: _ProposalBody) -> Reply:
    """Apply a change.

    It writes all entries or none. The body may be a gzip file, as for a plan.
    """
    proposal = read_proposal(call, body, Access.WRITE)
    watch_s = _parse_watch_s(proposal.watch) if proposal.watch else 0.0
    result = await _build_plan(call, proposal, Access.WRITE)
    if not isinstance(result, Plan):
        at, _, text = result[0]
        raise BadRequest(text if at is None else f"Entries[{at}]: {text}")
    await previews.require_shown(
        call, States(result.before, result.after), [edit.key for edit in result.edits]
    )
    watch = await _build_watch(call, result, watch_s, proposal) if watch_s and result.revisions else None
    if proposal.is_folder:
        await _reject_unaccepted_risks(call, result, proposal, list(watch.blind) if watch else [])
    if proposal.strict or (watch_s and not result.revisions):
        if (number := await _unverified_change(result, proposal)) and result.edits:
            raise Conflict(
                f"change {number} to these entries has not passed its --watch period; "
                f"wait for it, undo it, or add --accept {Risk.FAILED_WATCH}"
            )
        if number:
            await review.note_repeat(call, result.writes)
            return call.json(answers.Applied(Number=0, Unsettled=number))
    command = result.command()
    if proposal.is_folder:
        command.folder_of = proposal.owner
    if not (
        result.revisions
        or (command.HasField("folder_of") and await compute_in_slices(adopts_entries(result, proposal.owner)))
    ):
        await review.note_repeat(call, result.writes)
        return call.json(answers.Applied(Number=0), warning_header(unpruned_warnings(result)))
    if watch:
        command.watch.CopyFrom(watch_to_pb(watch))
    done = await call.parts.writer.propose(partial(apply_entries, body=command))
    shown = answers.Applied(Number=int(done.value or 0))
    header = await warnings.plan_warnings(call, result, unpruned_warnings(result))
    await review.note_repeat(call, result.writes)
    return call.json(shown, header)


async def _reject_unaccepted_risks(call: Call, plan: Plan, proposal: Proposal, blind: list[str]) -> None:
    risks = await overwrite_risks(call, plan, proposal)
    if proposal.strict:
        risks += await edit_risks(call, plan, await plan_findings(call, plan), blind)
    needed = await plan_id(call, plan) if risks else ""
    if why := apply_error(risks, needed, proposal.accept, strict=proposal.strict):
        raise Conflict(why).with_code(Code.NOT_ACCEPTED, accept=needed)


async def _unverified_change(plan: Plan, proposal: Proposal) -> int:
    number = await compute_in_slices(last_change(plan.before, plan.writes, proposal.owner))
    watch = plan.before[CHANGE_WATCHES].get((number,))
    has_passed = watch is None or watch.verdict.outcome in (Outcome.GOOD, Outcome.UNJUDGED)
    return 0 if has_passed or Risk.FAILED_WATCH in proposal.accept else number


async def _build_plan(call: Call, proposal: Proposal, access: Access) -> Plan | list[Problem]:
    state = call.parts.log.view()
    result = await compute_in_slices(plan_proposal(call, state, proposal, access))
    if isinstance(result, Plan) and result.revisions and proposal.since is not None:
        await compute_in_slices(refuse_if_changed(state, result.writes, proposal.since))
    return result


def _parse_watch_s(text: str) -> float:
    with suppress(InvalidDuration):
        if WATCH_S_MIN <= (seconds := parse_duration_s(text[:40])) <= WATCH_S_MAX:
            return seconds
    raise BadRequest(f"Watch: must be a duration from {WATCH_S_MIN}s to {format_duration(WATCH_S_MAX)}")


async def _build_watch(call: Call, plan: Plan, seconds: float, proposal: Proposal) -> ChangeWatch:
    def accepts(effect: Effect) -> bool:
        """Whether the request accepts this denial of calls. It can accept only those its token may see."""
        return proposal.accept_denials and bool(visible_source(call.caller.may, effect))

    recent, reach = await measure_impact(call, plan)
    if proposal.strict and (wait_s := baseline_wait_s(plan.before, recent)):
        raise Conflict(
            "no baseline traffic for --watch: the leader is new, or changes were undone in the last minute; "
            f"retry in {wait_s} s"
        )
    return replace(
        await compute_in_slices(build_watch(plan, reach, recent, seconds, accepts)),
        blind=tuple((await unmeasured_services(call, reach.scope))[:EDGES_MAX]),
        undoes_doubt=proposal.strict,
        undoes_slower=Risk.SLOWER not in proposal.accept,
    )
