"""Which node an agent is after a restart."""

import asyncio
import errno
import os
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from unittest.mock import patch

import aiohttp
import pytest

from registry.acl.caller import UNRESTRICTED
from registry.agent.sync import data_dir, reserve
from registry.agent.sync.server_client import Trust
from registry.catalog.tables.checks import CHECKS
from registry.catalog.tables.nodes import NODES
from registry.catalog.tables.services import SERVICES
from registry.errors import NoServers
from registry.processes import agent as agent_process
from registry.processes.agent import AgentProcess, AgentSettings
from tests.support.control_plane.registry import Client, running_registry
from tests.support.faults.sick_disk import FAULTS, sick_disk
from tests.support.waiting import until
from weft.kernel import codes, saver
from weft.protocol.warning_header import WARNINGS


@pytest.fixture
async def server() -> AsyncIterator[Client]:
    async with running_registry() as found:
        yield found


@pytest.fixture(autouse=True)
def container() -> Iterator[None]:
    """Which has no machine-id."""
    with patch.object(data_dir, "machine_id", lambda: ""):
        yield


def settings_for(server: Client, data: Path, given: str = "vm1") -> AgentSettings:
    return AgentSettings(
        data_dir=data,
        servers=(f"http://{server.registry.http}",),
        trust=Trust(None, ""),
        datacenter="dc1",
        node_name=given,
        advertise="127.0.0.1",
        client_address="127.0.0.1",
        http_port=0,
        dns=None,
        sync_interval_s=3600.0,
    )


async def nodes(server: Client, data: Path, host: str, given: str = "") -> dict[str, set[str]]:
    """Nodes and their services, once an agent on a machine of that host name has told of itself."""
    settings = settings_for(server, data, given)
    with patch.object(agent_process, "machine_name", lambda: host):
        agent = await AgentProcess.start(settings)
    try:
        if not agent.agent.services():
            await agent.agent.register(b'{"Name": "web"}', UNRESTRICTED)
        state = server.registry.log.view
        await until(lambda: (agent.node.name, "web") in state()[SERVICES])
        kept = data / "node-name"
        await until(lambda: kept.exists() and kept.read_text().split()[0] == agent.node.name)
        return {
            row.name: {it.id for it in state()[SERVICES].prefix((row.name,))}
            for row in state()[NODES].values()
            if row.name != server.registry.node
        }
    finally:
        await agent.close()


async def test_agent_keeps_node_name_in_new_container(server: Client, tmp_path: Path) -> None:
    assert await nodes(server, tmp_path / "data", "c1") == {"c1": {"web"}}
    assert await nodes(server, tmp_path / "data", "c2") == {"c1": {"web"}}


async def test_renamed_agent_leaves_no_stale_node(server: Client, tmp_path: Path) -> None:
    assert await nodes(server, tmp_path / "data", "c1") == {"c1": {"web"}}
    assert await nodes(server, tmp_path / "data", "c2", "given") == {"given": {"web"}}
    assert await nodes(server, tmp_path / "data", "c3") == {"given": {"web"}}


async def test_data_dir_copied_to_another_machine_registers_new_node(server: Client, tmp_path: Path) -> None:
    """Which may not take away the node that it is a copy of."""
    assert await nodes(server, tmp_path / "data", "vm1") == {"vm1": {"web"}}
    with patch.object(data_dir, "machine_id", lambda: "3d1219c7c4c5404aaa1f6d2a48adfda4"):
        assert await nodes(server, tmp_path / "data", "vm2") == {"vm1": {"web"}, "vm2": {"web"}}


