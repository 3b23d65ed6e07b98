"""Validates the roles and tokens that a peer sends. Sans-IO."""

from google.protobuf.message import DecodeError

from weft.pb.peering.v1.roles_pb2 import SharedRole, SharedToken

from ..acl.limits import LINKS_MAX
from ..acl.rules import InvalidRules, parse_rules
from ..acl.secrets import HMAC_BYTES
from ..catalog import rules
from ..catalog.acl_rules import validate_acl_name
from ..catalog.rules import refuse_unless
from ..catalog.tables.imported_acl import ROLE, TOKEN
from ..errors import InvalidCommand
from . import limits
from .errors import sanitise_text

_TIME_MS_MAX = 2**47  # a date with a year of four digits


def validate_shared(key: str, body: bytes) -> bytes:
    """Validates a role or token from a peer, and returns the body to store. Raises InvalidCommand."""
    kind, _ = _split_key(key)
    maximum = limits.ROLE_BYTES_MAX if kind == ROLE else limits.TOKEN_BYTES_MAX
    refuse_unless(len(body) <= maximum, f"a shared {kind} is larger than {maximum} bytes")
    try:
        return body and (_validate_role if kind == ROLE else _validate_token)(body)
    except DecodeError:
        raise InvalidCommand(f"a shared {kind} does not decode") from None


def disabled_form(key: str, error: InvalidCommand) -> bytes | None:
    """Returns the body to store instead of a refused role or token, or None if even its key is invalid.

    The last good version might allow more than the peer now does. So a token is removed. A role stays with
    an error, which disables its tokens, because it may have denied them something.
    """
    try:
        kind, own_id = _split_key(key)
    except InvalidCommand:
        return None
    return SharedRole(name=own_id, error=sanitise_text(error)).SerializeToString() if kind == ROLE else b""


def _split_key(key: str) -> tuple[str, str]:
    kind, _, own_id = key.partition("/")
    refuse_unless(kind in (ROLE, TOKEN), "a shared object is neither a role nor a token")
    rules.check_uuid(f"the id of a shared {kind}", own_id.lower())
    return kind, own_id


def _validate_role(body: bytes) -> bytes:
    """Validates a role from a peer, and returns the body to store.

    A role with unreadable rules, as from a newer version, is stored with an error instead of its rules. That
    disables only the tokens of this role.
    """
    role = SharedRole.FromString(body)
    validate_acl_name("Role name", role.name)
    try:
        for text in role.policies:
            parse_rules(text)
    except InvalidRules as error:
        role.error = str(error)
    if role.error:
        return SharedRole(name=role.name, error=sanitise_text(role.error)).SerializeToString()
    return body


def _validate_token(body: bytes) -> bytes:
    token = SharedToken.FromString(body)
    has_times = 0 <= token.created_ms < _TIME_MS_MAX and 0 <= token.expires_ms < _TIME_MS_MAX
    is_valid = has_times and len(token.digest) == HMAC_BYTES and len(token.roles) <= LINKS_MAX
    refuse_unless(is_valid, "a shared token has an invalid digest or time, or too many roles")
    for role_id in token.roles:
        rules.check_uuid("the role of a shared token", role_id)
    return body
