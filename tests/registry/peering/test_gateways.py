"""The peering stream through mesh gateways, with real gateway engines in this process."""

import asyncio
import contextlib
import random
import socket
from dataclasses import replace

import grpc
import pytest

from registry.catalog.cross_table import peerings
from registry.catalog.servers import PEERING_META, server_rows
from registry.catalog.tables.peer_health import put_health
from registry.catalog.tables.peer_links import PEER_LINKS
from registry.mesh.compile import ProxyCompiler, Settings
from registry.peering.token import parse_token
from registry.rpc.permission import RULES
from sidecar.gateways import relay
from sidecar.gateways.mesh import MeshEngine
from sidecar.policy.compile import compile_snapshot
from sidecar.telemetry.stats import Telemetry
from tests.support.control_plane.peering import Cable, accept, export, imported, invite, join, shown
from tests.support.control_plane.registry import TIMEOUT_S, running_registry
from tests.support.data_plane.proxy_engines import EngineMesh
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.kernel.aio import Tasks

HOST = "127.0.0.1"


class Gateway:
    """A mesh gateway that follows the catalog of its cluster."""

    def __init__(self, client):
        self.client, self.tasks = client, Tasks()
        self.port, self.wan_port = free_port(), free_port()
        self.id, self.inside, self.outside = f"g{self.port}", f"{HOST}:{self.port}", f"{HOST}:{self.wan_port}"

    async def start(self):
        said = {
            "Kind": "mesh-gateway",
            "Name": "mesh-gateway",
            "ID": self.id,
            "Address": HOST,
            "Port": self.port,
        }
        wan = {"wan": {"Address": HOST, "Port": self.wan_port}}
        await self.client.put("/v1/agent/service/register", said | {"TaggedAddresses": wan})
        self.compiler, self.key, mesh = ProxyCompiler(Settings(False)), f"dc1/n1/{self.id}", EngineMesh()
        parts = {
            "tls": mesh.tls("web"),
            "telemetry": Telemetry(),
            "clock": mesh.clock,
            "rng": random.Random(1),
        }
        state = self.client.registry.log.view()
        self.engine = MeshEngine(snapshot=self._snapshot(state), **parts)
        await self.engine.start()
        self.tasks.spawn(self._follow(state), "follow")
        return self

    def _snapshot(self, state):
        return compile_snapshot(self.compiler.resources(state, self.key), state.index)

    async def _follow(self, state):
        log = self.client.registry.log
        while True:
            await log.wait(tuple(self.compiler.watch_keys(state, self.key)), state.index, 3600)
            self.engine.swap_snapshot(self._snapshot(state := log.view()))

    async def stop(self):
        await self.tasks.close()
        await self.engine.drain(60)

    @property
    def servers(self):
        return self.engine.status()["mesh_gateway"]["servers"]


@pytest.fixture
async def gateway(east):
    async with contextlib.AsyncExitStack() as stack:

        async def start(client):
            made = await Gateway(client).start()
            stack.push_async_callback(made.stop)
            return made

        yield start


async def through_gateways(client, is_on=True):
    await client.put("/v1/config", {"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": is_on}})
    await until(lambda: PEERING_META in server_rows(client.registry.log.view())[0].meta)


async def stream_goes(east, address):
    async def look():
        row = await east.get("/v1/peering/west")
        return row["State"] == "ACTIVE" and row["Link"]["Address"] == address

    await until(look, f"the stream goes to {address}", TIMEOUT_S)


async def opened(gateway, client):
    await through_gateways(client)
    made = await gateway(client)
    await until(lambda: made.servers)
    return made


async def test_peering_token_lists_gateways_and_stream_uses_gateways_of_both_clusters(
    east, west, gateway, monkeypatch
):
    monkeypatch.setattr("registry.peering.limits.STAGGER_S", 1)  # or the direct way may win on loopback
    ours, theirs = await opened(gateway, east), await opened(gateway, west)
    token = await invite(west)
    assert parse_token(token).addresses == (theirs.outside,)
    assert (await accept(east, token))[0] == 200
    await export(west, "east", "orders")
    await imported(east, "west", "orders")
    await stream_goes(east, f"{theirs.outside} through our gateway {ours.inside}")
    assert ours.engine.inside.counted.opened >= 2, "the exchange of the token passed it too"


