"""The commands of a peering: invite, accept, connect, import and delete."""

import hmac
import re
from collections.abc import Generator, Sequence
from dataclasses import replace
from typing import Any

from weft.identity.spiffe import InvalidSpiffeId, SpiffeId
from weft.kernel.codes import Code
from weft.kernel.errors import default_code
from weft.kernel.steps import Steps
from weft.pb.catalog.v1 import peering_pb2 as pb
from weft.pb.catalog.v1 import state_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...acl.secrets import SealedSecret
from ...config_entries.peer_name import PEER_NAME
from ...errors import Conflict, CredentialRefused, InvalidCommand
from .. import rules
from ..command import Builder, Stamp, handles, new_command, validates
from ..draft import Draft
from ..rules import refuse_unless
from ..state import State
from ..tables.acl_policies import POLICIES, Policy, get_policy, policy_by_name
from ..tables.imported_acl import IMPORTED_ACL, delete_imported_acl, put_imported
from ..tables.imported_services import IMPORTED_SERVICES, ImportedService
from ..tables.makers import MAKERS, peering_makers
from ..tables.peer_gateways import PEER_GATEWAYS, PeerGateways
from ..tables.peer_health import PEER_HEALTH, PeerHealth, health_of, put_health
from ..tables.peer_links import (
    DELETED_LINKS,
    FORMER_PEERS,
    PEER_LINKS,
    PEER_LINKS_BY_ID,
    FormerPeer,
    PeerLink,
    link_if_current,
)
from ..tables.peer_trust import PEER_TRUST, PeerTrust
from ..tables.peerings import PEERINGS, Peering
from ..tables.roots import ROOTS
from ..tables.shared_roles import CONSENTS, FORMER_EXPORTS, ROLE_IMPORTS, RoleImport
from ..tables.token_addresses import TOKEN_ADDRESSES, TokenAddress

PEERINGS_MAX = 63  # a sidecar accepts 64 trust bundles, and one is ours
ADDRESSES_MAX = 16  # server addresses per peer; the dialling cluster may try all of them at once
# The most rows in TOKEN_ADDRESSES. Each row lasts a minute, and every mesh gateway receives all of them.
TOKEN_ADDRESSES_MAX = 1024
_ROWS_PER_STEP = 16  # rows written between two yields: about a millisecond

_RESERVED = frozenset(
    (
        "default",  # `?peer=default` means no peer
        *("token", "establish"),  # these names would collide with the routes beside /v1/peering/:name
        # These labels have a meaning in DNS names.
        *("service", "connect", "virtual", "node", "query", "addr", "ingress", "peer", "dc", "ns", "ap"),
    )
)
_ADDRESS = re.compile(r"(?:\[([0-9A-Fa-f:.]+)\]|([^:\[\]]+)):([1-9][0-9]{0,4})")
_NEW_TOKEN = "get a new one with `weft peering invite`"
_LINK_FIELDS = ("connections", "confirmed", "peer_epoch", "acknowledged_root", "is_copy")


def peering_command(**body: Any) -> Builder:
    """Returns a builder for a peering command. The keyword argument names the field of `Command` to set."""

    def build(stamp: Stamp) -> Command:
        command = new_command(stamp)
        command.MergeFrom(Command(**body))
        return command

    return build


def update_link(fence: pb.PeerFence, **changes: Any) -> Builder:
    """Builds the command that updates a PeerLink. It fails with Conflict if `fence` is outdated."""
    return peering_command(update_peer_link=pb.UpdatePeerLink(fence=fence, **changes))


# Joining


def _validate_link(command: pb.InvitePeer | pb.AcceptPeer) -> None:
    rules.check_uuid("ID", command.id)
    rules.check_meta("Meta", dict(sorted(command.meta.items())))
    validate_addresses(command.addresses)


_VALIDATE_INVITE = validates("invite_peer")(_validate_link)
_VALIDATE_ACCEPT = validates("accept_peer")(_validate_link)


@handles("invite_peer")
def _apply_invite(draft: Draft, command: pb.InvitePeer) -> str:
    link = _prepare_link(draft, command, dials=False)
    link = replace(link, token_digest=command.token_digest, token_expires_ms=command.expires_ms)
    return draft.put(PEER_LINKS, link).id


