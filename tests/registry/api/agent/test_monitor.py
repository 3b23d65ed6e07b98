"""Following an agent's log and metrics; joining, leaving, and being made to leave, without gossip."""

import json
import os
import urllib.request
from collections.abc import AsyncIterator, Iterator

import pytest

from registry.catalog.command import Stamp
from registry.catalog.cross_table.registrations import register
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.catalog import check, node
from tests.support.control_plane.registry import Client, running_registry
from tests.support.real_processes.dev import Dev, running_dev


@pytest.fixture(scope="module")
def dev() -> Iterator[Dev]:
    with running_dev("--log-level", "info", "--node-name", "n1") as found:
        yield found


def followed(dev: Dev, query: str) -> Iterator[bytes]:
    """Lines of the log while something happens that is logged."""
    url = f"http://{dev.http}/v1/agent/monitor?{query}&seconds=15"
    with urllib.request.urlopen(url, timeout=20) as answer:
        assert answer.status == 200
        dev.ok("PUT", "/v1/agent/service/register", {"Name": "web", "Check": {"TTL": "150ms"}})
        dev.ok("PUT", "/v1/agent/check/pass/service:web")  # and soon it has expired
        yield from answer


def test_monitor_streams_log_as_text_and_json(dev: Dev) -> None:
    line = next(it for it in followed(dev, "loglevel=debug") if b"web" in it).decode()
    assert "[INFO] " in line
    found = json.loads(next(it for it in followed(dev, "logjson") if b"web" in it))
    assert (found["@level"], bool(found["@message"]), bool(found["@timestamp"])) == ("info", True, True)


def test_monitor_rejects_invalid_log_level_and_duration(dev: Dev) -> None:
    assert dev.call("GET", "/v1/agent/monitor?loglevel=loud") == (400, b"Unknown log level: loud")
    assert dev.call("GET", "/v1/agent/monitor?seconds=0")[0] == 400


@pytest.mark.invariant("secrets")
def test_monitor_stream_contains_no_secret(dev: Dev) -> None:
    url = f"http://{dev.http}/v1/agent/monitor?loglevel=debug&seconds=1&token=hidden-secret"
    with urllib.request.urlopen(url, timeout=20) as answer:
        dev.call("GET", "/v1/agent/self?token=hidden-secret")
        assert b"hidden-secret" not in answer.read()


async def test_metrics_stream_emits_json_lines() -> None:
    async with (
        running_registry() as client,
        client.http.get(client.url("/v1/agent/metrics/stream?seconds=0.2")) as answer,
    ):
        (line,) = (await answer.read()).splitlines()
        assert {row["Name"] for row in json.loads(line)["Gauges"]} >= {"consul.raft.term"}


async def test_token_deletion_closes_monitoring_stream() -> None:
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        policy = {"Name": "watch", "Rules": 'agent_prefix "" { policy = "read" }'}
        await make(client, management, "/v1/acl/policy", policy)
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "watch"}]})
        url = client.url("/v1/agent/monitor")
        async with client.http.get(url, headers={"X-Consul-Token": token["SecretID"]}) as answer:
            assert answer.status == 200
            path = f"/v1/acl/token/{token['AccessorID']}"
            await client.call("DELETE", path, X_Consul_Token=management)
            await answer.read()  # within the time-out of the client


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    async with running_registry() as found:
        yield found


async def test_join_succeeds_only_for_existing_members(client: Client) -> None:
    (leader,) = await client.get("/v1/agent/members?wan")
    await client.put(f"/v1/agent/join/{leader['Addr']}:{leader['Port']}")
    await client.put(f"/v1/agent/join/{leader['Addr']}?wan=1")
    status, _, text = await client.call("PUT", "/v1/agent/join/10.9.9.9")
    assert (status, b"--retry-join" in text) == (400, True)


async def test_force_leave_removes_failed_node(client: Client) -> None:
    status, _, text = await client.call("PUT", "/v1/agent/force-leave/nobody")
    assert (status, text) == (400, b"agent: No node found with name 'nobody'")
    server = client.registry.node
    assert (await client.call("PUT", f"/v1/agent/force-leave/{server}"))[0] == 400, "a server is no such node"
    for name, alive in (("gone", "critical"), ("there", "passing")):
        row = check("serfHealth", status=alive, on=name)
        stamp = Stamp(1, os.urandom(16))
        command = register(stamp, node(name, address="10.0.0.9"), (), [row])
        await client.registry.log.propose(command)
        await client.put(f"/v1/agent/force-leave/{name}?prune=1")
    assert {row["Node"] for row in await client.get("/v1/catalog/nodes")} == {server, "n1", "there"}


def test_leave_exits_process_cleanly() -> None:
    with running_dev("--acl") as dev:
        assert dev.call("PUT", "/v1/agent/leave")[0] == 403
        assert dev.process.exit_code is None
    with running_dev() as dev:
        assert dev.call("PUT", "/v1/agent/leave") == (200, b"")
        assert dev.process.wait(20) == 0
