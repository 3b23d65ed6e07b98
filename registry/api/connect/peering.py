"""`/v1/peering/*` and `/v1/peerings`. Weft adds the field `Link`, which details the connection's health."""

from typing import Annotated, TypedDict

import structlog

from weft.answers import Duration
from weft.answers import peering as answers
from weft.answers.marks import NEEDED, UNLISTED, Limit, ReadBy, Reading
from weft.formats.reader import read, seconds
from weft.kernel.timestamps import rfc3339_ms
from weft.pb.catalog.v1.loss_pb2 import Receipt
from weft.pb.catalog.v1.peering_pb2 import DeletePeering
from weft.protocol.peers import qualified
from weft.protocol.warning_header import warning_header

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...catalog.cross_table.peerings import peering_command
from ...catalog.state import State, WatchKey
from ...catalog.tables.imported_services import IMPORTED_SERVICES, watch_imports
from ...catalog.tables.peer_gateways import PEER_GATEWAYS
from ...catalog.tables.peer_health import WATCH_PEER_HEALTH, health_of
from ...catalog.tables.peer_links import PEER_LINKS, WATCH_PEER_LINKS, PeerLink
from ...catalog.tables.peerings import PEERINGS, Peering
from ...catalog.tables.revocations import REVOCATIONS
from ...catalog.tables.roots import active_root
from ...catalog.tables.shared_roles import FORMER_EXPORTS, ROLE_EXPORTS, shares_roles
from ...mesh.exports import export_problems, exported_names
from ...peering import joining, limits
from ...peering.admission import clock_problem
from ...peering.dependencies import PeeringDeps
from ...peering.leftovers import deletion_index, find_leftovers
from ...peering.links import PeerState
from ...peering.outbox import describe_subject
from ...peering.session import Session
from ...peering.status import export_mismatches, export_warnings, gateway_warnings, state_of
from ...peering.token import parse_token
from .. import impact, review
from ..acl import peer_credentials, sharing
from ..acl.warnings import offline_peer_warnings
from ..http import can_read, parameters
from ..http.cas import CAS, apply_cas
from ..http.declare import Routes, first
from ..http.errors import BadRequest
from ..http.handling import Call, Dependencies, ReadRequest, ReadResult, read_result
from ..http.operation import CONFLICT, NOT_FOUND, WARNS, Sees, Status, Text
from ..http.permission import (
    PEERING_READ,
    PEERING_WRITE,
)
from ..http.respond import Reply
from ..http.route import at_leader
from ..http.tenancy import OURS

log = structlog.get_logger(__name__)

ROUTES = Routes("peering")
_NAME = parameters.text("name", "The peering's name.")
_DRY_RUN = parameters.boolean("dry-run", "Only check this side, and warn.")
_LEFTOVERS = Status(409, Annotated[Text, "The peering would inherit from a deleted one."])
_SEES = Sees("the names of services with `service:read`")
_Warnings = Annotated[list[str], "The warnings that the deletion would have."]
_KEYS = (WATCH_PEER_LINKS, WATCH_PEER_HEALTH)
_NO_NAME = "Must specify a name to fetch."


def _refuse_partition(value: object, path: str) -> None:
    if read(str, value, path) not in OURS:
        raise BadRequest("Partition: Weft has no partitions; omit it")


@Reading(ignores=("Datacenter",))  # older Go clients send it
class PeeringRequest(TypedDict):
    PeerName: Annotated[str, NEEDED, "This cluster's name for the other."]
    PeeringToken: Annotated[str, Limit(None), "The token to redeem."]
    ServerExternalAddresses: Annotated[
        list[str], "Where the peer reaches this cluster. When redeeming, where to reach the peer."
    ]
    ExpirationTTL: Annotated[Duration, "The life of a new token."]
    Meta: dict[str, str]
    Partition: Annotated[str, ReadBy(_refuse_partition), UNLISTED]


def _require_peering(parts: Dependencies) -> PeeringDeps:
    peering = parts.server.peer_links.parts
    peering.check_enabled()
    return peering


_IF_ENABLED = first(lambda call: _require_peering(call.parts))


