"""Caches the remote key sets of JWT providers. One task refreshes each set, so no request waits for a fetch.

Without keys, the provider's tokens are rejected. While a provider is unreachable, its keys stay valid for a
bounded time.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable

import structlog

from weft.kernel.aio import Tasks
from weft.kernel.clock import Clock
from weft.kernel.errors import WeftError
from weft.kernel.outgoing.outside import get
from weft.kernel.troubles import TROUBLES, Fault, Part, Trouble
from weft.proxy_rules.key_sets import JWKS_BYTES_MAX, Key, parse_jwks

from ..config.admission import JwtProvider, RemoteKeys
from ..policy.jwks_refresh import RefreshSchedule
from ..policy.tokens import KeySet, inline_keys
from ..telemetry.counters import KEY_FETCHES
from ..telemetry.stats import Telemetry

Fetch = Callable[[str, float, int], Awaitable[bytes]]

log = structlog.get_logger(__name__)


class _CacheEntry:
    def __init__(self, provider: str, remote: RemoteKeys) -> None:
        self.provider = provider  # for logs and metrics: the first provider with this URI
        self.remote = remote
        self.schedule = RefreshSchedule()
        self.wakeup = asyncio.Event()
        self.keys = KeySet((), self.on_unknown_key)
        self.last_error = ""
        self.task: asyncio.Task[None] | None = None

    def on_unknown_key(self) -> None:
        if not self.keys.missing:
            self.keys.missing = True
            self.schedule.on_unknown_key()
            self.wakeup.set()


class KeySets:
    """The key sets of all JWT providers. `changed` is called when cached token checks become invalid. `fetch`
    takes a URI, time-out and size limit."""

    def __init__(
        self,
        tasks: Tasks,
        clock: Clock,
        draw: Callable[[], float],
        telemetry: Telemetry,
        changed: Callable[[], None],
        fetch: Fetch = get,
    ) -> None:
        self._tasks = tasks
        self._clock = clock
        self._random = draw
        self._telemetry = telemetry
        self._changed = changed
        self._fetch = fetch
        self._entries: dict[str, _CacheEntry] = {}  # by URI

    def configure(self, providers: Iterable[JwtProvider]) -> None:
        """Runs one refresh task per remote key set of `providers`. Sets already known keep their keys."""
        wanted = {it.remote.uri: (it.name, it.remote) for it in providers if it.remote is not None}
        for uri in self._entries.keys() - wanted.keys():
            if task := self._entries.pop(uri).task:
                task.cancel()
        for uri, (name, remote) in wanted.items():
            entry = self._entries.get(uri)
            if entry is None:
                entry = self._entries[uri] = _CacheEntry(name, remote)
                entry.task = self._tasks.spawn(self._refresh_loop(entry), f"key set of {name}")
            entry.remote = remote

    def for_provider(self, provider: JwtProvider) -> KeySet:
        if provider.remote is not None:
            return self._entries[provider.remote.uri].keys
        return inline_keys(provider)

    def status(self) -> dict[str, object]:
        return {
            uri: {
                "provider": it.provider,
                "keys": [key.key_id for key in it.keys.keys],
                "trouble": it.last_error,
            }
            for uri, it in self._entries.items()
        }

    async def _refresh_loop(self, entry: _CacheEntry) -> None:
        failing = Trouble(Part.JWKS, Fault.FAILING, entry.provider)
        try:
            while True:
                await self._wait_until_due(entry)
                await self._refresh(entry)
                TROUBLES.set_for(entry, [failing] if entry.last_error else [])
        finally:
            TROUBLES.set_for(entry, ())

    async def _wait_until_due(self, entry: _CacheEntry) -> None:
        while (left := entry.schedule.due - self._clock.monotonic()) > 0:
            entry.wakeup.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(left):
                    await entry.wakeup.wait()

    async def _refresh(self, entry: _CacheEntry) -> None:
        remote = entry.remote
        try:
            body = await self._fetch(remote.uri, remote.timeout_s, JWKS_BYTES_MAX)
            keys = parse_jwks(body.decode())
        except (WeftError, UnicodeDecodeError) as error:
            self._on_fetch_failed(entry, f"{error}")
            return
        self._telemetry.count(KEY_FETCHES, entry.provider, "fetched").value += 1
        if entry.last_error:
            log.info("JWKS fetch recovered", provider=entry.provider)
        entry.last_error = ""
        entry.schedule.on_success(self._clock.monotonic(), remote.cache_s, self._random())
        self._store_keys(entry, keys)

    def _on_fetch_failed(self, entry: _CacheEntry, error_text: str) -> None:
        self._telemetry.count(KEY_FETCHES, entry.provider, "failed").value += 1
        now, remote = self._clock.monotonic(), entry.remote
        entry.schedule.on_failure(now, remote.retries, remote.cache_s, self._random())
        if error_text != entry.last_error:
            log.warning("failed to fetch JWKS", provider=entry.provider, error=error_text[:300])
        entry.last_error = error_text
        stale = entry.schedule.is_stale(now)
        if stale and entry.keys.keys:
            log.error("cached JWKS expired", provider=entry.provider)
        self._store_keys(entry, () if stale else entry.keys.keys)

    def _store_keys(self, entry: _CacheEntry, keys: tuple[Key, ...]) -> None:
        """Stores the keys, and invalidates the cached token checks if the keys changed. Also invalidates them
        after a token named an unknown key, so that the token can trigger another fetch."""
        if entry.keys.missing or keys != entry.keys.keys:
            entry.keys.replace_keys(keys)
            self._changed()
