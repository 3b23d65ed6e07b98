"""The sidecars report what the client saw. Time stands still here unless a test moves it."""

import asyncio
import dataclasses
import json
import socket
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import ExitStack
from typing import Any

import pytest
from structlog.testing import capture_logs

from sidecar.config.snapshot import Address, Protocol, Rule
from sidecar.config.traffic import EjectionPolicy, Mirror, RetryOn, RetryPolicy
from sidecar.control_plane.measurements import LoadMeter
from sidecar.h2.errors import ErrorCode
from sidecar.proxy.engine import Engine
from sidecar.proxy.socket_options import reset_at_close
from sidecar.telemetry import stats
from sidecar.telemetry.prometheus import Exposition
from sidecar.telemetry.stats import Telemetry
from sidecar.workers.stats_deltas import DeltaMerger, DeltaSource
from tests.support.data_plane.http1 import SOCKET, aiohttp_app, calling, raw_app
from tests.support.data_plane.proxy_engines import (
    Clock,
    EngineMesh,
    all_to,
    outbound_port,
    seconds_pass,
    target_id,
    with_rules,
)
from tests.support.data_plane.scripted import (
    Answer,
    Calls,
    Peer,
    answers,
    get,
    grpc,
    refuses,
    resets,
    serves,
    silent,
)
from tests.support.protocols.wire import HEAD_OK, Wire, dial
from tests.support.waiting import unchanged, until
from weft.kernel.outcomes import Outcome, outcome
from weft.pb.mesh.v1.observe_pb2 import Measurement, Measurements, Pace
from weft.protocol.instance_states import State
from weft.protocol.tap_query import TapFilter

GET = b"GET / HTTP/1.1\r\nhost: orders\r\n\r\n"
FIRST = "dc1/n/orders-0"
RETRY = RetryPolicy(2, frozenset((RetryOn.UNAVAILABLE,)))


class StillClock(Clock):
    now = 100.0

    def monotonic(self) -> float:
        return self.now


class Reports:
    """What the registry is told of an engine: directly, or as of a worker through its supervisor."""

    def __init__(self, engine: Engine, is_worker: bool) -> None:
        self.engine = engine
        self.telemetry = Telemetry() if is_worker else engine.telemetry
        self._worker = (DeltaSource(engine.telemetry), DeltaMerger(self.telemetry)) if is_worker else None
        self._meter = LoadMeter(self.telemetry)

    def take(self, paths: Pace.Paths.ValueType = Pace.PATHS_UNSPECIFIED) -> Measurements:
        if self._worker:
            self._worker[1].add(json.loads(json.dumps(self._worker[0].collect())))
        return self._meter.collect(paths) or Measurements()

    async def ended(self, paths: Pace.Paths.ValueType = Pace.PATHS_UNSPECIFIED) -> Measurements:
        counted = self.engine.telemetry.all_series.values()
        await until(lambda: any(it.requests for it in counted), "a call has begun")
        await until(lambda: not any(it.active for it in counted), "all calls have ended")
        return self.take(paths)

    def lines(self, metric: str) -> list[str]:
        page = b"".join(Exposition(self.telemetry).render_chunks()).decode()
        return [it for it in page.splitlines() if it.startswith(metric + "{") and not it.endswith(" 0.0")]


def outcomes(*calls: Measurement) -> Counter[str]:
    """As the registry reads them."""
    found: Counter[str] = Counter()
    for call in calls:
        for it in call.ended:
            found[outcome(it.status_class, it.grpc_status).value] += it.requests
        found.update(given_up=call.given_up, cancelled=-call.given_up)
    return +found


