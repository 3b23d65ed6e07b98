"""Fetches and caches the keys of auth methods, with limits on time, size, rate and target addresses."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

import structlog
from yarl import URL

from weft.identity.jose import PublicKey
from weft.kernel import pem
from weft.kernel.outgoing import outside

from ..acl.key_set import (
    DISCOVERY_PATH,
    InvalidKeyResponse,
    KeysWithdrawn,
    RemoteKeys,
    parse_jwks_uri,
    read_key_set,
)
from .errors import KeysUnreachable
from .local_keys import owned_url

log = structlog.get_logger(__name__)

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
                entry.keys = await fetch_keys(source)
                entry.fetched_at = now
            except (outside.FetchFailed, InvalidKeyResponse, ValueError) as error:
                self._on_fetch_error(source, entry, now, error)
            return entry.keys

    def _on_fetch_error(self, source: RemoteKeys, entry: _Entry, now: float, error: Exception) -> None:
        """Logs a failed fetch. Raises KeysUnreachable if the cached keys are withdrawn or too old."""
        log.warning("failed to fetch JWKS", url=source.url, error=str(error) or type(error).__name__)
        if isinstance(error, KeysWithdrawn) or now - entry.fetched_at >= STALE_S:
            entry.keys = ()
            entry.fetched_at = float("-inf")
            raise KeysUnreachable

    def _entry(self, source: RemoteKeys) -> _Entry:
        entry = self._entries.setdefault(source, _Entry())
        self._entries.move_to_end(source)
        while len(self._entries) > SOURCES_MAX:
            self._entries.popitem(last=False)
        return entry


async def fetch_keys(source: RemoteKeys) -> tuple[PublicKey, ...]:
    """Fetches a provider's JWKS, by OIDC discovery if `source` uses it, and returns the public keys.

    Raises FetchFailed, InvalidKeyResponse, ValueError.
    """
    roots = (
        pem.stored_certificates(source.ca_pem.encode(), "the CA certificate").decode()
        if source.ca_pem
        else ""
    )

    async def get(url: str) -> bytes:
        return await outside.get(str(URL(url)), roots_pem=roots)  # URL escapes what is not ASCII

    url = source.url
    if source.is_plaintext:
        url = str(await asyncio.to_thread(owned_url, URL(url)))  # a look-up of a user may hang
    if source.discovered:
        url = parse_jwks_uri(await get(url.rstrip("/") + DISCOVERY_PATH), url)
    return read_key_set(await get(url))
