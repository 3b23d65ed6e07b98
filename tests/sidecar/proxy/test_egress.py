"""The forward proxy: our own application towards what is outside the mesh."""

import asyncio
import contextlib
import dataclasses

import aiohttp
import pytest
from structlog.testing import capture_logs

from sidecar.config.snapshot import Address, Egress, EgressRule
from sidecar.control_plane.measurements import LoadMeter
from sidecar.proxy.engine import EGRESS, Engine
from sidecar.telemetry.stats import REFUSED_HOSTS_MAX
from tests.sidecar.proxy.egress_engine import proxy
from tests.support.data_plane.http1 import aiohttp_app, raw_app
from tests.support.data_plane.proxy_engines import LOOPBACK, EngineMesh
from tests.support.identity.handshake import hello
from tests.support.processes import output_of
from tests.support.waiting import until

NAME = EgressRule("by name", "localhost")
ADDRESS = EgressRule("by address", "127.0.0.0/8")


def at(engine: Engine) -> str:
    return engine.bound_listeners()[EGRESS]


async def ask(engine: Engine, request: bytes, until: bytes = b"") -> bytes:
    reader, writer = await asyncio.open_connection(*at(engine).split(":"))
    writer.write(request)
    try:
        async with asyncio.timeout(20):
            return await (reader.readuntil(until) if until else reader.read())
    finally:
        writer.close()


async def _echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(65_536):
        writer.write(data)
        await writer.drain()
    writer.write(b"bye")