class ReportingEngines:
    """web calls orders. `caller` and `callee` are their reports."""

    def __init__(self, mesh: EngineMesh, is_worker: bool) -> None:
        self.mesh, self._is_worker = mesh, is_worker
        self.clock = mesh.clock = StillClock()
        self.closing = ExitStack()

    async def peer(self, answer: Answer, *, plain: bool = False) -> Peer:
        peer = await Peer(self.mesh, answer, plain=plain).start()
        self.closing.callback(peer.close)
        return peer

    async def start(self, app: Answer | Address, protocol: Protocol = Protocol.UNKNOWN) -> Calls:
        if not isinstance(app, Address):
            self.app = await self.peer(app, plain=True)
            app, protocol = Address("127.0.0.1", self.app.port), Protocol.HTTP2
        behind = self.mesh.snapshot("orders", app=app)
        inbound = dataclasses.replace(behind.inbound, app_protocol=protocol)
        self.orders = await self.mesh.engine(dataclasses.replace(behind, inbound=inbound))
        self.callee = Reports(self.orders, self._is_worker)
        return await self.call([self.orders])

    async def call(self, peers: list[Any], ejection: EjectionPolicy | None = None, **route: Any) -> Calls:
        there = self.mesh.upstream("orders", peers, ejection=ejection or EjectionPolicy())
        routes = (all_to(there.target, **route),)
        there = there._replace(
            upstream=dataclasses.replace(there.upstream, routes=routes, protocol=Protocol.UNKNOWN)
        )
        shadow = self.mesh.target("orders", [], "shadow")
        self.web = await self.mesh.engine(self.mesh.snapshot("web", upstreams=[there], targets=[shadow]))
        self.caller, self.port = Reports(self.web, self._is_worker), outbound_port(self.web)
        self.tap = self.closing.enter_context(self.web.sinks.open_tap(TapFilter(), 1000.0))
        wire = await dial(self.port)
        self.closing.callback(wire.close)
        return Calls(wire)

    async def arrived(self, calls: int = 1) -> None:
        await until(lambda: len(self.app.seen) >= calls, "the application has the call")

    async def agree_on(self, word: str) -> dict[str, Any]:
        """Both sidecars and the tap. Returns the tap's line."""
        for side in (self.caller, self.callee):
            assert outcomes(*(await side.ended()).calls) == {word: 1}
        (ended,) = self.tap.take_queued()
        assert ended.outcome is Outcome(word)
        return ended.to_json()


@pytest.fixture(params=["alone", "worker"])
async def world(mesh: EngineMesh, request: pytest.FixtureRequest) -> AsyncIterator[ReportingEngines]:
    made = ReportingEngines(mesh, request.param == "worker")
    with made.closing:
        yield made


def begins(wire: Wire, sid: int) -> None:
    wire.headers(sid, HEAD_OK)
    wire.data(sid, b"1234567")


def breaks_off(code: int) -> Answer:
    def answer(wire: Wire, sid: int) -> None:
        begins(wire, sid)
        wire.reset(sid, code)

    return answer


# --- how calls end ---


@pytest.mark.parametrize(
    ("path", "status", "word"),
    [
        ("/s/m", 1, "failed"),
        ("/grpc.health.v1.Health/Watch", 12, "ok"),
        ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", 12, "ok"),
        ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", 12, "failed"),
    ],
)
async def test_status_counts_as_the_client_takes_it(
    world: ReportingEngines, path: str, status: int, word: str
):
    await (await world.start(refuses(status))).make(grpc(path))
    sent, received = await world.caller.ended(), await world.callee.ended()
    (by_caller,) = received.methods[0].by_caller
    for it in (*sent.calls, *received.calls, *received.methods, Measurement.FromString(by_caller)):
        assert outcomes(it) == {word: 1} and not it.reasons
    assert [it.outcome for it in world.tap.take_queued()] == [word]
    (metric,) = world.caller.lines("weft_requests_total")
    assert f'grpc_status="{status}"' in metric and 'status_class="2xx"' in metric


@pytest.mark.parametrize(("status", "word"), [("200", "ok"), ("500", "failed")])
async def test_http_calls_are_counted_by_path(world: ReportingEngines, status: str, word: str):
    calls = await world.start(lambda wire, sid: wire.headers(sid, [(":status", status)], end=True))
    for number in 1, 2:
        await calls.make(get(f"/orders/{number}/pay?a={number}"))
    received = await world.callee.ended(Pace.PATHS_ALWAYS)
    assert [(it.method, outcomes(it)) for it in received.methods] == [("/orders/*/pay", {word: 2})]
    assert not received.grpc_only_callers


