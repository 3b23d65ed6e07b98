"""Consul's Go client peers two clusters, and decodes what they answer."""

import asyncio
import json
import subprocess

import pytest

from tests.interop.consul_go import build_with_consul_api
from tests.support.control_plane.registry import running_registry

pytestmark = [pytest.mark.system, pytest.mark.peer("go")]


@pytest.fixture
def program(tmp_path):
    return build_with_consul_api(".", tmp_path)


async def test_consul_go_client_decodes_peerings_exports_and_imports(program):
    async with running_registry() as east, running_registry() as west:
        command = [program, east.registry.http, west.registry.http]
        seen = json.loads(await asyncio.to_thread(subprocess.check_output, command, env={}, timeout=180))
    (pending,), active = seen["pending"], seen["active"]
    assert (pending["Name"], pending["State"], pending["Meta"]) == ("east", "PENDING", {"env": "test"})
    assert (active["PeerID"], active["Remote"]["Datacenter"]) == (pending["ID"], "dc1")
    assert active["StreamStatus"]["ImportedServices"] == ["orders"]
    assert seen["exported"] == [{"Service": "orders", "Consumers": {"Peers": ["east"]}}]
    assert seen["imported"] == [{"Service": "orders", "SourcePeer": "west"}]
    assert [(it["SourceName"], it["SourcePeer"]) for it in seen["intentions"]] == [("web", "east")]
    assert [(it["Node"]["PeerName"], it["Service"]["PeerName"]) for it in seen["health"]] == [
        ("west", "west")
    ]
    assert [it["ServicePort"] for it in seen["catalog"]] == [80]
    assert seen["left"] == []
