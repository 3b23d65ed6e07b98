"""Members: nodes whose agents have joined. A member has certificates, and may have an ACL token."""

import hmac
from collections.abc import Callable
from dataclasses import dataclass, replace

from weft.pb.catalog.v1 import enrolment_pb2
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.node_names import is_same_host

from ...errors import Conflict, CredentialRefused
from .. import rules
from ..acl_rules import WATCH_ACL
from ..case_insensitive import other_spellings
from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..servers import ID_META, SERVER_SERVICE, is_server_node
from ..state import State, WatchKey
from ..table import Table
from .acl_tokens import TOKENS, Token, put_token, token_from_pb, token_to_pb, validate_token
from .join_tokens import JOIN_TOKENS, JoinToken
from .leaves import LEAVES, LeafRecord, leaves_of, put_leaf, serial_bytes
from .machines import entries_of, give_list
from .nodes import NODES
from .removed_agents import REMOVED_AGENTS, record_removal
from .secret_generations import revoke_local_secrets
from .services import SERVICES

JOINED = "joined"
AGAIN = "again"
DIGEST_BYTES = 32  # SHA-256
LEASE_HOLDER_CHARS_MAX = 128  # a lease holder's id is two short digests, 33 characters in all
REMOVED = "an operator has removed the agent"
REFUSED = "the join token is not (or no longer) valid: make another with weft join-token create"


@dataclass(frozen=True, slots=True)
class Member:
    """A node whose agent has joined. Its certificates are stored under `agent_leaf_key`.

    `silent_ms` is when the leader declared the agent silent, or 0. `seat` identifies the agent that holds the
    node's lease. `is_challenged` means that a second agent claims that lease, and `defences` counts the
    claims that the holder has refuted with a heartbeat (see `registry/identity/`). `is_dead` means that an
    ephemeral node has shut down, or that its sidecars are silent too. `spelling` is the host name or
    `--node-name` that the agent has converted to `node`, or "" if that is unknown.
    """

    node: str
    join_token: str  # the token's id
    accessor_id: str = ""  # the agent's ACL token, or ""
    joined_ms: int = 0
    silent_ms: int = 0
    key_digest: bytes = b""  # a returning agent's key, so that it can retry after a lost response
    seat: str = ""
    is_challenged: bool = False
    defences: int = 0
    is_ephemeral: bool = False
    is_dead: bool = False
    spelling: str = ""
    has_stopped: bool = False  # the silent agent has stopped in order, so it has forgotten all tokens
    indexes: Indexes = NO_INDEXES

    def replaces(self, old: Member | None) -> bool:
        """Whether a new machine has joined under the name, and not the one that had it before."""
        has_joined = old is None or old.joined_ms != self.joined_ms
        return has_joined and not self.key_digest  # only an agent that returns has a key digest


WATCH_MEMBERS: WatchKey = ("members",)
MEMBERS = Table(
    Layout("member", Member, unshared=("node", "accessor_id", "seat")),
    place=14,
    key=("node",),
    watches=lambda _: (WATCH_MEMBERS,),
)
MEMBERS_BY_ACCESSOR = MEMBERS.index("accessor_id", "node", where="accessor_id")


def agent_leaf_key(node: str) -> str:
    """Returns the LEAVES key for an agent's certificates. It never equals a service instance's key."""
    return f"agent/{node}"


def agent_leaf(state: State, node: str, serial: int, now_ms: int) -> LeafRecord | None:
    leaf = state[LEAVES].get((agent_leaf_key(node), serial)) if (node,) in state[MEMBERS] else None
    return leaf if leaf and leaf.not_after_ms > now_ms else None


def has_left(state: State, member: Member) -> bool:
    """Whether the member is a dead ephemeral node that has been removed from the catalog.

    The member's row stays for as long as its certificate would let it return.
    """
    return member.is_dead and (member.node,) not in state[NODES]


def is_successor(member: Member, row: JoinToken) -> bool:
    """Whether the join token `row` may admit another machine under the member's name, once that is dead."""
    return member.is_ephemeral and row.prefix and row.reusable and member.join_token == row.id


# Commands


