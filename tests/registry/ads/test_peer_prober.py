"""The agent probes the paths of an Envoy to peers."""

import asyncio
import contextlib
import socket

import pytest

from registry.ads import peer_prober
from registry.ads.peer_prober import Path, PeerProber, paths_to_probe
from registry.xds.compile import compile_xds
from sidecar.proxy.client_hello import server_name
from tests.registry.mesh.cluster_catalogs import WEST
from tests.support.control_plane.proxy_world import compiled
from tests.support.control_plane.xds_resources import cluster_of, endpoints_of, sites
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.kernel.aio import Tasks
from weft.protocol.data_planes import Plane

HOST = "127.0.0.1"


def test_peer_probes_target_healthy_gateways_or_fall_back_to_instances():
    east, west = sites()
    assert {it.host for it in paths_to_probe(compiled(east.world))["west"]} == {"10.1.0.1", "10.1.0.2"}
    for number, status in enumerate(("passing", "passing", "critical")):
        west.gateway(f"10.2.0.{number}", status, name=f"gateway-{number}")
    east.sync(west)
    view = compiled(east.world)
    assert [(it.host, it.port) for it in paths_to_probe(view)["west"]] == [
        ("10.2.0.0", 8444),
        ("10.2.0.1", 8444),
    ]
    assert paths_to_probe(view)["west"][0].sni in {
        it.sni for it in view[f"endpoints/{WEST}"].endpoints.endpoints
    }


def test_critical_mesh_gateway_is_probed_when_it_is_the_only_one():
    east, west = sites()
    west.gateway("10.2.0.1", "critical")
    east.sync(west)
    assert [it.host for it in paths_to_probe(compiled(east.world))["west"]] == ["10.2.0.1"]


@pytest.mark.parametrize("host", [HOST, "localhost"])
async def test_refused_probe_counts_as_failure_only_if_no_peer_address_responds(host):
    names = []

    async def answer(reader, writer):
        with contextlib.closing(writer):
            names.append(server_name(await reader.read(65536)))
            writer.write(b"\x16")

    with socket.create_server((HOST, 0)) as silent:
        port = silent.getsockname()[1]
        assert await peer_prober._find_broken_path([Path(host, port, "a.weft", 0.2)]) == f"{HOST}:{port}"
    async with await asyncio.start_server(answer, HOST, 0) as server:
        ports = server.sockets[0].getsockname()[1], free_port()
        assert not await peer_prober._find_broken_path([Path(host, it, "a.weft", 30) for it in ports])
    assert await peer_prober._find_broken_path([Path(host, ports[1], "a.weft", 30)])
    assert names == ["a.weft"]


@pytest.mark.parametrize("gateways", [(), ("10.2.0.1",)])
async def test_envoy_health_checks_of_peer_are_enabled_only_while_probe_times_out(monkeypatch, gateways):
    view, changes, is_silent = compiled(sites(*gateways)[0].world), [], True

    async def probe(_path):
        return peer_prober.Result.SILENT if is_silent else peer_prober.Result.ANSWERED

    def envoy():
        return compile_xds(watch.mark_stale(view).values(), Plane.ENVOY, now_unix_ms=0)

    monkeypatch.setattr(peer_prober, "_probe", probe)
    watch, tasks = PeerProber(lambda: changes.append(True)), Tasks()
    before = envoy()
    tasks.spawn(watch.run(lambda: view), "lookout")
    await until(lambda: changes, "the path is doubted")
    assert cluster_of(envoy(), WEST).health_checks
    assert {it.hostname for _, it in endpoints_of(envoy(), WEST)} == {
        it.hostname for _, it in endpoints_of(before, WEST)
    }
    is_silent = False
    await until(lambda: len(changes) == 2, "the path is trusted again")
    await tasks.close()
    assert envoy() == before


async def test_envoy_health_checks_new_gateway_hostname_before_use(monkeypatch):
    view, changes = compiled(sites("west.invalid")[0].world), []
    monkeypatch.setattr(peer_prober, "_find_broken_path", lambda _: asyncio.sleep(0, ""))
    watch, tasks = PeerProber(lambda: changes.append(True)), Tasks()
    assert watch.mark_stale(view)[f"endpoints/{WEST}"].endpoints.is_stale
    tasks.spawn(watch.run(lambda: view), "lookout")
    await until(lambda: changes, "the name is probed")
    await tasks.close()
    assert watch.mark_stale(view) == view and len(changes) == 1


async def test_one_dead_replica_behind_load_balancer_does_not_fail_probe(monkeypatch):
    results = iter((peer_prober.Result.REFUSED, peer_prober.Result.ANSWERED))
    monkeypatch.setattr(peer_prober, "_probe", lambda _: asyncio.sleep(0, next(results)))
    assert not await peer_prober._find_broken_path([Path(HOST, 1, "a.weft", 1)])
