"""A request that an agent forwards belongs to the agent's node."""

import asyncio
import json
from dataclasses import replace

import pytest

from registry.agent.sync.own_node import add_node_to_query, add_node_to_session
from registry.identity.management import ManagementToken
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded
from tests.support.control_plane.local_agent import joined_agent, quick_leases
from tests.support.control_plane.registry import running_registry


@pytest.fixture
async def server():
    with quick_leases():
        acl = AclSettings(management=ManagementToken(MANAGEMENT))
        async with running_registry(node_name="s1", acl=acl) as client:
            client.http.headers["X-Consul-Token"] = MANAGEMENT
            yield client


@pytest.fixture
async def agent(server, tmp_path):
    async with joined_agent(server.registry, tmp_path / "vm1", "vm1") as process:
        yield replace(server, registry=process)


async def session(client, body=None):
    session_id = json.loads(await client.put("/v1/session/create", body))["ID"]
    return (await client.get(f"/v1/session/info/{session_id}"))[0]


@pytest.mark.parametrize(
    ("asked", "sent"),
    [
        ("/v1/catalog/nodes?near=_agent&filter=a+%3D%3D+b", "/v1/catalog/nodes?near=a%26b&filter=a+%3D%3D+b"),
        ("/v1/catalog/nodes?%6Eear=%5Fagent", "/v1/catalog/nodes?near=a%26b"),
        ("/v1/catalog/nodes?near=_agents", "/v1/catalog/nodes?near=_agents"),
        ("/v1/impact/instances?id=web", "/v1/impact/instances?agent-node=a%26b&id=web"),
        ("/v1/mesh/enforcement?deregistered=web", "/v1/mesh/enforcement?agent-node=a%26b&deregistered=web"),
        ("/v1/kv/a%2Fb", "/v1/kv/a%2Fb"),
        ("/v1/query/q/execute?agent-node=x", "/v1/query/q/execute?agent-node=a%26b&agent-node=x"),
    ],
)
def test_forwarded_url_carries_agent_node(asked, sent):
    assert add_node_to_query("a&b", asked.partition("?")[0], asked) == sent


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        (b" ", b'{"Node":"vm1"}'),
        (b'{"node":"","TTL":"15s"}', b'{"node":"vm1","TTL":"15s"}'),
        (b'{"Node":"","node":"","NODE":null}', b'{"Node":"vm1"}'),
        *((body, body) for body in (b'{"Node":"x","NODE":null}', b'{"Node":"x","NODE":""}')),
        ('{"Name":"a"}'.encode("utf-16"), b'{"Name":"a","Node":"vm1"}'),
        *((it, it) for it in (b'{"node": "vm2"}', b'{"Node": 7}', b"[]", b"{")),
    ],
)
def test_session_node_defaults_to_agent_node(given, sent):
    assert add_node_to_session("vm1", given, has_lease=True) == sent


@pytest.mark.invariant("origin")
async def test_session_is_invalidated_when_agent_leaves(server, tmp_path):
    async with joined_agent(server.registry, tmp_path / "vm1", "vm1") as process:
        agent = replace(server, registry=process)
        row = await session(agent)
        assert (row["Node"], row["NodeChecks"]) == ("vm1", ["serfHealth"])
        assert await server.get("/v1/session/node/s1") == []
        assert (await session(agent, {"Node": "s1"}))["Node"] == "s1"
        assert await agent.put(f"/v1/kv/lock?acquire={row['ID']}") == b"true"
        await agent.put("/v1/agent/leave")
    assert "Session" not in (await server.get("/v1/kv/lock"))[0]


async def test_session_can_reference_just_registered_checks(agent):
    await agent.put("/v1/agent/check/register", {"Name": "mine", "TTL": "5m", "Status": "passing"})
    by_node = await session(agent, {"Checks": ["serfHealth", "mine"]})
    await agent.register({"Name": "web", "Check": {"TTL": "5m", "Status": "passing"}})
    await session(agent, {"ServiceChecks": [{"ID": "service:web"}]})
    await agent.put("/v1/agent/check/fail/service:web")
    assert await agent.get("/v1/session/node/vm1") == [by_node]