def redeem_join_token(
    stamp: Stamp,
    token_id: str,
    secret_code: bytes,
    *,
    node: str,
    key_digest: bytes,
    leaf: enrolment_pb2.AgentLeaf,
    acl_token: Token | None,
    returning: enrolment_pb2.Returning | None = None,
    is_ephemeral: bool = False,
    spelling: str = "",
) -> Command:
    """Builds the command that admits an agent. Its result is JOINED, or AGAIN for a retry with the same key.

    Fails with CredentialRefused unless the token is valid, unused and for this node. Fails with Conflict if a
    prefix token claims another member's name, or if the CA roots have changed since `leaf` was signed. A
    `returning` agent keeps its membership, or gets a new one unless an operator has removed the agent.
    A prefix token may claim the name of a dead ephemeral node. It also fails as `refuse_namesakes` and
    `refuse_other_host` do.
    """
    command = new_command(stamp)
    sent = token_to_pb(acl_token) if acl_token else None
    command.redeem_join_token.CopyFrom(
        enrolment_pb2.RedeemJoinToken(
            id=token_id,
            secret_code=secret_code,
            node=node,
            key_digest=key_digest,
            leaf=leaf,
            acl_token=sent,
            returning=returning,
            is_ephemeral=is_ephemeral,
            spelling=spelling,
        )
    )
    return command


def record_agent_leaf(stamp: Stamp, node: str, proof_serial: int, leaf: enrolment_pb2.AgentLeaf) -> Command:
    """Builds the command that records an agent's renewed certificate. It fails with CredentialRefused if
    `proof_serial` is invalid, and Conflict if the CA roots have changed."""
    command = new_command(stamp)
    command.record_agent_leaf.CopyFrom(
        enrolment_pb2.RecordAgentLeaf(node=node, proof_serial=serial_bytes(proof_serial), leaf=leaf)
    )
    return command


def remove_agent(stamp: Stamp, node: str) -> Command:
    """Builds the command that removes an agent, and lists it in REMOVED_AGENTS. Its result is "removed", or
    "" for an unknown agent."""
    command = new_command(stamp)
    command.remove_agent.node = node
    return command


def set_lease_holder(stamp: Stamp, wanted: Member) -> Command:
    """Writes a member's lease holder. Fails with Conflict if the member has changed since it was read."""
    command = new_command(stamp)
    command.seat_agent.CopyFrom(
        enrolment_pb2.SeatAgent(
            node=wanted.node,
            expected_index=wanted.indexes.modify,
            seat=wanted.seat,
            is_challenged=wanted.is_challenged,
            defences=wanted.defences,
        )
    )
    return command


@handles("redeem_join_token")
def _apply_redeem_join_token(draft: Draft, command: enrolment_pb2.RedeemJoinToken) -> str:
    return admit_agent(draft, command, _claim_name)


def admit_agent(
    draft: Draft,
    command: enrolment_pb2.RedeemJoinToken,
    claim_name: Callable[[Draft, enrolment_pb2.RedeemJoinToken, JoinToken], None],
) -> str:
    """Admits an agent. A used token works again only if it is reusable, or for a retry with the same key."""
    member = draft.state[MEMBERS].get((command.node,))
    is_returning = command.HasField("returning")
    if member is not None and is_returning and _proves_membership(member, command):
        return _readmit(draft, member, command)
    row = _require_valid_token(draft, command)
    same = (row.redeemed_by, row.key_digest) == (command.node, command.key_digest)
    if same and member is not None and member.join_token == row.id:
        put_leaf(draft, agent_leaf_key(command.node), command.leaf)
        return AGAIN
    if is_returning:
        refuse_removed(draft.state, command.node, row)
    if not (member is None and command.returning.is_certified and row.redeemed_by == command.node):
        _refuse_used_token(row)
    claim_name(draft, command, row)
    accessor_id = _replace_acl_token(draft, draft.state[MEMBERS].get((command.node,)), command)
    _delete_agent_leaves(draft, command.node)
    _mark_token_used(draft, row, command)
    digest = command.key_digest if is_returning else b""
    joined = Member(command.node, row.id, accessor_id, draft.now_ms, key_digest=digest)
    spelling = member.spelling if member and is_returning else command.spelling
    draft.put(MEMBERS, replace(joined, is_ephemeral=command.is_ephemeral, spelling=spelling))
    draft.delete_key(REMOVED_AGENTS, command.node)
    keeps_own = is_returning and not is_unused_node_token(row, command.node)
    listed = set(entries_of(draft.state, command.node))
    give_list(draft, command.node, row.services, keeps_own=keeps_own)
    was_replaced = is_returning and member is not None  # and it brings the key of its old secrets back
    stay = () if was_replaced else entries_of(draft.state, command.node)
    revoke_local_secrets(draft, command.node, listed.difference(stay))
    put_leaf(draft, agent_leaf_key(command.node), command.leaf)
    return JOINED