async def open_tunnel(engine: Engine, to: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    reader, writer = await asyncio.open_connection(*at(engine).split(":"))
    writer.write(f"CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n\r\n".encode())
    assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 200 OK\r\n\r\n"
    return reader, writer


async def test_absolute_uri_request_is_proxied() -> None:
    async with aiohttp_app() as app, proxy(ADDRESS) as engine, aiohttp.ClientSession() as session:
        url = f"http://127.0.0.1:{app.port}"
        async with session.post(url + "/echo", data=bytes(200_000), proxy=f"http://{at(engine)}") as answer:
            assert (answer.status, await answer.read()) == (200, bytes(200_000))
        async with session.get(url + "/seen", proxy=f"http://{at(engine)}") as answer:
            seen = await answer.json()
        fields = dict(seen["fields"])
        assert fields["host"] == f"127.0.0.1:{app.port}" and fields["via"] == "1.1 weft-dc1-n-web"
        assert seen["target"] == "/seen" and "x-forwarded-client-cert" not in fields
        (series,) = engine.telemetry.all_series.values()
        assert (series.call.destination, series.call.route) == ("egress", "by address")


async def test_connect_tunnel_carries_data_and_half_close() -> None:
    async with raw_app(_echo) as app, proxy(NAME) as engine:
        reader, writer = await open_tunnel(engine, f"localhost:{app.port}")
        writer.write(bytes(300_000))
        writer.write_eof()
        assert await reader.read() == bytes(300_000) + b"bye"
        writer.close()


async def test_unlisted_destination_is_denied_counted_and_logged_once() -> None:
    async with raw_app(_echo) as app, proxy(NAME) as engine:
        for line in (b"CONNECT 127.0.0.1:%d HTTP/1.1", b"GET http://127.0.0.1:%d/ HTTP/1.1"):
            with capture_logs() as logs:
                head = (line % app.port) + b"\r\nHost: 127.0.0.1:%d\r\nConnection: close\r\n\r\n" % app.port
                answer = await ask(engine, head)
            assert answer.startswith(b"HTTP/1.1 403 ")
        assert not logs  # named once
        (series,) = engine.telemetry.all_series.values()
        assert series.errors == {"egress_denied": 2} and not engine.egress.pools


async def test_egress_denial_log_includes_destination() -> None:
    async with proxy() as engine:
        with capture_logs() as logs:
            await ask(
                engine, b"CONNECT evil.example:443 HTTP/1.1\r\nHost: evil.example:443\r\n\r\n", b"\r\n\r\n"
            )
        assert [(it["event"], it["destination"]) for it in logs] == [("egress refused", "evil.example:443")]


@pytest.mark.parametrize(("name", "passes"), [("localhost", True), ("other.example", False), (None, False)])
async def test_tunnel_requires_allowed_sni(name: str | None, passes: bool) -> None:
    async with raw_app(_echo) as app, proxy(NAME) as engine:
        reader, writer = await open_tunnel(engine, f"localhost:{app.port}")
        data = hello(name)
        for byte in data[:7]:
            writer.write(bytes((byte,)))
            await asyncio.sleep(0)
        writer.write(data[7:])
        got = b""
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            got = await asyncio.wait_for(reader.readexactly(len(data)), 20)
        assert got == (data if passes else b"")
        writer.close()


async def test_removing_rule_closes_its_tunnels() -> None:
    async with raw_app(_echo) as app, proxy(NAME) as engine:
        reader, writer = await open_tunnel(engine, f"localhost:{app.port}")
        writer.write(b"x")
        await reader.readexactly(1)
        engine.swap_snapshot(dataclasses.replace(engine.snapshot, egress=Egress(LOOPBACK)))
        with contextlib.suppress(ConnectionError):
            assert await asyncio.wait_for(reader.read(), 20) == b""
        writer.close()


async def test_egress_listener_follows_config_entry() -> None:
    async with proxy(NAME) as engine:
        egress = engine.snapshot.egress
        engine.swap_snapshot(dataclasses.replace(engine.snapshot, egress=None))
        assert EGRESS not in engine.bound_listeners()
        engine.swap_snapshot(dataclasses.replace(engine.snapshot, egress=egress))
        await until(lambda: EGRESS in engine.bound_listeners(), "it is bound again")


async def test_sidecars_on_same_machine_share_egress_port() -> None:
    """One serves it for all; when that one ends, another does."""
    async with aiohttp_app() as app:
        first, second = EngineMesh(), EngineMesh()
        try:
            one = await first.engine(
                dataclasses.replace(first.snapshot("web"), egress=Egress(LOOPBACK, (ADDRESS,), False))
            )
            host, port = at(one).split(":")
            shared = Egress(Address(host, int(port)), (ADDRESS,), False)
            other = await second.engine(dataclasses.replace(second.snapshot("orders"), egress=shared))
            assert EGRESS not in other.bound_listeners()
            await first.close()
            await until(lambda: EGRESS in other.bound_listeners(), "the other one has the port")
            there = f"127.0.0.1:{app.port}"
            request = f"GET http://{there}/seen HTTP/1.1\r\nHost: {there}\r\nConnection: close\r\n\r\n"
            assert (await ask(other, request.encode())).startswith(b"HTTP/1.1 200 ")
        finally:
            await first.close()
            await second.close()


async def test_request_to_proxys_own_address_gets_400() -> None:
    async with proxy(default_allow=True) as engine:
        answer = await ask(
            engine,
            f"GET http://{at(engine)}/ HTTP/1.1\r\nHost: {at(engine)}\r\nConnection: close\r\n\r\n".encode(),
        )
        assert answer.startswith(b"HTTP/1.1 400 ")


async def test_unreachable_destination_gets_503() -> None:
    async with proxy(ADDRESS) as engine:
        head = b"CONNECT 127.0.0.1:1 HTTP/1.1\r\nHost: 127.0.0.1:1\r\n\r\n"
        assert (await ask(engine, head, b"\r\n\r\n")).startswith(b"HTTP/1.1 503 ")


@pytest.mark.peer("curl")
async def test_curl_works_with_and_without_tunnel() -> None:
    async with aiohttp_app() as app, proxy(NAME) as engine:
        for more in ((), ("--proxytunnel",)):
            out = await output_of(
                *("curl", "-sS", "--max-time", "20", "-x", f"http://{at(engine)}", *more),
                *("--noproxy", "", f"http://localhost:{app.port}/seen"),
            )
            assert b'"method": "GET"' in out


async def test_denied_host_stats_count_every_call_and_limit_distinct_hosts() -> None:
    async with proxy() as engine:
        meter = LoadMeter(engine.telemetry)
        ids = [0, 0, *range(REFUSED_HOSTS_MAX + 1)]
        requests = b"".join(b"GET http://h%d.test/ HTTP/1.1\r\nhost: h%d.test\r\n\r\n" % (n, n) for n in ids)
        last = b"GET http://h0.test/ HTTP/1.1\r\nhost: h0.test\r\nconnection: close\r\n\r\n"
        assert (await ask(engine, requests + last)).count(b"HTTP/1.1 403 ") == len(ids) + 1
        refused = meter.collect().refused_hosts
        assert (len(refused), refused["h0.test:80"], refused["other"]) == (REFUSED_HOSTS_MAX, 4, 2)
        assert meter.collect() is None
