"""A TCP client sees a denial only as a reset, so its sidecar's log names the intention."""

import contextlib

import pytest
from structlog.testing import capture_logs

from sidecar.config.snapshot import Protocol, Rule
from sidecar.proxy.cuts import log_denial
from tests.support.data_plane.http1 import pair, raw_app

DENY = Rule("deny-web", "web", "dc1.weft", "", False)
BINARY = b"\0\1 binary"


async def closes(reader, writer):
    pass


async def warnings_after(data, **settings):
    with capture_logs() as lines:
        async with raw_app(closes) as app, pair(app, **settings) as there:
            for _ in range(3):
                with contextlib.suppress(ConnectionError):
                    await there.ask(data)
    return [line for line in lines if line["event"] == "connection denied"]


@pytest.mark.parametrize("protocol", [Protocol.UNKNOWN, Protocol.TCP])
async def test_denied_connections_log_the_missing_intention_once(protocol):
    (line,) = await warnings_after(BINARY, rules=(DENY,), protocol=protocol, app_protocol=protocol)
    assert line["error"] == "no intention allows web to call orders"
    assert (line["log_level"], line["remedy"]) == ("warning", "weft intention create web orders")


async def test_other_refusals_and_denied_requests_name_no_intention():
    assert not await warnings_after(BINARY, parsed_only=True)
    assert not await warnings_after(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n", rules=(DENY,))


async def test_intention_for_a_service_of_a_peer_is_made_in_that_peer():
    async with raw_app(closes) as app, pair(app) as there:
        with capture_logs() as lines:
            log_denial(there.web.telemetry, "web", "db@west")
    assert lines[0]["remedy"].startswith("in west: weft intention create web@PEER db,")
