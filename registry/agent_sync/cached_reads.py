"""Serves `?cached` and `?stale` reads from a server, or from the agent's cache if no server answers.

`?cached` also uses the cache while the entry is younger than a second, or than the client's `max-age`. Each
read first resolves its token (`callers`), so it never gets an entry that was cached under other rules.
"""

import asyncio
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from multidict import CIMultiDict

from weft.kernel.errors import WeftError

from ..api.http.query import Consistency, Query
from ..errors import NoServers, OutcomeUnknown
from .cache import ENTRY_BYTES_MAX, Cache, CachedResponse, Key, is_discovery, is_for_everybody, key_of
from .callers import RemoteCallers
from .exchange import OpenResponse, ServerRequest
from .server_client import NO_LEADER, ServerClient

FRESH_S = 1.0  # the default `max-age` of a `?cached` read
STALE_MAX_S = 3 * 24 * 3600.0  # the oldest entry to serve while no server answers, as in Consul
PACED_S = 5.0  # without servers, a blocking query waits this long, so that its client does not spin
_DIRECTIVE = re.compile(r"(max-age|stale-if-error)=(\d{1,10})")


@dataclass(frozen=True, slots=True)
class CacheControl:
    """The client accepts an entry up to `fresh_s` old, or up to `stale_s` old while no server answers."""

    cached: bool
    fresh_s: float
    stale_s: float
    parked_s: float  # 0 if the query does not block


def wish_of(method: str, path: str, query: Query, headers: Mapping[str, str]) -> CacheControl | None:
    """Returns None for a request that never uses the cache. Raises BadRequest."""
    if method != "GET" or not is_discovery(path) or query.text("near") == "_ip":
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
    parked_s = query.wait_s() if query.index() else 0.0
    return CacheControl(cached, fresh_s, min(stale_s, STALE_MAX_S), parked_s)


class CachedReads:
    """`now` is a monotonic clock in seconds."""

    def __init__(
        self, servers: ServerClient, callers: RemoteCallers, cache: Cache, now: Callable[[], float]
    ) -> None:
        self._servers = servers
        self._callers = callers
        self._cache = cache
        self._now = now

    async def answer(self, asked: ServerRequest, wish: CacheControl, secret: str) -> OpenResponse:
        """Streams a response that is too large to cache. Raises TokenUnknown, NoServers, OutcomeUnknown."""
        try:
            key = await self._key(asked, secret)
        except NoServers:  # a leaderless server resolves no token, but it answers a stale read
            return await self._servers.begin(asked)
        kept = self._cache.get(key)
        if kept and wish.cached and not wish.parked_s and kept.age_s(self._now()) <= wish.fresh_s:
            return self._from_memory(kept)
        try:
            found = await (await self._servers.begin(asked)).gathered(ENTRY_BYTES_MAX)
        except (NoServers, OutcomeUnknown) as error:
            return await self._without_servers(asked, wish, secret, error)
        if found.rest:
            return found
        if found.status == 200:
            self._cache.put(key, CachedResponse(found.headers, found.head, self._now()))
        elif found.status == 500 and NO_LEADER in found.head:
            return await self._without_servers(asked, wish, secret, None) if kept else found
        else:
            self._cache.drop(key)
        if not wish.cached:
            return found
        headers = found.headers.copy()
        headers["X-Cache"] = "MISS"
        return OpenResponse(found.status, headers, found.head)

    async def _key(self, asked: ServerRequest, secret: str) -> Key:
        """The key includes the token's current rights. Raises TokenUnknown, NoServers."""
        encoding = asked.headers.get("Accept-Encoding", "")
        if is_for_everybody(asked.target.partition("?")[0]):
            return key_of(asked.target, "", "", encoding)
        await self._callers.ask(secret)
        return key_of(asked.target, secret, self._callers.known(secret).fingerprint, encoding)

    async def _without_servers(
        self, asked: ServerRequest, wish: CacheControl, secret: str, error: WeftError | None
    ) -> OpenResponse:
        """Raises `error` if no entry is young enough, and the errors of `_key`."""
        kept = await self._remembered(asked, wish, secret, error)
        if wish.parked_s:
            await asyncio.sleep(min(wish.parked_s, PACED_S))
            kept = await self._remembered(asked, wish, secret, error)
        return self._from_memory(kept, is_alone=True)

    async def _remembered(
        self, asked: ServerRequest, wish: CacheControl, secret: str, error: WeftError | None
    ) -> CachedResponse:
        """Call it again after each wait, because the token may have expired or been deleted meanwhile."""
        kept = self._cache.get(await self._key(asked, secret))
        if kept is None or kept.age_s(self._now()) > wish.stale_s:
            raise error or NoServers("No cluster leader")
        return kept

    def _from_memory(self, kept: CachedResponse, *, is_alone: bool = False) -> OpenResponse:
        age_s = kept.age_s(self._now())
        headers = CIMultiDict(kept.headers)
        headers.update({"X-Cache": "HIT", "Age": str(int(age_s))})
        if is_alone:
            contact = {"X-Consul-LastContact": str(int(age_s * 1000)), "X-Consul-KnownLeader": "false"}
            headers.update(contact)
        return OpenResponse(200, headers, kept.body)
