"""Serves `?cached` and `?stale` reads from a server, or from the agent's cache if no server answers.

`?cached` also uses a cached response that is younger than a second, or than the client's `max-age`. Each read
first resolves its token (`callers`), so it never gets a response that was cached under other ACL rules.
"""

import asyncio
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from multidict import CIMultiDict

from weft.kernel.codes import Code
from weft.kernel.errors import WeftError

from ...api.http.query import Consistency, Query
from ...errors import NoServers, OutcomeUnknown
from .cache import (
    ENTRY_BYTES_MAX,
    Cache,
    CachedResponse,
    Key,
    is_discovery_path,
    is_public_path,
    make_cache_key,
)
from .callers import RemoteCallers
from .exchange import OpenResponse, ServerRequest
from .server_client import LEADERLESS, ServerClient

FRESH_S = 1.0  # the default `max-age` of a `?cached` read
STALE_MAX_S = 3 * 24 * 3600.0  # the maximum age of a cached response while no server answers, as in Consul
OFFLINE_WAIT_S = 5.0  # without servers, a blocking query waits this long, so that its client does not spin
_DIRECTIVE = re.compile(r"(max-age|stale-if-error)=(\d{1,10})")


@dataclass(frozen=True, slots=True)
class CacheControl:
    """How old a cached response may be for a client: `fresh_s`, or `stale_s` while no server answers."""

    cached: bool
    fresh_s: float
    stale_s: float
    wait_s: float  # the wait time of a blocking query, or 0 for other queries


def parse_cache_control(
    method: str, path: str, query: Query, headers: Mapping[str, str]
) -> CacheControl | None:
    """Parses a request's cache options. Returns None if it never uses the cache. Raises BadRequest."""
    if method != "GET" or not is_discovery_path(path) or query.text("near") == "_ip":
        return None
    cached = query.flag("cached")
    if not cached and query.consistency(headers) is not Consistency.STALE:
        return None
    query.consistency(headers)  # refuses conflicting modes, as a server would
    control = headers.get("Cache-Control", "").lower()
    ages = {name: float(seconds) for name, seconds in _DIRECTIVE.findall(control)}
    fresh_s = 0.0 if "must-revalidate" in control or "no-cache" in control else ages.get("max-age", FRESH_S)
    bound_s = query.max_stale_s()
    stale_s = ages.get("stale-if-error", STALE_MAX_S if bound_s is None else bound_s)
    wait_s = query.wait_s() if query.index() else 0.0
    return CacheControl(cached, fresh_s, min(stale_s, STALE_MAX_S), wait_s)


class CachedReads:
    """Answers reads through the cache. `now` is a monotonic clock in seconds."""

    def __init__(
        self, servers: ServerClient, callers: RemoteCallers, cache: Cache, now: Callable[[], float]
    ) -> None:
        self._servers = servers
        self._callers = callers
        self._cache = cache
        self._now = now

    async def serve(self, request: ServerRequest, control: CacheControl, secret: str) -> OpenResponse:
        """Answers from the cache or from a server. A response that is too large to cache is streamed. Raises
        TokenUnknown, NoServers, OutcomeUnknown."""
        try:
            key = await self._cache_key(request, secret)
        except NoServers:  # a leaderless server resolves no token, but it answers a stale read
            return await self._servers.send(request)
        entry = self._cache.get(key)
        if entry and control.cached and not control.wait_s and entry.age_s(self._now()) <= control.fresh_s:
            return self._cached_response(entry)
        try:
            response = await (await self._servers.send(request)).buffer_body(ENTRY_BYTES_MAX)
        except (NoServers, OutcomeUnknown) as error:
            return await self._serve_stale(request, control, secret, error)
        if response.rest:
            return response
        if response.status == 200:
            self._cache.put(key, CachedResponse(response.headers, response.head, self._now()))
        elif response.coded.code in LEADERLESS:
            return await self._serve_stale(request, control, secret, None) if entry else response
        else:
            self._cache.drop(key)
        if not control.cached:
            return response
        headers = response.headers.copy()
        headers["X-Cache"] = "MISS"
        return OpenResponse(response.status, headers, response.head)

    async def _cache_key(self, request: ServerRequest, secret: str) -> Key:
        """Builds the cache key, which covers the token's current rights. Raises TokenUnknown, NoServers."""
        encoding = request.headers.get("Accept-Encoding", "")
        if is_public_path(request.target.partition("?")[0]):
            return make_cache_key(request.target, "", "", encoding)
        await self._callers.refresh(secret)
        return make_cache_key(request.target, secret, self._callers.get_cached(secret).fingerprint, encoding)

    async def _serve_stale(
        self, request: ServerRequest, control: CacheControl, secret: str, error: WeftError | None
    ) -> OpenResponse:
        """Raises `error` if no cached response is recent enough, and as `_cache_key` does."""
        entry = await self._get_stale_entry(request, control, secret, error)
        if control.wait_s:
            await asyncio.sleep(min(control.wait_s, OFFLINE_WAIT_S))
            entry = await self._get_stale_entry(request, control, secret, error)
        return self._cached_response(entry, is_offline=True)

    async def _get_stale_entry(
        self, request: ServerRequest, control: CacheControl, secret: str, error: WeftError | None
    ) -> CachedResponse:
        """Returns the cached response. Call this again after a wait, because the token may have expired."""
        entry = self._cache.get(await self._cache_key(request, secret))
        if entry is None or entry.age_s(self._now()) > control.stale_s:
            raise error or NoServers("No cluster leader").with_code(Code.NO_LEADER)
        return entry

    def _cached_response(self, entry: CachedResponse, *, is_offline: bool = False) -> OpenResponse:
        age_s = entry.age_s(self._now())
        headers = CIMultiDict(entry.headers)
        headers.update({"X-Cache": "HIT", "Age": str(int(age_s))})
        if is_offline:
            contact = {"X-Consul-LastContact": str(int(age_s * 1000)), "X-Consul-KnownLeader": "false"}
            headers.update(contact)
        return OpenResponse(200, headers, entry.body)
