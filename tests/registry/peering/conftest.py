"""Quick heartbeats, two registries that are not peered yet, and two that share a role."""

import asyncio

import pytest

from ca.operator_key import generate_file
from registry.peering import limits
from tests.registry.peering.shared_roles import (
    ACCEPT,
    CEILING,
    WRITES_KEYS,
    Pair,
    acl,
    role,
)
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.control_plane.peering import Cable, join
from tests.support.control_plane.registry import running_registry
from weft_cli.program import run


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(limits, "HEARTBEAT_S", 0.05)
    monkeypatch.setattr(limits, "STAGGER_S", 0.01)
    monkeypatch.setattr(limits, "REDIAL_S_MAX", 0.1)
    monkeypatch.setattr(limits, "RECONNECT_S", 0.2)


@pytest.fixture
async def west():
    async with running_registry() as client:
        yield client


@pytest.fixture
async def east(west):
    async with running_registry() as client:
        yield client


@pytest.fixture
async def pair(monkeypatch, tmp_path):
    """The peer allows by default, which must add nothing."""
    generate_file(tmp_path / "ca.key")
    monkeypatch.setenv("WEFT_CA_KEY_FILE", str(tmp_path / "ca.key"))
    async with (
        guarded_registry(default_allow=True) as peer,
        guarded_registry() as home,
        Cable(peer.client) as cable,
    ):
        await join(home.client, peer.client, acl_token=MANAGEMENT, ServerExternalAddresses=[cable.address])
        await role(home, "ops", f'acl = "write" {WRITES_KEYS}')
        await acl(home, "export/west?role=ops")
        await acl(peer, "policy", {"Name": "ceiling", "Rules": CEILING})
        await acl(peer, "import/east", ACCEPT)
        yield Pair(home, peer, cable)


@pytest.fixture
def weft(command_output):
    async def command(api, line, code=0):
        command_output.readouterr()
        words = [*line.split(), "--http-addr", api.client.registry.http, "--token", MANAGEMENT]
        assert code in (await asyncio.to_thread(run, words), None), command_output.readouterr()
        return "".join(command_output.readouterr())

    return command
