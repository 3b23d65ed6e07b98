"""Gets credentials for local instances from a server, after the instance has reached the catalog."""

import asyncio
from collections.abc import Callable

from weft.identity.credential import Credential

from ...catalog.render import render_service
from ...catalog.tables.services import SERVICES, split_instance_key
from ...errors import Conflict, NoServers, NotFound
from ...replica.port import Log
from .anti_entropy import AntiEntropy
from .errors import ServerRefused

SYNC_TIMEOUT_S = 10.0


class RemoteMinter:
    """`refusal` returns the error text for an agent that may not write its node."""

    def __init__(
        self,
        local: Log,
        sync: AntiEntropy,
        refusal: Callable[[], str] = str,
    ) -> None:
        self._local = local
        self._refusal = refusal
        self._sync = sync

    async def mint(self, instance_key: str, accessor_id: str = "") -> Credential:
        """Gets a new credential. Raises NotFound (instance gone), NoServers, OutcomeUnknown, ServerRefused.
        Raises Conflict on a cloned machine, where a new credential would revoke the original machine's."""
        return Credential.from_json(await self._request(instance_key))

    async def hand_over(self, instance_key: str, digest: bytes, accessor_id: str = "") -> None:
        """Ties the credential with this digest to the instance's token. Raises what `mint` raises."""
        await self._request(instance_key, digest)

    async def _request(self, instance_key: str, held: bytes = b"") -> bytes:
        self._sync.request_full_sync()  # force a full sync, in case a restore dropped the instance
        try:
            async with asyncio.timeout(SYNC_TIMEOUT_S):
                await self._sync.wait_synced()
        except TimeoutError:
            raise NoServers("No known Consul servers") from None
        if self._sync.is_duplicate_node:
            raise Conflict(self._refusal())
        _, _, service_id = split_instance_key(instance_key)
        service = self._local.view()[SERVICES].get((self._sync.node.name, service_id))
        if service is None:
            raise NotFound(f"service {service_id} is no longer registered on this node: register it again")
        response = await self._sync.request_credential(render_service(service), held)
        if held and response.status == 404:
            raise NotFound(f"service {service_id} does not have this credential")
        if response.status != 200:
            raise ServerRefused(
                f"failed to get a credential for {service_id}", response.status, response.body
            )
        return response.body
