"""WebSockets between our sidecars and Envoy's, both ways."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from bench import envoy, envoy_config
from bench.pki import Leaf
from bench.processes import free_port, listening
from sidecar.config.snapshot import Protocol
from tests.support.data_plane.http1 import aiohttp_app, pair, port_to
from tests.support.data_plane.proxy_engines import EngineMesh, inbound_port

pytestmark = pytest.mark.system


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    pytest.importorskip("envoy", reason="needs the bench extra")
    with ExitStack() as stack:
        yield stack


def _leaf(mesh: EngineMesh, service: str, directory: Path) -> tuple[Leaf, str]:
    """Files of a leaf of the mesh, and of its root."""
    made = mesh.domain.leaf(service)
    chain, key, root = (directory / f"{service}.{kind}" for kind in ("pem", "key", "root"))
    chain.write_bytes(made.chain_pem)
    key.write_bytes(made.key_pem)
    root.write_bytes(mesh.domain.root_pem)
    return Leaf(chain, key), str(root)


def _start(stack: ExitStack, directory: Path, config: Any, port: int) -> None:
    (listener,) = config["static_resources"]["listeners"]
    http = listener["filter_chains"][0]["filters"][0]["typed_config"]
    http["upgrade_configs"] = [{"upgrade_type": "websocket"}]
    http["http2_protocol_options"] = {"allow_connect": True}
    http["http_filters"] = http["http_filters"][-1:]  # who may call what is not asked here
    for cluster in config["static_resources"]["clusters"]:
        (options,) = cluster["typed_extension_protocol_options"].values()
        if "http2_protocol_options" in options["explicit_http_config"]:
            options["explicit_http_config"]["http2_protocol_options"] = {"allow_connect": True}
    envoy.run(stack, directory, "envoy", config).wait_until(listening(port), "it listens")


async def _talk(port: int) -> None:
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:
        async with session.ws_connect("/socket", protocols=("chat",)) as socket:
            assert socket.protocol == "chat"
            await socket.send_str("hello")
            assert (await socket.receive(20)).data == "HELLO"
            await socket.send_bytes(bytes(300_000))
            assert (await socket.receive(20)).data == bytes(300_000)
        with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
            await session.ws_connect("/status/200")
        assert refused.value.status in (200, 404)  # Envoy knows no word for a success that does not switch


async def _attach(port: int) -> None:
    """Envoy passes an upgrade by POST on as an ordinary POST."""
    upgrade = {"Connection": "Upgrade", "Upgrade": "tcp"}
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:
        async with session.post("/seen", headers=upgrade) as got:
            assert (got.status, (await got.json())["method"]) == (200, "POST")
        async with session.post("/echo", headers=upgrade) as got:  # in chunks, like a tunnel
            assert (got.status, await got.read()) == (200, b"")


async def test_websocket_passes_from_weft_sidecar_to_envoy(stack: ExitStack, tmp_path: Path) -> None:
    mesh, port = EngineMesh(), free_port()
    leaf, root = _leaf(mesh, "orders", tmp_path)
    async with aiohttp_app() as app:
        _start(stack, tmp_path, envoy_config.inbound(port, app.port, leaf, root, "", "http"), port)
        try:
            ours = await port_to(mesh, port)
            await _talk(ours)
            await _attach(ours)
        finally:
            await mesh.close()


async def test_websocket_passes_from_envoy_to_weft_sidecar(stack: ExitStack, tmp_path: Path) -> None:
    port = free_port()
    async with aiohttp_app() as app, pair(app, app_protocol=Protocol.HTTP) as there:
        leaf, root = _leaf(there.mesh, "web", tmp_path)
        peer, uri = inbound_port(there.orders), str(there.mesh.identity("orders"))
        _start(stack, tmp_path, envoy_config.outbound(port, peer, leaf, root, uri, "http"), port)
        await _talk(port)
