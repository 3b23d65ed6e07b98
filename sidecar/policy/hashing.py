# Hot path: bench/features.py
"""Hashes a request for sticky routing. Sans-IO.

The hash is 64 bits of BLAKE2b, so all sidecars agree. Python's own hash differs between processes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from hashlib import blake2b
from struct import unpack
from typing import NamedTuple
from urllib.parse import parse_qsl

from ..config.traffic import HashInput, HashKind, HashPolicy
from ..h2.block import NO_EXTRA, Block, Head, Kind

Hash = int  # unsigned, so it must not become the signed 64 bits of a compiled `int`
HASH_BITS = 64
_SPACE = 1 << HASH_BITS
Cookies = Mapping[str, bytes]  # values by name
NO_COOKIES: Cookies = {}
_NO_REQUEST = Block(Head(Kind.REQUEST, ()), NO_EXTRA)


class RequestHash(NamedTuple):
    """A request's hash for sticky routing. `key` is None if the request has nothing to hash. `cookie` is set
    if the sidecar must generate a cookie first."""

    key: int | None
    cookie: HashInput | None = None


NOT_HASHED = RequestHash(None)


class RouteHashes(NamedTuple):
    """A route's hash policies: `sticky` picks the split, and `targets` the instance within each split."""

    sticky: HashPolicy
    targets: Sequence[HashPolicy]


def hash64(octets: bytes, salt: bytes = b"") -> Hash:
    """Returns a 64-bit hash. A `salt` (up to 16 bytes) gives an independent hash of the same input."""
    return int.from_bytes(blake2b(octets, digest_size=8, salt=salt).digest(), "big")


def hash_series(prefix: bytes, count: int) -> Sequence[Hash]:
    """Returns `hash64` of the prefix followed by 0, 1, 2 and so on, faster than single calls do."""
    begun = blake2b(prefix, digest_size=8)
    digests = []
    for number in range(count):
        each = begun.copy()
        each.update(b"%d" % number)
        digests.append(each.digest())
    return unpack(f">{count}Q", b"".join(digests))


def to_fraction(key: Hash) -> float:
    return key / _SPACE


def hash_request(
    policy: HashPolicy, block: Block, source: str, salt: bytes = b"", generated: Cookies = NO_COOKIES
) -> RequestHash:
    """Hashes the request values that `policy` names. Stops after an input marked `terminal`, as Envoy does.

    `source` is the client's address. If a cookie is missing and should be generated, the result names it and
    has no key. The caller then adds it to `generated` and asks again. So the first request gets the same hash
    as the later ones, which carry the cookie.
    """
    octets = []
    for hash_input in policy:
        value = _input_value(hash_input, block, source)
        if value is None and hash_input.cookie_generate:
            value = generated.get(hash_input.name)
            if value is None:
                return RequestHash(None, hash_input)
        if value is None:
            continue
        octets.append(value)
        if hash_input.terminal:
            break
    return RequestHash(hash64(b"\0".join(octets), salt)) if octets else NOT_HASHED


def route_hashes(sticky: HashPolicy, targets: Sequence[HashPolicy]) -> RouteHashes:
    """Returns a route's hash policies, with cookie generation made consistent among them.

    If one policy generates a cookie, all that read the cookie generate it too. Otherwise they would miss it
    in the first request, and find it in the second.
    """
    makers: dict[str, HashInput] = {}
    for policy in (sticky, *targets):
        for hash_input in policy:
            if hash_input.cookie_generate:
                makers.setdefault(hash_input.name, hash_input)
    return RouteHashes(_with_makers(sticky, makers), [_with_makers(policy, makers) for policy in targets])


def _with_makers(policy: HashPolicy, makers: Mapping[str, HashInput]) -> HashPolicy:
    inputs = []
    for hash_input in policy:
        maker = makers.get(hash_input.name) if hash_input.kind is HashKind.COOKIE else None
        inputs.append(
            hash_input
            if maker is None or hash_input.cookie_generate
            else replace(maker, terminal=hash_input.terminal)
        )
    return tuple(inputs)


def hash_connection(policy: HashPolicy, source: str, salt: bytes = b"") -> Hash | None:
    """Hashes a TCP connection by its client's address. Returns None if `policy` does not hash by source."""
    by_source = tuple([hash_input for hash_input in policy if hash_input.kind is HashKind.SOURCE])
    return hash_request(by_source, _NO_REQUEST, source, salt).key


def format_set_cookie(cookie: HashInput, value: bytes) -> bytes:
    """The value of Set-Cookie (RFC 6265 section 4.1), in the form that Envoy writes."""
    ttl = f"; Max-Age={cookie.cookie_ttl_s}" if cookie.cookie_ttl_s else ""
    path = f"; Path={cookie.cookie_path}" if cookie.cookie_path else ""
    return f'{cookie.name}="{value.decode()}"{ttl}{path}; HttpOnly'.encode()


def _input_value(hash_input: HashInput, block: Block, source: str) -> bytes | None:
    if hash_input.kind is HashKind.SOURCE:
        return source.encode()
    if hash_input.kind is HashKind.QUERY:
        query = block.path().partition(b"?")[2].decode("latin-1")
        values = [
            value for name, value in parse_qsl(query, keep_blank_values=True) if name == hash_input.name
        ]
        return values[0].encode() if values else None
    if hash_input.kind is HashKind.COOKIE:
        return _cookie_value(joined_header(block, b"cookie", b"; "), hash_input.name.encode())
    if hash_input.name == "host":
        return block.head.authority or joined_header(block, b"host", b", ")
    return joined_header(block, hash_input.name.encode(), b", ")


def joined_header(block: Block, name: bytes, between: bytes) -> bytes | None:
    fields = block.head.fields + block.extra.get_fields(frozenset((name,)))
    values = [value for own, value in fields if own == name]
    return between.join(values) if values else None


def _cookie_value(header: bytes | None, name: bytes) -> bytes | None:
    for crumb in (header or b"").split(b";"):
        key, equals, value = crumb.strip().partition(b"=")
        if equals and key == name:
            return value.strip(b'"')
    return None


def caller_key(instance_key: str) -> str:
    """Returns the key that identifies a sidecar's local application in a SourceIP hash.

    It is the same whether the sidecar's credential names the instance or its proxy.
    """
    return instance_key.removesuffix("-sidecar-proxy")
