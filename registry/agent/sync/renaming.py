"""Stores the node's name. A renamed agent first removes its old node from the catalog."""

import asyncio
from urllib.parse import quote

import structlog

from weft.answers.catalog import NodeServices
from weft.kernel.blocking import on_disk
from weft.kernel.errors import WeftError

from ...catalog.tables.nodes import Node
from .anti_entropy import AntiEntropy
from .data_dir import AgentDataDir
from .errors import ServerRefused
from .server_client import ServerClient
from .tokens import TokenStore

log = structlog.get_logger(__name__)

RETRY_S = 60.0  # the wait after an outage, or a refusal to remove the old node


async def apply_node_name(
    home: AgentDataDir, node: Node, sync: AntiEntropy, servers: ServerClient, tokens: TokenStore
) -> None:
    """Removes a renamed agent's old node from the catalog, and then saves the new name in `home`. Retries
    until that succeeds. If the process ends first, the next start continues."""
    if (old := await on_disk(home.path, home.node_name)) == node.name:
        return None
    is_renamed = bool(old)
    if is_renamed:
        await sync.wait_synced()  # register the new node first, so that its services never vanish
    while True:
        try:
            if is_renamed:
                await _deregister_old_node(old, node, servers, tokens.agent_token)
            return home.save_node_name(node.name)
        except WeftError as error:
            log.warning("node rename failed; retrying", node=node.name, old_name=old, error=str(error))
        await asyncio.sleep(RETRY_S)


async def _deregister_old_node(old: str, node: Node, servers: ServerClient, token: str) -> None:
    """Deregisters `old` unless another machine has it. Raises ServerRefused, NoServers, OutcomeUnknown."""
    response = await servers.request("GET", f"/v1/catalog/node/{quote(old, safe='')}", token)
    if response.status == 200:
        listing: NodeServices | None = response.json()
        if listing is None or listing["Node"]["ID"] != node.id:
            return
        response = await servers.request("PUT", "/v1/catalog/deregister", token, {"Node": old})
    if response.status != 200:
        raise ServerRefused(f"failed to remove node {old}", response.status, response.body)
