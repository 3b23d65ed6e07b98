"""Issues leaves with private keys for `/v1/agent/connect/ca/leaf/:service`.

Consul's API requires the key, so this is the one exception to "the key never leaves the sidecar". Each
service's leaf is cached for half its lifetime, so clients see a change only at a renewal. Each leaf is
recorded, and is revoked when the last instance of its service is deregistered.
"""

import asyncio
from dataclasses import dataclass

from weft.kernel.clock import Clock

from ..catalog.feature_level import all_servers_know
from ..catalog.state import State
from ..catalog.tables.credentials import HOLDERS_LEVEL
from ..catalog.tables.holders import LEAF_HOLDERS, record_leaf_holder
from ..catalog.tables.leaves import LEAVES, service_leaf_key
from ..catalog.tables.roots import active_root
from ..replica.port import Log
from ..replica.writer import Writer
from .issuer import Issuer, Leaf

SERVICES_MAX = 1024  # cached leaves; an evicted leaf is reissued on demand


@dataclass(frozen=True, slots=True)
class CachedLeaf:
    """`index` is the leaf's index for blocking queries."""

    service: str
    leaf: Leaf
    key_pem: bytes
    index: int
    renew_at: float  # Unix seconds


class ServiceLeaves:
    """Raises the errors of `Issuer.issue_with_key`."""

    def __init__(self, log: Log, writer: Writer, issuer: Issuer, clock: Clock) -> None:
        self._log = log
        self._writer = writer
        self._issuer = issuer
        self._clock = clock
        self._held: dict[str, CachedLeaf] = {}
        self._index = 0
        self._renewing = asyncio.Lock()

    async def current(self, service: str) -> CachedLeaf:
        """Returns the cached leaf. Renews it at half its lifetime, under a new root, or after a
        revocation."""
        held = self._held.get(service)
        if held is None or not self._in_force(held, self._log.view()):
            async with self._renewing:
                held = self._held.get(service)
                if held is None or not self._in_force(held, self._log.view()):
                    held = await self._renew(service)
        return held

    async def record_holder(self, held: CachedLeaf, accessor_id: str) -> None:
        """Call it before a token gets the key. Raises what propose raises."""
        state, serial = self._log.view(), held.leaf.issued.serial
        is_new = accessor_id and (accessor_id, serial) not in state[LEAF_HOLDERS]
        if is_new and all_servers_know(state, HOLDERS_LEVEL):
            await self._writer.propose(
                lambda stamp: record_leaf_holder(stamp, accessor_id, held.service, serial)
            )

    def _in_force(self, held: CachedLeaf, state: State) -> bool:
        root = active_root(state)
        recorded = (service_leaf_key(held.service), held.leaf.issued.serial) in state[LEAVES]
        same_root = root is not None and root.signing_key_id == held.leaf.signing_key_id
        return recorded and same_root and self.renews_in_s(held) > 0

    def renews_in_s(self, held: CachedLeaf) -> float:
        now = self._clock.wall()
        return 0.0 if now < held.leaf.issued.not_before.timestamp() else max(0.0, held.renew_at - now)

    async def _renew(self, service: str) -> CachedLeaf:
        leaf, key_pem = await self._issuer.issue_with_key(service)
        state = self._log.view()
        self._index = max(self._index + 1, state.index)
        starts, ends = leaf.issued.not_before.timestamp(), leaf.issued.not_after.timestamp()
        held = CachedLeaf(service, leaf, key_pem, self._index, (starts + ends) / 2)
        self._held.pop(service, None)
        if len(self._held) >= SERVICES_MAX:
            del self._held[next(iter(self._held))]
        self._held[service] = held
        return held
