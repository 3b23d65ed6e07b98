"""Admits agents: creates join tokens, redeems them, and renews agent certificates.

Any server may sign, because it records each certificate in the log before handing it out. The log refuses the
record if the token was used, the membership ended, or the roots changed meanwhile.
"""

import hmac
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from ca.authority import PublicKey, csr_public_key
from ca.sealing import NONCE_BYTES, Keyring
from weft.identity.spiffe import AgentId
from weft.pb.agent.v1.agent_pb2 import RejoinRequest
from weft.pb.catalog.v1.enrolment_pb2 import AgentLeaf, Returning

from ..catalog.cross_table.liveness import is_awaited
from ..catalog.servers import is_server_node
from ..catalog.state import State
from ..catalog.tables.acl_roles import Grants, NodeIdentity
from ..catalog.tables.acl_tokens import TOKENS, Token, get_token
from ..catalog.tables.join_tokens import JOIN_TOKENS, JoinToken, create_join_token
from ..catalog.tables.last_restore import LAST_RESTORE
from ..catalog.tables.leaves import serial_bytes
from ..catalog.tables.members import (
    MEMBERS,
    REFUSED,
    REMOVED,
    Member,
    is_name_taken,
    is_successor,
    is_unused_node_token,
    record_agent_leaf,
    redeem_join_token,
    refuse_namesakes,
    refuse_other_host,
    refuse_removed,
)
from ..catalog.tables.nodes import NODES
from ..catalog.upgrade_gate import is_upgraded
from ..errors import Conflict, CredentialRefused, NodeMayBeAlive, RetryLater
from ..replica.port import Log
from ..replica.writer import Entropy, Writer
from . import join_secrets
from .authenticator import Authenticator
from .issuer import SIGN_ATTEMPTS, Issuer, Leaf, leaf_expiry_ms
from .join_text import JoinText
from .old_key import OldCertificate, verify_old_certificate

SIGNED_BEFORE_MS = 5000  # how much earlier than its logged join an agent's first certificate may be signed


@dataclass(frozen=True, slots=True)
class Enrolled:
    """A new member's certificate and ACL token. The token's fields are "" without access control."""

    leaf: Leaf
    accessor_id: str = ""
    acl_secret: str = field(default="", repr=False)


