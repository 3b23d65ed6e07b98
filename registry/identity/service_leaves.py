"""Issues leaf certificates with private keys for `/v1/agent/connect/ca/leaf/:service`.

Consul's API requires the key, so only here does a leaf's key exist outside its sidecar. Each service's leaf
is cached for half its lifetime, so clients see a change only at a renewal. Each leaf is recorded, and is
revoked when the last instance of its service is deregistered.
"""

import asyncio
from dataclasses import dataclass

from weft.kernel.clock import Clock

from ..catalog.state import State
from ..catalog.tables.holders import LEAF_HOLDERS, login_of, record_leaf_holder
from ..catalog.tables.leaves import LEAVES, service_leaf_key
from ..catalog.tables.roots import active_root
from ..replica.port import Log
from ..replica.writer import Writer
from .issuer import Issuer, Leaf

SERVICES_MAX = 1024  # cached leaves; an evicted leaf is reissued on demand


@dataclass(frozen=True, slots=True)
class CachedLeaf:
    """A service's leaf certificate and private key. `index` is its index for blocking queries."""

    service: str
    leaf: Leaf
    key_pem: bytes
    index: int
    renew_at: float  # Unix seconds


class ServiceLeaves:
    """Caches one leaf certificate per service. Raises the errors of `Issuer.issue_with_key`."""

    def __init__(self, log: Log, writer: Writer, issuer: Issuer, clock: Clock) -> None:
        self._log = log
        self._writer = writer
        self._issuer = issuer
        self._clock = clock
        self._cache: dict[str, CachedLeaf] = {}
        self._index = 0
        self._renewing = asyncio.Lock()

    async def current(self, service: str) -> CachedLeaf:
        """Returns the service's cached certificate. Renews it first if half of its lifetime has passed, the
        active root has changed, or it was revoked."""
        cached = self._cache.get(service)
        if cached is None or not self._is_valid(cached, self._log.view()):
            async with self._renewing:
                cached = self._cache.get(service)
                if cached is None or not self._is_valid(cached, self._log.view()):
                    cached = await self._renew(service)
        return cached

    async def record_holder(self, cached: CachedLeaf, accessor_id: str) -> None:
        """Records that the ACL token `accessor_id` receives the certificate's private key. Call this before
        handing out the key. Raises the errors of Log.propose."""
        state = self._log.view()
        serial = cached.leaf.issued.serial
        if accessor_id and (accessor_id, serial) not in state[LEAF_HOLDERS]:
            await self._writer.propose(
                lambda stamp: record_leaf_holder(
                    stamp, accessor_id, cached.service, serial, login_of(state, accessor_id)
                )
            )

    def _is_valid(self, cached: CachedLeaf, state: State) -> bool:
        root = active_root(state)
        recorded = (service_leaf_key(cached.service), cached.leaf.issued.serial) in state[LEAVES]
        signer = cached.leaf.signing_key_id, cached.leaf.external_chain_der
        same_root = root is not None and (root.signing_key_id, root.external_chain_der) == signer
        return recorded and same_root and self.renews_in_s(cached) > 0

    def renews_in_s(self, cached: CachedLeaf) -> float:
        now = self._clock.wall()
        return 0.0 if now < cached.leaf.issued.not_before.timestamp() else max(0.0, cached.renew_at - now)

    async def _renew(self, service: str) -> CachedLeaf:
        leaf, key_pem = await self._issuer.issue_with_key(service)
        state = self._log.view()
        self._index = max(self._index + 1, state.index)
        starts = leaf.issued.not_before.timestamp()
        ends = leaf.issued.not_after.timestamp()
        cached = CachedLeaf(service, leaf, key_pem, self._index, (starts + ends) / 2)
        self._cache.pop(service, None)
        if len(self._cache) >= SERVICES_MAX:
            del self._cache[next(iter(self._cache))]
        self._cache[service] = cached
        return cached
