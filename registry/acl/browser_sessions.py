"""Sessions of the web UI: a token's secret, sealed so that only servers can open it. Sans-IO.

A browser sends cookies to every port of a host, so a session has two halves. The cookie holds the ciphertext.
The page holds a random key, which is the associated data of AES-GCM. Joined, the halves work as a token until
the session ends. Agents and followers forward that token like any other. Servers store only the id of a
session that was signed out.
"""

import base64
import hashlib
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ca.sealing import NONCE_BYTES, OperatorKey
from weft.kernel.limits import CLOCK_SKEW_S

from .secrets import derive_key

LIFETIME_S = 8 * 3600  # one working day
# The most time that a valid session can have left. More means that its issuing server had a fast clock.
REMAINING_MS_MAX = (LIFETIME_S + CLOCK_SKEW_S) * 1000
_KEY_BYTES = 32
_PREFIX = "weft-session."
_HEAD = struct.Struct("!Q?")  # ends_ms, owns_token


@dataclass(frozen=True, slots=True)
class BrowserSession:
    secret: str = field(repr=False)
    ends_ms: int
    owns_token: bool = False  # the sign-in created the token, so the sign-out revokes it
    id: str = field(default="", compare=False)  # set when the session is decrypted


class SessionParts(NamedTuple):
    key: str
    cookie: str

    @property
    def token(self) -> str:
        return f"{_PREFIX}{self.key}.{self.cookie}"


def split_session_token(token: str) -> SessionParts | None:
    """Splits a session token into its key and cookie. Returns None for an ordinary ACL token."""
    if not token.startswith(_PREFIX):
        return None
    key, _, cookie = token.removeprefix(_PREFIX).partition(".")
    return SessionParts(key, cookie)


class SessionCipher:
    """Encrypts sessions with the first operator key, and decrypts them with any of the keys."""

    def __init__(self, keys: Sequence[OperatorKey]) -> None:
        self._ciphers = [AESGCM(derive_key(key, "", b"weft ui session 1")) for key in keys]

    def seal(self, session: BrowserSession, entropy: Callable[[int], bytes]) -> SessionParts:
        key = entropy(_KEY_BYTES).hex()
        nonce = entropy(NONCE_BYTES)
        plain = _HEAD.pack(session.ends_ms, session.owns_token) + session.secret.encode()
        sealed = nonce + self._ciphers[0].encrypt(nonce, plain, key.encode())
        return SessionParts(key, base64.urlsafe_b64encode(sealed).decode().rstrip("="))

    def open(self, halves: SessionParts, now_ms: int) -> BrowserSession | None:
        """Decrypts a session. Returns None if key and cookie do not match, or the session has expired."""
        for cipher in self._ciphers:
            with suppress(InvalidTag, ValueError):
                sealed = base64.urlsafe_b64decode(halves.cookie + "==")
                plain = cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], halves.key.encode())
                ends_ms, owns_token = _HEAD.unpack_from(plain)
                session_id = hashlib.sha256(halves.key.encode()).hexdigest()[:32]
                session = BrowserSession(plain[_HEAD.size :].decode(), ends_ms, owns_token, session_id)
                return session if 0 < ends_ms - now_ms <= REMAINING_MS_MAX else None
        return None
