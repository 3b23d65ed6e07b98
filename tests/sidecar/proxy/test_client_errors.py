"""A caller's mistake counts against no instance."""

import asyncio
import contextlib
import dataclasses
from collections.abc import AsyncIterator

import pytest

from sidecar.config.snapshot import Address, Protocol
from sidecar.config.traffic import RetryPolicy
from sidecar.proxy.socket_options import reset_at_close
from tests.sidecar.proxy.upgrades import SOCKET
from tests.support.data_plane.http1 import Pair, aiohttp_app, calling, pair, raw_app
from tests.support.data_plane.proxy_engines import EngineMesh, cuts, with_rules
from tests.support.data_plane.scripted import (
    Answer,
    Calls,
    Peer,
    answers,
    get,
    grpc,
    in_turn,
    refuses,
    resets,
    silent,
)
from tests.support.data_plane.service import allow, prefix, rule
from tests.support.protocols.wire import Wire, dial
from tests.support.waiting import until


def _failures(there: Pair) -> int:
    return sum(it.health.failures for pool in there.web.pools.values() for it in pool.endpoints.values())


@contextlib.asynccontextmanager
async def _calls(there: Pair) -> AsyncIterator[Calls]:
    wire = await dial(there.port)
    try:
        yield Calls(wire)
    finally:
        wire.close()


@contextlib.asynccontextmanager
async def _http2_app(answer: Answer) -> AsyncIterator[Pair]:
    app = await Peer(EngineMesh(), answer, plain=True).start()
    try:
        async with pair(Address("127.0.0.1", app.port), app_protocol=Protocol.GRPC) as there:
            yield there
    finally:
        app.close()


async def _hangs_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.read(1)
    reset_at_close(writer.transport)


@pytest.mark.parametrize("declared", [Protocol.UNKNOWN, Protocol.HTTP])
async def test_grpc_call_to_http1_app_does_not_count_against_instance(declared: Protocol) -> None:
    async with aiohttp_app() as app, pair(app, app_protocol=declared) as there, _calls(there) as calls:
        for _ in range(2):  # before and after the sidecar has found out what the application speaks
            (head,) = (await calls.make(grpc())).blocks
            assert head["grpc-status"] == "12" and "gRPC needs HTTP/2" in head["grpc-message"]
            assert await calls.status(get("/seen"), b"") == "200"
        assert _failures(there) == 0 and cuts(there.orders)["wrong_protocol"] == 2


@pytest.mark.parametrize(
    ("declared", "status"), [(Protocol.HTTP, "12"), (Protocol.UNKNOWN, "14"), (Protocol.GRPC, "14")]
)
async def test_app_disconnect_on_grpc_call_counts_as_failure_unless_app_is_http1(
    declared: Protocol, status: str
) -> None:
    """It has failed, unless it is known to speak HTTP/1.1."""
    async with raw_app(_hangs_up) as app, pair(app, app_protocol=declared) as there, _calls(there) as calls:
        assert await calls.status(grpc()) == status
        assert bool(_failures(there)) is (status == "14")


async def test_upgrade_to_http2_app_does_not_count_against_instance() -> None:
    async with _http2_app(silent) as there:
        answer = await there.ask(SOCKET, b"speak\n")
        assert answer.startswith(b"HTTP/1.1 400 ") and b"an upgrade needs HTTP/1.1" in answer
        assert _failures(there) == 0


def _unsupported_media_type(wire: Wire, sid: int) -> None:
    wire.headers(sid, ((":status", "415"), ("grpc-status", "13")), end=True)


@pytest.mark.parametrize(
    ("answer", "failures"),
    [(answers(501), 0), (answers(505), 0), (_unsupported_media_type, 0), (resets(1), 0), (resets(2), 1)],
    ids=["501", "505", "415", "PROTOCOL_ERROR", "INTERNAL_ERROR"],
)
async def test_client_caused_rejection_does_not_count_against_instance(answer: Answer, failures: int) -> None:
    async with _http2_app(answer) as there, _calls(there) as calls:
        await calls.make(get(), b"")
        assert _failures(there) == failures


@pytest.mark.parametrize("answer", [resets(2), refuses(13)], ids=["reset", "status"])
async def test_rejection_by_grpc_app_counts_against_instance_only_for_grpc_calls(answer: Answer) -> None:
    """So grpcio refuses it."""
    async with _http2_app(answer) as there, _calls(there) as calls:
        await calls.make(grpc())
        await calls.make(get(), b"")
        assert _failures(there) == 1


async def test_ambiguous_grpc_path_does_not_count_against_instance() -> None:
    async with _http2_app(silent) as there, _calls(there) as calls:
        there.orders.swap_snapshot(with_rules(there.orders.snapshot, rule(allow(prefix("/s/")))))
        assert await calls.status(grpc("/s/a%2fb")) == "13"
        assert _failures(there) == 0


async def test_tcp_reset_by_app_does_not_count_against_instance() -> None:
    async with raw_app(_hangs_up) as app, pair(app, protocol=Protocol.TCP) as there:
        async with calling(there.port) as (reader, writer):
            await until(lambda: any(it.head_sent for it in there.web.outbound["orders"].connections), "open")
            writer.write(b"nonsense")
            with pytest.raises(ConnectionError):
                await reader.read()
        assert _failures(there) == 0


@pytest.mark.parametrize(
    ("route", "rest", "failures"),
    [
        ({"timeout_s": 60}, b"grpc-timeout: 100m\r\n\r\n", 0),
        ({"timeout_s": 0.1}, b"Content-Length: 9\r\n\r\nhalf", 0),
        ({"retry": RetryPolicy(attempts_max=1, per_try_s=0.1)}, b"Content-Length: 9\r\n\r\nhalf", 0),
        ({"timeout_s": 0.1}, b"Content-Length: 4\r\n\r\nhalf", 1),
    ],
    ids=["its own deadline", "a stalled upload", "a stalled upload in an attempt", "a slow instance"],
)
async def test_client_caused_timeout_does_not_count_against_instance(
    route: dict[str, object], rest: bytes, failures: int
) -> None:
    async with _http2_app(in_turn(answers(200), silent)) as there:  # the first request opens the connections
        assert b" 200 " in await there.ask(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", b"\r\n\r\n")
        snapshot = there.web.snapshot
        upstream = snapshot.upstreams["orders"]
        upstream = dataclasses.replace(upstream, routes=(dataclasses.replace(upstream.routes[0], **route),))
        there.web.swap_snapshot(dataclasses.replace(snapshot, upstreams={"orders": upstream}))
        assert b" 504 " in await there.ask(b"POST / HTTP/1.1\r\nHost: a\r\n" + rest, b"\r\n\r\n")
        assert _failures(there) == failures
