"""`/v1/mesh/plan` and `/v1/mesh/apply`: many config entries as one change."""

from contextlib import suppress
from functools import partial

from weft.kernel.change_limits import PROBLEMS_MAX, WATCH_S_MAX, WATCH_S_MIN
from weft.kernel.durations import InvalidDuration, format_duration, parse_duration_s

from ...catalog.cross_table.entry_sets import apply_entries, refuse_if_changed
from ...catalog.tables.change_watches import ChangeWatch, watch_to_pb
from ...changes.baseline import watch_of
from ...changes.plan import Plan, Problem
from ...observe.traffic import sliced
from ..connect import warnings
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.respond import Reply
from .forecast import forecast, measured
from .proposal import Proposal, planned, read_proposal
from .views import diffs, shown_source


async def plan(call: Call) -> Reply:
    """Says what `{"Entries", "Owner", "Prune"}` would change, and which calls that touches. Stores nothing.

    An invalid plan has only `Errors`.
    """
    proposal = read_proposal(call)
    result = await _planned(call, proposal)
    if not isinstance(result, Plan):
        errors = [it.document for it in result[:PROBLEMS_MAX]]
        if line := proposal.line(result[0]):
            errors[0]["Line"] = line
        return call.json({"Errors": errors})
    return call.json(
        {
            "Errors": [],
            "Since": result.since,
            "Entries": await sliced(diffs(result.revisions)),
            "Unchanged": len(result.writes) - len(result.revisions),
            **await forecast(call, result, proposal.owner),
        }
    )


async def apply(call: Call) -> Reply:
    """Writes all entries or none. Returns the `Number` of the change, or 0 if nothing differs.

    The body is that of a plan, and may add the plan's `Since`, a duration `Watch`, and `AcceptDenials`.
    """
    proposal = read_proposal(call)
    watch_s = _watch_s(proposal.watch) if proposal.watch else 0.0
    result = await _planned(call, proposal)
    if not isinstance(result, Plan):
        at, _, text = result[0]
        raise BadRequest(text if at is None else f"Entries[{at}]: {text}")
    if not result.revisions:
        return call.json({"Number": 0})
    body = result.command()
    if watch_s:
        body.watch.CopyFrom(watch_to_pb(await _watch(call, result, watch_s, proposal.accept_denials)))
    done = await call.parts.writer.propose(partial(apply_entries, body=body, level=result.level))
    return call.json({"Number": int(done.value or 0)}, await warnings.of_plan(call, result))


async def _planned(call: Call, proposal: Proposal) -> Plan | list[Problem]:
    state = call.parts.log.view()
    result = await sliced(planned(call, state, proposal))
    if isinstance(result, Plan) and result.revisions and proposal.since is not None:
        await sliced(refuse_if_changed(state, result.writes, proposal.since))
    return result


def _watch_s(text: str) -> float:
    with suppress(InvalidDuration):
        if WATCH_S_MIN <= (seconds := parse_duration_s(text[:40])) <= WATCH_S_MAX:
            return seconds
    raise BadRequest(f"Watch: give a duration from {WATCH_S_MIN}s to {format_duration(WATCH_S_MAX)}")


async def _watch(call: Call, plan: Plan, seconds: float, accepts: bool) -> ChangeWatch:
    """Only the denials that a plan shows to this token can be accepted."""
    recent, reach = await measured(call, plan)
    return await sliced(
        watch_of(plan, reach, recent, seconds, lambda it: accepts and bool(shown_source(call.caller.may, it)))
    )
