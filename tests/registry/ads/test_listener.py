"""The xDS port never stops a process that does not ask for it."""

import socket
import subprocess
import sys

import pytest

from registry.ads import listener
from tests.support.control_plane.registry import running_registry
from tests.support.processes import free_port
from weft.kernel.errors import PortTaken


async def announced(**settings):
    async with running_registry(**settings) as client:
        return (await client.get("/v1/agent/self"))["xDS"]["Ports"]["Plaintext"]


async def test_fallback_xds_port_is_chosen_on_conflict_and_kept_across_restarts(tmp_path, monkeypatch):
    usual = free_port()
    monkeypatch.setattr(listener, "DEFAULT_PORT", usual)
    async with running_registry(xds_port=None) as first:
        assert first.registry.xds.port == usual
        other = await announced(xds_port=None, data_dir=tmp_path / "data")
    assert other not in (usual, -1)
    assert await announced(xds_port=None, data_dir=tmp_path / "data") == other


async def test_explicit_xds_port_must_be_free():
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(PortTaken, match="--xds-port"):
        await announced(xds_port=taken.getsockname()[1])
    assert await announced(xds_port=-1) == -1


@pytest.mark.system
def test_envoy_protos_are_not_imported_at_startup():
    code = "import sys, registry.processes.agent, registry.processes.server; print(*sys.modules)"
    assert "vendor.envoy" not in subprocess.check_output([sys.executable, "-c", code], text=True)
