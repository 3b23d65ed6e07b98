"""A caller and an application say anything to the switch, in turns. It neither raises nor keeps anything.

The first octet chooses HTTP/2 or HTTP/1.1 for each of them.
"""

import asyncio
import atexit
import random
import re
from functools import cache
from itertools import cycle
from types import SimpleNamespace

from structlog.testing import capture_logs

from sidecar.config.traffic import Address
from sidecar.h2 import frames
from sidecar.h2.outbox import Outbox
from sidecar.proxy.connector import Connector
from sidecar.proxy.downstream import Downstream
from sidecar.proxy.http1_downstream import Http1Downstream
from sidecar.proxy.http1_upstream import Http1Upstream
from sidecar.proxy.outbound import OutboundManager
from sidecar.proxy.pool import Pool
from sidecar.proxy.tracing import Tracer
from sidecar.proxy.upstream import Upstream
from sidecar.telemetry.stats import Telemetry
from tests.fuzz import NEXT


def frame(kind, flags, payload, sid=1):
    return frames.header(len(payload), kind, flags, sid) + payload


CONTROL = frames.settings({4: 3, 1: 0}) + frames.ping(bytes(8)) + frames.window_update(0, 9)
BODY = frame(0, 8, b"\2hello\0\0") + frames.window_update(1, 99) + frame(1, 5, b"\0\x0bgrpc-status\x010")
HEAD = frame(1, 0, b"\x83\x86\x44\x04/a/b") + frame(9, 4, b"\x5f\x10application/grpc\0\x0cgrpc-timeout\x025S")
CALLS = (
    CONTROL + HEAD + BODY + frame(1, 5, b"\x82\x86\x84", 3) + frames.rst_stream(3, 8),
    b"PUT /a/b HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\nhello"
    b"GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\nbytes",
)
ANSWERS = (
    frame(1, 4, b"\x88\x5c\x015") + BODY + CONTROL + frames.goaway(1, 0),
    b"HTTP/1.1 100 \r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nA: b\r\n\r\n"
    + NEXT * 2
    + b"HTTP/1.1 101 \r\nConnection: upgrade\r\nUpgrade: x\r\n\r\nbytes",
)
SEEDS = [bytes([kinds]) + CALLS[kinds & 1] + NEXT + ANSWERS[kinds >> 1] for kinds in range(4)]


class Socket:
    """Keeps what is written, and ignores every other call."""

    written = b""

    def write(self, data):
        self.written += data

    def get_write_buffer_size(self):
        return 0

    def __getattr__(self, name):
        return lambda *arguments, **more: None


def switch(outbox, telemetry, kinds):
    """The connections of the caller and of the application. No other connection is ever made."""
    tasks = SimpleNamespace(spawn=lambda work, name: work.close())
    dialer = SimpleNamespace(verify_peer=lambda transport: None)
    pool = Pool(
        "app",
        lambda pool: Connector(pool, dialer, tasks),
        outbox=outbox,
        telemetry=telemetry,
        series=telemetry.pool("app"),
        draw=float,
    )
    pool.set_address(Address("", 0))
    endpoint = pool.only_live
    manager = OutboundManager(outbox, pool, telemetry, "caller")
    manager.observer = Tracer(0, random.Random(0)).join_trace
    caller = (Http1Downstream if kinds & 1 else Downstream)(outbox, manager)
    app = (Http1Upstream if kinds & 2 else Upstream)(outbox, pool, endpoint)
    endpoint.conns.append(app)
    for conn, preface in (caller, frames.PREFACE), (app, b""):
        conn.connection_made(Socket())
        if not conn.preface_received:
            conn.data_received(preface + frames.settings({}))
    return caller, app


async def play(kinds, turns):
    later, telemetry = [], Telemetry()
    outbox = Outbox(float, later.append)
    caller, app = switch(outbox, telemetry, kinds)
    sockets = caller.transport, app.transport
    for conn, data in zip(cycle((caller, app)), turns):
        conn.data_received(data)
        while later:
            later.pop(0)()
    app.connection_lost(None)
    caller.connection_lost(None)
    while caller.streams:  # noqa: ASYNC110  # a timer ends them, sixteen at a time
        await asyncio.sleep(0.001)
    assert outbox.buffered == app.endpoint.active == 0
    assert not any(it.active for it in telemetry.all_series.values())
    return [re.sub(rb"date: .* GMT", b"", it.written) for it in sockets]


@cache
def loop():
    made = asyncio.new_event_loop()
    atexit.register(made.close)
    return made


def check(data):
    with capture_logs():
        return loop().run_until_complete(play(data[0], data[1:].split(NEXT))) if data else None
