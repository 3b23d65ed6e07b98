"""The routes that share roles with peers: exports, imports, blocked tokens, and their status."""

from collections.abc import Iterator
from functools import partial
from typing import Annotated, NotRequired, TypedDict

from weft.answers import Duration
from weft.answers import acl as answers
from weft.answers.marks import NEEDED
from weft.formats.reader import seconds
from weft.kernel.durations import format_duration
from weft.kernel.timestamps import rfc3339_ms
from weft.pb.catalog.v1.acl_pb2 import ShareRoles
from weft.pb.catalog.v1.loss_pb2 import Receipt
from weft.protocol.peers import qualified, split_qualified
from weft.protocol.warning_header import warning_header

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.limits import STALE_MS_DEFAULT
from ...acl.rules import parse_rules
from ...catalog.acl_rules import WATCH_ACL
from ...catalog.state import State
from ...catalog.tables.acl_auth_methods import AUTH_METHODS
from ...catalog.tables.acl_binding_rules import BINDING_RULES
from ...catalog.tables.acl_roles import Role, role_by_name
from ...catalog.tables.imported_acl import IMPORTED_ACL, ROLE, TOKEN, get_imported
from ...catalog.tables.peer_health import health_of
from ...catalog.tables.peer_links import PEER_LINKS
from ...catalog.tables.peerings import Peering, established_peers
from ...catalog.tables.shared_roles import (
    ROLE_IMPORTS,
    TOKEN_BLOCKS,
    RoleImport,
    exported_roles,
    is_blocked,
    share_roles,
)
from ...identity.imported_tokens import ceiling_policy
from ...peering.limits import SHARED_TOKENS_MAX
from ...peering.links import PeerState
from ...peering.role_outbox import export_role
from .. import impact, review
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call, Dependencies
from ..http.operation import NOT_FOUND, WARNS
from ..http.permission import ACL_READ, ACL_WRITE
from ..http.respond import Reply
from ..http.route import at_leader
from . import bodies, peer_credentials
from .common_parameters import ACCESSOR
from .context import latest_state, not_found_error, require_acls

_NO_PEER = "Missing peer name"

ROUTES = Routes("acl", before=require_acls)
_PEER = parameters.text("peer", "The peering's name.")
_ROLE = parameters.text("role", "The name of a local role.", is_needed=True)


class RoleImportBody(TypedDict):
    Ceiling: NotRequired[
        Annotated[answers.Link, "The local policy that limits the rights of the peer's tokens.", NEEDED]
    ]
    MaxStale: Annotated[
        Duration, "How long they work while the peer is cut off. Without it, the setting stays."
    ]


@ROUTES.add("PUT /v1/acl/export/{peer}", ACL_WRITE, bool, _PEER, _ROLE, NOT_FOUND, WARNS)
async def export_role_to_peer(call: Call) -> Reply:
    """Export a role to a peer.

    Its tokens work there once the peer accepts, unless they are `Local`.
    """
    role = _requested_role(call)
    await _propose(call, ShareRoles(peer=call.require_name(_NO_PEER), role=role.id))
    return call.json(True, warning_header(list(_local_login_warnings(latest_state(call), role))))


@ROUTES.add("DELETE /v1/acl/export/{peer}", ACL_WRITE, bool, _PEER, _ROLE, NOT_FOUND, review.reviewed)
async def unexport_role(call: Call) -> Reply:
    """Stop exporting a role."""
    peer = call.require_name(_NO_PEER)
    return await _propose(call, ShareRoles(peer=peer, role=_requested_role(call).id, withdraws=True))


def _requested_role(call: Call) -> Role:
    name = _ROLE.of(call.query)
    if not name or "@" in name:
        raise BadRequest("role: must be the name of a local role; imported roles cannot be re-exported")
    if role := role_by_name(latest_state(call), name):
        return role
    raise not_found_error("role")


