"""Hosts join under their usual names, and two hosts never share a node."""

import json
import socket
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from registry.agent.join.errors import JoinRefused
from registry.agent.sync.server_client import Trust
from registry.catalog.tables.members import MEMBERS
from registry.catalog.tables.nodes import NODES
from registry.identity.management import ManagementToken
from registry.processes.agent import AgentProcess, AgentSettings
from registry.processes.own_node import check_no_agent
from registry.processes.settings import AclSettings
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until
from weft.kernel.errors import ConfigError

MANAGEMENT = "c5d8b7c0-5f0e-4a5c-9b8e-6f2a3d4e5f60"
NODES_OF_HOSTS = {
    "WEB01": "web01",
    "vm2.corp.example": "vm2-corp-example",
    "vm3.corp.example.": "vm3-corp-example",
    "web_01": "web_01",
    "_db_": "db",
    "H" * 64: "h" * 64,
}


@pytest.fixture
async def server():
    acl = AclSettings(management=ManagementToken(MANAGEMENT))
    async with running_registry(acl=acl, node_name="S1.corp") as found:
        yield found


async def operator(server, method, path, body=None):
    status, _, answer = await server.call(method, path, body, X_Consul_Token=MANAGEMENT)
    assert status == 200, answer
    return json.loads(answer)


async def join_token(server, **body):
    return (await operator(server, "PUT", "/v1/join-token", body))["Token"]


@asynccontextmanager
async def agent_on(host, server, folder, token="", node_name=""):
    """Yields the node's name, once the catalog has it."""
    settings = AgentSettings(
        data_dir=folder,
        servers=(f"http://{server.registry.http}",),
        trust=Trust(None, ""),
        datacenter="",
        node_name=node_name,
        advertise="127.0.0.1",
        client_address="127.0.0.1",
        http_port=0,
        dns=None,
        join_token=token,
        sync_interval_s=3600.0,
    )
    with patch.object(socket, "gethostname", lambda: host):
        agent = await AgentProcess.start(settings)
    try:
        await until(lambda: (agent.node.name,) in server.registry.log.view()[NODES])
        yield agent.node.name
    finally:
        await agent.close()


@pytest.mark.parametrize(("host", "node"), NODES_OF_HOSTS.items())
async def test_host_name_serves_for_joining_listing_and_removing(server, tmp_path, host, node):
    async with agent_on(host, server, tmp_path / "data", await join_token(server, Node=host)) as joined:
        assert joined == node
    changed = await operator(server, "PUT", f"/v1/operator/machine/{host}", {"Add": ["orders"]})
    assert (changed["Node"], changed["Services"]) == (node, ["orders"])
    await operator(server, "DELETE", f"/v1/operator/agent/{host}")
    assert await operator(server, "GET", "/v1/operator/agents") == []


@pytest.mark.parametrize("typed", ["S1.corp", "s1-corp", "s1.CORP."])
async def test_server_with_an_unconverted_name_is_found_in_any_spelling(server, typed):
    changed = await operator(server, "PUT", f"/v1/operator/machine/{typed}", {"Add": ["orders"]})
    assert changed["Node"] == "S1.corp"


async def test_prefix_is_converted_and_never_widens(server, tmp_path):
    token = await join_token(server, NodePrefix="WEB.", Reusable=True)
    async with agent_on("Web.7.corp", server, tmp_path / "one", token) as joined:
        assert joined == "web-7-corp"
    for refusing in (token, await join_token(server, NodePrefix="_", Reusable=True)):
        with pytest.raises(JoinRefused, match="not for a node named webshop, but for"):
            async with agent_on("WEBSHOP", server, tmp_path / "other", refusing):
                pass


@pytest.mark.parametrize("node_name", ["", "WEB01"])
async def test_joined_machine_keeps_its_name_when_its_host_name_changes(server, tmp_path, node_name):
    token = await join_token(server, Node="WEB01")
    for host in ("WEB01", "renamed.corp.example"):
        async with agent_on(host, server, tmp_path / "data", token, node_name) as joined:
            assert joined == "web01"


@pytest.mark.parametrize(("first", "second"), [("WEB.01", "web-01"), ("web-01", "web.01")])
async def test_second_host_of_a_node_is_refused_and_can_follow_the_advice(server, tmp_path, first, second):
    async with agent_on(first, server, tmp_path / "first", await join_token(server, Node=first)) as node:
        member = server.registry.log.view()[MEMBERS].get((node,))
        token = await join_token(server, Node=second)
        with pytest.raises(
            JoinRefused, match=f"{second} becomes the node {node}, which the host {first} has"
        ):
            async with agent_on(second, server, tmp_path / "second", token):
                pass
        assert server.registry.log.view()[MEMBERS].get((node,)).accessor_id == member.accessor_id
    async with agent_on(second, server, tmp_path / "second", token, node_name=first) as joined:
        assert joined == node


async def test_rebuilt_host_replaces_its_node(server, tmp_path):
    for disk, host in enumerate(("WEB01", "WEB01", "web01")):
        token = await join_token(server, Node="web01")
        async with agent_on(host, server, tmp_path / str(disk), token) as joined:
            assert joined == "web01"


async def test_agent_without_a_join_token_keeps_the_case_of_its_host_name(tmp_path):
    async with running_registry() as server, agent_on("APP03.corp", server, tmp_path / "data") as node:
        assert node == "APP03-corp"


async def test_server_does_not_take_the_node_of_an_agent_on_another_machine(server, tmp_path):
    def at(address):
        return SimpleNamespace(cluster=SimpleNamespace(advertise=address))

    async with agent_on("WEB01", server, tmp_path / "data", await join_token(server, Node="WEB01")):
        state = server.registry.log.view()
    check_no_agent("web01", at("127.0.0.1"), state)
    check_no_agent("web02", at("10.0.0.2"), state)
    with pytest.raises(ConfigError, match=r"the agent at 127\.0\.0\.1 has the node name web01"):
        check_no_agent("web01", at("10.0.0.2"), state)
