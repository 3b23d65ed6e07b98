"""A registry in this process, on free ports, with its HTTP and gRPC clients."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp
import grpc

from registry.audit.settings import AuditSettings
from registry.backup.snapshot_saver import Schedule
from registry.dns.settings import DnsSettings
from registry.limits.settings import LimitSettings
from registry.liveness.limits import DEFAULT_TIMEOUTS, AgentTimeouts
from registry.local_services.definitions import NO_DEFINITIONS, DefinitionPaths
from registry.local_services.scripts import ScriptPolicy
from registry.processes.agent import AgentProcess
from registry.processes.server import Registry
from registry.processes.settings import AclSettings, ServerSettings
from registry.ui.settings import DEFAULT_UI, UiSettings
from tests.support.control_plane.local_agent import joined_agent
from weft.identity.credential import Credential
from weft.pb.mesh.v1 import mesh_pb2_grpc
from weft.pb.registration.v1 import registration_pb2_grpc

TIMEOUT_S = 20.0
THROUGH_AGENT = False  # set by the fixture `door` (tests/support/plugins/via_agent.py)
SERVER_BEHIND = "server"  # the node of a server that has an agent before it


@dataclass(frozen=True)
class BehindAgent:
    """A registry whose HTTP address is that of an agent."""

    server: Registry
    front: AgentProcess

    @property
    def http(self) -> str:
        return self.front.http

    def __getattr__(self, name: str) -> Any:
        return getattr(self.server, name)


@dataclass(frozen=True)
class Client:
    """Calls a registry as a client would."""

    registry: Registry
    http: aiohttp.ClientSession

    def url(self, path: str) -> str:
        return f"http://{self.registry.http}{path}"

    async def call(
        self, method: str, path: str, body: object = None, **headers: str
    ) -> tuple[int, dict[str, str], bytes]:
        named = {key.replace("_", "-"): value for key, value in headers.items()}
        data = {"data": body} if isinstance(body, bytes) else {"json": body} if body is not None else {}
        async with self.http.request(method, self.url(path), headers=named, **data) as answer:
            found = answer.status, dict(answer.headers), await answer.read()
        if method != "GET" and isinstance(self.registry, BehindAgent):
            await self.registry.front._sync.flush()  # the test may look at the server's state next
        return found

    async def get(self, path: str) -> Any:
        """The JSON of a read that must answer 200."""
        async with self.http.get(self.url(path)) as answer:
            assert answer.status == 200, f"{path}: {answer.status} {await answer.text()}"
            return await answer.json()

    async def index(self, path: str) -> int:
        _, headers, _ = await self.call("GET", path)
        return int(headers["X-Consul-Index"])

    async def put(self, path: str, body: object = None) -> bytes:
        status, _, answer = await self.call("PUT", path, body)
        assert status == 200, f"{path}: {status} {answer.decode()}"
        return answer

    async def register(self, definition: Mapping[str, object]) -> None:
        await self.put("/v1/agent/service/register", definition)

    async def credential(self, definition: Mapping[str, object]) -> Credential:
        answer = await self.put("/v1/agent/service/register?credential", definition)
        return Credential.from_json(answer)

    def channel(self) -> grpc.aio.Channel:
        pem = self.registry.registry_ca_pem.encode()
        return grpc.aio.secure_channel(self.registry.grpc, grpc.ssl_channel_credentials(pem))


def mesh(channel: grpc.aio.Channel) -> Any:
    """The asynchronous stub; the generated types know the synchronous one only."""
    return mesh_pb2_grpc.MeshStub(channel)


def registration(channel: grpc.aio.Channel) -> Any:
    return registration_pb2_grpc.RegistrationStub(channel)


@asynccontextmanager
async def running_registry(
    *,
    data_dir: Path | None = None,
    default_allow: bool = True,
    leaf_ttl: timedelta | None = timedelta(hours=72),
    node_name: str = "n1",
    acl: AclSettings | None = None,
    dns: DnsSettings | None = None,
    scripts: ScriptPolicy = ScriptPolicy.OFF,
    audit: AuditSettings | None = None,
    agent_timeouts: AgentTimeouts = DEFAULT_TIMEOUTS,
    agent_port: int = 0,
    xds_port: int | None = -1,
    limits: LimitSettings | None = None,
    definitions: DefinitionPaths = NO_DEFINITIONS,
    snapshots: Schedule | None = None,
    ui: UiSettings = DEFAULT_UI,
) -> AsyncIterator[Client]:
    """Starts a registry and ends it. With THROUGH_AGENT, the client calls an agent, which is `node_name`."""
    given = (data_dir, 0, 0, "dc1", SERVER_BEHIND if THROUGH_AGENT else node_name, leaf_ttl, default_allow)
    options = {
        "scripts": scripts,
        "audit": audit,
        "agent_timeouts": agent_timeouts,
        "agent_port": agent_port,
        "xds_port": xds_port,
        "limits": limits or LimitSettings(),
        "definitions": NO_DEFINITIONS if THROUGH_AGENT else definitions,
        "snapshots": snapshots,
        "ui": ui,
    }
    settings = ServerSettings(*given, acl=acl, dns=dns, **options)  # type: ignore[arg-type]  # as named above
    async with AsyncExitStack() as stack:
        registry: Any = await Registry.start(settings)
        stack.push_async_callback(registry.close)
        if THROUGH_AGENT:
            folder = data_dir.with_name(f"{data_dir.name}-agent") if data_dir else None
            folder = folder or Path(stack.enter_context(TemporaryDirectory()))
            agent = joined_agent(registry, folder, node_name, scripts=scripts, definitions=definitions)
            registry = BehindAgent(registry, await stack.enter_async_context(agent))
            await (
                registry.front._sync.wait_synced()
            )  # the agent's first write would move the index under a test
        timeout = aiohttp.ClientTimeout(TIMEOUT_S)
        yield Client(registry, await stack.enter_async_context(aiohttp.ClientSession(timeout=timeout)))


def service(name: str, *upstreams: str, **more: Any) -> dict[str, Any]:
    proxy = {
        "Upstreams": [{"DestinationName": it, "LocalBindPort": 9000 + at} for at, it in enumerate(upstreams)]
    }
    return {"Name": name, "Port": 80, "Connect": {"SidecarService": {"Checks": [], "Proxy": proxy}}, **more}
