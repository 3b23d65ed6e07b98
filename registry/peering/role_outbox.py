"""Computes which shared roles and tokens a peer lacks. Sans-IO.

A change costs what it touches: the tree of tokens is compared with its last version. Only a new stream or
another set of exported roles makes a full scan, and changes overtake that scan.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from itertools import chain

from ca.errors import KeyUnusable
from weft.pb.peering.v1.roles_pb2 import SharedRole, SharedToken

from ..acl.limits import DESCRIPTION_CHARS_MAX
from ..acl.secrets import SecretBox
from ..catalog.acl_rules import WATCH_ACL
from ..catalog.state import State
from ..catalog.tables.acl_policies import POLICIES
from ..catalog.tables.acl_roles import ROLES, Role, get_role
from ..catalog.tables.acl_tokens import TOKENS, Token
from ..catalog.tables.imported_acl import ROLE, TOKEN
from ..catalog.tables.peerings import Peering
from ..catalog.tables.shared_roles import ROLE_EXPORTS, exported_roles, shareable_roles
from ..catalog.tree import Tree
from ..identity.imported_tokens import shared_digest
from ..identity.resolve import policy_texts
from . import limits
from .admission import digest


def export_role(state: State, role: Role, peering: Peering) -> SharedRole:
    # A policy for our datacenter does not mean a peer's datacenter of the same name.
    datacenter = "" if peering.datacenter == state.datacenter else peering.datacenter
    texts = policy_texts(state, role.grants, datacenter)
    shared = SharedRole(name=role.name, description=role.description, policies=texts)
    if shared.ByteSize() > limits.ROLE_BYTES_MAX:
        return SharedRole(name=role.name, error=f"its rules exceed {limits.ROLE_BYTES_MAX} bytes; split it")
    return shared


class RoleOutbox:
    """Tracks which shared roles and tokens one peer lacks, and returns them in batches.

    `held` has the digests of the objects that the peer already holds.
    """

    def __init__(self, peering: Peering, held: Mapping[str, bytes], box: Callable[[], SecretBox]) -> None:
        self.confirmed_index = 0  # the peer has applied all our ACL changes up to this index
        self.left_out: set[str] = set()  # tokens beyond the limit
        self._peering = peering
        self._box = box
        self._peer_digests = dict(held)
        self._index = 0
        self._sent_index = 0
        self._in_flight: deque[int] = deque()  # what each acknowledgement will confirm
        self._tokens: Tree[Token] | None = None
        self._role_tables: tuple[object, ...] = ()
        self._roles = {key for key in held if not key.startswith(TOKEN)}
        self._changed_roles: set[str] = set()
        self._changed_tokens: deque[str] = deque()
        self._scan: Iterator[str] = iter(())

    @property
    def has_work(self) -> bool:
        return self._sent_index < self._index

    def next_batch(self, state: State, has_time: Callable[[], bool]) -> dict[str, bytes]:
        """Returns the next objects to send. An empty body removes its object."""
        self._queue_changes(state)
        box = self._box()
        objects = dict[str, bytes]()
        size = 0
        while (key := self._next_key()) is not None:
            if self._record_if_changed(key, body := self._export(state, box, key)):
                objects[key] = body
                size += len(body)
            if size >= limits.UPDATE_BYTES or len(objects) >= limits.UPDATE_NAMES_MAX or not has_time():
                break
        else:
            self._sent_index = self._index
        if objects:
            self._in_flight.append(self._sent_index)
        elif self._in_flight:
            self._in_flight[-1] = self._sent_index
        else:
            self.confirmed_index = self._sent_index
        return objects

    def acknowledge(self) -> None:
        self.confirmed_index = self._in_flight.popleft()

    def _queue_changes(self, state: State) -> None:
        self._index = state.index_of(WATCH_ACL)
        tokens = state[TOKENS]
        old_roles = self._roles
        if (tables := (state[ROLES], state[POLICIES], state[ROLE_EXPORTS])) != self._role_tables:
            self._role_tables = tables
            self._roles = {f"{ROLE}/{role.id}" for role in exported_roles(state, self._peering.name)}
            self._changed_roles |= old_roles | self._roles
        if self._tokens is not None:
            self._changed_tokens += (f"{TOKEN}/{key[0]}" for key in tokens.changed_keys(self._tokens))
        if self._tokens is None or self._roles != old_roles:
            ours = (f"{TOKEN}/{token.accessor_id}" for token in tokens.values())
            self._scan = chain(
                list(self._peer_digests), (key for key in ours if key not in self._peer_digests)
            )
        self._tokens = tokens

    def _next_key(self) -> str | None:
        """Dequeues the key of the next role or token to examine, or returns None if none is left.

        Roles go first: a token must not arrive before a role that denies it something.
        """
        if self._changed_roles:
            key = min(self._changed_roles, key=self._roles.__contains__)
            self._changed_roles.remove(key)
            return key
        return self._changed_tokens.popleft() if self._changed_tokens else next(self._scan, None)

    def _export(self, state: State, box: SecretBox, key: str) -> bytes:
        kind, _, own_id = key.partition("/")
        if key in self._roles and (role := get_role(state, own_id)):
            return export_role(state, role, self._peering).SerializeToString()
        token = state[TOKENS].get((own_id,)) if kind == TOKEN else None
        roles = (
            [role_id for role_id in shareable_roles(token) if f"{ROLE}/{role_id}" in self._roles]
            if token
            else []
        )
        if not (token and roles and state.cluster):
            return b""
        try:
            secret = box.open(token.secret, own_id)
        except KeyUnusable:  # then the token does not work here either
            return b""
        return SharedToken(
            digest=shared_digest(secret, state.cluster.trust_domain, self._peering.trust_domain),
            roles=roles,
            description=token.description,
            auth_method=token.auth_method,
            issuer=token.login.issuer[:DESCRIPTION_CHARS_MAX] if token.login else "",
            subject=token.login.subject[:DESCRIPTION_CHARS_MAX] if token.login else "",
            login_name=token.login_name,
            created_ms=token.created_ms,
            expires_ms=token.expires_ms,
        ).SerializeToString()

    def _record_if_changed(self, key: str, body: bytes) -> bool:
        """Returns whether a role or token must be sent to the peer, and if so records it as sent.

        An empty `body` means a removal. A new token beyond the limit of shared tokens is not sent.
        """
        self.left_out.discard(key)
        old = self._peer_digests.pop(key, None)
        if not body:
            if old is not None and self.left_out:
                self._changed_tokens.append(self.left_out.pop())
            return old is not None
        is_full = len(self._peer_digests) - len(self._roles) >= limits.SHARED_TOKENS_MAX
        if old is None and is_full and key not in self._roles:
            self.left_out.add(key)
            return False
        self._peer_digests[key] = digest(body)
        return self._peer_digests[key] != old