def _claim_name(draft: Draft, command: enrolment_pb2.RedeemJoinToken, row: JoinToken) -> None:
    remove_dead_holder(draft, command, row)
    check_name_available(draft, row, command.node)
    refuse_other_host(draft.state, command.node, command.spelling)
    refuse_namesakes(draft.state, row, command.node)


def remove_dead_holder(draft: Draft, command: enrolment_pb2.RedeemJoinToken, row: JoinToken) -> None:
    """Frees the name of a dead ephemeral node for a new machine, if its token `row` may take the name."""
    member = draft.state[MEMBERS].get((command.node,))
    if member is None or not member.is_dead or command.HasField("returning"):
        return
    if is_successor(member, row) or has_left(draft.state, member):
        _delete_agent(draft, member)


def _proves_membership(member: Member, command: enrolment_pb2.RedeemJoinToken) -> bool:
    is_same_key = bool(command.id and member.key_digest) and member.key_digest == command.key_digest
    return is_same_key or command.returning.member_index == member.indexes.create


def _readmit(draft: Draft, member: Member, command: enrolment_pb2.RedeemJoinToken) -> str:
    """Records a new certificate for an agent that is already a member. Its old certificates and ACL token
    stay valid, because the agent may be a clone of a running agent."""
    if command.id:
        row = _require_valid_token(draft, command)
        if row.redeemed_by != command.node:
            _refuse_used_token(row)
        _mark_token_used(draft, row, command)
        if (member.accessor_id,) not in draft.state[TOKENS]:
            draft.put(MEMBERS, replace(member, accessor_id=_replace_acl_token(draft, None, command)))
    put_leaf(draft, agent_leaf_key(command.node), command.leaf)
    return AGAIN


def _refuse_used_token(row: JoinToken) -> None:
    if row.redeemed_by and not row.reusable:
        raise CredentialRefused("the join token was used already: make another")


def _mark_token_used(draft: Draft, row: JoinToken, command: enrolment_pb2.RedeemJoinToken) -> None:
    draft.put(JOIN_TOKENS, replace(row, redeemed_by=command.node, key_digest=command.key_digest), force=True)


def is_unused_node_token(row: JoinToken | None, node: str) -> bool:
    return row is not None and not row.prefix and row.node == node and not row.redeemed_by


def refuse_removed(state: State, node: str, row: JoinToken | None) -> None:
    """Raises Conflict for a removed agent, unless its token is newer, or unused and for this node alone."""
    removal = state[REMOVED_AGENTS].get((node,))
    if not removal or is_unused_node_token(row, node):
        return
    if row is None or row.created_ms <= removal.removed_ms:
        raise Conflict(f"{REMOVED} of {node}")


def _require_valid_token(draft: Draft, command: enrolment_pb2.RedeemJoinToken) -> JoinToken:
    """Returns the token. Unknown, wrong and expired tokens get the same error, to prevent probing."""
    rules.check_name("Node", command.node)
    refuse_unless(len(command.key_digest) == DIGEST_BYTES, "key_digest: must have 32 bytes (SHA-256)")
    row = draft.state[JOIN_TOKENS].get((command.id,))
    if row is None or not hmac.compare_digest(row.secret_code, command.secret_code):
        raise CredentialRefused(REFUSED)
    if row.expires_ms <= draft.now_ms:
        raise CredentialRefused(REFUSED)
    if not row.allows_node(command.node):
        allowed = f"{row.node}*" if row.prefix else row.node or "a server"
        raise CredentialRefused(
            f"the join token is not for a node named {command.node}, but for {allowed}: "
            "make a token for this name, or pass another --node-name"
        )
    return row


def check_name_available(draft: Draft, row: JoinToken, node: str) -> None:
    """Raises CredentialRefused if a server has this node name, or Conflict if another agent has it. A token
    for exactly this node may replace the other agent. A prefix token may not."""
    if is_server(draft, node):
        raise CredentialRefused(f"{node} is the node of a registry server: give the agent another name")
    if is_name_taken(draft.state, row, node):
        raise Conflict(f"an agent named {node} has joined already: use another name")


def namesakes(state: State, node: str) -> list[str]:
    """The nodes and members whose name DNS would confuse with a new node. Empty if `node` is not new."""
    if (node,) in state[NODES] or (node,) in state[MEMBERS]:
        return []
    return sorted({*other_spellings(state[NODES], node), *other_spellings(state[MEMBERS], node)})


