"""`/v1/mesh/canaries` and `/v1/mesh/canary/*`: the state of canaries, and an operator's commands.

Writing a service-canary entry to `/v1/config` starts a canary.
"""

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Annotated, TypedDict

from weft.answers import Json, Schema
from weft.answers import traffic as answers
from weft.answers.marks import MAY_BE_EMPTY

from ...acl.access import Access
from ...catalog.apply import dry_run
from ...catalog.cross_table.canaries import SPLITTER, splitter_and_resolver, splitter_index
from ...catalog.cross_table.entry_rules import modify_index
from ...catalog.state import State
from ...catalog.tables.changes import CHANGES, REVISIONS_BY_ENTRY
from ...catalog.tables.config_entries import ConfigEntry, read_config_entries, read_config_entry
from ...changes.scope import chain_of
from ...config_entries.canary import ABORTED, ENDED, PROMOTED, ROLLED_BACK, ServiceCanary, with_event
from ...config_entries.routing import ServiceRouter
from ...config_entries.schema import to_document
from ...config_entries.shadows import is_catch_all
from ...discovery_chain.chain import Chain, RouterNode, SplitterNode
from ...discovery_chain.validate import ROUTING
from ...errors import CommandRefused, Conflict
from ...measurements.calls import FAILED
from ...measurements.monitored import canary_versions
from ...measurements.sample import Sample
from ...replica.audit_context import clear_audited_command
from ...rollouts.canary import transition as moves
from ...rollouts.canary.rollback import last_findings, plan_transition, recent_findings
from ...rollouts.canary.runner import Canaries, transition_command
from ...rollouts.canary.transition import Transition
from ...rollouts.way_back.destinations import Destination
from ..changes.way_back import require_destination
from ..connect.config_permission import may_access
from ..http.cas import CAS, require_index
from ..http.declare import Routes
from ..http.errors import NotFound
from ..http.handling import Call
from ..http.operation import NOT_FOUND, Sees, Status, Text
from ..http.parameters import NOTE
from ..http.permission import PER_ROW, SERVICE_WRITE
from ..http.respond import Reply
from ..http.route import at_leader
from .common_parameters import ONLY, SERVICE

REASON_CHARS_MAX = 256
ATTEMPTS = 3  # of one command, while others update the same canary
Decide = Callable[[State, ServiceCanary, str, int], Transition | None]  # None: there is nothing to do

ROUTES = Routes("traffic")
_Entry = Annotated[Json, Schema("ServiceCanary")]
_Conflict = Annotated[
    Text, "The canary is in another phase, somebody else has changed its splitter, or `cas` does not match."
]
_COMMAND = (SERVICE, CAS, NOTE, NOT_FOUND, Status(409, _Conflict))


class CanaryCommand(TypedDict):
    Reason: Annotated[str, "For the canary's history."]
    Force: Annotated[bool, "Roll back or abort even if the old version is not known to serve."]


_Body = Annotated[CanaryCommand, MAY_BE_EMPTY]


@ROUTES.add(
    "GET /v1/mesh/canaries", PER_ROW, list[answers.Canary], Sees("those with `service:read`"), ONLY, at_leader
)
async def list_all(call: Call) -> Reply:
    """List canaries.

    Writing a `service-canary` entry starts one.
    """
    state = call.parts.log.view()
    only = ONLY.of(call.query)
    rows = call.read_filter.filter(
        read_config_entries(state, ServiceCanary.KIND).rows,
        lambda may, row: may_access(may, ServiceCanary.KIND, row.name, Access.READ),
    )
    canaries = call.parts.server.canaries
    unsettled = canaries.way_back.unsettled()
    rows = [row for row in rows if only in ("", row.name)]
    return call.json(
        [_render_canary(state, row, canaries, is_checking=row.name in unsettled) for row in rows]
    )


def _render_canary(state: State, row: ConfigEntry, canaries: Canaries, *, is_checking: bool) -> Json:
    canary = row.entry
    assert isinstance(canary, ServiceCanary)
    commands = _applicable_commands(state, canary)
    canary = _end_if_rerouted(state, canary)
    progress = _render_weight(state, canary)
    progress["Commands"] = commands
    if canary.is_stuck:
        progress["Stuck"] = True
    if canary.is_active:
        progress["Live"] = _render_live_stats(state, canary, canaries)
    if is_checking:
        progress["Checking"] = True
    indexes = {"CreateIndex": row.indexes.create, "ModifyIndex": row.indexes.modify}
    return {**to_document(canary), **indexes, **progress}


def _render_weight(state: State, canary: ServiceCanary) -> answers.Canary:
    """The step's percentage, and those of the routes if they differ. An ended canary has only the latter."""
    weight = canary.state.history[-1].weight if canary.state.history else 0
    if not (canary.is_active or canary.state.phase == ENDED):
        return {"Weight": weight}
    chain = chain_of(state, canary.name)
    target = canary_versions(state, canary)[0].target
    most = round(_traffic_share(chain, chain.start, target), 2)
    least = round(_traffic_share(chain, chain.start, target, min), 2)
    weight = weight if canary.is_active else most
    if least == most == weight:
        return {"Weight": weight}
    return {"Weight": weight, "LeastWeight": least, "MostWeight": most}


