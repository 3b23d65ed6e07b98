# Hot path: bench/features.py
"""Finds and verifies the JSON Web Tokens (RFC 7519) of a request. Sans-IO.

Following RFC 8725, only public-key algorithms are accepted, each key only for its own algorithms, and never
"none". Apart from expiry, the result depends only on the token and the provider, so it is cached.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl

from weft.identity.jose import unverified_header, verified_claims
from weft.proxy_rules.key_sets import Key, parse_jwks

from ..config.admission import Claim, JwtProvider, TokenLocation, TokenSource
from ..h2.block import NO_EXTRA, Extra, Field, Head, NeverIndexed
from ..h2.placement import WHOLE_PATH

MEMO_BYTES_MAX = 16 * 1024 * 1024  # cached tokens per provider: 10,000 users with tokens of 1.4 kB
_ENTRY_BYTES = 256  # charged on top of each token
KEYS_NOT_FETCHED = "are fetched only by sidecars, so the token cannot be checked here"
_HEADER: Final = TokenSource.HEADER


class TokenResult:
    """The result of verifying a token.
    `claims` are valid from `since` to `until` (Unix seconds). An invalid token has an `error` instead."""

    __slots__ = ("claims", "error", "forwarded", "lacks_key", "location", "provider", "since", "until")

    def __init__(self, provider: str, error: str = "", lacks_key: bool = False) -> None:
        self.provider = provider
        self.error = error
        self.lacks_key = lacks_key  # newer keys might verify the token
        self.claims: dict[str, Any] | None = None
        self.forwarded: tuple[Field, ...] = ()  # the field that gives the claims to the application, if any
        self.since: float = -math.inf
        self.until: float = math.inf
        self.location: TokenLocation | None = None

    def error_at(self, now: float) -> str:
        if self.claims is None:
            return self.error
        if now >= self.until:
            return f"the token of {self.provider} has expired"
        return "" if now >= self.since else f"the token of {self.provider} is not valid yet"

    def has_claim(self, claim: Claim) -> bool:
        value: Any = self.claims
        for part in claim.path:
            value = value.get(part) if isinstance(value, dict) else None
        if isinstance(claim.value, bool):
            return value is claim.value  # 1 equals True
        if claim.is_word and isinstance(value, str):
            value = value.split(" ")
        return claim.value in value if isinstance(value, list) else bool(value == claim.value)


Refetch = Callable[[Callable[[], None]], bool]
"""Asks for new keys. Returns whether it will call its argument, later, when a fetch has ended."""


def _never_refetch(on_ended: Callable[[], None]) -> bool:
    return False


class KeySet:
    """A JWT provider's current keys. `absent` is the reason that error messages give if there are none."""

    __slots__ = ("absent", "keys", "refetch")

    def __init__(
        self, keys: tuple[Key, ...], refetch: Refetch = _never_refetch, absent: str = "have not been fetched"
    ) -> None:
        self.keys = keys
        self.refetch = refetch
        self.absent = absent


class TokenReader:
    """Extracts a JWT from one configured location: a header, a cookie or a query parameter.

    `reads` names the part of a request that holds it.
    """

    __slots__ = ("_names", "_prefix", "location", "reads")

    def __init__(self, location: TokenLocation) -> None:
        self.location = location
        parts = {TokenSource.COOKIE: b"cookie", TokenSource.QUERY: WHOLE_PATH}
        self.reads: bytes = parts.get(location.place, location.name.encode())
        self._names: frozenset[bytes] = frozenset((self.reads,))
        self._prefix: str = location.value_prefix.lower()

    def read(self, head: Head, extra: Extra) -> str | None:
        """Returns the token, or None. Duplicates are joined, so they fail verification."""
        if self.location.place is not _HEADER:
            return self._read_parameter(head, extra)
        value = self._read_header(head, extra, b", ")
        if value is None or value[: len(self._prefix)].lower() != self._prefix:
            return None
        return value[len(self._prefix) :].strip()

    def _read_header(self, head: Head, extra: Extra, separator: bytes) -> str | None:
        values = [field[1] for field in head.fields + extra.get_fields(self._names) if field[0] == self.reads]
        return separator.join(values).decode("latin-1") if values else None

    def _read_parameter(self, head: Head, extra: Extra) -> str | None:
        wanted = self.location.name
        if self.location.place is TokenSource.QUERY:
            query = (head.path + extra.path).partition(b"?")[2].decode("latin-1")
            pairs = parse_qsl(query, keep_blank_values=True) if wanted in query or "%" in query else []
        else:
            cookies = [
                cookie.partition("=") for cookie in (self._read_header(head, extra, b"; ") or "").split(";")
            ]
            pairs = [(cookie[0].strip(), cookie[2].strip()) for cookie in cookies]
        tokens = [value for name, value in pairs if name == wanted]
        return ",".join(tokens) if tokens else None