class Enroller:
    """Admits agents. `authenticator` is None if ACLs are off. `roots_pem` returns the servers' roots."""

    def __init__(
        self,
        log: Log,
        writer: Writer,
        issuer: Issuer,
        keyring: Keyring,
        authenticator: Authenticator | None,
        roots_pem: Callable[[], str],
        entropy: Entropy,
    ) -> None:
        self._log = log
        self._writer = writer
        self._issuer = issuer
        self._keyring = keyring
        self._authenticator = authenticator
        self._roots_pem = roots_pem
        self._entropy = entropy

    async def create_token(
        self,
        node: str,
        ttl_ms: int,
        *,
        prefix: bool = False,
        description: str = "",
        reusable: bool = False,
        services: tuple[str, ...] = (),
    ) -> tuple[JoinToken, JoinText]:
        """A new join token; its text is shown once. Raises InvalidCommand, and what Log.propose raises."""
        expires_ms = self._writer.now_ms() + ttl_ms
        draft = JoinToken(
            "", b"", node, prefix, description, expires_ms, reusable=reusable, services=services
        )
        row, text = join_secrets.generate_token(
            self._log.view(), self._keyring, draft, self._roots_pem(), self._entropy
        )
        await self._writer.propose(lambda stamp: create_join_token(stamp, row))
        return self._log.view()[JOIN_TOKENS].get((text.id,)) or row, text

    async def join(
        self,
        token_id: str,
        secret: str,
        node: str,
        csr_der: bytes,
        *,
        is_ephemeral: bool = False,
        spelling: str = "",
    ) -> Enrolled:
        """Redeems a join token. An agent may repeat this with the same key, in case the response was lost.
        `spelling` is the name that the agent has converted to `node`.

        Raises CredentialRefused, Conflict, InvalidSpiffeId, CsrRefused, SignRateExceeded, and as `renew`
        does. Raises NotReady while the name belongs to an ephemeral node that this token may yet replace.
        """
        await self._log.read_index()
        state = self._log.view()
        code = self._verify_token(state, token_id, secret)
        _check_name(state, token_id, node)
        _refuse_until_dead(state, token_id, node, csr_der)
        return await self._redeem(
            state, token_id, code, node, csr_der, is_ephemeral=is_ephemeral, spelling=spelling
        )

    async def rejoin(self, request: RejoinRequest) -> Enrolled:
        """Readmits an agent that still has its previous private key, and returns its new certificate.

        Raises InvalidCommand, and the errors of `join`.
        """
        join = request.join
        node = request.join.node
        await self._log.read_index()
        state = self._log.view()
        old = verify_old_certificate(state, _identity(state, node), request)
        member = state[MEMBERS].get((node,))
        row = state[JOIN_TOKENS].get((join.token_id,))
        is_current = old.is_certified and old.not_after_ms > self._writer.now_ms()
        is_proven = member is not None and self._proves_membership(member, old, request.acl_secret)
        is_expected = old.is_certified and member and is_awaited(state, member, self._writer.now_ms())
        if member is None:
            refuse_removed(state, node, row)
            # Removals before 0.3.0 have no record, so infer one from a valid certificate without a member.
            if is_current and not (
                request.was_seated or state[LAST_RESTORE] or is_unused_node_token(row, node)
            ):
                raise Conflict(f"{REMOVED} of {node}")
        member_index = member.indexes.create if member and is_proven else 0
        returning = Returning(member_index=member_index, is_certified=old.is_certified)
        # A restore has lost the record of a valid certificate, or the machine was off for some days.
        if is_proven and (is_current or is_expected):
            if member and member.accessor_id and (member.accessor_id,) not in state[TOKENS]:
                with suppress(CredentialRefused):  # only a valid join token replaces a deleted ACL token
                    code = self._verify_token(state, join.token_id, join.secret)
                    return await self._redeem(state, join.token_id, code, node, join.csr_der, returning)
            return await self._redeem(state, "", b"", node, join.csr_der, returning)
        if not join.token_id:
            raise CredentialRefused("the agent has no join token")
        code = self._verify_token(state, join.token_id, join.secret)
        listed = state[NODES].get((node,))
        if not (old.is_certified and listed and listed.id == request.node_id):
            _check_name(state, join.token_id, node)
        return await self._redeem(state, join.token_id, code, node, join.csr_der, returning)

    def _proves_membership(self, member: Member, old: OldCertificate, acl_secret: str) -> bool:
        """Whether the certificate `old` belongs to the node's current membership, not to an earlier one.

        The member's ACL token also counts as proof, even after the certificate's root has retired.
        """
        _, secret = self._decrypt_acl_token(member.node)
        if secret and hmac.compare_digest(secret.encode(), acl_secret.encode()):
            return True
        since_ms = member.joined_ms - (0 if secret else SIGNED_BEFORE_MS)
        return old.is_certified and since_ms < old.issued_ms <= self._writer.now_ms()

    async def _redeem(
        self,
        state: State,
        token_id: str,
        code: bytes,
        node: str,
        csr_der: bytes,
        returning: Returning | None = None,
        *,
        is_ephemeral: bool = False,
        spelling: str = "",
    ) -> Enrolled:
        identity = _identity(state, node)
        self._issuer.check_rate_limit(f"agent/{node}")
        key = csr_public_key(csr_der)
        acl_token = self._create_acl_token(state, node)
        row = state[JOIN_TOKENS].get((token_id,))
        if row and row.allows_node(node):  # the log repeats this once all servers can, which settles a race
            refuse_namesakes(state, row, node)
            if not row.prefix:  # such a token replaces no agent anyway
                refuse_other_host(state, node, spelling)

        async def record(leaf: AgentLeaf) -> None:
            await self._writer.propose(
                lambda stamp: redeem_join_token(
                    stamp,
                    token_id,
                    code,
                    node=node,
                    key_digest=_digest(key),
                    leaf=leaf,
                    acl_token=acl_token,
                    returning=returning,
                    is_ephemeral=is_ephemeral,
                    spelling=spelling if is_upgraded(state) else "",  # 0.6.0 lacks the field
                )
            )

        try:
            leaf = await self._sign_and_record(key, identity, record)
        except Conflict as error:
            after = self._writer.view()
            if not is_name_taken(after, after[JOIN_TOKENS].get((token_id,)), node):
                raise
            raise Conflict(f"{error}, or remove it first with weft operator remove-agent {node}") from None
        return Enrolled(leaf, *self._decrypt_acl_token(node))

    def _verify_token(self, state: State, token_id: str, secret: str) -> bytes:
        """Returns the token's stored HMAC. Raises CredentialRefused if the secret does not match."""
        row = join_secrets.verify_token(state, self._keyring, token_id, secret)
        if row is None:
            raise CredentialRefused(REFUSED)
        return row.secret_code

    def _create_acl_token(self, state: State, node: str) -> Token | None:
        """Creates a token with the node's identity. The log ignores it if the agent already has a token."""
        if self._authenticator is None or state.cluster is None:
            return None
        accessor_id, secret = (str(uuid.UUID(bytes=self._entropy(16), version=4)) for _ in range(2))
        sealed = self._authenticator.secret_box(state).seal(secret, accessor_id, self._entropy(NONCE_BYTES))
        grants = Grants(node_identities=(NodeIdentity(node, state.cluster.datacenter),))
        return Token(accessor_id, sealed, f"Agent of {node}", grants)

    def _decrypt_acl_token(self, node: str) -> tuple[str, str]:
        state = self._log.view()
        member = state[MEMBERS].get((node,))
        token = get_token(state, member.accessor_id) if member and member.accessor_id else None
        if self._authenticator is None or token is None:
            return "", ""
        return token.accessor_id, self._authenticator.secret_box(state).open(token.secret, token.accessor_id)

    async def renew(self, node: str, proof_serial: int, csr_der: bytes) -> Leaf:
        """Renews a member's certificate. `proof_serial` identifies the certificate that it presented.

        Raises CredentialRefused, SignRateExceeded, CsrRefused, IssueRefused, KeyUnusable, KeyMismatch, and
        what Log.propose raises.
        """
        self._issuer.check_rate_limit(f"agent/{node}")
        key = csr_public_key(csr_der)
        await self._log.read_index()
        identity = _identity(self._log.view(), node)

        async def record(leaf: AgentLeaf) -> None:
            await self._writer.propose(lambda stamp: record_agent_leaf(stamp, node, proof_serial, leaf))

        return await self._sign_and_record(key, identity, record)

    async def _sign_and_record(
        self, key: PublicKey, identity: AgentId, record: Callable[[AgentLeaf], Awaitable[None]]
    ) -> Leaf:
        """Signs a certificate and passes it to `record`. Retries if the CA roots change in between."""
        for left in reversed(range(SIGN_ATTEMPTS)):
            state = self._log.view()
            leaf = self._issuer.issue(state, key, identity)
            noted = AgentLeaf(
                serial=serial_bytes(leaf.issued.serial),
                not_after_ms=leaf_expiry_ms(leaf),
                roots_epoch=state.roots_epoch,
            )
            try:
                await record(noted)
            except Conflict:
                await self._log.read_index()
                if not left or self._log.view().roots_epoch == state.roots_epoch:
                    raise
            else:
                return leaf
        raise AssertionError("unreachable: the retry loop ended without a result")


