"""The commands that rotate the servers' secrets, admit a server, and share `agents.join`."""

import hmac
from collections.abc import Iterable
from dataclasses import replace

from weft.pb.catalog.v1 import secrets_pb2 as pb
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import Conflict, CredentialRefused, InvalidCommand
from .. import limits, rules
from ..acl_rules import WATCH_ACL, Mode, put_by_mode
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft
from ..tables.acl_policies import (
    POLICIES,
    Policy,
    check_policy_name,
    policy_from_pb,
    policy_to_pb,
    validate_policy,
)
from ..tables.acl_tokens import TOKENS, Token, put_token, token_from_pb, token_to_pb, validate_token
from ..tables.authority import read_authority
from ..tables.cluster_secrets import (
    AGENTS_TOKEN,
    SECRETS,
    SERVER_ROOTS,
    WATCH_SECRETS,
    AgentsToken,
    RootsRow,
    SecretsRow,
)
from ..tables.join_tokens import (
    JOIN_TOKENS,
    JoinToken,
    keyed_token_to_pb,
    put_join_token,
    validate_join_token,
)

SERVER_TOKEN_REFUSED = (
    "the join token is unknown, used or expired; make another with: weft join-token create --server"
)


def set_secrets(
    stamp: Stamp,
    before: SecretsRow,
    sealed: bytes,
    admits_from: int,
    accessor_id: str,
    revoked: Iterable[str],
) -> Command:
    """Builds the command that replaces the cluster's secrets. It fails with Conflict if `before` is stale."""
    change = pb.SetSecrets(
        expected_index=before.modify_index,
        sealed=sealed,
        admits_from=admits_from,
        accessor_id=accessor_id,
        revoked=revoked,
    )
    return _build_command(stamp, pb.ChangeSecrets(set=change))


def set_server_roots(stamp: Stamp, pem: str, generation: int, *, is_switched: bool) -> Command:
    """Builds a step in a rotation of the servers' root. It fails with Conflict if that step was taken."""
    change = pb.SetServerRoots(pem=pem, is_switched=is_switched, generation=generation)
    return _build_command(stamp, pb.ChangeSecrets(set_server_roots=change))


def redeem_server_token(stamp: Stamp, row: JoinToken, node: str, asker_digest: bytes) -> Command:
    """Builds the command that redeems a server's join token. It fails with CredentialRefused if the token has
    expired, or another server has used the token."""
    change = pb.RedeemServerToken(
        id=row.id, secret_code=row.secret_code, node=node, asker_digest=asker_digest
    )
    return _build_command(stamp, pb.ChangeSecrets(redeem_token=change))


def save_agents_token(
    stamp: Stamp,
    before: AgentsToken,
    sealed: bytes,
    create: JoinToken | None = None,
    services: tuple[Policy, Token] | None = None,
) -> Command:
    """Builds the command that stores the agents' join token. It fails with Conflict if `before` is stale."""
    change = pb.KeepAgentsToken(
        expected=before.sealed,
        sealed=sealed,
        create=keyed_token_to_pb(create) if create else None,
        services_policy=policy_to_pb(services[0]) if services else None,
        services_token=token_to_pb(services[1]) if services else None,
    )
    return _build_command(stamp, pb.ChangeSecrets(keep_agents_token=change))


def _build_command(stamp: Stamp, change: pb.ChangeSecrets) -> Command:
    command = new_command(stamp)
    command.change_secrets.CopyFrom(change)
    return command


@validates("change_secrets")
def _validate_change_secrets(command: pb.ChangeSecrets) -> None:
    if command.HasField("create_token"):
        validate_join_token(command.create_token.token, command.create_token.coded_by)


@handles("change_secrets")
def _apply_change_secrets(draft: Draft, command: pb.ChangeSecrets) -> str:
    match command.WhichOneof("change"):
        case "set":
            _set_secrets(draft, command.set)
        case "create_token":
            return put_join_token(draft, command.create_token.token, command.create_token.coded_by)
        case "redeem_token":
            _redeem_token(draft, command.redeem_token)
        case "keep_agents_token":
            _save_agents_token(draft, command.keep_agents_token)
        case "set_server_roots":
            _set_server_roots(draft, command.set_server_roots)
        case _:
            raise InvalidCommand("change: name what to change")
    return ""


def _set_secrets(draft: Draft, command: pb.SetSecrets) -> None:
    before = draft.state[SECRETS]
    if before.modify_index != command.expected_index:
        raise Conflict("the cluster's secrets have changed meanwhile; try again")
    for accessor_id in command.revoked:
        draft.delete_key(TOKENS, accessor_id)
    # If the management token changes, delete the unused server join tokens: a thief may have created them.
    if before.accessor_id not in ("", command.accessor_id):
        unused = (
            token
            for token in draft.state[JOIN_TOKENS].values()
            if token.is_for_server and not token.redeemed_by
        )
        draft.delete(JOIN_TOKENS, *unused)
    ca_key = read_authority(draft.state).rows.key
    row = SecretsRow(
        sealed=command.sealed,
        admits_from=command.admits_from,
        accessor_id=command.accessor_id,
        revoked=tuple(command.revoked),
        first_key=before.first_key or (ca_key.sealed_by if ca_key else ""),
        modify_index=draft.index,
    )
    draft.put_single(SECRETS, row)
    draft.touched.update((WATCH_SECRETS, WATCH_ACL))


def _set_server_roots(draft: Draft, command: pb.SetServerRoots) -> None:
    before = draft.state[SERVER_ROOTS]
    if command.generation <= before.generation:
        raise Conflict("the servers' roots have changed meanwhile; try again")
    changed_ms = before.changed_ms if command.pem == before.pem else draft.now_ms
    draft.put_single(SERVER_ROOTS, RootsRow(command.pem, command.is_switched, command.generation, changed_ms))
    draft.touched.add(WATCH_SECRETS)


def _redeem_token(draft: Draft, command: pb.RedeemServerToken) -> None:
    rules.check_length("Node", command.node, limits.DESCRIPTION_CHARS_MAX)
    rules.refuse_unless(command.node and command.asker_digest, "Node, Asker: must be given")
    row = draft.state[JOIN_TOKENS].get((command.id,))
    if (
        row is None
        or not row.is_for_server
        or not hmac.compare_digest(row.secret_code, command.secret_code)
        or row.expires_ms <= draft.now_ms
        or row.key_digest not in (b"", command.asker_digest)
    ):
        raise CredentialRefused(SERVER_TOKEN_REFUSED)
    draft.put(JOIN_TOKENS, replace(row, redeemed_by=command.node, key_digest=command.asker_digest))


def _save_agents_token(draft: Draft, command: pb.KeepAgentsToken) -> None:
    if draft.state[AGENTS_TOKEN].sealed != command.expected:
        raise Conflict("another server has stored agents.join meanwhile")
    if command.HasField("create"):
        validate_join_token(command.create.token, command.create.coded_by)
        put_join_token(draft, command.create.token, command.create.coded_by)
    if command.HasField("services_token"):
        policy = policy_from_pb(command.services_policy)
        token = token_from_pb(command.services_token)
        validate_policy(policy)
        validate_token(token)
        check_policy_name(policy, draft.state)
        put_by_mode(draft, POLICIES, policy, Mode.CREATE.value)
        put_token(draft, token, Mode.CREATE.value)
    draft.put_single(AGENTS_TOKEN, AgentsToken(command.sealed))
    draft.touched.add(WATCH_SECRETS)
