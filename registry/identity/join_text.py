"""The text of a join token, `weft-join.<id>.<secret>.<pin>`, which an operator gives to a new machine.

Each pin is the SHA-256 of a server root's public key (RFC 7469, 2.4), in base64url without padding. The agent
sends the secret only to a server under a pinned root. So a man in the middle learns nothing, although the
agent has no CA certificate yet.
"""

import hashlib
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from dataclasses import dataclass, field
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from weft.kernel.codes import Code
from weft.kernel.errors import ConfigError, default_code

PREFIX = "weft-join"  # lets secret scanners find a token in a repository
SERVER_PREFIX = "weft-server-join"
PINS_MAX = 4  # pinned roots per token; a rotation of the servers' root needs two
_TEXT = re.compile(
    rf"{PREFIX}\.(?P<id>[0-9a-f]{{16}})\.(?P<secret>[A-Za-z0-9_-]{{43}})"
    rf"(?P<pins>(?:\.[A-Za-z0-9_-]{{43}}){{1,{PINS_MAX}}})"
)
_ADDRESS = re.compile(r"([A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\]):[0-9]{1,5}")


@dataclass(frozen=True, slots=True)
class JoinText:
    id: str
    secret: str = field(repr=False)
    pins: tuple[bytes, ...]

    @classmethod
    @default_code(Code.JOIN_TOKEN_NEEDED)
    def parse(cls, text: str) -> Self:
        """Parses an agent's join token. Raises ConfigError, whose message never quotes the token."""
        match = _TEXT.fullmatch(text.strip())
        if text.strip().startswith(SERVER_PREFIX):
            raise ConfigError("this join token is for a server; create one for an agent without --server")
        if not match:
            raise ConfigError(
                "not a valid join token: copy the whole line that `weft join-token create` prints"
            )
        pins = tuple(urlsafe_b64decode(pin + "=") for pin in match["pins"].split(".")[1:])
        return cls(match["id"], match["secret"], pins)

    def __str__(self) -> str:
        return ".".join((PREFIX, self.id, self.secret, *map(_base64url, self.pins)))


@dataclass(frozen=True, slots=True)
class ServerJoinText:
    """A server's token: `weft-server-join.<id>.<secret>.<pin>@<host:port>,...`, with the HTTPS listeners."""

    token: JoinText
    servers: tuple[str, ...]

    @classmethod
    def parse(cls, text: str, where: str) -> Self:
        """Parses a server's join token. Raises ConfigError, whose message never quotes the token."""
        token, _, listed = text.strip().replace(SERVER_PREFIX, PREFIX, 1).partition("@")
        servers = tuple(listed.split(","))
        if not (_TEXT.fullmatch(token) and all(map(_ADDRESS.fullmatch, servers))):
            raise ConfigError(
                f"{where}: invalid token; copy the whole line that `weft join-token create --server` prints"
            ).with_code(Code.SERVER_TOKEN_NEEDED)
        return cls(JoinText.parse(token), servers)

    def __str__(self) -> str:
        return f"{str(self.token).replace(PREFIX, SERVER_PREFIX, 1)}@{','.join(self.servers)}"


def _base64url(digest: bytes) -> str:
    return urlsafe_b64encode(digest).rstrip(b"=").decode()


def public_key_pin(certificate: x509.Certificate) -> bytes:
    """SHA-256 of a certificate's public key (SubjectPublicKeyInfo, DER)."""
    spki = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(spki).digest()


def root_pins(roots_pem: str) -> tuple[bytes, ...]:
    roots = x509.load_pem_x509_certificates(roots_pem.encode())
    return tuple(dict.fromkeys(map(public_key_pin, roots)))[:PINS_MAX]