@handles("redeem_peering_token")
def _apply_redeem(draft: Draft, command: pb.RedeemPeeringToken) -> str:
    link = draft.state[PEER_LINKS_BY_ID].get((command.id,))
    if link and link.used_token_digest and hmac.compare_digest(link.used_token_digest, command.token_digest):
        is_same_dialler = hmac.compare_digest(link.secret_digest, command.secret_digest)
        if is_same_dialler and link.may_connect and not link.connections:
            return ""  # the dialler retries because the first response was lost
        raise CredentialRefused(f"the peering token was used already; {_NEW_TOKEN}")
    if not link or not link.token_digest or not hmac.compare_digest(link.token_digest, command.token_digest):
        raise CredentialRefused(f"the peering token was replaced or withdrawn; {_NEW_TOKEN}")
    if draft.now_ms >= link.token_expires_ms:
        raise CredentialRefused(f"the peering token has expired; {_NEW_TOKEN}")
    link = replace(
        link,
        token_digest=b"",
        token_expires_ms=0,
        used_token_digest=command.token_digest,
        secret_digest=command.secret_digest,
        epoch=command.token_digest[:8].hex(),
    )
    _bind_peer(draft, link, command.peer_id, command.peer)
    return ""


def save_token_addresses(stamp: Stamp, addresses: Sequence[str]) -> Command:
    command = new_command(stamp)
    command.note_token_addresses.addresses.extend(addresses)
    return command


@validates("note_token_addresses")
def _validate_saved_addresses(command: pb.NoteTokenAddresses) -> None:
    validate_addresses(command.addresses)


@handles("note_token_addresses")
def _apply_save_addresses(draft: Draft, command: pb.NoteTokenAddresses) -> str:
    has_room = len(draft.state[TOKEN_ADDRESSES]) < TOKEN_ADDRESSES_MAX
    refuse_unless(has_room, "too many peering tokens were tried at once; try again in a minute")
    for address in command.addresses:
        draft.put(TOKEN_ADDRESSES, TokenAddress(address, draft.now_ms))
    return ""


@handles("accept_peer")
def _apply_accept(draft: Draft, command: pb.AcceptPeer) -> str:
    existing = draft.state[PEER_LINKS].get((command.name,))
    if existing and existing.epoch == command.epoch:
        # Ignore a repeated request. Resetting the connection count would make the peer take us for a clone.
        return ""
    draft.delete_key(DELETED_LINKS, command.id)
    link = replace(
        _prepare_link(draft, command, dials=True),
        learnt_addresses=(),
        server_name=command.server_name,
        server_roots_pem=command.server_roots_pem,
        secret=_secret_from_pb(command.secret),
        epoch=command.epoch,
    )
    _bind_peer(draft, link, command.peer_id, command.peer)
    return ""


def _prepare_link(draft: Draft, command: pb.InvitePeer | pb.AcceptPeer, *, dials: bool) -> PeerLink:
    """Returns the PeerLink for the caller to store. Creates a missing peering."""
    state = draft.state
    name = command.name
    validate_peering_name(state, name)
    link = state[PEER_LINKS].get((name,))
    if link is None:
        refuse_unless(len(state[PEERINGS]) < PEERINGS_MAX, f"there are {PEERINGS_MAX} peerings; delete one")
        refuse_unless((command.id,) not in state[PEER_LINKS_BY_ID], f"the token was used; {_NEW_TOKEN}")
        draft.put(PEERINGS, Peering(name, command.id))
        link = PeerLink(name, command.id, dials)
    elif link.dials != dials:
        inviter = name if link.dials else "this cluster"
        refuse_unless(
            not link.peer_id or link.is_terminated,
            f"peering {name} exists, and {inviter} invited; invite from that side again, or delete it first",
        )
        link = PeerLink(name, link.id, dials)
    meta = dict(sorted(command.meta.items())) or link.meta
    return replace(link, meta=meta, addresses=tuple(command.addresses))


def _bind_peer(draft: Draft, link: PeerLink, peer_id: str, peer: state_pb2.Cluster) -> None:
    """Binds the peering's name to the peer's trust domain, and resets the link's connection count."""
    rules.check_uuid("PeerID", peer_id)
    _validate_identity(draft.state, link.name, peer)
    row = draft.state[PEERINGS].get((link.name,)) or Peering(link.name, link.id)
    draft.put(PEERINGS, replace(row, trust_domain=peer.trust_domain, datacenter=peer.datacenter))
    link = replace(link, peer_id=peer_id, connections=0, confirmed=0, is_copy=False, is_terminated=False)
    draft.put(PEER_LINKS, link)
    put_health(draft, replace(health_of(draft.state, link.name), is_live=False, error=""))


