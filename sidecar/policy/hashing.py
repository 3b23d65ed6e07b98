# Hot path: bench/features.py
"""Sans-IO. Hashes a request for sticky routing.

The hash is 64 bits of BLAKE2b, so all sidecars agree. Python's own hash differs between processes.
"""

from collections.abc import Sequence
from hashlib import blake2b
from struct import unpack
from typing import NamedTuple
from urllib.parse import parse_qsl

from ..config.traffic import HashInput, HashKind, HashPolicy
from ..h2.block import Block

Hash = int  # unsigned, so it must not become the signed 64 bits of a compiled `int`
HASH_BITS = 64
_SPACE = 1 << HASH_BITS


class RequestHash(NamedTuple):
    """A request's hash for sticky routing. `key` is None if the request has nothing to hash. `cookie` is set
    if the sidecar must generate a cookie."""

    key: int | None
    cookie: HashInput | None = None


NOT_HASHED = RequestHash(None)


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


def hash_request(policy: HashPolicy, block: Block, source: str, salt: bytes = b"") -> RequestHash:
    """Hashes the request values that `policy` names. Stops after an input marked `terminal`, as Envoy does.
    `source` is the client's address. If a cookie is missing and should be generated, the result names it. The
    caller then generates the cookie, and hashes its value with `hash64`."""
    octets = []
    wanted = None
    for hash_input in policy:
        value = _input_value(hash_input, block, source)
        if value is None:
            if hash_input.cookie_generate and wanted is None:
                wanted = hash_input
                if hash_input.terminal:
                    break
            continue
        octets.append(value)
        if hash_input.terminal:
            break
    if not octets:
        return RequestHash(None, wanted) if wanted else NOT_HASHED
    return RequestHash(hash64(b"\0".join(octets), salt))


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
    """The SourceIP hash key of a sidecar's callers. Its credential may name the instance or its proxy."""
    return instance_key.removesuffix("-sidecar-proxy")
