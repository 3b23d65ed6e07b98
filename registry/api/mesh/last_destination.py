"""`/v1/impact/instances`: whether removing or retagging instances would leave calls without any instance."""

from collections.abc import Collection, Iterator
from dataclasses import replace

from weft.guards.kinds import has_denial
from weft.kernel.steps import Steps
from weft.protocol.peers import split_qualified
from weft.protocol.ports import split_port, without_port

from ...acl.access import Access
from ...catalog.schema import new_draft
from ...catalog.state import State
from ...catalog.tables.config_entries import get_config
from ...catalog.tables.services import SERVICES, SERVICES_BY_NAME, Service, sidecars_of
from ...catalog.versions import versions_in_mesh
from ...changes.access.finding import States
from ...config_entries.canary import ServiceCanary
from ...measurements.flows import Flow
from ...measurements.report_interval import period_s
from ...mesh.access import guards_between
from ...observe.traffic import compute_in_slices
from ...rollouts.way_back.destinations import has_destination
from .. import review
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import Rights, Status, Text
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import at_leader

CALLED_WITHIN_S = 600

ROUTES = Routes("catalog")
_IDS = parameters.texts("id", "An instance on the node of this agent. May be repeated.")
_STAYS = parameters.flag(
    "stays", "The instances are not removed, but get `tag` and `meta` in place of theirs."
)
_TAGS = parameters.texts("tag", "May be repeated.")
_META = parameters.texts("meta", "`KEY=VALUE`. May be repeated.")


@ROUTES.add(
    "GET /v1/impact/instances",
    IN_HANDLER,
    bool,
    Rights("`service:read` on each instance"),
    *(_IDS, _STAYS, _TAGS, _META, review.ACCEPT),
    Status(409, Text),
    at_leader,
)
async def check(call: Call) -> Reply:
    """Check that a service keeps a destination without some instances.

    It changes nothing. The answer is 409 if calls of the last ten minutes would find no instance, or only
    a version that a canary has rolled back, unless `accept` fits.
    Callers that have left the catalog, or are denied now, do not count.
    """
    before = call.parts.log.view()
    rows = [
        row for service_id in _IDS.of(call.query) if (row := before[SERVICES].get((call.node, service_id)))
    ]
    for row in rows:
        call.caller.require_hiding_name("service", row.name, Access.READ)
    recent = await call.parts.server.aggregator.recent_traffic(CALLED_WITHIN_S, period_s(before))
    flows = recent.traffic.flows if recent.traffic else ()
    states = States(before, _state_after(call, before, rows))
    cut = await compute_in_slices(_cut_flows(states, flows, rows, call.parts.default_allow))
    may = call.caller.may
    findings = [
        f"calls from {source} to {destination} would {harm}"
        if can_read.mesh_service(may, source) and can_read.mesh_service(may, destination)
        else f"calls of another service would {harm}"
        for source, destination, harm in cut
    ]
    labels = _STAYS.of(call.query), sorted(_TAGS.of(call.query)), sorted(_META.of(call.query))
    facts = [labels, *((row.instance_key, row.indexes.create) for row in rows)]
    review.require_accepted(
        call, list(dict.fromkeys(findings)), facts, "First add an instance, or move the calls"
    )
    return call.json(True)


def _state_after(call: Call, state: State, rows: Collection[Service]) -> State:
    draft = new_draft(state, state.index + 1, state.time_ms)
    meta = {key: value for key, _, value in (text.partition("=") for text in _META.of(call.query))}
    for row in rows:
        for part in (*sidecars_of(state, row), row):
            if _STAYS.of(call.query):
                draft.put(SERVICES, replace(part, tags=_TAGS.of(call.query), meta=meta))
            else:
                draft.delete_key(SERVICES, part.node, part.id)
    return draft.state


def _cut_flows(
    states: States, flows: Collection[Flow], rows: Collection[Service], default_allow: bool
) -> Steps[list[tuple[str, str, str]]]:
    services = {row.name for row in rows}
    verdicts = dict[str, str]()
    cut = set[tuple[str, str, str]]()
    for flow in flows:
        destination = without_port(flow.destination)
        if not services.isdisjoint(_reached_by(flow)) and _still_calls(states.after, flow, default_allow):
            if destination not in verdicts:
                verdicts[destination] = _harm(states, destination)
            if verdicts[destination]:
                cut.add((flow.source, destination, verdicts[destination]))
        yield
    return sorted(cut)


def _harm(states: States, service: str) -> str:
    if has_destination(states.before, service) and not has_destination(states.after, service):
        return "find no instance"
    if _has_only_rejected(states.after, service) and not _has_only_rejected(states.before, service):
        return "find only a version that was rolled back"
    return ""


def _has_only_rejected(state: State, service: str) -> bool:
    canary = get_config(state, ServiceCanary.KIND, service)
    if not isinstance(canary, ServiceCanary):
        return False
    rejected = set(canary.losers) & set(canary.state.rejected)
    return bool(rejected) and rejected.issuperset(versions_in_mesh(state, service).values())


def _reached_by(flow: Flow) -> Iterator[str]:
    return (without_port(service) for service, _, _ in flow.arrivals)


def _still_calls(state: State, flow: Flow, default_allow: bool) -> bool:
    is_there = bool(split_qualified(flow.source)[1]) or state[SERVICES_BY_NAME].has_prefix((flow.source,))
    has_passed = any(requests > denied for _, requests, denied in flow.arrivals)
    reached = (split_port(service) for service, _, _ in flow.arrivals)
    guards = (guards_between(state, flow.source, name, port, default_allow) for name, port in reached)
    return is_there and (has_passed or flow.figures.open > 0) and not all(map(has_denial, guards))