@default_code(Code.INVALID_PEER_NAME)
def validate_peering_name(state: State, name: str) -> None:
    refuse_unless(
        name not in _RESERVED, f"PeerName {name!r} is a word of DNS or the API; choose another name"
    )
    refuse_unless(
        PEER_NAME.fullmatch(name),
        f"PeerName {name[:64]!r}: use 1 to 63 lower-case letters, digits and inner '-'",
    )
    refuse_unless(
        not state.cluster or name != state.cluster.datacenter.lower(),
        f"PeerName {name!r} is this cluster's datacenter, and DNS would confuse them; choose another name",
    )


def _validate_identity(state: State, name: str, peer: state_pb2.Cluster) -> None:
    try:
        SpiffeId(peer.trust_domain[:256], peer.datacenter[:256], "any")
    except InvalidSpiffeId as error:
        raise InvalidCommand(str(error)) from None
    ours = {row.trust_domain for row in (*state[ROOTS].values(), state.cluster) if row}
    refuse_unless(
        peer.trust_domain not in ours,
        "both sides have one trust domain, so one is a copy; use the token in another cluster",
    )
    for row in state[PEERINGS].values():
        if row.name == name and row.trust_domain not in ("", peer.trust_domain):
            raise InvalidCommand(f"peering {name} is with another cluster; delete it, or use another name")
        if row.name != name and row.trust_domain == peer.trust_domain:
            raise InvalidCommand(f"the clusters are peered as {row.name}; use that name, or delete it first")


def validate_addresses(addresses: Sequence[str]) -> None:
    refuse_unless(len(addresses) <= ADDRESSES_MAX, f"server addresses: give at most {ADDRESSES_MAX}")
    for address in addresses:
        match = _ADDRESS.fullmatch(address)
        if not match:
            raise InvalidCommand(f"server address {address[:64]!r}: write HOST:PORT, with the gRPC port")
        rules.check_address("server address", match[1] or match[2])
        rules.check_port("server port", int(match[3]))


def _secret_from_pb(secret: pb.PeerSecret) -> SealedSecret:
    return SealedSecret(b"", secret.sealed_by, secret.nonce, secret.ciphertext)


# Connections


@handles("update_peer_link")
def _apply_update_link(draft: Draft, command: pb.UpdatePeerLink) -> Steps[str]:
    link = _require_current_link(draft.state, command.fence)
    if command.terminate:
        yield from _delete_peering(draft, link.name)
        draft.put(PEERINGS, Peering(link.name, link.id))
        draft.put(PEER_LINKS, replace(link, is_terminated=True, acknowledged_root=""))
        return ""
    link = replace(
        link,
        **{
            descriptor.name: value
            for descriptor, value in command.ListFields()
            if descriptor.name in _LINK_FIELDS
        },
    )
    if command.HasField("secret"):
        link = replace(link, secret=_secret_from_pb(command.secret))
    if command.HasField("servers"):
        servers = command.servers
        link = replace(link, learnt_addresses=tuple(servers.addresses), server_roots_pem=servers.roots_pem)
    draft.put(PEER_LINKS, link)
    if command.HasField("round_trip_ms") and (row := draft.state[PEERINGS].get((link.name,))):
        draft.put(PEERINGS, replace(row, round_trip_ms=command.round_trip_ms))
    if command.HasField("health"):
        health = command.health
        fresh_ms = health_of(draft.state, link.name).fresh_ms
        if health.HasField("age_ms"):
            fresh_ms = max(fresh_ms, draft.now_ms - health.age_ms)
        put_health(draft, PeerHealth(link.name, health.is_live, fresh_ms, health.error))
    return ""


@handles("import_from_peer")
def _apply_import(draft: Draft, command: pb.ImportFromPeer) -> Steps[str]:
    peer = _require_current_link(draft.state, command.fence).name
    if command.HasField("trust"):
        draft.put(PEER_TRUST, PeerTrust(peer, command.trust))
    if command.HasField("gateways"):
        draft.put(PEER_GATEWAYS, PeerGateways(peer, command.gateways))
    if (peer,) in draft.state[ROLE_IMPORTS]:
        for key, body in sorted(command.acl.items()):
            put_imported(draft, peer, key, body)
            yield
    for count, name in enumerate((*command.removed, *sorted(command.services)), 1):
        if name in command.services:
            draft.put(IMPORTED_SERVICES, ImportedService(peer, name, command.services[name]))
        else:
            draft.delete_key(IMPORTED_SERVICES, peer, name)
        if not count % _ROWS_PER_STEP:
            yield
    return ""


