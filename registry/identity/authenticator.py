"""Resolves a request's token to its caller. Only this module matches secrets against the ACL tables."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Protocol

from ca.errors import KeyUnusable
from ca.sealing import NONCE_BYTES, Keyring, OperatorKey

from ..acl.authorizer import Authorizer
from ..acl.browser_sessions import BrowserSession, SessionCipher, split_session_token
from ..acl.caller import UNRESTRICTED, Caller
from ..acl.rules import parse_rules
from ..acl.secrets import SecretBox, derive_key, is_placeholder
from ..acl.templates import BUILT_IN, GLOBAL_MANAGEMENT_ID
from ..catalog.state import State
from ..catalog.tables.acl_auth_methods import OIDC, AuthMethod
from ..catalog.tables.acl_binding_rules import BindingRule
from ..catalog.tables.acl_policies import POLICIES
from ..catalog.tables.acl_roles import ROLES, Grants
from ..catalog.tables.acl_tokens import TOKENS, TOKENS_BY_CODE, Token, get_token
from ..catalog.tables.imported_acl import TOKEN, get_imported
from ..catalog.tables.members import MEMBERS
from ..catalog.tables.ui_sessions import SignOut, is_signed_out
from .client_secrets import seal_client_secret
from .credentials import credential_caller
from .errors import TokenUnknown
from .imported_tokens import find_imported, imported_caller
from .login_rules import parse_jwt_config, validate_binding_rule
from .machine_tokens import caller_of, is_signed, parse_claim
from .management import ManagementToken, derive_accessor
from .oidc_config import parse_oidc_config
from .resolve import CACHED_MAX, TokenResolver

_MACHINE_PURPOSE = b"weft machine 1"
_MANAGEMENT_HOLDER = "Initial Management Token"
_MANAGEMENT = Authorizer([parse_rules(BUILT_IN[0].rules)], default_allow=False)


class Callers(Protocol):
    """Resolves tokens to callers. `default_allow` is the result when none of a token's ACL rules matches."""

    default_allow: bool

    def caller(self, state: State, secret: str) -> Caller: ...


class RemoteTokenLookup(Callers, Protocol):
    """Resolves ACL tokens to callers on an agent, which must first fetch each token from a server."""

    async def refresh(self, secret: str, since: float = 0.0) -> None:
        """Fetches the token's rights from a server if needed, and caches them for the method `caller`.

        A cached result counts as current only if it was requested no earlier than the monotonic time `since`.
        """


class Secrets(Protocol):
    """The server's current operator keys and management token, and the revoked management tokens.

    `current_secrets.CurrentSecrets` implements it.
    """

    keyring: Keyring

    def version(self) -> int: ...

    def management(self) -> ManagementToken | None: ...

    def revoked(self) -> tuple[str, ...]: ...