@ROUTES.add(
    "POST /v1/peering/token", PEERING_WRITE, answers.PeeringToken, review.ACCEPT, _LEFTOVERS, _IF_ENABLED
)
async def generate_token(call: Call, body: PeeringRequest) -> Reply:
    """Create a peering token.

    It works once, and voids an unused older token. Renewing a peering that shares roles also needs
    `acl:write`.
    """
    parts = _require_peering(call.parts)
    name = body["PeerName"]
    if not name:
        raise BadRequest("PeerName is required in the payload when generating a new peering token.")
    _check_renewal(call, name)
    _check_leftovers(call, name)
    ttl_s = seconds(body["ExpirationTTL"], limits.TOKEN_TTL_S_DEFAULT)
    token = await joining.invite(parts, name, body["Meta"], tuple(body["ServerExternalAddresses"]), ttl_s)
    shown: answers.PeeringToken = {"PeeringToken": token.encode(), **_new_peering_warnings(call, name)}
    return call.json(shown, {"Cache-Control": "no-store"})


@ROUTES.add(
    "POST /v1/peering/establish",
    PEERING_WRITE,
    answers.PeeringWarnings,
    _DRY_RUN,
    review.ACCEPT,
    _LEFTOVERS,
    _IF_ENABLED,
)
async def establish(call: Call, body: PeeringRequest) -> Reply:
    """Redeem a peering token.

    Renewing a peering that shares roles also needs `acl:write`.
    """
    parts = _require_peering(call.parts)
    name = body["PeerName"]
    for field, value in (("PeerName", name), ("PeeringToken", body["PeeringToken"])):
        if not value:
            raise BadRequest(f"{field} is required in the payload when establishing a peering.")
    _check_renewal(call, name)
    _check_leftovers(call, name)
    token = parse_token(body["PeeringToken"])
    command = joining.prepare_accept(parts, name, body["Meta"], tuple(body["ServerExternalAddresses"]), token)
    warned = _new_peering_warnings(call, name)
    if not _DRY_RUN.of(call.query):
        await joining.establish(parts, command, token)
    return call.json(warned)


def _check_renewal(call: Call, peer: str) -> None:
    """Raises PermissionDenied if the peering shares ACL roles and the caller lacks acl:write.

    Whoever renews a peering can impersonate the peer, and so take over the shared roles.
    """
    if shares_roles(call.parts.log.view(), peer):
        call.caller.require("acl", "", Access.WRITE)


def _check_leftovers(call: Call, peer: str) -> None:
    """Raises NotAccepted if a new peering would inherit from a deleted one."""
    state = call.parts.log.view()
    leftovers = list(find_leftovers(state, peer))
    may = call.caller.may
    may_see = _may_read_all(may, "") and may.allows_intention("*", Access.WRITE)
    shown = leftovers if may_see else ["intentions or config entries"]
    findings = [
        f"a new peer {peer} would inherit {what} from the deleted peering of that name" for what in shown
    ]
    if leftovers:
        review.require_accepted(call, findings, [deletion_index(state, peer), *leftovers], "Use another name")


def _new_peering_warnings(call: Call, peer: str) -> answers.PeeringWarnings:
    state = call.parts.log.view()
    for line in export_warnings(state, peer):
        log.warning("existing exports apply to the new peering", peer=peer, detail=line)
    shown = export_warnings(state, peer, with_names=_may_read_all(call.caller.may, ""))
    shown += gateway_warnings(state)
    return {"Warnings": shown} if shown else {}


@ROUTES.add("GET /v1/peerings", PEERING_READ, list[answers.Peering], _SEES, at_leader)
def list_all(reading: ReadRequest) -> ReadResult:
    """List peerings."""
    _require_peering(reading.parts)
    keys = list(_KEYS)
    body = [_render_peering(reading, link, keys) for link in reading.state[PEER_LINKS].values()]
    return read_result(reading.state.read(None, *keys), body)


@ROUTES.add("GET /v1/peering/{name}", PEERING_READ, answers.Peering, _SEES, _NAME, NOT_FOUND, at_leader)
def get(reading: ReadRequest) -> ReadResult:
    """Read a peering."""
    # The leader answers, because it holds the stream.
    _require_peering(reading.parts)
    link = reading.state[PEER_LINKS].get((reading.require_name(_NO_NAME),))
    keys = list(_KEYS)
    if link is None:
        index = reading.state.read(None, *keys).index
        return ReadResult(None, index, _KEYS, missing=f'Peering not found for "{reading.name[:64]}"')
    body = _render_peering(reading, link, keys)
    return read_result(reading.state.read(None, *keys), body)


