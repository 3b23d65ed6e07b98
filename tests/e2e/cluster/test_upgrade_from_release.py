"""An upgrade as operators do it: from the previous release to this one, process by process, under load.

`web` calls `orders` in its own cluster, and `stock` in a peer, through a mesh gateway of each cluster.
An ingress gateway calls `orders` too. The token of `services.token` has registered the services, at an agent
and at the peer's server. In the end, their machines take them over, and that token is deleted.
"""

from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from operator import call
from pathlib import Path

import pytest

from registry.catalog.tables.cluster_version import COMMAND_VERSION
from registry.processes.join_files import ANY_SERVICE_RULES
from tests.e2e.cluster.upgrading import (
    Gateway,
    Sidecar,
    assert_replicas_are_equal,
    restart_as,
    three_servers,
    upgrade,
    versions_of_servers,
)
from tests.e2e.cluster.varied_writes import Writer, writing
from tests.e2e.load import Load, calling
from tests.support.forking import WEFT
from tests.support.processes import Processes, free_port
from tests.support.real_processes.agents import Agent, joining_agent, when_known
from tests.support.real_processes.dev_mesh import HOST, in_thread
from tests.support.real_processes.released import released_source, released_weft
from tests.support.real_processes.sample_cluster_data import may_read, store
from tests.support.real_processes.servers import LoopbackServers, Server, running_servers
from tests.support.waiting import eventually
from weft import __version__
from weft.protocol.server_tokens import ANY_SERVICE, MADE_BY_INIT

CALLS_IN_A_ROW = 10


@dataclass
class MeshToUpgrade:
    previous: tuple[str, ...]
    cluster: LoopbackServers
    peer: LoopbackServers
    agent: Agent
    sidecars: list[Sidecar]
    ingress: Gateway
    mesh_gateways: list[Gateway]
    ways: dict[int, str]  # who answers at each local port
    services_tokens: tuple[dict, dict]  # of the cluster and of its peer


def create_services_token(server: Server) -> dict:
    """As `--init` did up to 0.5.0."""
    made = {"Description": MADE_BY_INIT}
    server.ok("PUT", "/v1/acl/policy", {"Name": ANY_SERVICE, "Rules": ANY_SERVICE_RULES, **made})
    return server.ok("PUT", "/v1/acl/token", {"Policies": [{"Name": ANY_SERVICE}], **made})


