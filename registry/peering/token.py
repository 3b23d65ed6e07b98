"""The peering token: base64 of JSON, with Consul's field names. Sans-IO."""

import base64
from collections.abc import Sequence

import msgspec
from cryptography import x509

from ..catalog import rules
from ..catalog.cross_table.peerings import validate_addresses
from . import limits
from .errors import PeeringRefused


class Remote(msgspec.Struct, frozen=True, rename="pascal"):
    datacenter: str = ""
    trust_domain: str = ""


class Token(msgspec.Struct, frozen=True, rename="pascal"):
    roots_pem: tuple[str, ...] = msgspec.field(name="CA")
    peer_id: str = msgspec.field(name="PeerID")
    server_name: str
    establishment_secret: str
    remote: Remote
    server_addresses: tuple[str, ...] | None = None
    manual_server_addresses: tuple[str, ...] | None = None

    def __repr__(self) -> str:
        return f"Token({self.peer_id})"

    @property
    def addresses(self) -> tuple[str, ...]:
        return self.manual_server_addresses or self.server_addresses or ()

    def encode(self) -> str:
        return base64.b64encode(msgspec.json.encode(self)).decode()


def parse_token(text: str) -> Token:
    """Decodes a token, ignoring white space that email may add. Raises PeeringRefused, InvalidCommand."""
    try:
        packed = "".join(text[: limits.TOKEN_CHARS_MAX].split())
        token = msgspec.json.decode(base64.b64decode(packed, validate=True), type=Token)
    except ValueError, RecursionError, msgspec.MsgspecError:
        raise PeeringRefused(
            "invalid or incomplete peering token; copy all that `weft peering invite` printed"
        ) from None
    if not token.remote.trust_domain:
        raise PeeringRefused("the peering token is not from a Weft cluster; Weft peers only with Weft")
    rules.refuse_unless(token.addresses, "the peering token names no server; get a new one")
    rules.check_address("ServerName", token.server_name)
    validate_servers(token.addresses, "".join(token.roots_pem))
    return token


def validate_servers(addresses: Sequence[str], roots_pem: str) -> None:
    """Validates a peer's server addresses and root certificates. Raises PeeringRefused, InvalidCommand."""
    validate_addresses(addresses)
    rules.check_length("CA", roots_pem, limits.SERVER_ROOTS_CHARS_MAX)
    try:
        x509.load_pem_x509_certificates(roots_pem.encode())
    except ValueError, x509.InvalidVersion:
        raise PeeringRefused(
            "the root of the peer's servers is not a valid certificate; get a new token"
        ) from None
