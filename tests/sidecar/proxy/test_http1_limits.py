"""One limit for heads, whatever they come in."""

import pytest

from sidecar.config.snapshot import Protocol
from tests.sidecar.proxy.upgrades import OK, Seen
from tests.support.data_plane.http1 import calling, pair, raw_app
from tests.support.data_plane.scripted import get
from tests.support.protocols.wire import dial


@pytest.mark.parametrize(
    ("size", "statuses"), [(32_000, ("200", "200")), (66_000, ("414", "431")), (110_000, ("414", "431"))]
)
async def test_32_kb_path_is_accepted_and_66_kb_path_is_rejected(
    size: int, statuses: tuple[str, str]
) -> None:
    path = "/seen?" + "a" * size
    async with raw_app(Seen(OK).serve) as app, pair(app, app_protocol=Protocol.HTTP) as there:
        answer = await there.ask(f"GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n".encode())
        wire = await dial(there.port)
        wire.headers(1, get(path), end=True)
        told = answer[9:12].decode(), (await wire.over(1)).blocks[0][":status"]
        wire.close()
    assert told == statuses


async def test_414_reaches_client_that_is_still_sending() -> None:
    """RFC 9112 section 9.6: a close at once would take it away."""
    async with (
        raw_app(Seen(OK).serve) as app,
        pair(app, app_protocol=Protocol.HTTP) as there,
        calling(there.port) as (reader, writer),
    ):
        writer.write(b"GET /" + b"a" * 70_000)
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 414 ")
        for _ in range(20):
            writer.write(b"a" * 100_000)
            await writer.drain()
        assert b"over 65536 bytes" in await reader.read()