def _check_name(state: State, token_id: str, node: str) -> None:
    """Raises Conflict if a join token for a name prefix is used for an external node (one registered without
    an agent). The new agent would take over that node's services and checks."""
    row = state[JOIN_TOKENS].get((token_id,))
    is_external = (
        (node,) in state[NODES] and (node,) not in state[MEMBERS] and not is_server_node(state, node)
    )
    if is_external and row and row.prefix and row.allows_node(node):
        raise Conflict(
            f"the catalog already has a node named {node}: use another name, "
            f"or a token from weft join-token create --node {node}"
        )


def _refuse_until_dead(state: State, token_id: str, node: str, csr_der: bytes) -> None:
    """Raises NodeMayBeAlive if the name belongs to a live ephemeral node that this token may later replace.

    So a replacement that boots before its predecessor is declared dead tries again. A repeated join with the
    same key passes.
    """
    member = state[MEMBERS].get((node,))
    row = state[JOIN_TOKENS].get((token_id,))
    if member is None or row is None or member.is_dead or not is_successor(member, row):
        return
    if (row.redeemed_by, row.key_digest) != (node, _digest(csr_public_key(csr_der))):
        raise NodeMayBeAlive(
            f"the ephemeral node {node} may still be alive: wait until it has stopped, or use another name"
        )


def _identity(state: State, node: str) -> AgentId:
    if state.cluster is None:
        raise RetryLater("the cluster is not initialised yet; retry later")
    return AgentId(state.cluster.trust_domain, state.cluster.datacenter, node)


def _digest(key: PublicKey) -> bytes:
    return sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