@pytest.mark.parametrize("fault", FAULTS)
async def test_agent_serves_on_a_sick_disk_and_says_what_is_unsaved(server, tmp_path, fault):
    agent = await AgentProcess.start(settings_for(server, tmp_path / "data"))

    def status():
        check = server.registry.log.view()[CHECKS].get((agent.node.name, "service:web"))
        return check and check.status

    try:
        async with aiohttp.ClientSession(f"http://{agent.http}") as http:

            async def warnings(path, body=None):
                async with http.put(f"/v1/agent/{path}", json=body) as response:
                    assert response.status == 200
                    return response.headers.get(WARNINGS, "")

            with sick_disk(fault):
                web = {"Name": "web", "Check": {"TTL": "1h"}}
                assert "not saved yet" in await warnings("service/register?credential", web)
                async with http.put("/v1/agent/service/maintenance/web?enable=true") as refusal:
                    assert (refusal.status, refusal.headers[codes.HEADER]) == (500, "not_saved")
                for query in "enable=false", "enable=true&reason=draining":  # a restart must go on
                    assert "not saved yet" in await warnings(f"service/maintenance/web?{query}")
                for verb, expected in ("pass", "passing"), ("fail", "critical"):
                    await warnings(f"check/{verb}/service:web")
                    await until(lambda expected=expected: status() == expected)
            with patch.object(saver, "FLUSH_S", 60):
                assert not await warnings("service/register", {"Name": "more"})
            assert len(list((tmp_path / "data/services").glob("*.json"))) == 2
    finally:
        await agent.close()


async def test_agent_gives_up_its_reserve_to_save_a_registration_on_a_full_disk(server, tmp_path):
    agent = await AgentProcess.start(settings_for(server, tmp_path / "data"))
    held = tmp_path / "data" / reserve.FILE

    def fsync(_descriptor):
        if held.exists():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    try:
        async with aiohttp.ClientSession(f"http://{agent.http}") as http:

            async def register(name):
                async with http.put("/v1/agent/service/register", json={"Name": name}) as response:
                    assert (response.status, response.headers.get(WARNINGS)) == (200, None)

            await until(held.exists)
            with patch.object(os, "fsync", fsync), patch.object(saver, "FLUSH_S", 60):
                await register("web")
                assert not held.exists()
                assert len(list((tmp_path / "data/services").glob("*.json"))) == 1
            with patch.object(saver, "FLUSH_S", 60):
                await register("more")
            await until(held.exists)
    finally:
        await agent.close()


async def test_cut_off_agent_warns_of_writes_and_keeps_instances_whose_tokens_it_cannot_check(
    server, tmp_path
):
    agent = await AgentProcess.start(settings_for(server, tmp_path / "data"))
    try:
        async with aiohttp.ClientSession(f"http://{agent.http}") as http:

            async def put(path, body=None, token=""):
                async with http.put(f"/v1/agent/{path}", json=body, headers={"X-Consul-Token": token}) as it:
                    return it.status, it.headers.get(WARNINGS, "")

            check = {"TTL": "15s", "Status": "passing", "DeregisterCriticalServiceAfter": "1m"}
            assert await put("service/register", {"Name": "web", "Check": check}) == (200, "")
            with patch.object(agent.servers, "request", side_effect=NoServers("No known Consul servers")):
                for _ in range(9):
                    await asyncio.sleep(10)
                    assert (await put("check/pass/service:web", token="not-cached"))[0] == 500
                assert [it.status for it in agent.agent.checks() if it.service_id] == ["passing"]
                status, warning = await put("service/maintenance/web?enable=true")
                assert status == 200 and "no server answers" in warning
    finally:
        await agent.close()


async def test_maintenance_is_in_the_catalog_when_the_agent_answers_or_else_it_warns(server, tmp_path):
    agent = await AgentProcess.start(settings_for(server, tmp_path / "data"))

    async def lose_writes(method, *rest, send=agent.servers.request, **options):
        return await (asyncio.Event().wait() if method == "PUT" else send(method, *rest, **options))

    try:
        async with aiohttp.ClientSession(f"http://{agent.http}") as http:

            async def warnings(path, body=None):
                async with http.put(f"/v1/agent/{path}", json=body) as response:
                    assert response.status == 200
                    return response.headers.get(WARNINGS, "")

            await warnings("service/register?credential", {"Name": "web"})
            assert not await warnings("service/maintenance/web?enable=true")
            assert server.registry.log.view()[CHECKS].get((agent.node.name, "_service_maintenance:web"))
            with patch.object(agent.servers, "request", lose_writes):
                assert "not confirmed" in await warnings("maintenance?enable=true")
    finally:
        await agent.close()
