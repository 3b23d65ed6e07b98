"""The management token, which an operator gives to every server. It has all rights.

The servers write it to the ACL tables like any token. It also works before that write and without a leader,
so the operator is never locked out of a failing cluster. `weft dev` needs no management token.
"""

import hashlib
import hmac
import re
import uuid
from collections.abc import Mapping
from functools import cached_property

from ca.sealing import OperatorKey
from weft.kernel.errors import ConfigError

from ..acl.secrets import derive_key, is_placeholder
from ..catalog.tables.acl_tokens import ANONYMOUS_SECRET
from .errors import TokenUnknown

TOKEN_CHARS_MIN = 16  # a UUID has 36
TOKEN_CHARS_MAX = 256
_PURPOSE = b"weft management token 1"
_CODE_CHARS = 32  # 128 bits
METADATA_KEY = "x-consul-token"
"""The gRPC metadata key for the token, as in Consul."""
DEFAULT_TOKEN_HEADER = "X-Weft-Default-Token"
"""Marks a request whose token an agent has added."""

_TOKEN = re.compile(rf"[!-~]{{1,{TOKEN_CHARS_MAX}}}")


class ManagementToken:
    """Holds the management token, and compares it in constant time. Raises ConfigError if it is weak."""

    def __init__(self, token: str, *, may_be_short: bool = False) -> None:
        if is_placeholder(token):
            raise ConfigError(f"management token: {token} is a placeholder; specify the real secret")
        if not _TOKEN.fullmatch(token) or (len(token) < TOKEN_CHARS_MIN and not may_be_short):
            raise ConfigError(
                f"management token: must have {TOKEN_CHARS_MIN} to {TOKEN_CHARS_MAX} printable characters "
                "without spaces; create one with: cat /proc/sys/kernel/random/uuid"
            )
        self._token = token
        self._digest = _digest(token)

    def matches(self, token: str) -> bool:
        return hmac.compare_digest(_digest(token), self._digest)

    @property
    def secret(self) -> str:
        """The token in plain text. The caller must encrypt it before it enters the Raft log."""
        return self._token

    @cached_property
    def accessor_id(self) -> str:
        """The accessor id. It is derived from the secret, so that all servers write the same token."""
        return derive_accessor(self._token)

    def keyed_digest(self, key: OperatorKey) -> str:
        """An HMAC by which servers compare their tokens. It reveals nothing without the operator key."""
        return hmac.digest(derive_key(key, "", _PURPOSE), self._token.encode(), "sha256").hex()[:_CODE_CHARS]


def derive_accessor(token: str) -> str:
    """Derives a management token's accessor from its secret. No other token has a derived accessor."""
    return str(uuid.UUID(bytes=_digest("accessor\0" + token)[:16], version=4))


def extract_token(query_token: str, headers: Mapping[str, str]) -> str:
    """Returns a request's token, or "". `?token=` wins over the two headers. Raises TokenUnknown for
    unprintable text, which is no valid secret and cannot be forwarded in a header."""
    token = query_token or headers.get("X-Consul-Token", "")
    if not token and "Authorization" in headers:
        scheme, _, rest = headers["Authorization"].partition(" ")
        token = rest.split(" ")[0] if scheme.lower() == "bearer" else ""
    if not token.isprintable():
        raise TokenUnknown("ACL not found")
    return token


def token_header(secret: str) -> dict[str, str]:
    """Returns the `X-Consul-Token` header for a request to a server.

    An empty `secret` becomes the anonymous token, because the server would otherwise use its own default
    token.
    """
    return {"X-Consul-Token": secret or ANONYMOUS_SECRET}


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode()).digest()
