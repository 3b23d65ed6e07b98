"""Upgrades by other methods than GET, as `docker attach` and `kubectl exec` ask for them."""

import asyncio

import pytest

from sidecar.config.snapshot import Protocol
from sidecar.config.traffic import HttpMatch
from tests.sidecar.proxy.upgrades import FORGED, ORDINARY, scripted_peer, seen_through_two, way
from tests.support.data_plane.http1 import calling, pair, raw_app
from tests.support.data_plane.proxy_engines import with_rules
from tests.support.data_plane.scripted import answers
from tests.support.data_plane.service import allow, rule

UPGRADE = b"Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\n"
ATTACH = b"POST /attach HTTP/1.1\r\nHost: a\r\n" + UPGRADE + b"\r\n"
OK = ORDINARY["sized"][0]


async def _attached(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Switches, tells the head that it got, and then repeats all in capitals."""
    head = await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 101 UPGRADED\r\n" + UPGRADE + b"\r\n" + head)
    while data := await reader.read(65536):
        writer.write(data.upper())
    writer.write(b"bye")


@pytest.mark.parametrize("length", [b"", b"Content-Length: 0\r\n"])
@pytest.mark.parametrize("method", [b"POST", b"PUT"])
async def test_non_get_upgrade_reaches_app_with_original_method(method: bytes, length: bytes) -> None:
    async with (
        raw_app(_attached) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(method + b" /attach HTTP/1.1\r\nHost: a\r\n" + UPGRADE + length + b"\r\nearly ")
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 101 ")
        seen = await reader.readuntil(b"\r\n\r\n")
        assert seen.startswith(method + b" /attach HTTP/1.1\r\n") and b"x-weft" not in seen
        assert b"\r\nconnection: Upgrade\r\nupgrade: SPDY/3.1\r\n" in seen
        writer.write(b"a" * 300_000)
        writer.write_eof()
        assert await reader.read() == b"EARLY " + b"A" * 300_000 + b"bye"


@pytest.mark.parametrize(("allowed", "status"), [("POST", b"101"), ("GET", b"403")])
async def test_intentions_match_original_method_of_upgrade_request(allowed: str, status: bytes) -> None:
    async with raw_app(_attached) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        there.orders.swap_snapshot(
            with_rules(there.orders.snapshot, rule(allow(HttpMatch(methods=(allowed,)))))
        )
        assert (await there.ask(ATTACH, b"\r\n\r\n"))[9:12] == status


@pytest.mark.parametrize("sidecars", [1, 2])
@pytest.mark.parametrize("case", ["sized", "chunked", "refused"])
async def test_request_after_declined_post_upgrade_is_parsed_and_sanitized(case: str, sidecars: int) -> None:
    answer, tail = ORDINARY[case]
    async with way(sidecars, answer) as there, calling(there.port) as (reader, writer):
        ask = b"POST %b/attach HTTP/1.1\r\nHost: %b\r\n" % (there.root, there.host)
        writer.write(ask + UPGRADE + b"\r\n" + ask + FORGED + b"\r\n")
        for _ in range(2):
            assert (await reader.readuntil(tail)).startswith(b"HTTP/1.1 " + answer[:3])
        assert b"upgrade: SPDY" in there.seen.heads[0] and b"forged" not in there.seen.heads[1]


async def test_older_sidecar_gets_request_without_upgrade() -> None:
    """This one answers only a request that has ended, and without a length. The first request waits for the
    connection, and the second finds it."""
    async with scripted_peer(answers(200, b"ok")) as (peer, port), calling(port) as (reader, writer):
        for _ in range(2):
            writer.write(ATTACH)
            assert (await reader.readuntil(b"ok\r\n0\r\n\r\n")).startswith(b"HTTP/1.1 200 ")
        assert [(it[":method"], it["content-length"], ":protocol" in it) for it in peer.heads] == [
            ("POST", "0", False)
        ] * 2


@pytest.mark.parametrize(
    "fields",
    [
        b"X-Weft-Upgrade: tcp\r\nContent-Length: 0\r\n",
        b"Connection: Upgrade\r\nUpgrade: h2c\r\n",
        b"Connection: Upgrade\r\nUpgrade: TLS/1.2\r\n",
    ],
)
async def test_unsupported_upgrade_is_forwarded_as_plain_request(fields: bytes) -> None:
    async with seen_through_two(OK) as (seen, there):
        assert b" 200 " in await there.ask(b"POST / HTTP/1.1\r\nHost: a\r\n%b\r\n" % fields, b"ok")
        assert b"upgrade" not in seen.heads[0].lower()
