"""ACL tokens, and the bootstrap that creates the first one.

A row never holds the token's secret in plain text. It holds a keyed hash (`secret.code`) for look-ups. It
also holds the secret encrypted with the operator's key, because the API returns secrets (`acl/secrets.py`).
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from weft.pb.catalog.v1 import acl_pb2
from weft.pb.catalog.v1.command_pb2 import Command, MintCredential, RecordLeafHolder, Registrant

from ...acl import limits
from ...acl.secrets import HMAC_BYTES, SEALED_BYTES_MAX, SealedSecret
from ...acl.templates import GLOBAL_MANAGEMENT_ID
from ...errors import Conflict, InvalidCommand
from .. import rules
from ..acl_rules import Mode, acl_watch_keys, put_by_mode
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft, on_delete
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import State
from ..table import Expiry, Single, Table
from .acl_auth_methods import AUTH_METHODS, AuthMethod, require_auth_method
from .acl_roles import NO_GRANTS, Grants, check_links, grants_from_pb, grants_to_pb, validate_grants

ANONYMOUS_ACCESSOR = "00000000-0000-0000-0000-000000000002"
ANONYMOUS_SECRET = "anonymous"
_NO_SECRET = SealedSecret()


class Login(NamedTuple):
    """The verified `iss` and `sub` of a JWT, and the ids of the binding rules that granted its token."""

    issuer: str
    subject: str
    binding_rules: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Token:
    """An ACL token. If `expires_ms` is 0, the token never expires."""

    accessor_id: str
    secret: SealedSecret = _NO_SECRET
    description: str = ""
    grants: Grants = NO_GRANTS
    local: bool = False
    auth_method: str = ""  # set if a login created the token
    expires_ms: int = 0
    created_ms: int = 0
    login: Login | None = None
    expires_zone_s: int = 0  # Terraform replaces a token whose expiry reads back in another zone
    login_name: str = ""  # only shown: unlike the subject, a name may change, or pass to another person
    sealed_claims: bytes = b""  # of the login; empty if 0.6.0 or an earlier release has made the token
    indexes: Indexes = NO_INDEXES

    @property
    def display_name(self) -> str:
        """A display name: the login's subject, the description, or the first identity. It may be empty."""
        if self.login and self.login.subject:
            person = f"{self.login.subject} at {self.login.issuer or self.auth_method}"
            return f"{self.login_name} ({person})" if self.login_name else person
        if self.description:
            return self.description
        if services := self.grants.service_identities:
            return f"service {services[0].service_name}"
        return f"node {nodes[0].node_name}" if (nodes := self.grants.node_identities) else ""


class AclHead(NamedTuple):
    """Holds the log index of the last ACL bootstrap, or 0 before the first."""

    bootstrap_index: int


ACL_HEAD = Single(Layout("acl_head", AclHead), place=26, default=AclHead(bootstrap_index=0))
TOKENS = Table(
    Layout("acl_token", Token, unshared=("accessor_id", "secret"), weigh=lambda row: len(row.sealed_claims)),
    place=27,
    key=("accessor_id",),
    watches=acl_watch_keys,
)
TOKENS_BY_CODE = TOKENS.index("secret.code", where="secret.code")
TOKENS_BY_EXPIRY = TOKENS.index("expires_ms", "accessor_id", where="expires_ms")
_EXPIRY = Expiry(TOKENS, TOKENS_BY_EXPIRY)

ANONYMOUS = Token(ANONYMOUS_ACCESSOR, description="Anonymous Token")


def get_token(state: State, accessor_id: str) -> Token | None:
    token = state[TOKENS].get((accessor_id,))
    return ANONYMOUS if token is None and accessor_id == ANONYMOUS_ACCESSOR else token


