"""A rolling upgrade: servers become one version newer, one after the other, while clients write."""

import asyncio
from pathlib import Path

import pytest

from tests.e2e.cluster.server_process import NEXT_VERSION
from tests.e2e.cluster.writers import stored, writing
from tests.support.real_processes.servers import LoopbackServers, Server, running_servers
from tests.support.waiting import eventually

AUTOPILOT = "/v1/operator/autopilot/configuration"


def new_command(server: Server) -> tuple[int, str]:
    """What the next version proposes with a command that this one does not know."""
    status, _, body = server.call("PUT", AUTOPILOT, {"MinQuorum": 3})
    return status, body.decode()


def upgrade(server: Server) -> None:
    server.stop()
    server.weft = NEXT_VERSION
    server.start()
    server.until_consistent()


def led_by(cluster: LoopbackServers, server: Server) -> None:
    servers = server.ok("GET", "/v1/operator/raft/configuration")["Servers"]
    [server_id] = [row["ID"] for row in servers if row["Address"] == server.address]

    def leads() -> bool:
        if cluster.leader() is server:
            return True
        server.call("PUT", f"/v1/operator/raft/transfer-leader?id={server_id}")
        return False

    eventually(leads, f"{server.name} leads")


@pytest.mark.invariant("versions")
async def test_rolling_upgrade_halts_no_server_and_loses_no_write(tmp_path: Path) -> None:
    with running_servers(tmp_path, 3) as cluster:
        first, second, third = cluster.servers
        async with writing([third]) as writers:
            await asyncio.to_thread(upgrade, first)
            await asyncio.to_thread(_nobody_takes_it, cluster, first)
            await asyncio.to_thread(upgrade, second)
            await asyncio.to_thread(led_by, cluster, first)
            assert (await asyncio.to_thread(new_command, first))[0] == 400
        assert all(server.is_alive for server in cluster.servers)
        assert writers.failed == []
        await asyncio.to_thread(upgrade, third)
        await asyncio.to_thread(eventually, lambda: new_command(first)[0] == 200, "the new command is taken")
        for server in cluster.servers:
            assert writers.written == await asyncio.to_thread(stored, server)
            assert (await asyncio.to_thread(server.ok, "GET", AUTOPILOT))["MinQuorum"] == 3
        for server in cluster.servers:
            await asyncio.to_thread(server.stop)


def _nobody_takes_it(cluster: LoopbackServers, newer: Server) -> None:
    """Neither when the newer server leads, nor when it asks an older leader."""
    led_by(cluster, newer)
    status, text = new_command(newer)
    assert (status, "upgrade all servers" in text) == (400, True), text
    led_by(cluster, cluster.servers[2])
    assert new_command(newer) == (status, text)
    assert all(server.is_alive for server in cluster.servers)
