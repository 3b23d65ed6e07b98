"""Each dialler of the sidecar reaches a name whose first address is silent."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from sidecar.config.gateways import OutsideTls
from sidecar.config.snapshot import Address
from sidecar.gateways.external_dialer import TlsDialer
from sidecar.proxy import app_pools
from sidecar.proxy.dial import MtlsDialer, PlainDialer
from tests.support.faults.multi_address_hosts import LIVE, SILENT, resolve, silent
from tests.support.identity.key_server import KeyServer

PATIENCE_S = 10.0


class Caller(asyncio.Protocol):
    sni = "localhost"

    def connection_made(self, transport: Any) -> None:
        self.transport = transport


@pytest.fixture
async def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[KeyServer]:
    running = await KeyServer(tmp_path).start()
    resolve(monkeypatch, SILENT, LIVE, name="localhost")
    with silent(running.port):
        yield running
    await running.stop()
    await asyncio.sleep(0.05)


@pytest.mark.parametrize("kind", ["plain", "mesh", "outside"])
async def test_dialler_skips_unresponsive_address(server: KeyServer, kind: str) -> None:
    contexts = SimpleNamespace(
        not_after=1, client_for=lambda _: ssl.create_default_context(cafile=server.trust)
    )
    dialer = {
        "plain": PlainDialer(),
        "mesh": MtlsDialer(None, lambda: contexts, SimpleNamespace(wall=lambda: 0)),
        "outside": TlsDialer("billing", OutsideTls(server.trust, "", "", ""), ""),
    }[kind]
    caller = Caller()
    await asyncio.wait_for(dialer.dial(Address("localhost", server.port), caller), PATIENCE_S)
    assert caller.transport.get_extra_info("peername")[0] == LIVE
    caller.transport.abort()


async def test_app_protocol_probe_skips_unresponsive_address(server: KeyServer) -> None:
    _, writer = await app_pools.connect(Address("localhost", server.port), PATIENCE_S)
    assert writer.get_extra_info("peername")[0] == LIVE
    writer.transport.abort()
