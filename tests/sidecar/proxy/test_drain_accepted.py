"""A drain serves each connection that a listener has accepted, although its first request comes later."""

import asyncio
import contextlib
import dataclasses
import socket
from collections.abc import AsyncIterator

import pytest

from sidecar.config.snapshot import Address, Egress, EgressRule, Protocol
from sidecar.h2.frames import PREFACE
from sidecar.proxy import redirected
from sidecar.proxy.engine import EGRESS, TRANSPARENT, Engine
from sidecar.proxy.listener_set import PLAINTEXT
from tests.sidecar.proxy.upgrades import OK, Seen
from tests.support.data_plane.http1 import Pair, calling, pair, raw_app
from tests.support.data_plane.proxy_engines import LOOPBACK, inbound_port
from tests.support.data_plane.scripted import get
from tests.support.protocols.wire import Wire, dial, settings
from tests.support.waiting import until

GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
LATE_S = 0.8  # longer than the shortest drain
GRACE_S = 3600


@contextlib.asynccontextmanager
async def _pair(protocol: Protocol = Protocol.HTTP) -> AsyncIterator[Pair]:
    async with raw_app(Seen(OK).serve) as app, pair(app, protocol=protocol, app_protocol=protocol) as there:
        yield there


@contextlib.asynccontextmanager
async def _draining(engine: Engine) -> AsyncIterator[None]:
    """The block begins late in a drain. It must close its connections, and the drain then ends."""
    await asyncio.sleep(0.01)  # the listener accepts
    drain = asyncio.create_task(engine.drain(GRACE_S))
    await asyncio.sleep(LATE_S)
    assert not engine.bound_listeners() and not drain.done()
    yield
    await until(drain.done, "the drain ends")
    await drain


async def _port(engine: Engine, listener: str, **changes: object) -> int:
    engine.swap_snapshot(dataclasses.replace(engine.snapshot, **changes))
    await until(lambda: listener in engine.bound_listeners(), "it listens")
    return int(engine.bound_listeners()[listener].rpartition(":")[2])


async def _assert_served(engine: Engine, port: int, request: bytes = GET) -> None:
    async with calling(port) as (reader, writer), _draining(engine):
        writer.write(request)
        assert (await reader.readuntil(b"\r\n\r\nok")).startswith(b"HTTP/1.1 200 ")
        writer.close()


@pytest.mark.parametrize("protocol", [Protocol.HTTP, Protocol.TCP])
async def test_upstream_serves_late_request(protocol: Protocol) -> None:
    async with _pair(protocol) as there:
        await _assert_served(there.web, there.port)


async def test_upstream_serves_late_http2_preface() -> None:
    async with _pair() as there:
        wire = await dial(there.port, first=b"")
        async with _draining(there.web):
            wire.send(PREFACE + settings())
            wire.headers(1, get("/"), end=True)
            assert (await wire.over(1)).data == b"ok"
            wire.close()


async def test_forward_proxy_serves_late_request() -> None:
    async with _pair() as there:
        port = await _port(there.web, EGRESS, egress=Egress(LOOPBACK, (EgressRule("own", "127.0.0.1/32"),)))
        app = str(there.orders.snapshot.inbound.app).encode()
        await _assert_served(there.web, port, b"GET http://%b/ HTTP/1.1\r\nHost: %b\r\n\r\n" % (app, app))


async def test_plaintext_port_serves_late_request() -> None:
    async with _pair() as there:
        inbound = dataclasses.replace(there.orders.snapshot.inbound, plaintext=Address("127.0.0.2", 0))
        port = await _port(there.orders, PLAINTEXT, inbound=inbound)
        async with calling(port, "127.0.0.2") as (reader, writer), _draining(there.orders):
            writer.write(GET)
            assert (await reader.read()).startswith(b"HTTP/1.1 200 ")


async def test_public_port_serves_late_handshake() -> None:
    async with _pair() as there:
        wire = Wire(PREFACE + settings())
        with socket.create_connection(("127.0.0.1", inbound_port(there.orders))) as silent:
            async with _draining(there.orders):
                await asyncio.get_running_loop().create_connection(
                    lambda: wire,
                    sock=silent,
                    ssl=there.mesh.tls("web").client,
                    server_hostname="weft.internal",
                )
                wire.headers(1, get("/"), end=True)
                assert (await wire.over(1)).data == b"ok"
                wire.close()
                await until(lambda: silent.fileno() < 0 and not there.orders.inbound.connections)


async def test_redirected_connection_that_awaits_endpoints_is_served(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redirected, "original_destination", lambda _: ("240.0.0.1", 80))
    async with _pair() as there:
        waits = [lambda: None, lambda: asyncio.sleep(LATE_S)]
        there.web.sinks.use_upstream = lambda _: waits.pop()()
        orders = dataclasses.replace(
            there.web.snapshot.upstreams["orders"], original_destinations=("240.0.0.1",)
        )
        port = await _port(there.web, TRANSPARENT, transparent=LOOPBACK, upstreams={"orders": orders})
        await _assert_served(there.web, port)
        assert not waits