@ROUTES.add(
    "DELETE /v1/peering/{name}",
    PEERING_WRITE,
    None,
    _NAME,
    CAS,
    *peer_credentials.PARAMETERS,
    review.SHOWN,
    WARNS,
    CONFLICT,
    review.reviewed,
)
async def delete(call: Call) -> Reply:
    """Delete a peering.

    Its imports and roots go with it, and so do the credentials that its tokens have obtained here.
    """
    state = call.parts.log.view()
    command = DeletePeering(name=call.require_name(_NO_NAME), remembers_name=True)
    apply_cas(call, "peering", PEER_LINKS, call.name)
    review.require_shown(call, peer_credentials.describe_deletion(call, call.name))
    has_tokens = state[ROLE_EXPORTS].has_prefix((call.name,)) or (call.name,) in state[FORMER_EXPORTS]
    texts = offline_peer_warnings(state, [call.name] if has_tokens else [])
    texts += impact.of_peering_deletion(call, call.name)
    _require_peering(call.parts)
    receipt = Receipt(kind="peering", names=[call.name], is_deletion=True)
    texts += await peer_credentials.end_sharing(
        call, call.name, peering_command(delete_peering=command), receipt
    )
    return Reply(headers=warning_header(texts, "see weft doctor"))


@ROUTES.add("GET /v1/impact/peering/{name}", PEERING_READ, _Warnings, _NAME)
async def preview_deletion(call: Call) -> Reply:
    """Say what deleting a peering would cut off."""
    return call.json(list(impact.of_peering_deletion(call, call.require_name("Missing peer name"))))


def _render_peering(reading: ReadRequest, link: PeerLink, keys: list[WatchKey]) -> answers.Peering:
    """Returns a peering as JSON. Appends the watch keys of its imported and exported services to `keys`."""
    state = reading.state
    keep = reading.read_filter.filter
    name = link.name
    row = state[PEERINGS].get((name,)) or Peering(name)
    contact = reading.parts.server.peer_links.peer_state(link)
    session = contact.session
    exported = exported_names(state, name)
    imported = [service.name for service in state[IMPORTED_SERVICES].prefix((name,))]
    keys += (*exported.keys, watch_imports(name))
    closed, unexported = export_mismatches(state, name, exported.rows)
    return {
        "ID": link.id,
        "Name": name,
        "Meta": dict(link.meta) or None,
        "State": state_of(state, link),
        "PeerID": link.peer_id,
        "PeerCAPems": [link.server_roots_pem] if link.dials else [],
        "PeerServerName": link.server_name,
        "PeerServerAddresses": link.all_addresses if link.dials else [],
        "StreamStatus": {
            "ImportedServices": keep(
                imported, lambda may, service: can_read.mesh_service(may, qualified(service, name))
            ),
            "ExportedServices": keep(exported.rows if row.trust_domain else (), can_read.service_name),
            "LastHeartbeat": _format_time(session.heartbeat_ms if session else 0),
            "LastReceive": _format_time(session.received_ms if session else 0),
            "LastSend": _format_time(session.sent_ms if session else 0),
        },
        "Remote": {"Partition": "", "Datacenter": row.datacenter, "TrustDomain": row.trust_domain},
        "Link": {
            **_render_link(reading, link, contact),
            **_render_shared_roles(reading, row),
            "ExportedNotAllowed": keep(closed, _may_read_intentions),
            "AllowedNotExported": keep(unexported, _may_read_intentions),
            "Warnings": _link_warnings(state, link, contact.open_session)
            + keep(_service_warnings(state, name, contact.open_session), _may_read_all),
            "Faults": _link_faults(state, link, contact.open_session)
            + keep(_refused_services(contact.open_session), _may_read_all),
        },
        "CreateIndex": link.indexes.create,
        "ModifyIndex": link.indexes.modify,
    }