@pytest.mark.parametrize("word", ["failed", "cancelled"])
async def test_cancelled_stream_fails_only_if_the_server_ends_it(world: ReportingEngines, word: str):
    def answer(wire: Wire, sid: int) -> None:
        begins(wire, sid)
        if word == "failed":
            wire.headers(sid, [("grpc-status", "1")], end=True)

    calls = await world.start(answer)
    sid = calls.begin()
    if word == "cancelled":
        await until(lambda: calls.wire.heard(sid).blocks, "the head has come")
        calls.wire.reset(sid)
    await world.agree_on(word)


@pytest.mark.parametrize(("waits_s", "word"), [(0.14, "cancelled"), (0.16, "given_up")])
@pytest.mark.parametrize("way", ["reset", "lost connection", "HTTP/1.1"])
async def test_client_disconnect_after_long_wait_counts_as_abandoned_call(
    world: ReportingEngines, way: str, waits_s: float, word: str
):
    calls = await world.start(silent)
    async with calling(world.port) as (_, writer):
        if way == "HTTP/1.1":
            writer.write(GET)
        else:
            calls.begin()
        await world.arrived()
        world.clock.now += waits_s
    if way == "reset":
        calls.wire.reset(1)
    else:
        calls.wire.close()
    line = await world.agree_on(word)
    assert len(world.caller.lines("weft_given_up_requests_total")) == (word == "given_up")
    (metric,) = world.caller.lines("weft_requests_total")
    if way == "HTTP/1.1":
        assert "grpc_status" not in line
        assert 'grpc_status="none"' in metric and 'status_class="cancelled"' in metric
    else:
        assert line["grpc_status"] == 1 and 'grpc_status="1"' in metric


@pytest.mark.parametrize(("status", "word"), [("200", "cancelled"), ("503", "failed")])
async def test_disconnect_after_response_headers_is_counted_by_status(
    world: ReportingEngines, status: str, word: str
):
    calls = await world.start(lambda wire, sid: wire.headers(sid, [(":status", status)]))
    sid = calls.begin(get(), b"")
    await until(lambda: calls.wire.heard(sid).blocks, "the head has come")
    world.clock.now += 5
    calls.wire.reset(sid)
    await world.agree_on(word)
    (metric,) = world.caller.lines("weft_requests_total")
    assert 'grpc_status="none"' in metric and f'status_class="{status[0]}xx"' in metric


@pytest.mark.parametrize("fields", [grpc(), get()], ids=["gRPC", "HTTP"])
@pytest.mark.parametrize(
    "app",
    [
        resets(ErrorCode.CANCEL),
        breaks_off(ErrorCode.CANCEL),
        breaks_off(ErrorCode.ENHANCE_YOUR_CALM),
        lambda wire, sid: (begins(wire, sid), wire.transport.close()),
    ],
    ids=["reset", "reset within", "calmed within", "crash within"],
)
async def test_call_aborted_by_server_counts_as_failed(world: ReportingEngines, app: Answer, fields: Any):
    await (await world.start(app)).make(fields)
    line = await world.agree_on("failed")
    if fields == get():
        (metric,) = world.caller.lines("weft_requests_total")
        assert "grpc_status" not in line
        assert 'grpc_status="none"' in metric and 'status_class="none"' in metric


@pytest.mark.parametrize("ender", ["server", "lost connection"])
async def test_call_ending_at_deadline_counts_as_deadline_exceeded(world: ReportingEngines, ender: str):
    """grpc-go's server resets such a call."""
    calls = await world.start(silent)
    calls.begin(grpc(grpc_timeout="100S"))
    await world.arrived()
    world.clock.now += 99
    if ender == "server":
        world.app.wires[-1].reset(1)
    else:
        calls.wire.close()
    assert (await world.agree_on("failed"))["grpc_status"] == 4


@pytest.mark.parametrize("app", [silent, begins], ids=["unanswered", "answered"])
async def test_call_aborted_by_drain_counts_as_failed_but_not_against_instance(
    world: ReportingEngines, app: Answer
):
    (await world.start(app)).begin()
    await world.arrived()
    await world.web.drain(0.05)
    told = await world.caller.ended()
    assert (outcomes(*told.calls), list(told.instances)) == ({"failed": 1}, [])