class Authenticator:
    """Resolves tokens from a server's own state. `now_ms` is the wall clock, in Unix milliseconds."""

    def __init__(
        self,
        *,
        secrets: Secrets,
        datacenter: str,
        default_allow: bool,
        now_ms: Callable[[], int],
        entropy: Callable[[int], bytes],
        reset_index: Callable[[], int] = lambda: 0,
    ) -> None:
        self.default_allow = default_allow
        self.change_lock = asyncio.Lock()  # or two deletions could each count on the other's token
        self._secrets = secrets
        self._keyring = secrets.keyring
        self._resolver = TokenResolver(datacenter, default_allow=default_allow)
        self._now_ms = now_ms
        self._entropy = entropy
        self._reset_index = reset_index
        self._box: tuple[str, tuple[OperatorKey, ...], SecretBox] | None = None
        self._sessions: tuple[tuple[OperatorKey, ...], SessionCipher] | None = None
        self._cache: dict[str, tuple[Caller, int]] = {}  # by secret, with the token's `expires_ms`
        self._cache_inputs: tuple[object, ...] = ()

    @property
    def management(self) -> ManagementToken | None:
        return self._secrets.management()

    @property
    def operator_keys(self) -> tuple[OperatorKey, ...]:
        return self._keyring.keys

    @property
    def sessions(self) -> SessionCipher:
        keys = self._keyring.keys
        if self._sessions is None or self._sessions[0] is not keys:
            self._sessions = (keys, SessionCipher(keys))
        return self._sessions[1]

    def caller(self, state: State, secret: str) -> Caller:
        """Returns the caller that owns `secret`; "" means the anonymous token. Raises TokenUnknown."""
        # These are all inputs of `_cache` but the time. A table that has changed is another object.
        inputs = state[TOKENS], state[POLICIES], state[ROLES], state.cluster, self._secrets.version()
        if inputs != self._cache_inputs or len(self._cache) >= CACHED_MAX:
            self._cache = {}
            self._cache_inputs = inputs
        if known := self._cache.get(secret):
            caller, expires_ms = known
            if not expires_ms or self._now_ms() < expires_ms:
                return caller
        session = self.session(secret)
        caller = self._by_secret(state, session.secret if session else secret)
        if session and is_signed_out(state, SignOut(caller.accessor_id, session.ends_ms, session.id)):
            raise TokenUnknown("ACL not found")
        return caller

    def _by_secret(self, state: State, secret: str) -> Caller:
        if (management := self.management) and management.matches(secret):
            caller = Caller(_MANAGEMENT, management.accessor_id, holder=_MANAGEMENT_HOLDER)
            return self._cache_caller(secret, caller)
        if secret and state.cluster is None:
            raise TokenUnknown("ACL not found")  # an uninitialised cluster has no tokens
        box = self.secret_box(state) if secret else None
        resolved = (
            self._resolver.by_secret(state, box, secret, self._now_ms())
            if box
            else self._resolver.anonymous(state)
        )
        if resolved is None and not is_placeholder(secret) and (imported := find_imported(state, secret)):
            return imported_caller(state, imported, self._now_ms())
        if resolved is None and (
            own := self._machine_caller(state, secret) or credential_caller(state, secret)
        ):
            return own
        if resolved is None or resolved.token.accessor_id in self._secrets.revoked():
            raise TokenUnknown("ACL not found")
        return self._cache_caller(secret, resolved.caller, resolved.token.expires_ms)

    def _machine_caller(self, state: State, token: str) -> Caller | None:
        claim = parse_claim(token)
        is_valid = claim and is_signed(token, claim, self.shared_secrets(state, claim.node))
        return caller_of(state, claim) if claim and is_valid else None

    def shared_secrets(self, state: State, node: str) -> list[str]:
        """The secrets with which a machine signs. An agent has its token, and a server the operator keys."""
        if state.cluster is None:
            return []
        if member := state[MEMBERS].get((node,)):
            token = state[TOKENS].get((member.accessor_id,))
            with suppress(KeyUnusable):
                return [self.secret_box(state).open(token.secret, token.accessor_id)] if token else []
            return []
        return [derive_key(key, state.cluster.id, _MACHINE_PURPOSE).hex() for key in self._keyring.keys]

    def _cache_caller(self, secret: str, caller: Caller, expires_ms: int = 0) -> Caller:
        self._cache[secret] = caller, expires_ms
        return caller

    def session(self, token: str) -> BrowserSession | None:
        """Decodes a browser's session token. Returns None for an expired session, or any other token."""
        halves = split_session_token(token)
        return self.sessions.open(halves, self._now_ms()) if halves else None

    def by_accessor(self, state: State, accessor_id: str) -> Caller | None:
        """Returns the caller for a token's accessor id, or None if the token is gone or has expired."""
        if imported := get_imported(state, TOKEN, accessor_id):
            with suppress(TokenUnknown):
                return imported_caller(state, imported, self._now_ms())
        token = self.token(state, accessor_id)
        resolved = self._resolver.resolve_token(state, token, self._now_ms()) if token else None
        return resolved.caller if resolved else None

    def token(self, state: State, accessor_id: str) -> Token | None:
        """Looks up a token. The management token is found even before it is written to the log."""
        if accessor_id in self._secrets.revoked():
            return None
        management = self.management
        is_management = management is not None and management.accessor_id == accessor_id
        return get_token(state, accessor_id) or (_management_token(accessor_id) if is_management else None)

    def management_row(self, state: State) -> Token | None:
        """Returns the management token, ready to write to the log, or None if no write is needed."""
        management = self.management
        if management is None or get_token(state, management.accessor_id):
            return None
        box = self.secret_box(state)
        secret = box.seal(management.secret, management.accessor_id, self._entropy(NONCE_BYTES))
        return replace(_management_token(management.accessor_id), secret=secret)

    @property
    def management_hmac(self) -> str:
        """An HMAC by which servers compare their management tokens, or "" without such a token."""
        return self.management.keyed_digest(self._keyring.keys[0]) if self.management else ""

    def replaced_tokens(self, state: State) -> list[Token]:
        """Returns the former management tokens that are still stored. They can be recognised because only a
        management token has an accessor id that is derived from its secret."""
        management = self.management
        box = self.secret_box(state)
        if management is None:
            return []
        rows = (row for row in state[TOKENS].values() if GLOBAL_MANAGEMENT_ID in row.grants.policies)
        return [
            row
            for row in rows
            if row.accessor_id != management.accessor_id and _is_management_token(row, box)
        ]

    def is_secret_taken(self, state: State, token: ManagementToken) -> bool:
        codes = self.secret_box(state).lookup_hmacs(token.secret)
        rows = (state[TOKENS_BY_CODE].get((code,)) for code in codes)
        return any(row and row.accessor_id != token.accessor_id for row in rows)

    def reset_index(self) -> int:
        """The index that an operator has written to allow another bootstrap, or 0."""
        return self._reset_index()

    def prepare_method(self, state: State, row: AuthMethod, old: AuthMethod | None = None) -> AuthMethod:
        """Validates an auth method, and returns the row to store in place of `old`.

        An OIDC client secret is encrypted. Raises InvalidCommand for an invalid configuration.
        """
        if row.type != OIDC:
            parse_jwt_config(row)
            return row
        parse_oidc_config(row)
        return seal_client_secret(row, old, self.secret_box(state), self._entropy(NONCE_BYTES))

    def check_rule(self, row: BindingRule) -> None:
        """Raises InvalidCommand if the binding rule is invalid."""
        validate_binding_rule(row)

    def secret_box(self, state: State) -> SecretBox:
        """Returns the SecretBox that encrypts token secrets. The cluster must be initialised."""
        assert state.cluster is not None
        cluster_id = state.cluster.id  # a restored snapshot may change the id
        keys = self._keyring.keys
        if self._box is None or self._box[0] != cluster_id or self._box[1] is not keys:
            self._box = (cluster_id, keys, SecretBox(keys, cluster_id))
        return self._box[2]


def _management_token(accessor_id: str) -> Token:
    grants = Grants((GLOBAL_MANAGEMENT_ID,))
    return Token(accessor_id, description=_MANAGEMENT_HOLDER, grants=grants)


def _is_management_token(row: Token, box: SecretBox) -> bool:
    try:
        return (
            row.secret.code != b""
            and derive_accessor(box.open(row.secret, row.accessor_id)) == row.accessor_id
        )
    except KeyUnusable:  # its operator key is missing, so the token is unusable anyway
        return False


def resolve_caller(callers: Callers | None, state: State, secret: str) -> Caller:
    """Resolves a token. If ACLs are off (no `callers`), the caller has all rights. Raises TokenUnknown."""
    return callers.caller(state, secret) if callers else UNRESTRICTED
