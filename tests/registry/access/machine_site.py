"""A server and a machine, with the steps that the tests of machines and agents take there."""

import time
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from registry.catalog.cross_table.acl import delete_acl
from registry.catalog.tables.checks import CHECKS
from registry.catalog.tables.services import SERVICES
from registry.identity.credentials import authenticate
from registry.identity.errors import Unauthenticated
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded
from tests.support.control_plane.local_agent import joined_agent
from weft.identity.credential import Credential
from weft.kernel.files import read_token
from weft.protocol.machines import local_secret

REGISTER = "/v1/agent/service/register"
WEB = {"Name": "web", "Port": 80, "Check": {"TTL": "1h"}, "Connect": {"SidecarService": {}}}


@dataclass
class Site:
    """A server, and the machine under test, which is that server or an agent."""

    server: Guarded
    machine: Guarded
    node: str
    folder: Path
    agents: AsyncExitStack

    @property
    def state(self):
        return self.server.client.registry.log.view()

    async def start_agent(self, node="vm1", **settings):
        await self.agents.aclose()
        joining = joined_agent(self.server.client.registry, self.folder / "agent", node, **settings)
        self.machine = Guarded(
            replace(self.server.client, registry=await self.agents.enter_async_context(joining))
        )
        self.node = node

    async def sync(self):
        if self.machine is not self.server:
            self.machine.client.registry._sync.request_full_sync()
            await self.machine.client.registry._sync.wait_synced()

    async def change(self, **lists):
        return await self.server.told("PUT", f"/v1/operator/machine/{self.node}", lists)

    async def secret(self, entry):
        file = Path((await self.machine.told("GET", "/v1/agent/machine", token=""))["KeyFile"])
        key = read_token(file)
        own = await self.machine.told("GET", "/v1/acl/token/self", token=local_secret(key, "*"))
        return local_secret(key, entry, own["Runs"].get("Generations", {}).get(entry, 0))

    async def runs(self, secret, service="web"):
        await self.forget_tokens()
        return (await self.machine.call("PUT", f"{REGISTER}?credential", {"Name": service}, secret))[0] == 200

    async def snapshot(self):
        return (await self.server.client.call("GET", "/v1/snapshot", X_Consul_Token=MANAGEMENT))[2]

    async def person(self):
        return await self.server.told("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})

    async def deploy(self, token, **headers):
        request = ("PUT", f"{REGISTER}?credential", WEB)
        status, _, body = await self.machine.client.call(*request, X_Consul_Token=token, **headers)
        assert status == 200, body
        return Credential.from_json(body)

    async def end(self, token):
        """As a logout or an expiry does."""
        writer = self.server.client.registry._writer
        await writer.propose(lambda stamp: delete_acl(stamp, token=token["AccessorID"]))
        await self.forget_tokens()

    async def delete(self, token, query=""):
        await self.server.told("DELETE", f"/v1/acl/token/{token['AccessorID']}{query}")
        await self.forget_tokens()

    async def forget_tokens(self):
        if self.machine is not self.server:
            self.machine.client.registry._callers._cache.clear()

    async def reports(self, token, verb="pass"):
        """Whether a report of health with this token reaches the catalog."""
        await self.machine.call("PUT", f"/v1/agent/check/{verb}/service:web?note={time.time()}", token=token)
        await self.sync()
        check = self.state[CHECKS].get((self.node, "service:web"))
        return bool(check) and check.status == {"pass": "passing", "warn": "warning"}[verb]

    def accepts(self, credential):
        with suppress(Unauthenticated):
            return bool(authenticate(self.state, credential.metadata()[1]))
        return False

    def instances(self):
        return {row.id for row in self.state[SERVICES].prefix((self.node,))} - {"consul"}