def _applicable_commands(state: State, canary: ServiceCanary) -> list[str]:
    """The operator's commands that would change the canary, if need be by force."""
    plans: dict[str, Decide] = {
        "pause": _plan_pause,
        "resume": _plan_resume,
        "promote": _plan_promotion,
        "abort": _plan_abort,
        "rollback": _plan_rollback,
    }
    names = []
    for name, decide in plans.items():
        with suppress(CommandRefused):
            move = decide(state, canary, "", state.time_ms)
            if move and move.canary.state.phase != canary.state.phase:
                names.append(name)
    return names


def _end_if_rerouted(state: State, canary: ServiceCanary) -> ServiceCanary:
    """Returns the canary to show: marked as ended if it finished and a later change rerouted its calls."""
    service = canary.name
    status = canary.state
    if canary.is_active or canary.version or status.phase == ENDED or not status.history:
        return canary
    chain = chain_of(state, service)
    weight = round(_traffic_share(chain, chain.start, canary_versions(state, canary)[0].target), 2)
    if not _may_be_rerouted(state, canary) or math.isclose(weight, status.history[-1].weight):
        return canary
    revisions = (
        revision for kind in ROUTING for revision in state[REVISIONS_BY_ENTRY].prefix((kind, service))
    )
    change = state[CHANGES].get((max((revision.number for revision in revisions), default=0),))
    reason = f"it was {status.phase}, but after a later change {canary.subset} gets {weight:g} % of the calls"
    ended = replace(canary, status=replace(status, phase=ENDED))
    return with_event(ended, change.time_ms if change else state.time_ms, ENDED, reason, weight)


def _may_be_rerouted(state: State, canary: ServiceCanary) -> bool:
    """Whether a later change can explain a finished canary's share of calls. An older route is none."""
    service = canary.name
    _, resolver = splitter_and_resolver(state, service)
    return (
        canary.state.phase == PROMOTED
        or modify_index(state, SPLITTER, service) != canary.state.splitter_index
        or modify_index(state, ServiceRouter.KIND, service) > modify_index(state, canary.KIND, service)
        or (resolver is not None and resolver.default_subset == canary.subset)
    )


def _traffic_share(
    chain: Chain, name: str, target: str, pick: Callable[[Iterable[float]], float] = max
) -> float:
    """Returns the percentage of calls that reach `target` from the discovery chain's node `name`.

    At a router, `pick` chooses among the percentages of the routes.
    """
    node = chain.nodes[name]
    if isinstance(node, RouterNode):
        last = next(
            at for at, choice in enumerate(node.choices) if choice.route is None or is_catch_all(choice.route)
        )
        return pick(_traffic_share(chain, choice.next, target, pick) for choice in node.choices[: last + 1])
    if isinstance(node, SplitterNode):
        return (
            sum(share.split.weight * _traffic_share(chain, share.next, target, pick) for share in node.shares)
            / 100
        )
    return 100.0 * (node.leg.id == target)


def _render_live_stats(state: State, canary: ServiceCanary, canaries: Canaries) -> answers.LiveCanary:
    """Returns the measurements of the canary's current rollout step. Omits the `Old` figures if the old
    version is a different service."""
    seen = canaries.observe(state, canary)
    step = seen.step
    shown: answers.LiveCanary = {
        **_render_stats(step.new),
        "Waiting": max(step.new.by_callers.waiting, step.new.by_called.waiting),
        "Old": _render_stats(step.old),
        "WatchedSeconds": round(step.watched_s, 1),
        "Next": canaries.decision(state, canary, seen).reason,
    }
    if canary_versions(state, canary)[1].service != canary.name:
        del shown["Old"]
    return shown


def _render_stats(calls: Sample) -> answers.CanaryFigures:
    return {
        "Requests": calls.confirmed,
        "Errors": calls.count(FAILED).bad,
        "ErrorRate": round(calls.count(FAILED).bad / (calls.confirmed or 1), 6),
        "P99Ms": round(calls.by_callers.quantile_s(0.99) * 1000, 3),
    }


@ROUTES.add("PUT /v1/mesh/canary/pause/{service}", SERVICE_WRITE, _Entry, *_COMMAND)
async def pause(call: Call, body: _Body) -> Reply:
    """Pause a canary."""
    return await _commit_command(call, body, _plan_pause, "paused by an operator")


@ROUTES.add("PUT /v1/mesh/canary/resume/{service}", SERVICE_WRITE, _Entry, *_COMMAND)
async def resume(call: Call, body: _Body) -> Reply:
    """Resume a canary."""
    return await _commit_command(call, body, _plan_resume, "resumed by an operator")


@ROUTES.add("PUT /v1/mesh/canary/promote/{service}", SERVICE_WRITE, _Entry, *_COMMAND)
async def promote(call: Call, body: _Body) -> Reply:
    """Send all calls to the new version."""
    return await _commit_command(call, body, _plan_promotion, "promoted by an operator")