def _render_link(reading: ReadRequest, link: PeerLink, contact: PeerState) -> answers.Stream:
    state = reading.state
    clock = reading.parts.clock
    session = contact.open_session
    health = health_of(state, link.name)
    root = active_root(state)
    changed = state.moved.get(watch_imports(link.name))
    gateways = state[PEER_GATEWAYS].get((link.name,))
    stream: answers.Stream = {
        "Dials": link.dials,
        "Connected": session is not None,
        "Address": session.wire.address if session else "",
        "Connections": link.connections,
        "AgeSeconds": contact.age_s(clock, health.fresh_ms),
        "LastChangeAgeSeconds": _age_s(clock.wall(), changed.time_ms if changed else 0),
        "ChangesWaiting": session.freshness.waiting if session else None,
        "ChangesUnacknowledged": session.unacknowledged if session else None,
        "RoundTripMs": round(session.freshness.round_trip_ms, 1) if session else None,
        "LastError": (contact.error if link.may_connect else "") or health.error,
        "HasActiveRoot": root is not None and root.id == link.acknowledged_root,
        "Gateways": sum(gateway.healthy for gateway in gateways.decode().gateways) if gateways else 0,
        "TokenExpirationTime": _format_time(link.token_expires_ms if link.token_digest else 0),
    }
    if contact.session and contact.session.version:
        stream["Version"] = contact.session.version
    return stream


def _render_shared_roles(reading: ReadRequest, row: Peering) -> answers.Sharing:
    """Returns a peering's field `SharedRoles`, or no field if it shares no ACL roles.

    The field has problems and the numbers of roles, but not their names, which need acl:read.
    """
    if not shares_roles(reading.state, row.name):
        return {}
    status = sharing.sharing_status(reading.parts, reading.state, row)
    imported = len(status["Import"]["Roles"]) if status["Import"] else 0
    exported = len(status["Export"]["Roles"])
    return {"SharedRoles": {"Exported": exported, "Imported": imported, "Problems": status["Problems"]}}


def _link_warnings(state: State, link: PeerLink, session: Session | None) -> list[str]:
    return [*_link_faults(state, link, session), *gateway_warnings(state)]


def _link_faults(state: State, link: PeerLink, session: Session | None) -> list[str]:
    lines = [clock_problem(session.clock_difference_ms) if session else ""]
    if session and session.outbox:
        sides = {
            "we refuse part of the peer's": session.inbox.refused,
            "the peer refuses part of our": session.outbox.refused,
        }
        for refuses, refused in sides.items():
            parts = ((describe_subject(subject), why) for subject, why in refused.items())
            lines += [f"{refuses} {part}: {why}" for part, why in parts if part]
    if link.may_connect and len(state[REVOCATIONS]) > limits.REVOCATIONS_MAX:
        lines.append(f"the peer receives only {limits.REVOCATIONS_MAX} revocations; shorten LeafCertTTL")
    return list(dict.fromkeys(filter(None, lines)))


def _service_warnings(state: State, peer: str, session: Session | None) -> list[str]:
    return [*_refused_services(session), *export_problems(state, peer)][: limits.REFUSALS_KEPT_MAX]


def _refused_services(session: Session | None) -> list[str]:
    lines = []
    if session and session.outbox:
        imports = (row for row in session.inbox.refused.items() if not describe_subject(row[0]))
        exports = (row for row in session.outbox.refused.items() if not describe_subject(row[0]))
        lines += [f"import {name} is refused: {why}" for name, why in imports]
        lines += [f"the peer refuses export {name}: {why}" for name, why in exports]
    return lines[: limits.REFUSALS_KEPT_MAX]


def _may_read_all(may: Authorizer, _line: str) -> bool:
    """Whether the token may read all services and nodes, any of which a warning may name."""
    return may.allows_all("service", Access.READ) and may.allows_all("node", Access.READ)


def _may_read_intentions(may: Authorizer, name: str) -> bool:
    return may.allows_intention(name, Access.READ)


def _format_time(unix_ms: int) -> str | None:
    return rfc3339_ms(unix_ms) if unix_ms else None


def _age_s(now_s: float, unix_ms: int) -> float | None:
    return round(max(0.0, now_s - unix_ms / 1000), 3) if unix_ms else None