def refuse_namesakes(state: State, row: JoinToken, node: str) -> None:
    """Raises Conflict or CredentialRefused if the token could not claim `node` in another spelling."""
    for other in namesakes(state, node):
        if is_server_node(state, other):
            raise CredentialRefused(f"DNS takes {node} for the server {other}: give the agent another name")
        member = state[MEMBERS].get((other,))
        if row.prefix and not (member and has_left(state, member)):
            raise Conflict(f"DNS takes {node} for the node {other}, which exists already: use another name")


def refuse_other_host(state: State, node: str, spelling: str) -> None:
    """Raises Conflict if a live agent has the name `node`, and is known to be on another host.

    Two host names may convert to one node's name. Any other agent is likelier to be this machine's last one.
    """
    member = state[MEMBERS].get((node,))
    holder = member.spelling if member and not (member.silent_ms or member.is_dead) else ""
    if spelling and holder and not is_same_host(spelling, holder):
        raise Conflict(
            f"{spelling} becomes the node {node}, which the host {holder} has already: "
            f"join with another --node-name, and a token for that; or pass --node-name {holder} to replace it"
        )


def is_name_taken(state: State, row: JoinToken | None, node: str) -> bool:
    """Whether an agent already has the name `node`, and `row` is a prefix token, which may not replace it."""
    return row is not None and row.prefix and (node,) in state[MEMBERS]


def is_server(draft: Draft, node: str) -> bool:
    service = draft.state[SERVICES].get((node, SERVER_SERVICE))
    return service is not None and ID_META in service.meta


def _replace_acl_token(draft: Draft, member: Member | None, command: enrolment_pb2.RedeemJoinToken) -> str:
    """Replaces the earlier member's ACL token with the command's. Returns the new accessor id, or ""."""
    if member and member.accessor_id:
        draft.delete_key(TOKENS, member.accessor_id)
    if not command.HasField("acl_token"):
        return ""
    token = token_from_pb(command.acl_token)
    validate_token(token)
    put_token(draft, token)
    return command.acl_token.accessor_id


def _delete_agent_leaves(draft: Draft, node: str) -> None:
    """Deletes an agent's certificates. They need no revocation, because only servers accept them, and a
    server checks that the row exists."""
    for leaf in leaves_of(draft.state, agent_leaf_key(node)):
        draft.delete(LEAVES, leaf)


@handles("record_agent_leaf")
def _apply_record_agent_leaf(draft: Draft, command: enrolment_pb2.RecordAgentLeaf) -> str:
    """Records an agent's renewed certificate. The old one stays valid, since connections may still use it."""
    proof = int.from_bytes(command.proof_serial, "big")
    if agent_leaf(draft.state, command.node, proof, draft.now_ms) is None:
        raise CredentialRefused(f"the certificate of agent {command.node[:128]!r} was revoked or replaced")
    put_leaf(draft, agent_leaf_key(command.node), command.leaf)
    return ""


@handles("remove_agent")
def _apply_remove_agent(draft: Draft, command: enrolment_pb2.RemoveAgent) -> str:
    if rules.NAME.fullmatch(command.node):
        listed = set(entries_of(draft.state, command.node))
        # Record the removal even if the member was already reaped, because its agent may come back.
        record_removal(draft, command.node)
        revoke_local_secrets(draft, command.node, listed.difference(entries_of(draft.state, command.node)))
    return remove_member(draft, command.node)


def remove_member(draft: Draft, node: str) -> str:
    row = draft.state[MEMBERS].get((node,))
    if row is None:
        return ""
    _delete_agent(draft, row)
    return "removed"


def _delete_agent(draft: Draft, row: Member) -> None:
    if (row.node,) in draft.state[NODES] and not is_server(draft, row.node):
        draft.delete_key(NODES, row.node)
    delete_member(draft, row)


@handles("seat_agent")
def _apply_set_lease_holder(draft: Draft, command: enrolment_pb2.SeatAgent) -> str:
    row = draft.state[MEMBERS].get((command.node,))
    if row is None or row.indexes.modify != command.expected_index:
        raise Conflict(f"the agent of {command.node[:128]!r} has changed meanwhile")
    rules.check_length("Seat", command.seat, LEASE_HOLDER_CHARS_MAX)
    updated = replace(row, seat=command.seat, is_challenged=command.is_challenged, defences=command.defences)
    draft.put(MEMBERS, updated)
    return ""


def delete_member(draft: Draft, row: Member) -> None:
    _delete_agent_leaves(draft, row.node)
    if row.accessor_id:
        draft.delete_key(TOKENS, row.accessor_id)
        draft.touched.add(WATCH_ACL)
    draft.delete(MEMBERS, row)