class Verifier:
    """Verifies one provider's tokens. `reads` lists the parts of a request that may carry a token."""

    __slots__ = ("_keys", "_memo", "_memo_bytes", "_no_token", "_readers", "key_set", "provider", "reads")

    def __init__(self, provider: JwtProvider, key_set: KeySet) -> None:
        self.provider = provider
        self.key_set = key_set
        self._keys: tuple[Key, ...] = key_set.keys  # the keys for which `_memo` is valid
        self._memo: OrderedDict[tuple[TokenReader, str], TokenResult] = OrderedDict()
        self._memo_bytes = 0
        self._readers: list[TokenReader] = [TokenReader(location) for location in provider.locations]
        self._no_token = TokenResult(provider.name, f"the request has no token of {provider.name}")
        self.reads = frozenset([reader.reads for reader in self._readers])

    def verify(self, head: Head, extra: Extra = NO_EXTRA) -> TokenResult:
        """Verifies the request's token. The result depends only on the request and the keys."""
        if self._keys is not self.key_set.keys:
            self._keys = self.key_set.keys
            self._memo = OrderedDict()
            self._memo_bytes = 0
        reader: TokenReader
        for reader in self._readers:
            token = reader.read(head, extra)
            if token is not None:
                return self._memo.get((reader, token)) or self._verify_and_cache(reader, token)
        return self._no_token

    def _verify_and_cache(self, reader: TokenReader, token: str) -> TokenResult:
        if not self._keys:
            name = self.provider.name
            return TokenResult(name, f"the keys of {name} {self.key_set.absent}", lacks_key=True)
        result = self._memo[reader, token] = self._validate_token(token)
        result.location = reader.location
        self._memo_bytes += len(token) + _ENTRY_BYTES
        while self._memo_bytes > MEMO_BYTES_MAX:
            (_, oldest), _ = self._memo.popitem(last=False)
            self._memo_bytes -= len(oldest) + _ENTRY_BYTES
        return result

    def _validate_token(self, token: str) -> TokenResult:
        name = self.provider.name
        # PyJWT would decode all three parts here too: a third of the time for an RS256 token of 1 kB.
        header = unverified_header(token.partition(".")[0] + "..")
        key_id = str(header.get("kid") or "") if header else ""
        keys = [key for key in self._keys if not key_id or key.key_id in ("", key_id)]
        algorithm = str(header.get("alg")) if header else ""
        claims = verified_claims(token, algorithm, (key.key for key in keys if algorithm in key.algorithms))
        if claims is None:
            is_new_key = bool(header) and not (key_id and any(key.key_id == key_id for key in keys))
            return TokenResult(name, f"the token is not signed by a key of {name}", is_new_key)
        if self.provider.issuer and claims.get("iss") != self.provider.issuer:
            return TokenResult(name, f"the token's issuer does not match {name}")
        audiences = claims.get("aud")
        listed = audiences if isinstance(audiences, list) else [audiences]
        if self.provider.audiences and not any(audience in listed for audience in self.provider.audiences):
            return TokenResult(name, f"the token is not for an audience of {name}")
        expires = _time_claim(claims, "exp", math.inf)
        begins = _time_claim(claims, "nbf", -math.inf)
        if expires is None or begins is None:
            return TokenResult(name, f"the token of {name} has an invalid exp or nbf claim")
        result = TokenResult(name)
        skew = self.provider.clock_skew_s
        result.claims = claims
        result.since = begins - skew
        result.until = expires + skew
        result.forwarded = self._payload_header(token)
        return result

    def _payload_header(self, token: str) -> tuple[Field, ...]:
        if not self.provider.forward_header:
            return ()
        value = token.split(".")[1].rstrip("=")
        if self.provider.pad_forward_header:
            value += "=" * (-len(value) % 4)
        return (NeverIndexed((self.provider.forward_header.encode(), value.encode())),)


def inline_keys(provider: JwtProvider) -> KeySet:
    """Returns a provider's inline keys, or an empty set for remote keys. Raises InvalidResource."""
    if provider.remote is not None:
        return KeySet((), absent=KEYS_NOT_FETCHED)
    jwks = provider.jwks
    return KeySet(parse_jwks(jwks) if jwks else ())


def needs_remote_keys(lacking: tuple[KeySet, ...]) -> bool:
    """Whether any of the key sets that lacked a token's key is remote and deliberately not fetched.

    `inline_keys` returns such an empty set for a provider with remote keys.
    """
    return KEYS_NOT_FETCHED in [key_set.absent for key_set in lacking]


def _time_claim(claims: Mapping[str, Any], name: str, absent: float) -> float | None:
    value = claims.get(name, absent)
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    if name in claims and not (-1e15 < value < 1e15):  # rejects NaN, infinity and huge integers
        return None
    return float(value)
