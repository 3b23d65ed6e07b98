"""Fetches and caches the keys of auth methods, with limits on time, size, rate and target addresses."""

import asyncio
import ssl
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

import aiohttp
import structlog

from weft.kernel import pem, trust
from weft.kernel.blocking import on_disk
from weft.kernel.bodies import BodyTooLarge, read_all
from weft.kernel.jose import PublicKey

from ..acl.key_set import DISCOVERY_PATH, InvalidKeyResponse, RemoteKeys, parse_jwks_uri, read_key_set
from ..local_services.errors import ForbiddenAddress
from ..local_services.sockets import checked_connector
from .errors import KeysUnreachable

log = structlog.get_logger(__name__)

TIMEOUT_S = 5.0  # the timeout of one fetch; a login waits for the fetch
BODY_BYTES_MAX = 256 * 1024  # a JWKS that includes certificate chains reaches about 20 KiB
FRESH_S = 300.0  # cached keys are used this long without a new fetch
STALE_S = 3600.0  # cached keys are used this long if the identity provider does not answer
RETRY_DELAY_S = 10.0  # the minimum between two fetches, so that forged tokens cannot flood the provider
SOURCES_MAX = 64  # how many auth methods' key sets are cached


@dataclass(slots=True)
class _Entry:
    keys: tuple[PublicKey, ...] = ()
    fetched_at: float = float("-inf")
    asked_at: float = float("-inf")
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class KeySets:
    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._entries: OrderedDict[RemoteKeys, _Entry] = OrderedDict()

    async def keys(self, source: RemoteKeys) -> tuple[PublicKey, ...]:
        """Returns the cached keys if they are fresh, and else fetches them. Raises KeysUnreachable."""
        return await self._get(source, lambda entry: self._monotonic() - entry.fetched_at < FRESH_S)

    async def refresh(self, source: RemoteKeys, old_keys: tuple[PublicKey, ...]) -> tuple[PublicKey, ...]:
        """Looks for new keys after a token has matched none of the old keys. Raises KeysUnreachable."""
        return await self._get(source, lambda entry: entry.keys != old_keys)

    async def _get(self, source: RemoteKeys, is_usable: Callable[[_Entry], bool]) -> tuple[PublicKey, ...]:
        entry = self._entry(source)
        async with entry.lock:
            now = self._monotonic()
            if is_usable(entry) or now - entry.asked_at < RETRY_DELAY_S:
                if entry.keys:
                    return entry.keys
                raise KeysUnreachable
            entry.asked_at = now
            try:
                entry.keys, entry.fetched_at = await _fetch_keys(source), now
            except (OSError, ssl.SSLError, aiohttp.ClientError, TimeoutError, ValueError) as error:
                self._on_fetch_error(source, entry, now, error)
            except (InvalidKeyResponse, ForbiddenAddress) as error:
                self._on_fetch_error(source, entry, now, error)
            return entry.keys

    def _on_fetch_error(self, source: RemoteKeys, entry: _Entry, now: float, error: Exception) -> None:
        """Logs a failed fetch. Raises KeysUnreachable if the cached keys are older than STALE_S."""
        log.warning("failed to fetch JWKS", url=source.url, error=str(error) or type(error).__name__)
        if now - entry.fetched_at >= STALE_S:
            entry.keys = ()
            raise KeysUnreachable

    def _entry(self, source: RemoteKeys) -> _Entry:
        entry = self._entries.setdefault(source, _Entry())
        self._entries.move_to_end(source)
        while len(self._entries) > SOURCES_MAX:
            self._entries.popitem(last=False)
        return entry


async def _fetch_keys(source: RemoteKeys) -> tuple[PublicKey, ...]:
    roots = pem.certificates(source.ca_pem.encode(), "the CA certificate").decode() if source.ca_pem else None
    context = (
        ssl.create_default_context(cadata=roots)
        if roots
        else await on_disk(trust.DIRECTORY, trust.default_context)
    )
    connector = checked_connector(ssl=context)
    jar = aiohttp.DummyCookieJar()
    limit = aiohttp.ClientTimeout(total=TIMEOUT_S)
    async with aiohttp.ClientSession(connector=connector, cookie_jar=jar, timeout=limit) as http:
        url = source.url
        if source.discovered:
            url = parse_jwks_uri(await _fetch_body(http, url.rstrip("/") + DISCOVERY_PATH), url)
        return read_key_set(await _fetch_body(http, url))


async def _fetch_body(http: aiohttp.ClientSession, url: str) -> bytes:
    """Fetches exactly the operator's URL, without redirects. Raises InvalidKeyResponse,
    aiohttp.ClientError."""
    async with http.get(url, allow_redirects=False, headers={"Accept": "application/json"}) as answer:
        if answer.status != 200:
            raise InvalidKeyResponse(f"{url}: HTTP status {answer.status}")
        try:
            return await read_all(answer.content, BODY_BYTES_MAX)
        except BodyTooLarge as error:
            raise InvalidKeyResponse(f"{url}: {error}") from None