def _local_login_warnings(state: State, role: Role) -> Iterator[str]:
    rules = (rule for rule in state[BINDING_RULES].values() if rule.bind_type == "role")
    binding = {rule.auth_method for rule in rules if rule.bind_name == role.name or "${" in rule.bind_name}
    for method in state[AUTH_METHODS].values():
        if method.name in binding and not method.is_global:
            yield (
                f"logins by {method.name} are local, and do not work at peers; to change that for new "
                f"logins: weft acl auth-method update {method.name} --token-locality global"
            )


@ROUTES.add("PUT /v1/acl/import/{peer}", ACL_WRITE, bool, _PEER, NOT_FOUND, WARNS, review.reviewed)
async def accept_roles(call: Call, body: RoleImportBody) -> Reply:
    """Accept a peer's roles."""
    peer = call.require_name(_NO_PEER)
    state = latest_state(call)
    old = state[ROLE_IMPORTS].get((peer,))
    if "Ceiling" not in body:
        raise BadRequest('Ceiling: must specify a policy, as in {"Name": "read-only"}')
    stale_s = seconds(body["MaxStale"], (old.max_stale_ms if old else STALE_MS_DEFAULT) / 1000)
    row = RoleImport(peer, bodies.resolve_policy_id(body["Ceiling"], state), round(stale_s * 1000))
    if (ceiling := ceiling_policy(state, row)) is None:
        raise BadRequest(f"Ceiling: the policy's Datacenters must include {state.datacenter}")
    await _propose(call, ShareRoles(peer=peer, policy=row.ceiling, max_stale_ms=row.max_stale_ms))
    may = Authorizer([parse_rules(ceiling.rules)], default_allow=False)
    warnings = {
        "acl": "the ceiling has acl:write, but an imported token never gets it",
        "operator": f"the ceiling has operator:write, so {peer} can control this cluster's servers and CA",
    }
    shown = [text for resource, text in warnings.items() if may.allows(resource, "", Access.WRITE)]
    return call.json(True, warning_header(shown))


@ROUTES.add(
    "DELETE /v1/acl/import/{peer}",
    ACL_WRITE,
    bool,
    _PEER,
    *peer_credentials.PARAMETERS,
    NOT_FOUND,
    review.NOT_ACCEPTED,
    WARNS,
    review.reviewed,
)
async def reject_roles(call: Call) -> Reply:
    """Stop accepting a peer's roles.

    All its tokens stop working here, and the credentials that they have obtained are revoked.
    """
    consent = ShareRoles(peer=call.require_name(_NO_PEER), policy="", withdraws=True)
    build = partial(share_roles, consent=consent)
    texts = await peer_credentials.end_sharing(call, consent.peer, build, _receipt(consent))
    return call.json(True, warning_header(texts))


@ROUTES.add("PUT /v1/acl/block/{accessor}", ACL_WRITE, bool, ACCESSOR, NOT_FOUND, WARNS, review.reviewed)
async def block_token(call: Call) -> Reply:
    """Block an imported token.

    This works while its home is cut off. The block outlives the peering.
    """
    await _set_block(call, withdraws=False)
    texts = impact.surviving_credentials(call, split_qualified(call.name)[1], call.name)
    return call.json(True, warning_header(list(texts)))


@ROUTES.add("DELETE /v1/acl/block/{accessor}", ACL_WRITE, bool, ACCESSOR, NOT_FOUND)
async def unblock_token(call: Call) -> Reply:
    """Unblock an imported token."""
    return await _set_block(call, withdraws=True)


async def _set_block(call: Call, *, withdraws: bool) -> Reply:
    state = latest_state(call)
    (token, peer) = split_qualified(call.require_name("Missing token AccessorID"))
    if not get_imported(state, TOKEN, call.name) and not (peer and is_blocked(state, token)):
        raise NotFound("Cannot find imported token; use ACCESSOR@PEER, as shown by `weft acl token list`")
    return await _propose(call, ShareRoles(peer=peer, token=token, withdraws=withdraws))


async def _propose(call: Call, consent: ShareRoles) -> Reply:
    await review.propose(call, partial(share_roles, consent=consent), _receipt(consent))
    return call.json(True)


