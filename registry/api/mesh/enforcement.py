"""`/v1/mesh/enforcement`: the proxies, agents and peers that have not confirmed a deny or a revocation."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import batched
from urllib.parse import urlencode

from weft.answers.intentions import Enforcement, UnconfirmedPlace
from weft.kernel.errors import WeftError
from weft.kernel.pacing import collect_in_slices

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...catalog import rules
from ...catalog.state import State
from ...catalog.tables.changes import WATCH_CHANGES
from ...catalog.tables.intentions import SERVICE_INTENTIONS
from ...catalog.tables.losses import ANY, NAMES_MAX, RECEIPTS, Loss, bounded, note_confirmed, unconfirmed_part
from ...catalog.tables.services import SERVICES, instance_key, watch_instance
from ...catalog.upgrade_gate import is_upgraded
from ...config_entries.kinds import KINDS
from ...effects.effect import Defaults
from ...effects.repeats import LastWrite, last_write_of_entries
from ...observe.agent_contact import await_agents
from ...observe.enforcement import AGENT, PEER, PROXY, Place, Report, await_enforcement, may_be_running
from ...observe.traffic import compute_in_slices
from ..connect.intention_requests import parse_service_name, parse_source
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import Rights, Sees
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import at_leader

NOTE_S = 1.0  # for storing a confirmation; without it, a later question only has to ask the places again
SERVICES_MAX = 20  # in one query, whose URL is limited
NAME_CHARS_MAX = 256

ROUTES = Routes("traffic")
_SERVICES = parameters.texts("service", "Access to this service has changed. `*` is all. May be repeated.")
_ENTRIES = parameters.texts(
    "entry",
    "Check what the last write or deletion of `KIND/NAME` has taken away. Besides those of config entries, "
    "the kinds are `token`, `policy`, `role`, `auth-method`, `binding-rule`, `join-token`, `agent` and "
    "`peering`. May be repeated, and replaces the other parameters.",
)
_SOURCE = parameters.text("source", "With one `entry` of `service-intentions`: only this intention counts.")
_REVOCATIONS = parameters.flag(
    "revocations", "Certificates were revoked, which proxies and peers must learn."
)
_REVOKED = parameters.texts("revoked", "With `revocations`: only those of this service. May be repeated.")
_TOKENS = parameters.flag("tokens", "Tokens have lost rights, which an agent that is cut off does not learn.")
_ACCESSORS = parameters.texts("accessor", "With `tokens`: only this one. May be repeated.")
_SHARED = parameters.texts(
    "shared-with", "This peer has a role or token that has lost rights. May be repeated."
)
_AS_OF = parameters.unsigned(
    "as-of", "The catalog index of the loss. Without it, all later changes count too."
)
_DENIES = parameters.flag(
    "denies",
    "Check what anybody's last writes have taken away from the intentions that the token may read. "
    "It replaces the other parameters, and needs no further right.",
)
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
    *(_SERVICES, _ENTRIES, _SOURCE, _REVOCATIONS, _REVOKED, _TOKENS, _ACCESSORS, _SHARED, _AS_OF),
    _DEREGISTERED,
    _DENIES,
    at_leader,
)
async def get_enforcement(call: Call) -> Reply:
    """List the places that have not confirmed a loss of access.

    Ask after the write, with each query that its effect has in `Confirm`. The leader waits up to 2 s for
    connected proxies and peers, and up to 5 s for agents.
    """
    written = [(kind, name) for kind, _, name in (text.partition("/") for text in _ENTRIES.of(call.query))]
    named = _named_loss(call)
    if _DENIES.of(call.query):
        named = Loss()
        written = await _lagging_intentions(call)
    else:
        _require_rights(call, named, written)
    await call.parts.log.read_index()
    state = call.parts.log.view()
    last = await _last_write(call, state, written) if written else LastWrite([named])
    reports = await asyncio.gather(*(find_unconfirmed(call, loss) for loss in last.losses))
    places = list(dict.fromkeys(place for report in reports for place in report.unconfirmed))
    # An agent answers a deregistration before the servers know of it.
    deregistered = _DEREGISTERED.of(call.query)
    if row := state[SERVICES].get((call.node, deregistered)):
        places.append(Place(AGENT, call.node, "it has not told the servers yet", row.name))
    has_left = (
        not row and watch_instance(instance_key(state.datacenter, call.node, deregistered)) in state.moved
    )
    may = call.caller.may
    rows = await collect_in_slices(_render(place) if _is_readable(may, place) else None for place in places)
    told_peers = sorted({peer for report in reports for peer in report.told_peers})
    answer: Enforcement = {
        "Unconfirmed": [shown for shown in rows if shown],
        "HasHidden": None in rows,
        "Services": sorted({name for loss in last.losses for name in _askable_services(may, loss)}),
        "IsRegistered": bool(row),
        "IsRunning": row is not None and await may_be_running(state, row, call.parts.server.proxies),
        "IsDeleted": last.is_deletion or has_left,
        "Peers": told_peers if may.allows("peering", "", Access.READ) else [],
    }
    return call.json(answer)


async def _lagging_intentions(call: Call) -> list[tuple[str, str]]:
    """The entries of intentions of those services whose proxies lack the last change of any entry.

    The log notes when all have it, so a healthy mesh is asked once for each change.
    """
    may = call.caller.may
    if not may.allows_any_intention(Access.READ):
        return []
    everything = Loss(frozenset([ANY]), at_index=call.parts.log.view().index_of(WATCH_CHANGES))
    lagging = {place.service for place in (await find_unconfirmed(call, everything)).unconfirmed}
    names = [name for name in sorted(lagging) if may.allows_intention(name, Access.READ)]
    return [(SERVICE_INTENTIONS, name) for name in (*names, ANY)] if names else []


def defaults_of(call: Call) -> Defaults:
    acl = call.parts.server.authenticator
    return Defaults(call.parts.default_allow, acl.default_allow if acl else None)


def queries_for(call: Call, loss: Loss) -> Iterator[str]:
    """Yields the queries of this route that ask about the loss, in terms that the token may use."""
    may = call.caller.may
    as_of = {_AS_OF.name: loss.at_index}
    for some in batched(sorted(_askable_services(may, loss)), SERVICES_MAX, strict=False):
        yield urlencode({_SERVICES.name: some} | as_of, doseq=True)
    query = dict[str, object]()
    if loss.revoked:
        readable = (name if can_read.service_name(may, name) else ANY for name in loss.revoked)
        query |= {_REVOCATIONS.name: "", _REVOKED.name: sorted(bounded(readable) - {ANY})}
    if loss.tokens:
        named = bounded(loss.tokens) - {ANY} if may.allows("acl", "", Access.READ) else ()
        query |= {_TOKENS.name: "", _ACCESSORS.name: sorted(named)}
    if query:
        yield urlencode(query | as_of, doseq=True)
    if loss.peers:
        yield urlencode({_SHARED.name: sorted(loss.peers)} | as_of, doseq=True)


def _askable_services(may: Authorizer, loss: Loss) -> frozenset[str]:
    may_ask = all(name != ANY and _may_ask_about(may, name) for name in loss.services)
    return loss.services if may_ask else frozenset([ANY])


def _may_ask_about(may: Authorizer, service: str) -> bool:
    may_read = may.allows("service", service, Access.READ) or may.allows_intention(service, Access.READ)
    return may_read or _manages_cluster(may)


def _manages_cluster(may: Authorizer) -> bool:
    return any(may.allows(resource, "", Access.WRITE) for resource in _CLUSTER_WIDE)


async def find_unconfirmed(call: Call, loss: Loss) -> Report:
    """Waits briefly for the places. If all confirm, it stores that, so that no restart can lose it."""
    server = call.parts.server
    state = call.parts.log.view()
    if loss.at_index:
        loss = unconfirmed_part(state, loss._replace(at_index=min(loss.at_index, state.index)))
    report, agents = await asyncio.gather(
        await_enforcement(state, loss, server.proxies, server.peer_links, call.parts.default_allow),
        await_agents(call.parts.log, loss.tokens, server.leases, server.proxies),
    )
    is_news = loss.at_index and not (loss.is_empty or report.unconfirmed or agents)
    if is_news and is_upgraded(state):  # 0.6.0 lacks the command
        with suppress(WeftError, TimeoutError):
            async with asyncio.timeout(NOTE_S):
                await call.parts.writer.propose(partial(note_confirmed, loss=loss))
    return report._replace(unconfirmed=[*report.unconfirmed, *agents])


def _named_loss(call: Call) -> Loss:
    """Raises InvalidCommand."""
    query = call.query
    loss = Loss(
        services=frozenset(_SERVICES.of(query)),
        revoked=bounded(_REVOKED.of(query) or [ANY]) if _REVOCATIONS.of(query) else frozenset(),
        tokens=bounded(_ACCESSORS.of(query) or [ANY]) if _TOKENS.of(query) else frozenset(),
        peers=frozenset(_SHARED.of(query)),
        at_index=_AS_OF.of(query) or 0,
    )
    if not loss.at_index:
        return loss
    for sort, names in loss.sorts.items():
        rules.refuse_unless(len(names) <= NAMES_MAX, f"as-of: takes at most {NAMES_MAX} {sort}")
        for name in names:
            rules.check_length(sort, name, NAME_CHARS_MAX)
    return loss


async def _last_write(call: Call, state: State, written: list[tuple[str, str]]) -> LastWrite:
    entries = [key for key in written if key[0] in KINDS]
    source = _SOURCE.of(call.query) and parse_source(_SOURCE.of(call.query))
    if source:
        entries = [(kind, parse_service_name(name)) for kind, name in entries if kind == SERVICE_INTENTIONS]
    last = await compute_in_slices(last_write_of_entries(state, entries, defaults_of(call), source))
    receipts = list(filter(None, map(state[RECEIPTS].get, written)))
    return LastWrite(
        [*last.losses, *(receipt.loss for receipt in receipts)],
        last.is_deletion or any(receipt.is_deletion for receipt in receipts),
    )


def _require_rights(call: Call, named: Loss, written: list[tuple[str, str]]) -> None:
    may = call.caller.may
    if _manages_cluster(may):
        return
    if named.tokens or named.peers or any(kind not in KINDS for kind, _ in written):
        call.caller.require("acl", "", Access.WRITE)
    services = {*named.services}
    services.update(name.rpartition("/")[2] if KINDS[kind].IS_OF_SERVICE else ANY for kind, name in written)
    for service in sorted(services - {ANY}):
        if not _may_ask_about(may, service):
            call.caller.require_intention(service, Access.READ)
    is_about_all = named.revoked or ANY in services or _DEREGISTERED.of(call.query)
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