def bootstrapped_at(state: State) -> int:
    """Returns the log index at which ACLs were bootstrapped, or 0.

    Falls back to a management token's create index, because older leaders stored the token from the servers'
    configuration without recording a bootstrap.
    """
    rows = (row for row in state[TOKENS].values() if GLOBAL_MANAGEMENT_ID in row.grants.policies)
    return state[ACL_HEAD].bootstrap_index or next((row.indexes.create for row in rows), 0)


# Changes


def put_token(draft: Draft, row: Token, mode: int = Mode.ANY.value) -> None:
    """Stores a valid token. Raises InvalidCommand, or Conflict or NotFound if `mode` is violated."""
    old = draft.state[TOKENS].get((row.accessor_id,))
    _check_against_state(row, draft.state, draft.now_ms, is_new=old is None)
    if old:
        row = replace(row, created_ms=old.created_ms, **_check_immutable_fields(row, old))
    else:
        row = replace(row, created_ms=draft.now_ms)
    put_by_mode(draft, TOKENS, row, Mode.ANY.value if row.accessor_id == ANONYMOUS_ACCESSOR else mode)


def _check_immutable_fields(row: Token, old: Token) -> dict[str, Any]:
    """Refuses changes of immutable fields. Returns the fields to copy from the old row."""
    if row.secret.code != old.secret.code:
        raise InvalidCommand("SecretID: cannot be changed; make another token")
    if row.local != old.local:
        raise InvalidCommand(f"Local: cannot be changed, it is {old.local}")
    if row.expires_ms != old.expires_ms:
        raise InvalidCommand("ExpirationTime: cannot be changed; make another token")
    if row.auth_method != old.auth_method:
        raise InvalidCommand("AuthMethod: cannot be changed")
    kept = "secret", "login", "login_name", "sealed_claims", "expires_zone_s"
    return {name: getattr(old, name) for name in kept}


def bootstrap_acl(stamp: Stamp, token: Token, reset_index: int = 0) -> Command:
    """Creates the first management token. A repeat needs the last bootstrap's index as `reset_index`."""
    command = new_command(stamp)
    command.bootstrap_acl.CopyFrom(acl_pb2.BootstrapAcl(token=token_to_pb(token), reset_index=reset_index))
    return command


@validates("bootstrap_acl")
def _validate_bootstrap(command: acl_pb2.BootstrapAcl) -> None:
    row = token_from_pb(command.token)
    if GLOBAL_MANAGEMENT_ID not in row.grants.policies:
        raise InvalidCommand("Policies: the first token must be a management token")
    validate_token(row)


@handles("bootstrap_acl")
def _apply_bootstrap_acl(draft: Draft, command: acl_pb2.BootstrapAcl) -> str:
    check_first_bootstrap(draft.state, command)
    put_token(draft, token_from_pb(command.token), Mode.CREATE.value)
    draft.put_single(ACL_HEAD, AclHead(draft.index))
    return ""


def reseal_tokens(stamp: Stamp, rows: Iterable[Token]) -> Command:
    """Builds the command that stores re-encrypted secrets. `rows` are existing tokens with those secrets."""
    command = new_command(stamp)
    seals = (Token(row.accessor_id, row.secret, indexes=row.indexes) for row in rows)
    command.reseal_tokens.CopyFrom(acl_pb2.ResealTokens(tokens=map(token_to_pb, seals)))
    return command


def check_first_bootstrap(state: State, command: acl_pb2.BootstrapAcl) -> None:
    done_at = state[ACL_HEAD].bootstrap_index
    if done_at and command.reset_index != done_at:
        raise Conflict(f"Permission denied: ACL bootstrap no longer allowed (reset index: {done_at})")


@handles("reseal_tokens")
def _apply_reseal_tokens(draft: Draft, command: acl_pb2.ResealTokens) -> str:
    for new in map(token_from_pb, command.tokens):
        _validate_secret(new.secret)
        old = draft.state[TOKENS].get((new.accessor_id,))
        is_free = (new.secret.code,) not in draft.state[TOKENS_BY_CODE]
        if old and old.secret.code and old.indexes.modify == new.indexes.modify and is_free:
            draft.put(TOKENS, replace(old, secret=new.secret))
    return ""


