"""ACL auth methods: the identity providers that a login accepts."""

from dataclasses import dataclass

from weft.pb.catalog.v1 import acl_pb2

from ...acl import limits
from ...acl.secrets import SealedSecret
from .. import rules
from ..acl_rules import acl_watch_keys, validate_acl_name
from ..columns import Layout
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import State
from ..table import Table

JWT = "jwt"
OIDC = "oidc"
_NO_SECRET = SealedSecret()


@dataclass(frozen=True, slots=True)
class AuthMethod:
    name: str
    type: str
    display_name: str = ""
    description: str = ""
    max_token_ttl_ms: int = 0  # 0: tokens of this method do not expire
    token_locality: str = ""  # "", "local" or "global"
    config_json: bytes = b""
    client_secret: SealedSecret = _NO_SECRET  # only of the type oidc
    has_default_ttl: bool = False  # OpenTofu plans a change for ever if a value that it omitted reads back
    indexes: Indexes = NO_INDEXES

    @property
    def is_global(self) -> bool:
        """Whether the tokens from logins through this auth method may work in peer clusters too."""
        return self.token_locality == "global"


AUTH_METHODS = Table(Layout("acl_auth_method", AuthMethod), place=30, key=("name",), watches=acl_watch_keys)


def require_auth_method(state: State, name: str) -> None:
    refuse_unless((name,) in state[AUTH_METHODS], f"AuthMethod: {name[:64]!r} does not exist")


def validate_auth_method(row: AuthMethod) -> None:
    """Validates an auth method. Checks only the size of `config_json`; its parser checks the content."""
    validate_acl_name("Auth method name", row.name)
    refuse_unless(row.type in (JWT, OIDC), f"Type: {row.type[:40]!r} is not supported; use {JWT} or {OIDC}")
    rules.check_length("DisplayName", row.display_name, limits.DESCRIPTION_CHARS_MAX)
    rules.check_length("Description", row.description, limits.DESCRIPTION_CHARS_MAX)
    refuse_unless(
        row.max_token_ttl_ms == 0
        or limits.TOKEN_TTL_MS_MIN <= row.max_token_ttl_ms <= limits.TOKEN_TTL_MS_MAX,
        "MaxTokenTTL: use 1m to 24h, or 0 for tokens that do not expire",
    )
    refuse_unless(row.token_locality in ("", "local", "global"), 'TokenLocality: use "local" or "global"')
    refuse_unless(len(row.config_json) <= limits.CONFIG_BYTES_MAX, "Config: is too large")


def auth_method_to_pb(row: AuthMethod) -> acl_pb2.AclAuthMethod:
    return acl_pb2.AclAuthMethod(
        name=row.name,
        type=row.type,
        display_name=row.display_name,
        description=row.description,
        max_token_ttl_ms=row.max_token_ttl_ms,
        token_locality=row.token_locality,
        config_json=row.config_json,
        secret_sealed_by=row.client_secret.sealed_by,
        secret_nonce=row.client_secret.nonce,
        secret_ciphertext=row.client_secret.ciphertext,
        has_default_ttl=row.has_default_ttl,
        create_index=row.indexes.create,
        modify_index=row.indexes.modify,
    )


def auth_method_from_pb(row: acl_pb2.AclAuthMethod) -> AuthMethod:
    return AuthMethod(
        name=row.name,
        type=row.type,
        display_name=row.display_name,
        description=row.description,
        max_token_ttl_ms=row.max_token_ttl_ms,
        token_locality=row.token_locality,
        config_json=row.config_json,
        client_secret=SealedSecret(b"", row.secret_sealed_by, row.secret_nonce, row.secret_ciphertext),
        has_default_ttl=row.has_default_ttl,
        indexes=Indexes(row.create_index, row.modify_index),
    )