@ROUTES.add("PUT /v1/mesh/canary/rollback/{service}", SERVICE_WRITE, _Entry, *_COMMAND, at_leader)
async def rollback(call: Call, body: _Body) -> Reply:
    """Return all calls to the old version."""
    return await _commit_command(call, body, _plan_rollback, "rolled back by an operator")


@ROUTES.add("PUT /v1/mesh/canary/abort/{service}", SERVICE_WRITE, _Entry, *_COMMAND)
async def abort(call: Call, body: _Body) -> Reply:
    """Abort a canary."""
    return await _commit_command(call, body, _plan_abort, "aborted by an operator")


def _plan_rollback(state: State, canary: ServiceCanary, reason: str, now_ms: int) -> Transition | None:
    """Returns all calls to the old version, also after a promotion."""
    service = canary.name
    if canary.state.phase in (ROLLED_BACK, ABORTED):
        if (shown := _end_if_rerouted(state, canary).state).phase == ENDED:
            raise Conflict(
                f"the canary of {service!r} has ended: {shown.history[-1].reason}; undo that change"
            )
        return moves.note_rollback(canary, reason, now_ms) if recent_findings(canary, now_ms) else None
    if canary.state.phase == ENDED or splitter_index(state, canary) != canary.state.splitter_index:
        raise _splitter_conflict(service)
    if canary.state.phase == PROMOTED or canary.is_stuck:
        new, old = canary_versions(state, canary)
        if old.target == new.target:
            raise Conflict(
                f"the original splitter routes to the DefaultSubset, which is {canary.subset!r} now"
            )
    return moves.roll_back_canary(canary, reason, now_ms, moves.setting_of(state, service))


async def _commit_command(call: Call, body: CanaryCommand, decide: Decide, done: str) -> Reply:
    """Commits the canary transition that `decide` picks for an operator's command, and returns the canary.

    If the leader updates the canary in between, it calls `decide` again, a limited number of times.
    """
    service = call.require_name("Missing service name")
    reason = body["Reason"][:REASON_CHARS_MAX] or done
    log = call.parts.log
    writer = call.parts.writer
    for _ in range(ATTEMPTS):
        state = log.view()
        row, canary = _require_canary(state, service)
        require_index(call, "canary", row.indexes.modify)
        move = decide(state, canary, reason, writer.now_ms())
        if move is None:
            return call.json(to_document(canary))
        build = partial(transition_command, state=state, row=row, canary=canary, move=move)
        command = writer.build_command(build)
        try:
            dry_run(state, command)
        except Conflict:
            raise _splitter_conflict(service) from None
        if move.canary.state.phase in (ROLLED_BACK, ABORTED) and not body["Force"]:
            await _require_old_version(call, state, canary, move)
        try:
            await writer.propose_stamped(command)
        except Conflict:
            clear_audited_command()
            await log.read_index()
        else:
            return call.json(to_document(move.canary))
    raise Conflict(f"the canary of {service!r} changed {ATTEMPTS} times during this request: try again")


async def _require_old_version(call: Call, state: State, canary: ServiceCanary, move: Transition) -> None:
    """A canary that is under way may also be ended while neither version can serve."""
    problem = f"the old version of {canary.name!r} has no healthy instance"
    remedy = "use --force" if move.canary.state.phase == ROLLED_BACK else "roll back with --force"
    _, old = canary_versions(state, move.canary)
    is_settled = canary.state.phase == PROMOTED or canary.is_stuck
    needed = [Destination(old.service, old.subset, "")] if is_settled and old.subset is not None else []
    plan = await plan_transition(state, move)
    await require_destination(call, plan, problem, remedy, last_findings(canary), *needed)


def _splitter_conflict(service: str) -> Conflict:
    return Conflict(
        f"somebody else changed the service-splitter of {service!r}, which ends the canary: "
        "write the splitter that you want"
    )


def _require_canary(state: State, service: str) -> tuple[ConfigEntry, ServiceCanary]:
    row = read_config_entry(state, ServiceCanary.KIND, service).rows
    if row is None or not isinstance(row.entry, ServiceCanary):
        raise NotFound(f'Config entry not found for "{ServiceCanary.KIND}" / "{service[:128]}"')
    return row, row.entry


def _plan_abort(_: State, canary: ServiceCanary, reason: str, now_ms: int) -> Transition:
    return moves.abort_canary(canary, reason, now_ms)


def _plan_pause(_: State, canary: ServiceCanary, reason: str, now_ms: int) -> Transition:
    return moves.pause_canary(canary, reason, now_ms)


def _plan_resume(_: State, canary: ServiceCanary, reason: str, now_ms: int) -> Transition:
    return moves.resume_canary(canary, reason, now_ms)


def _plan_promotion(state: State, canary: ServiceCanary, reason: str, now_ms: int) -> Transition:
    return moves.promote_canary(canary, reason, now_ms, moves.setting_of(state, canary.name))
