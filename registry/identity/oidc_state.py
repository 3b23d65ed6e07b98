"""Encrypts and decrypts the `state` parameter of an OIDC sign-in. Sans-IO.

The state holds all that is needed to complete the sign-in, and only servers can decrypt it. Servers store
nothing when a sign-in begins. So any server can complete it, also after an election, and anonymous callers
cannot fill a table.
"""

import base64
import hashlib
import hmac
from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ca.sealing import NONCE_BYTES, OperatorKey

from ..acl.secrets import derive_key
from ..catalog.tables.acl_auth_methods import AuthMethod
from ..catalog.tables.used_sign_ins import UsedSignIn
from .login_rules import LoginRefused
from .oidc_config import parse_oidc_config

LIFETIME_S = 600  # of a sign-in in a browser, as in Consul
_ID_BYTES = 16
_SEED_BYTES = 32
_NONCE = bytes(NONCE_BYTES)  # each state has its own key


class SignIn(msgspec.Struct, frozen=True, array_like=True):
    """A sign-in under way. It has either a `redirect_uri` or a `device_code`."""

    seed: bytes  # secret; the nonce and the PKCE verifier derive from it
    client_nonce_digest: bytes
    description: str  # of the token
    ends_ms: int = 0
    redirect_uri: str = ""
    device_code: str = ""

    @property
    def nonce(self) -> str:
        return _encode(self._derive(b"nonce"))

    @property
    def code_verifier(self) -> str:
        return _encode(self._derive(b"verifier"))

    @property
    def code_challenge(self) -> str:
        """The PKCE challenge, by the method S256 (RFC 7636, section 4.2)."""
        return _encode(hashlib.sha256(self.code_verifier.encode()).digest())

    @property
    def row(self) -> UsedSignIn:
        return UsedSignIn(self.ends_ms, self._derive(b"id")[:_ID_BYTES])

    def _derive(self, purpose: bytes) -> bytes:
        return hmac.digest(self.seed, purpose, "sha256")


def new_sign_in(entropy: Callable[[int], bytes], client_nonce: str, description: str) -> SignIn:
    return SignIn(entropy(_SEED_BYTES), _digest(client_nonce), description)


def seal_state(sign_in: SignIn, method: AuthMethod, key: OperatorKey) -> str:
    salt = sign_in.row.id
    plain = msgspec.msgpack.encode(sign_in)
    return _encode(salt + _cipher(key, salt).encrypt(_NONCE, plain, _binding(method)))


def open_state(
    state: str, client_nonce: str, method: AuthMethod, keys: Sequence[OperatorKey], now_ms: int
) -> SignIn:
    """Decrypts `state`, and returns the sign-in that it holds.

    Raises LoginRefused unless a server issued it for this auth method and client nonce, and it has not
    expired.
    """
    binding = _binding(method)
    for key in keys:
        with suppress(InvalidTag, ValueError, msgspec.DecodeError):
            sealed = base64.urlsafe_b64decode(state + "==")
            plain = _cipher(key, sealed[:_ID_BYTES]).decrypt(_NONCE, sealed[_ID_BYTES:], binding)
            sign_in = msgspec.msgpack.decode(plain, type=SignIn)
            break
    else:
        raise LoginRefused("the state is not from a sign-in with this auth method; sign in again")
    if not hmac.compare_digest(sign_in.client_nonce_digest, _digest(client_nonce)):
        raise LoginRefused("the ClientNonce is not the one that began this sign-in; sign in again")
    if now_ms >= sign_in.ends_ms:
        raise LoginRefused("the sign-in has expired; sign in again")
    return sign_in


def _binding(method: AuthMethod) -> bytes:
    """Returns the associated data that binds a state to the auth method, its provider and its client id.

    A code and its verifier must never go to another provider than the one that the user was sent to.
    """
    config = parse_oidc_config(method)
    return msgspec.msgpack.encode((method.name, config.provider.url, config.client_id))


def _cipher(key: OperatorKey, salt: bytes) -> AESGCM:
    return AESGCM(derive_key(key, salt.hex(), b"weft oidc state 1"))


def _digest(client_nonce: str) -> bytes:
    return hashlib.sha256(client_nonce.encode()).digest()


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