async def test_a_session_outlives_a_quick_restart_of_its_agent(server, tmp_path):
    for is_first in (True, False):
        async with joined_agent(server.registry, tmp_path / "vm1", "vm1") as process:
            agent = replace(server, registry=process)
            if is_first:
                await agent.put("/v1/agent/check/register", {"Name": "a", "TTL": "5m", "Status": "passing"})
                row = await session(agent, {"Checks": ["serfHealth", "a"], "TTL": "60s"})
            assert json.loads(await agent.put(f"/v1/session/renew/{row['ID']}")) == [row]


async def test_session_omits_serf_health_check_when_agent_has_no_lease(server, tmp_path):
    tokens = {"agent": MANAGEMENT}
    async with joined_agent(
        server.registry, tmp_path / "a", "vm1", has_lease=False, tokens=tokens
    ) as process:
        for body in (None, {"Checks": ["serfHealth"]}, {"NodeChecks": None}):
            row = await session(replace(server, registry=process), body)
            assert (row["Node"], row["NodeChecks"]) == ("vm1", [])
        members = await replace(server, registry=process).get("/v1/agent/members")
        assert [it["Name"] for it in members] == ["s1", "vm1"]


@pytest.mark.parametrize(
    ("resource", "path"), [("session", "/v1/session/create"), ("agent", "/v1/agent/join/127.0.0.1")]
)
async def test_acls_are_checked_against_agent_node(server, agent, resource, path):
    guarded = Guarded(server)
    for node, statuses in (("vm1", (200, 403)), ("s1", (403, 200))):
        secret = await guarded.secret(f'{resource} "{node}" {{ policy = "write" }}')
        for client, status in zip((agent, server), statuses, strict=True):
            found = await client.call("PUT", f"{path}?agent-node={node}", X_Consul_Token=secret)
            assert found[0] == status, found


async def test_near_agent_parameter_sorts_by_distance_from_forwarding_agent(server, agent):
    for client in (server, agent):
        await client.register({"Name": "web"})
    query = {"Name": "q", "Service": {"Service": "web", "Near": "_agent"}}
    assert (await agent.call("POST", "/v1/query", query))[0] == 200
    for client, node in ((server, "s1"), (agent, "vm1")) * 5:  # a query shuffles
        assert (await client.get("/v1/health/service/web?near=_agent"))[0]["Node"]["Node"] == node
        assert (await client.get("/v1/query/q/execute?limit=1"))["Nodes"][0]["Node"]["Node"] == node


async def names(client, query=""):
    return [it["Name"] for it in await client.get(f"/v1/event/list{query}")]


async def test_events_are_filtered_by_the_agents_node_services_and_tags(server, agent):
    await server.register({"Name": "db"})
    await agent.register({"Name": "web", "Tags": ["v1"]})
    fired = ("all", "vm?node=^vm", "s?node=s1", "web?service=web", "db?service=db", "v1?service=web&tag=v1")
    for it in (*fired, "v2?service=web&tag=v2"):
        await server.put(f"/v1/event/fire/{it}")
    assert await names(server) == ["all", "s", "db"]
    assert await names(agent) == ["all", "vm", "web", "v1"]
    assert await names(agent, "?name=vm") == ["vm"]
    await agent.register({"Name": "web", "Tags": ["v2"]})
    assert await names(agent) == ["all", "vm", "web", "v1"], "a watch would run its handler for old events"


async def test_event_watch_ignores_events_for_other_nodes(server, agent):
    await server.put("/v1/event/fire/first?node=vm1")
    index = await agent.index("/v1/event/list")
    waiting = asyncio.ensure_future(names(agent, f"?index={index}&wait=15s"))
    await server.put("/v1/event/fire/theirs?node=s1")
    assert await agent.index(f"/v1/event/list?index={index}&wait=50ms") == index
    await server.put("/v1/event/fire/second?node=vm1")
    assert await waiting == ["first", "second"]
