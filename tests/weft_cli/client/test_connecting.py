"""Commands reach a name whose first address is silent."""

import asyncio
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.faults.multi_address_hosts import CLOSED, LIVE, NAME, SILENT, resolve, silent
from tests.support.identity.key_server import KeyServer, answer
from weft.api_client.client import ApiClient
from weft.kernel.outgoing.connecting import connect

PATIENCE_S = 20.0


@pytest.fixture
def port() -> Iterator[int]:
    with socket.create_server((LIVE, 0)) as live, silent(live.getsockname()[1]) as port:
        yield port


@pytest.mark.parametrize("addresses", [(SILENT, LIVE), (LIVE,)])
def test_connect_returns_blocking_socket_with_timeout(
    port: int, monkeypatch: pytest.MonkeyPatch, addresses: tuple[str, ...]
) -> None:
    resolve(monkeypatch, *addresses)
    with connect(NAME, port, PATIENCE_S) as made:
        assert (made.getpeername()[0], made.gettimeout()) == (LIVE, PATIENCE_S)


async def test_connect_works_inside_running_event_loop(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    resolve(monkeypatch, SILENT, LIVE)
    with connect(NAME, port, PATIENCE_S) as made:
        assert made.getpeername()[0] == LIVE


@pytest.mark.parametrize("addresses", [(SILENT, CLOSED), (SILENT,)])
def test_unresponsive_addresses_time_out(
    port: int, monkeypatch: pytest.MonkeyPatch, addresses: tuple[str, ...]
) -> None:
    resolve(monkeypatch, *addresses)
    with pytest.raises(TimeoutError, match="timed out"):
        connect(NAME, port, 0.3)


async def test_https_client_skips_unresponsive_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = await KeyServer(tmp_path).start()
    server.says = answer(b"[1]")
    monkeypatch.setenv("SSL_CERT_FILE", server.trust)
    resolve(monkeypatch, SILENT, LIVE, name="localhost")
    with silent(server.port):
        assert await asyncio.to_thread(ApiClient(f"https://localhost:{server.port}").get, "/v1/x") == [1]
    await server.stop()