def peer_with(east: Server, west: Server) -> None:
    token = west.ok("POST", "/v1/peering/token", {"PeerName": "east"})["PeeringToken"]
    east.ok("POST", "/v1/peering/establish", {"PeerName": "west", "PeeringToken": token})
    exports = [{"Name": "stock", "Consumers": [{"Peer": "east"}]}]
    west.ok("PUT", "/v1/config", {"Kind": "exported-services", "Services": exports})
    sources = [{"Name": "web", "Peer": "east", "Action": "allow"}]
    west.ok("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "stock", "Sources": sources})


def configure(east: Server, west: Server, ingress_port: int) -> None:
    defaults = {"Kind": "proxy-defaults", "Config": {"protocol": "grpc"}, "MeshGateway": {"Mode": "local"}}
    for server in (east, west):
        server.ok("PUT", "/v1/config", defaults)
    sources = [{"Name": name, "Action": "allow"} for name in ("web", "ingress-gateway")]
    east.ok("PUT", "/v1/config", {"Kind": "service-intentions", "Name": "orders", "Sources": sources})
    listener = {"Port": ingress_port, "Protocol": "grpc", "Services": [{"Name": "orders", "Hosts": [HOST]}]}
    east.ok(
        "PUT", "/v1/config", {"Kind": "ingress-gateway", "Name": "ingress-gateway", "Listeners": [listener]}
    )
    peer_with(east, west)


@pytest.fixture(params=["raft", pytest.param("etcd", marks=[pytest.mark.peer("etcd"), pytest.mark.long])])
def mesh(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[MeshToUpgrade]:
    """All of it runs the previous release."""
    previous = released_weft(tmp_path)
    peer_folder = tmp_path / "west"
    peer_folder.mkdir()
    to_orders, to_stock, to_ingress = (free_port() for _ in range(3))
    with ExitStack() as stack:
        peer = stack.enter_context(running_servers(peer_folder, 1, previous))
        cluster = stack.enter_context(three_servers(tmp_path, request.param, previous))
        (west,) = peer.servers
        agent = joining_agent(cluster, "vm-1", f"--http-port={free_port()}")
        agent.weft = previous
        agent.start()
        stack.callback(lambda: agent.running and agent.kill())
        when_known(cluster, agent.name)
        configure(cluster.leader(), west, to_ingress)
        at_east = stack.enter_context(Processes(tmp_path))
        at_west = stack.enter_context(Processes(peer_folder))
        orders = Sidecar(at_east, tmp_path, "orders", free_port())
        web = Sidecar(at_east, tmp_path, "web", free_port(), {"orders": to_orders, "stock@west": to_stock})
        stock = Sidecar(at_west, peer_folder, "stock", free_port())
        tokens = [create_services_token(server) for server in (cluster.leader(), west)]
        ours, theirs = tokens
        for sidecar, registry, token in ((orders, agent, ours), (web, agent, ours), (stock, west, theirs)):
            sidecar.start_application()
            sidecar.register(registry, token["SecretID"])
        sidecars = [orders, web, stock]
        ingress = Gateway(at_east, tmp_path, "ingress", agent)
        stack.callback(ingress.kill)
        mesh_gateways = [
            Gateway(at_east, tmp_path, "mesh", agent),
            Gateway(at_west, peer_folder, "mesh", west),
        ]
        starts = [partial(sidecar.start, previous) for sidecar in sidecars]
        starts += [partial(gateway.start, released_source(tmp_path)) for gateway in (ingress, *mesh_gateways)]
        with ThreadPoolExecutor() as pool:
            list(pool.map(call, starts))
        ways = {to_orders: "orders", to_ingress: "orders", to_stock: "stock"}
        yield MeshToUpgrade(previous, cluster, peer, agent, sidecars, ingress, mesh_gateways, ways, tokens)


@asynccontextmanager
async def without_a_failed_call(ways: dict[int, str]) -> AsyncIterator[None]:
    """Counts from the moment at which each way works."""
    async with AsyncExitStack() as stack:
        loads: dict[int, Load] = {}
        for port, service in ways.items():
            loads[port] = await stack.enter_async_context(calling(f"{HOST}:{port}", callers=1, pause_s=0.02))
            await loads[port].served_by({service}, CALLS_IN_A_ROW, within_s=60)
            loads[port].outcomes.clear()
        yield
        for port, service in ways.items():
            await loads[port].served_by({service}, CALLS_IN_A_ROW)
    assert [outcome for load in loads.values() for outcome in load.failed] == []


def restart_server(cluster: LoopbackServers, server: Server, weft: tuple[str, ...]) -> None:
    restart_as(server, weft)
    cluster.when_ready()


def let_version_lead(cluster: LoopbackServers, weft: tuple[str, ...]) -> None:
    """Two of the three servers must run `weft`. A log in etcd has no command that moves the lead."""

    def leads() -> bool:
        leader = cluster.leader()
        if leader.weft != weft:
            restart_server(cluster, leader, leader.weft)
        return cluster.leader().weft == weft

    eventually(leads, "that version leads")


async def check_replicas(cluster: LoopbackServers, writer: Writer) -> None:
    await writer.wrote_each_kind()
    async with writer.turn:
        await in_thread(assert_replicas_are_equal, cluster)


async def upgrade_servers_with_a_rollback(mesh: MeshToUpgrade, writer: Writer) -> None:
    cluster = mesh.cluster
    first, second = await in_thread(cluster.followers)
    (last,) = (server for server in cluster.servers if server not in (first, second))
    await in_thread(restart_server, cluster, first, WEFT)
    await in_thread(let_version_lead, cluster, mesh.previous)
    await check_replicas(cluster, writer)

    await in_thread(restart_server, cluster, second, WEFT)
    await in_thread(let_version_lead, cluster, WEFT)
    await check_replicas(cluster, writer)

    rolled_back = first if await in_thread(cluster.leader) is first else second
    await in_thread(restart_server, cluster, rolled_back, mesh.previous)
    await check_replicas(cluster, writer)

    for server in (rolled_back, last):
        await in_thread(restart_server, cluster, server, WEFT)
    await in_thread(eventually, lambda: versions_of_servers(last) == [COMMAND_VERSION] * 3, "all are new")
    await check_replicas(cluster, writer)


def upgrade_peer_and_proxies(mesh: MeshToUpgrade) -> None:
    restart_server(mesh.peer, mesh.peer.servers[0], WEFT)
    for sidecar in mesh.sidecars:
        sidecar.replace()
    mesh.ingress.reload()
    eventually(lambda: is_peered(mesh), "the peering is active again")  # it tells of a mesh gateway's drain
    for gateway in mesh.mesh_gateways:
        gateway.replace()


def is_peered(mesh: MeshToUpgrade) -> bool:
    ends = (mesh.cluster, "west"), (mesh.peer, "east")
    return all(side.leader().ok("GET", f"/v1/peering/{peer}")["State"] == "ACTIVE" for side, peer in ends)


def are_proxies_upgraded(mesh: MeshToUpgrade) -> bool:
    rows = [
        row
        for side in (mesh.cluster, mesh.peer)
        for row in side.leader().ok("GET", "/v1/mesh/proxies")["Proxies"]
    ]
    return [(row["Version"], row["State"]) for row in rows] == [(__version__, "synced")] * 6


def move_from_services_token(mesh: MeshToUpgrade) -> None:
    east = mesh.cluster.leader()
    west = mesh.peer.leader()
    machines = (east, mesh.agent.name, ["orders", "web"]), (west, west.name, ["stock"])
    for (server, node, services), token in zip(machines, mesh.services_tokens, strict=True):
        server.ok("PUT", f"/v1/operator/machine/{node}", {"Add": services})
        server.ok("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        assert all(server.ok("GET", f"/v1/health/connect/{name}?passing") for name in services)


@pytest.mark.invariant("versions")
async def test_rolling_upgrade_from_previous_release_fails_no_call_and_loses_no_write(mesh) -> None:
    server = mesh.cluster.servers[0]
    secrets = await in_thread(store, server)
    await in_thread(server.ok, "PUT", "/v1/connect/ca/configuration?rotate", {})
    async with without_a_failed_call(mesh.ways), writing(mesh.agent) as writer:
        await upgrade_servers_with_a_rollback(mesh, writer)
        await writer.move_to(server)
        await in_thread(upgrade, mesh.agent)
        await writer.move_to(mesh.agent)
        await in_thread(upgrade_peer_and_proxies, mesh)
        await in_thread(eventually, partial(are_proxies_upgraded, mesh), "all proxies run this version")
        await in_thread(move_from_services_token, mesh)
    assert await in_thread(are_proxies_upgraded, mesh)
    assert writer.failed == []
    await in_thread(assert_replicas_are_equal, mesh.cluster)
    for server in mesh.cluster.servers:
        assert await in_thread(writer.lost_at, server) == []
        assert await in_thread(may_read, server, secrets["token"])