@pytest.mark.parametrize(
    ("length", "waits_s", "goes_on", "word"),
    [
        ("99", 1, False, "given_up"),
        ("99", 0.16, False, "given_up"),
        ("99", 0.14, False, "cancelled"),
        ("99", 1, True, "cancelled"),
        ("", 1, False, "cancelled"),
    ],
)
async def test_response_stalled_before_content_length_is_reached_counts_as_unanswered(
    world, length, waits_s, goes_on, word
):
    def app(wire: Wire, sid: int) -> None:
        wire.headers(sid, [(":status", "200"), *[("content-length", length)] * bool(length)])
        wire.data(sid, b"some")

    calls = await world.start(app)
    sid = calls.begin(get(), b"")
    await until(lambda: calls.wire.heard(sid).data, "the body has begun")
    world.clock.now += waits_s
    for side in (world.caller, world.callee):
        assert sum(it.waiting for it in side.take().calls) == (waits_s == 1 and length != "")
    if goes_on:
        world.app.wires[-1].data(1, b"more")
        await until(lambda: calls.wire.heard(sid).data == b"somemore", "the body goes on")
    calls.wire.reset(sid)
    await world.agree_on(word)


async def test_download_stalled_by_client_is_not_counted_as_waiting_for_server(world: ReportingEngines):
    senders = []

    async def unsent() -> int:
        return senders[0].transport.get_write_buffer_size()

    async def app(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        senders.append(writer)
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 99000000\r\n\r\n" + bytes(30_000_000))
        await reader.read()

    async with raw_app(app) as address:
        await world.start(address, Protocol.HTTP)
        async with calling(world.port) as (reader, writer):
            writer.write(GET)
            await reader.readuntil(b"\r\n\r\n")
            still = 0
            while still < 3:
                await until(unchanged(unsent), "the buffers are full")  # or bytes under way would seem late
                world.clock.now += 1
                told = [it for side in (world.caller, world.callee) for it in side.take().calls]
                assert [it.waiting for it in told] == [0, 0]
                still = 0 if any(it.response_bytes for it in told) else still + 1


async def test_grpc_response_without_trailers_counts_as_failed(world: ReportingEngines):
    await (await world.start(answers(200, b"body"))).make()
    await world.agree_on("failed")


@pytest.mark.parametrize(("rest", "word"), [(b"", "cancelled"), (b"no size\r\n", "client_error")])
async def test_broken_upload_is_not_counted_as_service_failure(
    world: ReportingEngines, rest: bytes, word: str
):
    await world.start(silent)
    async with calling(world.port) as (reader, writer):
        writer.write(b"PUT / HTTP/1.1\r\nhost: orders\r\ntransfer-encoding: chunked\r\n\r\n" + rest)
        writer.write_eof()
        await reader.read()
    assert outcomes(*(await world.caller.ended()).calls) == {word: 1}


async def test_retries_over_budget_are_logged_once(world: ReportingEngines):
    peer = await world.peer(refuses(14))
    calls = await world.call([peer.port], retry=dataclasses.replace(RETRY, budget_percent=0, budget_min=0))
    with capture_logs() as logs:
        await calls.many(3)
    assert [(it["event"], it["destination"]) for it in logs] == [("retry over budget", "orders")]


async def test_cancellation_during_retry_backoff_counts_as_abandoned_call(world: ReportingEngines):
    peer = await world.peer(refuses(14))
    calls = await world.call([peer.port], retry=RETRY)
    sid = calls.begin()
    await until(lambda: world.web.pools[target_id("orders")].series.retries, "the retry waits")
    peer.answer = silent
    world.clock.now += 0.2
    calls.wire.reset(sid)
    told = await world.caller.ended()
    assert outcomes(*told.calls) == {"given_up": 1} and told.calls[0].retries == 1
    assert told.instances[0].failed >= 1


# --- what stays open ---


async def test_inflight_calls_appear_in_every_report_until_they_finish(world: ReportingEngines):
    calls = await world.start(silent)
    first, _ = calls.begin(grpc("/a.B/Hangs")), calls.begin(grpc("/a.B/Watch"))
    await world.arrived(2)
    begins(world.app.wires[-1], 3)
    await until(lambda: calls.wire.heard(3).blocks, "the stream is answered")
    await calls.wire.pinged()
    assert not world.caller.take().calls
    world.clock.now += 1
    for new_bytes in ((8, 7), (0, 0)):
        for side in (world.caller, world.callee):
            told = side.take()
            (call,) = told.calls
            assert (call.open, call.waiting, call.request_bytes, call.response_bytes) == (2, 1, *new_bytes)
        assert {it.method: (it.open, it.waiting) for it in told.methods} == {
            "a.B/Hangs": (1, 1),
            "a.B/Watch": (1, 0),
        }
    calls.wire.reset(first)
    calls.wire.reset(3)
    told = await world.callee.ended()
    assert [(it.open, it.request_bytes) for it in told.calls] == [(0, 0)]
    assert outcomes(*told.calls) == outcomes(*told.methods) == {"given_up": 1, "cancelled": 1}
    assert not world.callee.take().ListFields()


async def test_upload_counts_as_waiting_for_server_only_when_stalled(world: ReportingEngines):
    calls = await world.start(silent)
    calls.wire.headers(1, grpc())
    for sends, waiting in ((True, 0), (True, 0), (False, 1)):
        if sends:
            calls.wire.data(1, b"more")
        await calls.wire.pinged()
        world.clock.now += 1
        assert [(it.open, it.waiting) for it in world.caller.take().calls] == [(1, waiting)]


@pytest.mark.parametrize("is_pooled", [True, False])
async def test_tcp_connection_counts_as_open_but_not_as_waiting_for_server(
    world: ReportingEngines, is_pooled: bool
):
    async def doubles(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(99):
            writer.write(data * 2)

    async with raw_app(doubles) as app:
        await world.start(app, Protocol.TCP)
        async with calling(world.port) as (reader, writer):
            writer.write(b"\0\1\2")
            await reader.readexactly(6)
            if is_pooled:
                world.clock.now += 60
                for side in (world.caller, world.callee):
                    (it,) = side.take().calls
                    assert (it.open, it.waiting, it.request_bytes, it.response_bytes) == (1, 0, 3, 6)
                writer.write(b"\0\1\2")
                await reader.readexactly(6)
        for side in (world.caller, world.callee):
            (it,) = (await side.ended()).calls
            assert (outcomes(it), it.open, it.request_bytes, it.response_bytes) == ({"ok": 1}, 0, 3, 6)
            assert len(side.lines("weft_stream_bytes_total")) == 2


@pytest.mark.parametrize(("caller", "word"), [("left", "ok"), ("reads on", "failed"), ("stays", "failed")])
async def test_a_tcp_reset_is_a_failure_only_if_the_caller_sees_it(
    world: ReportingEngines, caller: str, word: str
):
    """PostgreSQL exits at psql's Terminate, and leaves its TLS close_notify unread."""

    async def postgres(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.read(99))
        await reader.read(1)
        reset_at_close(writer.transport)
        writer.transport.abort()

    async with raw_app(postgres) as app:
        await world.start(app, Protocol.TCP)
        async with calling(world.port) as (reader, writer):
            writer.write(b"\0\1\2")
            await reader.readexactly(3)
            acts = {"left": writer.close, "reads on": writer.write_eof, "stays": lambda: writer.write(b"?")}
            acts[caller]()
            told = await world.caller.ended()
        assert (outcomes(*told.calls), len(told.instances)) == ({word: 1}, word == "failed")
        assert outcomes(*(await world.callee.ended()).calls) == {"ok": 1}


async def test_tcp_connection_counts_as_waiting_after_client_closes_on_hung_server(world: ReportingEngines):
    listener = world.closing.enter_context(socket.create_server(("127.0.0.1", 0)))
    await world.start(Address(*listener.getsockname()), Protocol.TCP)
    async with calling(world.port) as (_, writer):
        writer.write(b"\0\1\2")
        await until(world.orders.apps.tcp.connector.connections, "the kernel has accepted")
        world.clock.now += 1
        await until(lambda: [it.waiting for it in world.caller.take().calls] == [0], "the stream is open")
    for side in (world.caller, world.callee):
        await until(lambda: [it.waiting for it in side.take().calls] == [1], "it waits")  # noqa: B023


async def test_connection_closed_by_new_deny_counts_as_denied_not_failed(world: ReportingEngines):
    async def echoes(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(99):
            writer.write(data)

    async with raw_app(echoes) as app:
        await world.start(app, Protocol.TCP)
        async with calling(world.port) as (reader, writer):
            writer.write(b"\0\1\2")
            await reader.readexactly(3)
            world.orders.swap_snapshot(
                with_rules(world.orders.snapshot, Rule("deny", "web", "dc1.weft", "", False))
            )
            with pytest.raises(ConnectionResetError):
                await reader.read()
    for side in (world.caller, world.callee):
        told = await side.ended()
        (call,) = told.calls
        assert (outcomes(call), call.reasons) == ({"client_error": 1}, {"denied": 1}) and not told.instances


async def test_websocket_counts_as_open_and_its_bytes_are_reported(world: ReportingEngines):
    async with aiohttp_app() as app:
        await world.start(app, Protocol.HTTP)
        async with calling(world.port) as (reader, writer):
            writer.write(SOCKET)
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"\x89\x82\0\0\0\0hi")  # a ping
            await reader.readuntil(b"\x8a\x02hi")
            world.clock.now += 1
            for side in (world.caller, world.callee):
                (it,) = side.take().calls
                assert (it.open, it.waiting, it.request_bytes, it.response_bytes) == (1, 0, 8, 4)


# --- instances, methods, mirrors ---


@pytest.mark.parametrize(("sent", "word"), [(GET, "given_up"), (b"\0\1\2", "cancelled")], ids=["HTTP", "TCP"])
async def test_instance_with_hung_sidecar_is_reported(world: ReportingEngines, sent: bytes, word: str):
    """Nobody accepts, so the handshake never ends. A TCP client that closes has not given up."""
    listener = world.closing.enter_context(socket.create_server(("127.0.0.1", 0)))
    await world.call([listener.getsockname()[1]])
    async with calling(world.port) as (_, writer):
        writer.write(sent)
        await until(lambda: world.web.pools[target_id("orders")].connector.has_pending(), "the call waits")
        world.clock.now += 1
        assert [it.waiting for it in world.caller.take().calls] == [1]
        reset_at_close(writer.transport)
    told = await world.caller.ended()
    assert outcomes(*told.calls) == {word: 1}
    assert [(it.instance, it.failed) for it in told.instances] == [(FIRST, 1)] * (word == "given_up")


async def test_an_ejection_is_reported_and_logged_until_the_instance_returns(world: ReportingEngines):
    bad, good = await world.peer(answers(503)), await world.peer(answers(200))
    calls = await world.call([bad.port, good.port], EjectionPolicy(consecutive_failures=3, base_s=30))
    pool = world.web.pools[target_id("orders")]
    with capture_logs() as logs:
        while not pool.series.ejected:
            await calls.make(get())
        for counts in ((3, 1), (0, 0)):
            (it,) = world.caller.take().instances
            assert (it.target, it.instance, it.is_ejected) == (target_id("orders"), FIRST, True)
            assert (it.state, it.failed, it.ejections) == ("ejected", *counts)
        world.clock.now += 30
        await seconds_pass(1, world.web)
        assert [it.state for it in world.caller.take().instances] == ["ejected"]  # until a call works
        bad.answer = answers(200)
        while len(bad.seen) < 4:
            await calls.make(get())
    assert not world.caller.take().instances
    assert [(it["event"], it["instance"], it.get("cause") or it["was"]) for it in logs] == [
        ("instance ejected", FIRST, "3 failures in a row, the last with status 503"),
        ("instance returned", FIRST, "ejected"),
    ]


@pytest.mark.parametrize("state", [State.BUSY, State.NOT_RESPONDING, State.CHECK_FAILED])
async def test_state_of_an_instance_is_reported(world: ReportingEngines, state: State):
    await world.call([(await world.peer(serves())).port])
    world.web.pools[target_id("orders")].endpoints[FIRST].health.on_report(state, world.clock.now)
    (it,) = world.caller.take().instances
    assert (it.instance, it.state, it.is_ejected) == (FIRST, state, False)


async def test_busy_instances_do_not_crowd_others_out_of_a_report(world: ReportingEngines):
    await world.call([])
    states = {f"a{it}": "busy" for it in range(2 * stats.INSTANCES_MAX)} | {"z": "ejected"}
    world.web.telemetry.gauge_sources.append(
        lambda gauges: [gauges.add_state(("orders", key), code) for key, code in states.items()]
    )
    world.web.telemetry.recent.count_failure(("orders", "y"))
    found = [it.state for it in world.caller.take().instances]
    assert found == ["ejected", "", *["busy"] * stats.BUSY_MAX]


async def test_each_failed_connection_attempt_counts_once(world: ReportingEngines):
    good = await world.peer(serves())
    calls = await world.call([1, good.port])
    pool = world.web.pools[target_id("orders")]
    while not pool.series.connect_failures:
        assert await calls.status() == "0"
    told = world.caller.take()
    assert [(it.instance, it.failed) for it in told.instances] == [(FIRST, 1)] and told.calls[0].retries == 1


async def test_failed_mirrors_are_all_reported_and_logged_once(world: ReportingEngines):
    peer = await world.peer(serves())
    calls = await world.call([peer.port], mirrors=(Mirror(target_id("orders", "shadow"), 1_000_000),))
    with capture_logs() as logs:
        await calls.many(3)
        await until(lambda: not world.web.mirror.in_flight, "the copies are dropped")
    assert [it.failed_mirrors for it in world.caller.take().calls] == [3]
    assert [(it["event"], it["problem"]) for it in logs] == [("mirror failed", "no healthy instance")]


async def test_unknown_and_denied_grpc_methods_do_not_fill_method_table(world: ReportingEngines):
    calls = await world.start(serves())
    allowed = world.orders.snapshot
    many = stats.METHODS_MAX + 1
    for status in (12, 2):  # as most servers answer them, and as some do
        world.app.answer = refuses(status)
        for sid in [calls.begin(grpc(f"/a.B/Invented{status}x{it}")) for it in range(many)]:
            await calls.wire.over(sid)
    world.app.answer = serves()
    for _ in range(3):
        await calls.make(grpc("/a.B/Real"))
    found = {it.method: outcomes(it) for it in (await world.callee.ended()).methods}
    assert found.pop("a.B/Real") == {"ok": 3}
    assert sum(it["failed"] for it in found.values()) == 2 * many
    assert len(found) == stats.UNPROVEN_METHODS_MAX + 1 and found["a.B/Invented12x0"] == {"failed": 1}
    world.orders.swap_snapshot(with_rules(allowed, Rule("deny", "web", "dc1.weft", "", False)))
    assert await calls.status(grpc("/a.B/Denied")) == "7"
    assert [it.method for it in world.callee.take().methods] == ["other"]


async def test_caller_is_grpc_only_until_it_makes_another_call(world: ReportingEngines):
    calls = await world.start(serves())
    for _ in range(3):
        await calls.make(grpc("/a.B/Real"))
    assert (await world.callee.ended()).grpc_only_callers == "web"
    await calls.make(grpc("/a.B/Real"))
    await calls.make([it for it in grpc("/a.B/Real") if it[0] not in ("content-type", b"content-type")])
    told = await world.callee.ended()
    assert (len(told.methods), told.grpc_only_callers) == (1, "")


async def test_idle_methods_are_evicted_from_full_table(
    world: ReportingEngines, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(stats, "METHODS_MAX", 1)
    monkeypatch.setattr(stats, "UNPROVEN_METHODS_MAX", 0)
    calls = await world.start(serves())
    named = []
    for name in ("Old", "New", "New", "Old", "Old"):
        await calls.make(grpc(f"/a.B/{name}"))
        named += [it.method for it in (await world.callee.ended()).methods]
    assert named == ["a.B/Old", "other", "a.B/New", "other", "a.B/Old"]


async def test_methods_that_only_answer_not_found_are_named_with_their_caller(world: ReportingEngines):
    calls = await world.start(refuses(5))
    names = [f"a.B/Find{it}" for it in range(stats.UNPROVEN_METHODS_MAX + 1)]
    for name in names:
        await calls.make(grpc(f"/{name}"))
    methods = (await world.callee.ended()).methods
    assert {it.method: it.callers for it in methods} == dict.fromkeys(names, "web")
