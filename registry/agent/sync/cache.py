"""An agent's cache of service discovery responses, for when no server answers. Sans-IO.

It holds DNS answers, and `?cached` or `?stale` reads of the catalog, health, prepared query results and CA
roots. Both bytes and entries are bounded.

A key holds every input of a response: the path, the query, the token, a fingerprint of the token's rules, and
the accepted encoding. Times are seconds on a monotonic clock.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple
from urllib.parse import parse_qsl

from weft.kernel.lru import LruCache

BYTES_MAX = 32 * 1024 * 1024  # counts bodies and keys; an agent shares its machine with the services
ENTRY_BYTES_MAX = 4 * 1024 * 1024  # enough for 10,000 instances, even uncompressed
ENTRIES_MAX = 4096
_ENTRY_OVERHEAD_BYTES = 1024  # the estimated size of a cache entry's headers and Python objects
_IGNORED_PARAMS = frozenset(("index", "wait", "hash", "cached", "stale", "max_stale", "token"))
"""Query parameters that a cache key omits. The token has its own field, and the rest do not select data."""
_DISCOVERY = (
    "/v1/agent/connect/ca/roots",
    "/v1/catalog/connect/",
    "/v1/catalog/datacenters",
    "/v1/catalog/gateway-services/",
    "/v1/catalog/node/",
    "/v1/catalog/node-services/",
    "/v1/catalog/nodes",
    "/v1/catalog/service/",
    "/v1/catalog/services",
    "/v1/connect/ca/roots",
    "/v1/health/",
)
_PUBLIC_PATHS = ("/v1/agent/connect/ca/roots", "/v1/catalog/datacenters", "/v1/connect/ca/roots")
_EXECUTE = "/execute"  # ends the path of a prepared query


class Key(NamedTuple):
    target: str
    secret: str
    fingerprint: str
    encoding: str

    def __repr__(self) -> str:
        return f"Key({self.target!r})"  # never the secret


@dataclass(frozen=True, slots=True)
class CachedResponse:
    """A server's response, cached at time `at`. For `fresh_s`, the agent may serve it without a server."""

    headers: Mapping[str, str]
    body: bytes
    at: float
    fresh_s: float = 0.0

    def age_s(self, now: float) -> float:
        return max(0.0, now - self.at)


def is_discovery_path(path: str) -> bool:
    return path.startswith(_DISCOVERY) or (path.startswith("/v1/query/") and path.endswith(_EXECUTE))


def is_public_path(path: str) -> bool:
    """Whether the response for `path` is the same for every token, even an invalid one."""
    return path in _PUBLIC_PATHS


def make_cache_key(target: str, secret: str, fingerprint: str, accept_encoding: str) -> Key:
    """Builds the cache key of a request. `target` is the path with its query."""
    path, _, query = target.partition("?")
    pairs = [pair for pair in parse_qsl(query, keep_blank_values=True) if pair[0] not in _IGNORED_PARAMS]
    # Each part gets a length prefix, so that two different queries never share a key.
    shown = "".join(f"{len(part)}:{part}" for pair in pairs for part in pair)
    encoding = "gzip" if "gzip" in accept_encoding.lower() else ""
    return Key(f"{path}?{shown}", secret, fingerprint, encoding)


class Cache(LruCache[Key, CachedResponse]):
    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        super().__init__(bytes_max, ENTRIES_MAX)

    def put(self, key: Key, entry: CachedResponse) -> None:
        if len(entry.body) > ENTRY_BYTES_MAX:
            self.drop(key)
        else:
            self.store(key, entry, len(entry.body) + sum(map(len, key)) + _ENTRY_OVERHEAD_BYTES)