@on_delete(AUTH_METHODS)
def _delete_with_method(draft: Draft, method: AuthMethod) -> None:
    draft.delete(TOKENS, *(row for row in draft.state[TOKENS].values() if row.auth_method == method.name))


def validate_token(row: Token) -> None:
    rules.check_uuid("AccessorID", row.accessor_id.lower())
    rules.check_length("Description", row.description, limits.DESCRIPTION_CHARS_MAX)
    if row.accessor_id == ANONYMOUS_ACCESSOR:
        refuse_unless(
            not row.secret.code and not row.expires_ms, "the anonymous token has no secret of its own"
        )
    else:
        _validate_secret(row.secret)
    validate_grants(row.grants)


def _check_against_state(row: Token, state: State, now_ms: int, *, is_new: bool) -> None:
    if row.accessor_id != ANONYMOUS_ACCESSOR:
        other = state[TOKENS_BY_CODE].get((row.secret.code,))
        is_free = other is None or other.accessor_id == row.accessor_id
        refuse_unless(is_free, "SecretID: another token has this secret")
    if is_new and row.expires_ms:
        left_ms = row.expires_ms - now_ms
        refuse_unless(
            left_ms + 1000 >= limits.TOKEN_TTL_MS_MIN and left_ms <= limits.TOKEN_TTL_MS_MAX + 1000,
            "ExpirationTime: use 1m to 24h from now",
        )
    if row.auth_method:
        require_auth_method(state, row.auth_method)
    check_links(row.grants, state)


def _validate_secret(secret: SealedSecret) -> None:
    is_whole = len(secret.code) == HMAC_BYTES and 0 < len(secret.ciphertext) <= SEALED_BYTES_MAX
    refuse_unless(is_whole, "SecretID: is missing")


# Protobuf


def token_to_pb(row: Token) -> acl_pb2.AclToken:
    return acl_pb2.AclToken(
        accessor_id=row.accessor_id,
        secret_code=row.secret.code,
        secret_sealed_by=row.secret.sealed_by,
        secret_nonce=row.secret.nonce,
        secret_ciphertext=row.secret.ciphertext,
        description=row.description,
        grants=grants_to_pb(row.grants),
        local=row.local,
        auth_method=row.auth_method,
        expires_ms=row.expires_ms,
        created_ms=row.created_ms,
        login=login_to_pb(row.login),
        login_name=row.login_name,
        sealed_claims=row.sealed_claims,
        expires_zone_s=row.expires_zone_s,
        create_index=row.indexes.create,
        modify_index=row.indexes.modify,
    )


def login_to_pb(login: Login | None) -> acl_pb2.AclLogin | None:
    return acl_pb2.AclLogin(**login._asdict()) if login else None


def login_from_pb(
    message: acl_pb2.AclToken | acl_pb2.AclMaker | MintCredential | RecordLeafHolder | Registrant,
) -> Login | None:
    login = message.login
    return (
        Login(login.issuer, login.subject, tuple(login.binding_rules)) if message.HasField("login") else None
    )


def token_from_pb(row: acl_pb2.AclToken) -> Token:
    return Token(
        accessor_id=row.accessor_id,
        secret=SealedSecret(row.secret_code, row.secret_sealed_by, row.secret_nonce, row.secret_ciphertext),
        description=row.description,
        grants=grants_from_pb(row.grants),
        local=row.local,
        auth_method=row.auth_method,
        expires_ms=row.expires_ms,
        created_ms=row.created_ms,
        login=login_from_pb(row),
        login_name=row.login_name,
        sealed_claims=row.sealed_claims,
        expires_zone_s=row.expires_zone_s,
        indexes=Indexes(row.create_index, row.modify_index),
    )