async def test_peering_switches_between_direct_and_gateways_without_new_token(
    east, west, gateway, monkeypatch
):
    monkeypatch.setattr("registry.peering.limits.STAGGER_S", 1)
    async with Cable(west) as cable:
        await join(east, west, ServerExternalAddresses=[cable.address])
        written = []
        monkeypatch.setattr(peerings, "put_health", lambda *it: (written.append(it[1]), put_health(*it)))
        monkeypatch.setattr("registry.peering.limits.RECONNECT_S", 60)
        theirs = await opened(gateway, west)
        await stream_goes(east, theirs.outside)
        cable.plug(None)
        ours = await opened(gateway, east)
        await stream_goes(east, f"{theirs.outside} through our gateway {ours.inside}")
        await through_gateways(east, is_on=False)
        await stream_goes(east, theirs.outside)
        assert all(it.is_live and not it.error for it in written)
        cable.plug(west)
        await through_gateways(west, is_on=False)
        await stream_goes(east, cable.address)
        cable.plug(None)
        await through_gateways(west)
        await stream_goes(east, theirs.outside)


async def test_peering_stream_does_not_block_gateway_drain_and_reconnects(east, west, gateway):
    first = await opened(gateway, west)
    await join(east, west)
    second = await gateway(west)

    def learnt():
        return east.registry.log.view()[PEER_LINKS].get(("west",)).learnt_addresses

    await until(lambda: second.outside in learnt())
    await second.stop()
    await west.put(f"/v1/agent/service/deregister/{second.id}")
    await stream_goes(east, first.outside)
    await until(lambda: _gateways_are(east, 1), "east hears that one is left", TIMEOUT_S)
    await until(lambda: learnt()[0] == first.outside)
    await asyncio.wait_for(first.stop(), TIMEOUT_S)
    await second.start()
    await stream_goes(east, second.outside)


async def _gateways_are(east, count):
    return (await east.get("/v1/peering/west"))["Link"]["Gateways"] == count


@pytest.mark.invariant("exports")
async def test_gateway_exposes_only_peering_grpc_service(west, gateway):
    theirs = await opened(gateway, west)
    credentials = grpc.ssl_channel_credentials(west.registry.registry_ca_pem.encode())
    options = [("grpc.ssl_target_name_override", "server.dc1.weft")]
    served = set()
    async with grpc.aio.secure_channel(theirs.outside, credentials, options) as channel:
        for method in (*RULES, "/grpc.health.v1.Health/Check"):
            call = channel.stream_stream(method)(iter([b""]), timeout=TIMEOUT_S)
            with contextlib.suppress(grpc.aio.AioRpcError):
                await call.read()
            if await call.code() is not grpc.StatusCode.UNIMPLEMENTED:
                served.add(method.rpartition("/")[0])
    assert served == {"/weft.peering.v1.Peering"}


async def test_gateway_does_not_route_peering_stream_unless_enabled_in_mesh_config(east, west, gateway):
    theirs = await gateway(west)
    assert PEERING_META not in server_rows(west.registry.log.view())[0].meta and not theirs.servers
    status, said = await accept(east, await invite(west, ServerExternalAddresses=[theirs.outside]))
    assert status != 200 and "set PeerThroughMeshGateways there" in said


@pytest.mark.parametrize(
    ("silent", "cause"),
    [
        ("their server", "its gateway reaches no server"),
        ("their gateway", "our gateway gets no answer there"),
        ("our gateway", "our gateway does not answer"),
    ],
)
async def test_peering_error_identifies_unresponsive_gateway_or_server(
    east, west, gateway, monkeypatch, silent, cause
):
    monkeypatch.setattr("registry.peering.limits.CONNECT_TIMEOUT_S", 0.3 if silent == "our gateway" else 3)
    monkeypatch.setattr(relay, "SERVER_TIMEOUT_S", 0.1)
    monkeypatch.setattr(relay, "TUNNEL_TIMEOUT_S", 0.1 if silent == "their gateway" else 60)
    ours, theirs = await opened(gateway, east), await opened(gateway, west)
    token, servers = await invite(west), west.registry._peering_port
    stop, port = {
        "their server": (servers.close, int(servers.meta[PEERING_META])),
        "their gateway": (theirs.stop, theirs.wan_port),
        "our gateway": (ours.stop, ours.port),
    }[silent]
    await stop()
    await servers.close()  # or the direct way would serve
    with socket.create_server((HOST, port)):
        status, said = await accept(east, token)
    assert status != 200 and f"through our gateway {ours.inside} ({cause}" in said


async def test_peering_warns_and_dials_directly_when_mesh_gateway_is_missing(east, west):
    await through_gateways(west)
    await join(east, west)
    (warning,) = (await shown(west, "east", "ACTIVE"))["Link"]["Warnings"]
    assert "this cluster has no mesh gateway" in warning


async def test_server_picks_other_peering_port_when_configured_one_is_in_use(west):
    async with running_registry() as other:
        taken = int(other.registry.grpc.rpartition(":")[2])
        port = west.registry._peering_port
        port._settings = replace(port._settings, peering_port=taken)
        await through_gateways(west)
        assert port.meta[PEERING_META] != str(taken)
