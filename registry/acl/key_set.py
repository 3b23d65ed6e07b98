"""Reads the keys that verify login tokens, from PEM or from a JSON Web Key Set (RFC 7517)."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import orjson
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from weft.identity.jose import RSA_BITS_MIN, PublicKey, is_weak, parse_jwk
from weft.kernel.addresses import is_loopback
from weft.kernel.errors import ConfigError, UsageError
from weft.kernel.text import body_as_utf8

from ..errors import InvalidCommand

KEYS_MAX = 32  # per JWKS; an identity provider has a handful during a key rotation
URL_CHARS_MAX = 2048
DISCOVERY_PATH = "/.well-known/openid-configuration"  # OpenID Connect Discovery 1.0, section 4


class InvalidKeyResponse(UsageError):
    """Expected. The response is not a valid key set or OIDC discovery document."""


class KeysWithdrawn(InvalidKeyResponse):
    """Expected. The fetched JWKS is well-formed, but no longer has a usable key."""


@dataclass(frozen=True, slots=True)
class RemoteKeys:
    """The URL of an auth method's keys. `ca_pem`, if set, replaces the system's roots for that URL."""

    url: str
    ca_pem: str
    discovered: bool  # the URL is an OIDC provider, whose discovery document names the key set

    @property
    def is_plaintext(self) -> bool:
        return urlsplit(self.url).scheme == "http"


def read_pem(text: str, where: str) -> PublicKey:
    """Parses a PEM public key: RSA, EC or Ed25519.

    Raises InvalidCommand, naming the field `where`, if the key is malformed, weak or of another type.
    """
    try:
        key = load_pem_public_key(text.encode())
    except ValueError, UnsupportedAlgorithm:
        raise InvalidCommand(f"{where}: must be a public key in PEM") from None
    if is_weak(key):
        raise InvalidCommand(f"{where}: RSA keys must have {RSA_BITS_MIN} bits or more")
    if not isinstance(key, PublicKey):
        raise InvalidCommand(f"{where}: use an RSA, EC or Ed25519 key")
    return key


def parse_remote_keys(url: str, ca_pem: str, *, discovered: bool) -> RemoteKeys:
    """Validates and returns the URL of an auth method's keys, with the optional CA for that URL.

    `url` is an OIDC discovery URL if `discovered` is set, and else a JWKS URL. Only that may be plain HTTP,
    and only on loopback, where Nomad serves its keys. Raises InvalidCommand.
    """
    if discovered and not _is_valid_url(url):
        raise InvalidCommand("Config.OIDCDiscoveryURL: must be an https:// URL")
    if not _is_valid_url(url, http_on_loopback=True):
        raise InvalidCommand("Config.JWKSURL: must be an https:// URL, or http:// on loopback or localhost")
    if ca_pem:
        try:
            x509.load_pem_x509_certificates(ca_pem.encode())
        except ValueError:
            certificate = "OIDCDiscoveryCACert" if discovered else "JWKSCACert"
            raise InvalidCommand(f"Config.{certificate}: must be a certificate in PEM") from None
    return RemoteKeys(url, ca_pem, discovered)


def _is_valid_url(url: str, *, http_on_loopback: bool = False) -> bool:
    try:
        parts = urlsplit(url)
        if not parts.hostname or parts.port == 0:
            return False
    except ValueError:
        return False
    if len(url) > URL_CHARS_MAX or parts.username or parts.fragment:
        return False
    if parts.scheme == "http":
        return http_on_loopback and is_loopback(parts.hostname)
    return parts.scheme == "https"


def parse_jwks_uri(body: bytes, url: str) -> str:
    """Returns `jwks_uri` from the discovery document of the provider at `url`. Raises InvalidKeyResponse."""
    document = parse_json_object(body)
    if document.get("issuer") != url:
        issuer = str(document.get("issuer"))[:URL_CHARS_MAX]
        raise InvalidKeyResponse(f"the provider's issuer does not match its URL; write it as {issuer!r}")
    jwks_uri = document.get("jwks_uri")
    if not isinstance(jwks_uri, str) or not _is_valid_url(jwks_uri):
        raise InvalidKeyResponse("the provider's jwks_uri must be an https:// URL")
    return jwks_uri


def read_key_set(body: bytes) -> tuple[PublicKey, ...]:
    """Returns the public signature keys, and skips weak or other keys. Raises InvalidKeyResponse."""
    rows = parse_json_object(body).get("keys")
    if not isinstance(rows, list) or len(rows) > KEYS_MAX:
        raise InvalidKeyResponse(f"the response must be a key set of at most {KEYS_MAX} keys")
    keys = tuple(key for row in rows if (key := parse_jwk(row)) is not None)
    if not keys:
        raise KeysWithdrawn("the key set has no key that can verify tokens")
    return keys


def parse_json_object(body: bytes) -> Mapping[str, Any]:
    try:
        document = orjson.loads(body_as_utf8(body))
    except orjson.JSONDecodeError, ConfigError:
        document = None
    if not isinstance(document, dict):
        raise InvalidKeyResponse("the response is not a JSON object")
    return document