def _require_current_link(state: State, fence: pb.PeerFence) -> PeerLink:
    link = link_if_current(state, fence)
    if link is None:
        raise Conflict("the peering has changed since this connection began")
    return link


# Ending


@handles("delete_peering")
def _apply_delete(draft: Draft, command: pb.DeletePeering) -> Steps[str]:
    link = draft.state[PEER_LINKS].get((command.name,))
    if link is None:
        return ""
    if command.remembers_name and link.peer_id:
        draft.put(FORMER_PEERS, FormerPeer(link.name), force=True)
    yield from _delete_peering(draft, link.name)
    if link.may_connect:
        draft.put(DELETED_LINKS, replace(link, deleted_ms=draft.now_ms))
    else:
        draft.delete_key(FORMER_EXPORTS, link.name)
    return "deleted"


@handles("forget_peering")
def _apply_forget(draft: Draft, command: pb.ForgetPeering) -> str:
    draft.delete_key(DELETED_LINKS, command.id)
    return ""


def _delete_peering(draft: Draft, name: str) -> Generator[None]:
    for count, row in enumerate(draft.state[IMPORTED_SERVICES].prefix((name,)), 1):
        draft.delete(IMPORTED_SERVICES, row)
        if not count % _ROWS_PER_STEP:
            yield
    yield from delete_imported_acl(draft, name)
    draft.delete_key(PEERINGS, name)


# Restores


def reconcile_after_restore(draft: Draft, before: State, epoch: str) -> Generator[None]:
    """Prevents a restored snapshot from bringing back used peering tokens and deleted peerings.

    A cluster that restores its own snapshot keeps its present peerings, imports and consents. Any other
    cluster voids all peering tokens and imported ACL tokens: it cannot know which were used or revoked since.
    """
    is_same_cluster = before.cluster == draft.state.cluster
    if is_same_cluster:
        yield from _preserve_peerings(draft, before)
    for link in draft.state[PEER_LINKS].values():
        restored = link if is_same_cluster else replace(link, token_digest=b"", used_token_digest=b"")
        draft.put(PEER_LINKS, replace(restored, epoch=epoch))
        put_health(draft, replace(health_of(draft.state, link.name), is_live=False))
        if not is_same_cluster:
            yield from delete_imported_acl(draft, link.name)


def _preserve_peerings(draft: Draft, before: State) -> Generator[None]:
    """Copies the peering tables row by row, so that the triggers of other tables run."""
    tables: tuple[Any, ...] = (
        *(PEERINGS, PEER_LINKS, DELETED_LINKS, FORMER_PEERS, PEER_HEALTH),
        *(PEER_TRUST, PEER_GATEWAYS, IMPORTED_SERVICES, IMPORTED_ACL, *CONSENTS, FORMER_EXPORTS),
    )
    for table in tables:
        for key, row in draft.state[table].items():
            if key not in before[table]:
                draft.delete(table, row)
                yield
        for row in before[table].values():
            draft.put(table, row)
            yield
    draft.delete(MAKERS, *peering_makers(draft.state))
    for maker in peering_makers(before):
        draft.put(MAKERS, maker)
    for consent in before[ROLE_IMPORTS].values():
        _preserve_ceiling_policy(draft, consent, get_policy(before, consent.ceiling))


def _preserve_ceiling_policy(draft: Draft, consent: RoleImport, ceiling: Policy | None) -> None:
    """After a restore, makes sure that the ACL policy which caps a peer's imported roles still exists.

    If the snapshot lacks the policy `ceiling`, the import uses the snapshot's policy of the same name. If
    there is none, `ceiling` is added.
    """
    if ceiling and not get_policy(draft.state, ceiling.id):
        if namesake := policy_by_name(draft.state, ceiling.name):
            draft.put(ROLE_IMPORTS, replace(consent, ceiling=namesake.id))
        else:
            draft.put(POLICIES, ceiling)
