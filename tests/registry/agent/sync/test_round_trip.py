"""What an agent tells a server comes back the same, or it would be told again for ever."""

import json
import os
from pathlib import Path
from typing import Any

import pytest

from registry.acl.caller import UNRESTRICTED
from registry.agent.sync.local_log import LocalLog
from registry.agent.sync.local_view import NodeView, register_body
from registry.agent.sync.plan import Deregister, NodeState, Register, RegisterNode, plan
from registry.agent.sync.store import Store
from registry.catalog.command import Stamp
from registry.catalog.tables.nodes import Node
from registry.local_services.registrations import LocalServices
from registry.local_services.scripts import ScriptPolicy
from registry.replica.writer import Writer
from tests.support.control_plane.registry import Client, running_registry
from weft.kernel.clock import SystemClock

NODE = Node(
    "vm1", "10.0.0.1", "dc1", "5a0bbd0e-7c4d-4e0f-9c0a-3f2b1d9e8a77", {"lan": "10.0.0.1"}, {"rack": "7"}
)
UPSTREAM = {"DestinationName": "db", "LocalBindPort": 9191, "Config": {"limits": {"max_connections": 3}}}
PROXY = {"Upstreams": [UPSTREAM], "Config": {"protocol": "http"}, "Expose": {"Checks": True}}
DEFINITIONS: list[dict[str, Any]] = [
    {"Name": "bare"},
    {"Name": "web", "ID": "web/1", "Port": 80, "Tags": ["b", "a"], "Meta": {"x": "y"}, "Address": "10.1.1.1"},
    {"Name": "weighed", "Weights": {"Passing": 7, "Warning": 0}, "EnableTagOverride": True},
    {"Name": "tagged", "TaggedAddresses": {"wan": {"Address": "192.0.2.1", "Port": 81}}},
    {"Name": "local", "SocketPath": "/run/app.sock", "Locality": {"Region": "r", "Zone": "z"}},
    {"Name": "native", "Port": 80, "Connect": {"Native": True}},
    {"Name": "meshed", "Port": 80, "Connect": {"SidecarService": {"Port": 21111, "Proxy": PROXY}}},
    {
        "Name": "checked",
        "Checks": [
            {"TTL": "90s", "Notes": "of a person", "Status": "passing"},
            {
                "HTTP": "http://127.0.0.1:1/x",
                "Interval": "10s",
                "Timeout": "3s",
                "Header": {"X-Key": ["s3cret"]},
            },
            {"TCP": "127.0.0.1:1", "Interval": "1m", "DeregisterCriticalServiceAfter": "2h"},
            {"Args": ["true"], "Interval": "5s"},
            {"AliasService": "web/1"},
        ],
    },
]


async def carried_out(client: Client, step: RegisterNode | Register | Deregister) -> bytes:
    """The body that went over the wire."""
    assert not isinstance(step, Deregister)
    told = (
        register_body(NODE)
        if isinstance(step, RegisterNode)
        else register_body(NODE, step.service, step.checks)
    )
    status, _, answer = await client.call("PUT", "/v1/catalog/register", told)
    assert status == 200, answer
    return json.dumps(told).encode()


@pytest.mark.parametrize("definition", DEFINITIONS, ids=lambda it: it["Name"])
async def test_synced_state_reads_back_without_diff(tmp_path: Path, definition: dict[str, Any]) -> None:
    log = LocalLog.open(Store(tmp_path), NODE, lambda: Stamp(1, os.urandom(16)))
    agent = LocalServices(Writer(log, SystemClock(), os.urandom), NODE, lambda _: True, ScriptPolicy.ALL)
    await agent.register(json.dumps(definition).encode(), UNRESTRICTED)
    await agent.set_node_maintenance(True, "moving", UNRESTRICTED)
    local = NodeView().render(log.view(), NODE)
    async with running_registry() as client:
        for step in plan(local, NodeState(None), frozenset()):
            assert b"s3cret" not in await carried_out(client, step), "how a check looks stays on its machine"
        found, checks = await client.get("/v1/catalog/node/vm1"), await client.get("/v1/health/node/vm1")
        remote = NodeState(found["Node"], found["Services"], {row["CheckID"]: row for row in checks})
        assert plan(local, remote, frozenset()) == []
        assert len(remote.checks) == len(local.checks)
    await log.close()


async def test_sync_reserializes_only_changed_services(tmp_path: Path) -> None:
    log = LocalLog.open(Store(tmp_path), NODE, lambda: Stamp(1, os.urandom(16)))
    agent, view, seen = LocalServices(Writer(log, SystemClock(), os.urandom), NODE, bool), NodeView(), []
    for name, port in (("web", 1), ("db", 2), ("db", 3)):
        await agent.register(json.dumps({"Name": name, "Port": port}).encode(), UNRESTRICTED)
        seen.append(view.render(log.view(), NODE).services)
    assert seen[2]["web"] is seen[0]["web"]
    assert [it["db"]["Port"] for it in seen[1:]] == [2, 3]
    await log.close()
