"""`/v1/mesh/enforcement`: the places that have not confirmed a loss of access."""

import asyncio

from weft.answers.intentions import Enforcement, UnconfirmedPlace
from weft.kernel.pacing import collect_in_slices
from weft.protocol.access_kinds import guarded_service

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...catalog.tables.intentions import WILDCARD
from ...catalog.tables.services import SERVICES
from ...changes.losses import takes_access_away
from ...observe.enforcement import (
    AGENT,
    PEER,
    PROXY,
    Place,
    Scope,
    await_agents,
    await_enforcement,
    may_be_running,
)
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import Rights, Sees
from ..http.parameters import Parameter
from ..http.permission import IN_HANDLER
from ..http.query import Query
from ..http.respond import Reply
from ..http.route import at_leader

ROUTES = Routes("traffic")
_SERVICES = Parameter(
    "service", "Access to this service has changed. `*` is all. May be repeated.", str, Query.all
)
_ENTRIES = Parameter(
    "entry",
    "A config entry that was written or deleted, as `KIND/NAME`. It is checked only if that took access "
    "away. May be repeated, and replaces `service`.",
    str,
    Query.all,
)
_REVOCATIONS = parameters.flag(
    "revocations", "Certificates were revoked, which all proxies and peers must learn."
)
_TOKENS = parameters.flag("tokens", "Tokens have lost rights, which an agent that is cut off does not learn.")
_DEREGISTERED = parameters.text(
    "deregistered", "The id of an instance that was just deregistered at this agent."
)
_RIGHTS = Rights(
    "`acl:write`, `mesh:write`, `operator:write` or `peering:write`. Else `service:read` or `intention:read` "
    "on each `service`, and for all proxies `service:write` or `intention:write` on any service, "
    "or a local secret"
)

_CLUSTER_WIDE = ("acl", "mesh", "operator", "peering")


@ROUTES.add(
    "GET /v1/mesh/enforcement",
    IN_HANDLER,
    Enforcement,
    _RIGHTS,
    Sees(
        "proxies with `service:read` and `node:read`, agents with `node:read`, and peers with `peering:read`"
    ),
    _SERVICES,
    _ENTRIES,
    _REVOCATIONS,
    _TOKENS,
    _DEREGISTERED,
    at_leader,
)
async def get_enforcement(call: Call) -> Reply:
    """List the places that have not confirmed a loss of access.

    Ask after the write. The leader waits up to 2 s for connected proxies and peers, and up to 5 s for agents.
    """
    query = call.query
    written = {(kind, name) for kind, _, name in (text.partition("/") for text in _ENTRIES.of(query))}
    _require_rights(call, {*_SERVICES.of(query), *(guarded_service(*key) for key in written)} - {""})
    await call.parts.log.read_index()
    state = call.parts.log.view()
    server = call.parts.server
    verdicts = await collect_in_slices(key if takes_access_away(state, key) else None for key in written)
    entries = list(filter(None, verdicts))
    scope = Scope(() if written else frozenset(_SERVICES.of(query)), _REVOCATIONS.of(query), entries)
    (places, told_peers), agents = await asyncio.gather(
        await_enforcement(state, scope, server.proxies, server.peer_links), _unconfirmed_agents(call)
    )
    places += agents
    # An agent answers a deregistration before the servers know of it.
    if row := state[SERVICES].get((call.node, _DEREGISTERED.of(query))):
        places.append(Place(AGENT, call.node, "it has not told the servers yet", row.name))
    may = call.caller.may
    rows = await collect_in_slices(_render(place) if _is_readable(may, place) else None for place in places)
    answer: Enforcement = {
        "Unconfirmed": [shown for shown in rows if shown],
        "HasHidden": None in rows,
        "Services": sorted({*scope.services, *(guarded_service(*key) for key in entries)}),
        "IsRegistered": bool(row),
        "IsRunning": row is not None and await may_be_running(state, row, server.proxies),
        "Peers": told_peers if may.allows("peering", "", Access.READ) else [],
    }
    return call.json(answer)


async def _unconfirmed_agents(call: Call) -> list[Place]:
    server = call.parts.server
    return await await_agents(call.parts.log, server.leases, server.proxies) if _TOKENS.of(call.query) else []


def _require_rights(call: Call, services: set[str]) -> None:
    may = call.caller.may
    if any(may.allows(resource, "", Access.WRITE) for resource in _CLUSTER_WIDE):
        return
    for service in sorted(services - {WILDCARD}):
        if not may.allows("service", service, Access.READ):
            call.caller.require_intention(service, Access.READ)
    if _TOKENS.of(call.query):
        call.caller.require("acl", "", Access.WRITE)
    is_about_all = _REVOCATIONS.of(call.query) or WILDCARD in services or _DEREGISTERED.of(call.query)
    may_write = may.allows_any("service", Access.WRITE) or may.allows_any_intention(Access.WRITE)
    may_run = call.caller.runs is not None and bool(call.caller.runs.entries)
    if (is_about_all or not services) and not (may_write or may_run):
        raise call.caller.denied_error("service:write")


def _is_readable(may: Authorizer, place: Place) -> bool:
    if place.kind == PEER:
        return may.allows("peering", "", Access.READ)
    if place.service and not can_read.service_name(may, place.service):
        return False
    return (
        can_read.instance_key(may, place.name) if place.kind == PROXY else can_read.node_name(may, place.name)
    )


def _render(place: Place) -> UnconfirmedPlace:
    return {"Kind": place.kind, "Name": place.name, "Reason": place.reason, "Remedy": place.remedy}