def _receipt(consent: ShareRoles) -> Receipt:
    return Receipt(kind="sharing", names=[f"{consent.peer}/{consent.role or consent.token}"])


@ROUTES.add("GET /v1/acl/peers", ACL_READ, list[answers.RoleSharing], at_leader)
async def list_peers(call: Call) -> Reply:
    """List what is shared with each peer."""
    state = latest_state(call)
    return call.json([sharing_status(call.parts, state, peering) for peering in established_peers(state)])


def sharing_status(parts: Dependencies, state: State, peering: Peering) -> answers.RoleSharing:
    """Returns the status of the ACL roles that are exported to a peer and imported from it.

    `Problems` names no ACL object, because a token that may only read peerings sees it too.
    """
    link = state[PEER_LINKS].get((peering.name,))
    consent = state[ROLE_IMPORTS].get((peering.name,))
    contact = parts.server.peer_links.peer_state(link) if link else PeerState()
    problems: list[str] = []
    return {
        "Peer": peering.name,
        "Export": _export_status(state, peering, contact, problems),
        "Import": _import_status(parts, state, consent, contact, problems) if consent else None,
        "Problems": problems,
    }


def _export_status(
    state: State, peering: Peering, contact: PeerState, problems: list[str]
) -> answers.ExportedRoles:
    roles = exported_roles(state, peering.name)
    index = state.index_of(WATCH_ACL)
    outbox = contact.open_session.outbox if contact.open_session else None
    confirmed = index  # a peer that accepts no roles holds none
    if outbox is None:
        confirmed = 0
        problem = "the peer is not connected, so no revocation reaches it"
    elif outbox.roles is None:
        problem = "the peer does not accept our roles; there, run: weft acl peer accept"
    else:
        confirmed = outbox.roles.confirmed_index
        count = len(outbox.roles.left_out)
        problem = f"tokens beyond the limit of {SHARED_TOKENS_MAX} are not shared: {count}" if count else ""
    if roles and problem:
        problems.append(problem)
    errors = {error for role in roles if (error := export_role(state, role, peering).error)}
    problems += [f"the export of a role failed: {message}" for message in errors]
    return {"Roles": sorted(role.name for role in roles), "Index": index, "ConfirmedIndex": confirmed}


def _import_status(
    parts: Dependencies, state: State, consent: RoleImport, contact: PeerState, problems: list[str]
) -> answers.ImportedRoles:
    peer = consent.peer
    now_ms = parts.writer.now_ms()
    until_ms = consent.valid_until_ms(state)
    roles = [row.role() for row in state[IMPORTED_ACL].prefix((peer, ROLE))]
    ceiling = ceiling_policy(state, consent)
    health = health_of(state, peer)
    if ceiling is None:
        problems.append(
            "the ceiling policy is missing or not valid here, so no imported token works; "
            "see: weft acl peer accept"
        )
    if any(role.error for role in roles):
        problems.append("the import of a role failed, so its tokens do not work; see: weft acl role list")
    if not roles and not health.is_live:
        problems.append(
            "the peer is not connected, so none of its roles has arrived; see: weft peering status"
        )
    if roles and not health.is_live:
        ends = "stopped" if now_ms > until_ms else "stop"
        problems.append(f"the peer is cut off: its tokens {ends} working here at {rfc3339_ms(until_ms)}")
    blocks = (
        block
        for block in state[TOKEN_BLOCKS].values()
        if block.peer == peer or (peer, TOKEN, block.token) in state[IMPORTED_ACL]
    )
    return {
        "Roles": sorted(qualified(role.name, peer) for role in roles),
        "Tokens": sum(1 for _ in state[IMPORTED_ACL].prefix((peer, TOKEN))),
        "Blocked": sorted({qualified(block.token, peer) for block in blocks}),
        "Ceiling": {"ID": ceiling.id, "Name": ceiling.name} if ceiling else None,
        "MaxStale": format_duration(consent.max_stale_ms / 1000),
        "Synced": bool(contact.open_session and contact.open_session.has_synced_roles(state)),
        "LagSeconds": contact.age_s(parts.clock, health.fresh_ms),
    }
