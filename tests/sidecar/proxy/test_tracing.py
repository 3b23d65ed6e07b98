"""Requests join their trace or begin one, on the wire; what is sampled becomes a span."""

import asyncio
import dataclasses
import json
import random
import re
from collections.abc import AsyncIterator, Sequence

import pytest

from sidecar.config.snapshot import Protocol, TelemetryPolicy
from sidecar.h2.names import TRACE_CONTEXT
from sidecar.h2.primitives import encode_raw
from sidecar.proxy.request_observer import RequestObserver
from sidecar.telemetry.calls import REDACTED
from sidecar.telemetry.sinks import Sinks
from sidecar.telemetry.stats import Telemetry
from tests.support.data_plane.http1 import Pair, aiohttp_app, pair, raw_app
from tests.support.data_plane.proxy_engines import Plain
from tests.support.protocols.wire import (
    END_HEADERS,
    END_STREAM,
    GRPC,
    HEAD_OK,
    HEADERS,
    TRAILERS_OK,
    Header,
    Wire,
    frame,
)
from tests.support.waiting import until
from weft.kernel.clock import SystemClock

TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
EXPORTED = TelemetryPolicy(otlp_endpoint="http://127.0.0.1:4318")
SAMPLING = dataclasses.replace(EXPORTED, trace_ppm=1_000_000)


class Traced:
    """The plain switch with a policy, and what its sinks got."""

    def __init__(self, plain: Plain) -> None:
        self.plain = plain
        self.sinks = Sinks(Telemetry(), SystemClock())

    def use(self, policy: TelemetryPolicy) -> None:
        observer = RequestObserver(policy, self.sinks, random.Random(5), SystemClock())
        self.plain.manager.observer = observer.on_start

    async def asked(self, *extra: Header, indexed: bool = False) -> tuple[Wire, Wire, int]:
        """One request with these fields: the caller, the application and the stream's id there."""
        caller = await self.plain.caller()
        block = caller.block((*GRPC, *extra)) if indexed else caller.block(GRPC) + literals(extra)
        before = self.plain.app.requests()
        caller.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, block))
        app = await self.plain.app.wire()
        return caller, app, (await app.asked(before + 1))[-1]

    async def forwarded(self, *extra: Header, indexed: bool = False) -> dict[str, str]:
        caller, app, sid = await self.asked(*extra, indexed=indexed)
        await answered(caller, app, sid)
        return {name: value for name, value in app.heard(sid).fields if (name, value) not in GRPC}


async def answered(caller: Wire, app: Wire, sid: int) -> None:
    app.headers(sid, HEAD_OK)
    app.headers(sid, TRAILERS_OK, end=True)
    await caller.over(1)


def literals(fields: Sequence[Header]) -> bytes:
    """As gRPC's C core sends them: without indexing."""
    return b"".join(b"\0" + encode_raw(name.encode()) + encode_raw(value.encode()) for name, value in fields)


@pytest.fixture
def traced(plain: Plain) -> Traced:
    return Traced(plain)


@pytest.mark.parametrize("ppm", [0, 1])
async def test_unsampled_request_gets_no_context_so_that_the_application_decides(traced: Traced, ppm) -> None:
    traced.use(dataclasses.replace(EXPORTED, trace_ppm=ppm))
    assert (await traced.forwarded(("grpc-timeout", "1S"))).keys() == {"grpc-timeout"}
    assert await traced.forwarded(("traceparent", "junk")) == {"traceparent": "junk"}
    assert not traced.sinks.spans.take(9)


async def test_each_request_gets_unique_trace_context(traced: Traced) -> None:
    traced.use(SAMPLING)
    caller = await traced.plain.caller()
    for number in range(266):
        caller.headers(2 * number + 1, end=True)
        if number >= 50:  # fewer than the application takes at once
            await until(lambda: traced.plain.app.requests() == number + 1, "the request")  # noqa: B023
    contexts = [
        wire.heard(sid).blocks[0]["traceparent"] for wire in traced.plain.app.wires for sid in wire.requests()
    ]
    assert len(set(contexts)) == 266


async def test_requests_with_grpc_timeout_get_unique_trace_contexts(traced: Traced) -> None:
    """Of blocks whose shape says that there is no context, none gets by without one."""
    traced.use(SAMPLING)
    caller = await traced.plain.caller()
    caller.headers(1, end=True)
    for number in range(1, 9):
        block = caller.block(GRPC) + literals([("grpc-timeout", f"{number}S")])
        caller.send(frame(HEADERS, END_HEADERS | END_STREAM, 2 * number + 1, block))
    app = await traced.plain.app.wire()
    contexts = [app.heard(sid).blocks[0]["traceparent"] for sid in await app.asked(9)]
    assert len(set(contexts)) == 9
    assert all(re.fullmatch("00-[0-9a-f]{32}-[0-9a-f]{16}-0[01]", it) for it in contexts)


@pytest.mark.parametrize("indexed", [False, True])
async def test_unsampled_trace_context_is_forwarded_unchanged(traced: Traced, indexed: bool) -> None:
    traced.use(EXPORTED)
    came = {"traceparent": f"00-{TRACE}-{SPAN}-00", "tracestate": "a=1", "baggage": "k=v"}
    assert await traced.forwarded(*came.items(), indexed=indexed) == came
    assert not traced.sinks.spans.take(9)


@pytest.mark.parametrize("indexed", [False, True])
async def test_sampled_context_is_forwarded_with_proxy_span_id(traced: Traced, indexed: bool) -> None:
    traced.use(EXPORTED)
    came = {"traceparent": f"00-{TRACE}-{SPAN}-01", "tracestate": "a=1", "baggage": "k=v"}
    sent = await traced.forwarded(*came.items(), indexed=indexed)
    (span,) = traced.sinks.spans.take(9)
    assert (span.trace_id, span.parent_id, span.trace_state) == (TRACE, SPAN, "a=1")
    assert sent == came | {"traceparent": f"00-{TRACE}-{span.span_id}-01"}
    assert (span.path, span.grpc_status, span.http_status, span.attempts) == ("/s/m", 0, 200, 1)
    assert 0 < span.seconds < 10 and span.call.source == "test"


async def test_sampled_flag_is_read_per_request(traced: Traced) -> None:
    """Of blocks that differ in the context alone, the decision is read of each."""
    traced.use(EXPORTED)
    caller = await traced.plain.caller()
    caller.headers(1, end=True)
    contexts = [f"00-{number:032x}-{SPAN}-0{int(number % 4 == 0)}" for number in range(1, 9)]
    for number, context in enumerate(contexts, 1):
        block = caller.block(GRPC) + literals([("traceparent", context)])
        caller.send(frame(HEADERS, END_HEADERS | END_STREAM, 2 * number + 1, block))
    app = await traced.plain.app.wire()
    sids = (await app.asked(9))[1:]
    for sid in sids:
        app.headers(sid, HEAD_OK)
        app.headers(sid, TRAILERS_OK, end=True)
    await caller.over(17)
    spans = traced.sinks.spans.take(9)
    assert sorted(span.trace_id for span in spans) == [f"{number:032x}" for number in (4, 8)]
    sent = [app.heard(sid).blocks[0]["traceparent"] for sid in sids]
    assert [now == then for now, then in zip(sent, contexts, strict=True)] == [
        number % 4 != 0 for number in range(1, 9)
    ]


async def test_hpack_indexed_traceparent_gets_new_span_each_time(traced: Traced) -> None:
    """A caller's encoder that indexes all it sends names the context by an index the second time."""
    traced.use(EXPORTED)
    fields = (*GRPC, ("traceparent", f"00-{TRACE}-{SPAN}-01"))
    caller = await traced.plain.caller()
    for sid in (1, 3, 5):
        caller.headers(sid, fields, end=True)
    app = await traced.plain.app.wire()
    sent = [app.heard(sid).blocks[0]["traceparent"] for sid in await app.asked(3)]
    assert len(set(sent)) == 3 and all(value.startswith(f"00-{TRACE}-") for value in sent)


async def test_b3_trace_is_continued_in_b3_format(traced: Traced) -> None:
    traced.use(EXPORTED)
    sent = await traced.forwarded(("b3", f"{TRACE}-{SPAN}-1"))
    (span,) = traced.sinks.spans.take(9)
    assert sent == {"b3": f"{TRACE}-{span.span_id}-1-{SPAN}"}


async def test_unsampled_b3_passes_unchanged(traced: Traced) -> None:
    traced.use(TelemetryPolicy(trace_ppm=1_000_000))
    assert await traced.forwarded(("b3", "0")) == {"b3": "0"}
    assert not traced.sinks.spans.take(9)


@pytest.mark.parametrize("indexed", [False, True])
@pytest.mark.parametrize(
    "parents",
    [
        [],
        [f"ff-{TRACE}-{SPAN}-01"],
        [f"ff-{TRACE}-{SPAN}-00"],
        [f"00-{TRACE}-{'0' * 16}-00"],
        [f"00-{TRACE}-{SPAN.upper()}-00"],
        [f"00-{TRACE}-{SPAN}-00"] * 2,
    ],
)
async def test_invalid_context_starts_new_trace(traced: Traced, parents, indexed) -> None:
    traced.use(SAMPLING)
    came = [*(("traceparent", it) for it in parents), ("tracestate", "a=1"), ("baggage", "k=v")]
    sent = await traced.forwarded(*came, indexed=indexed)
    assert sent.keys() == {"traceparent", "baggage"} and TRACE not in sent["traceparent"]


async def test_invalid_traceparent_among_valid_ones_is_replaced(traced: Traced) -> None:
    """The decoder knows the shape of such blocks, and says where the context is."""
    traced.use(SAMPLING)
    caller = await traced.plain.caller()
    caller.headers(1, end=True)
    contexts = [f"00-{number:032x}-{SPAN}-00" for number in (1, 2, 3, 0, 4)]
    for number, context in enumerate(contexts, 1):
        block = caller.block(GRPC) + literals([("traceparent", context)])
        caller.send(frame(HEADERS, END_HEADERS | END_STREAM, 2 * number + 1, block))
    app = await traced.plain.app.wire()
    sent = [app.heard(sid).blocks[0]["traceparent"] for sid in (await app.asked(6))[1:]]
    assert [it in contexts for it in sent] == [True, True, True, False, True]


async def test_unsampled_b3_is_kept_and_invalid_traceparent_dropped(traced: Traced) -> None:
    traced.use(EXPORTED)
    assert await traced.forwarded(("traceparent", "junk"), ("tracestate", "a=1"), ("b3", "0")) == {"b3": "0"}


async def test_sampled_new_trace_gets_root_span(traced: Traced) -> None:
    traced.use(TelemetryPolicy(trace_ppm=1_000_000, otlp_endpoint=EXPORTED.otlp_endpoint))
    sent = await traced.forwarded()
    (span,) = traced.sinks.spans.take(9)
    assert sent == {"traceparent": f"00-{span.trace_id}-{span.span_id}-01"} and span.parent_id == ""


async def test_no_trace_headers_are_added_when_tracing_is_disabled(traced: Traced) -> None:
    traced.use(TelemetryPolicy())
    assert await traced.forwarded() == {}
    traced.plain.manager.observer = None
    came = {"traceparent": f"00-{TRACE}-{SPAN}-01"}
    assert await traced.forwarded(*came.items(), indexed=True) == came


async def test_indexed_traceparent_is_still_forwarded_after_tracing_is_disabled(traced: Traced) -> None:
    """What was taken out of the head for the tracer is not lost when there is none any more."""
    traced.use(EXPORTED)
    fields = (*GRPC, ("traceparent", f"00-{TRACE}-{SPAN}-01"))
    caller = await traced.plain.caller()
    caller.headers(1, fields, end=True)
    app = await traced.plain.app.wire()
    await app.asked(1)
    traced.plain.manager.observer = None
    for sid in (3, 5):
        caller.headers(sid, fields, end=True)
    last = (await app.asked(3))[-1]
    assert app.heard(last).blocks[0]["traceparent"] == f"00-{TRACE}-{SPAN}-01"


async def test_span_redacts_secret_headers(traced: Traced) -> None:
    traced.use(EXPORTED)
    await traced.forwarded(
        ("traceparent", f"00-{TRACE}-{SPAN}-01"), ("authorization", "Bearer s3cret"), ("user-agent", "test")
    )
    (span,) = traced.sinks.spans.take(9)
    headers = dict(span.headers)
    assert headers["authorization"] == REDACTED and headers["user-agent"] == "test"
    assert "s3cret" not in repr(span)


async def test_refused_and_cancelled_requests_have_spans_too(traced: Traced) -> None:
    traced.use(EXPORTED)
    sampled = ("traceparent", f"00-{TRACE}-{SPAN}-01")
    caller, app, sid = await traced.asked(sampled)
    caller.reset(1)
    await until(lambda: app.heard(sid).reset is not None, "the application learns it")
    (span,) = traced.sinks.spans.take(9)
    assert (span.grpc_status, span.http_status) == (1, 0)
    traced.plain.app.close()
    caller = await traced.plain.caller()
    caller.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, caller.block(GRPC) + literals([sampled])))
    await caller.over(1)
    (span,) = traced.sinks.spans.take(9)
    assert (span.reason, span.http_status) in (("app_unreachable", 200), ("upstream_lost", 200))


@pytest.fixture
async def h1() -> AsyncIterator[Pair]:
    """HTTP/1.1 over both switches, which trace."""
    async with aiohttp_app() as app, pair(app, app_protocol=Protocol.HTTP) as running:
        for engine in (running.web, running.orders):
            engine.swap_snapshot(dataclasses.replace(engine.snapshot, telemetry=EXPORTED))
        yield running


async def seen(there: Pair, *lines: str) -> dict[str, str]:
    """The fields that say where a request stands in a trace, as the application gets them."""
    head = "".join(
        f"{line}\r\n" for line in ("GET /seen HTTP/1.1", "Host: orders", "Connection: close", *lines)
    )
    answer = await there.ask(f"{head}\r\n".encode())
    fields = json.loads(answer.partition(b"\r\n\r\n")[2])["fields"]
    assert len(dict(fields)) == len(fields)
    return {name: value for name, value in fields if name.encode() in TRACE_CONTEXT}


async def test_http_1_1_is_traced_over_both_hops(h1: Pair) -> None:
    sent = await seen(h1, f"Traceparent: 00-{TRACE}-{SPAN}-01")
    (caller,), (called,) = h1.web.sinks.spans.take(9), h1.orders.sinks.spans.take(9)
    assert (caller.trace_id, caller.parent_id, called.parent_id) == (TRACE, SPAN, caller.span_id)
    assert sent == {"traceparent": f"00-{TRACE}-{called.span_id}-01"}
    assert (called.method, called.path, called.http_status, called.grpc) == ("GET", "/seen", 200, False)
    assert await seen(h1) == {}
    assert not h1.web.sinks.spans.take(9)


async def test_only_the_first_sidecar_draws(h1: Pair) -> None:
    h1.orders.swap_snapshot(dataclasses.replace(h1.orders.snapshot, telemetry=SAMPLING))
    assert await seen(h1) == {}
    assert await seen(h1, f"B3: {TRACE}-{SPAN}") == {"b3": f"{TRACE}-{SPAN}"}
    assert not h1.orders.sinks.spans.take(9)
    h1.web.swap_snapshot(dataclasses.replace(h1.web.snapshot, telemetry=SAMPLING))
    await seen(h1)
    (caller,), (called,) = h1.web.sinks.spans.take(9), h1.orders.sinks.spans.take(9)
    assert (caller.parent_id, called.parent_id) == ("", caller.span_id)


async def test_multi_header_b3_is_propagated_over_http_1_1(h1: Pair) -> None:
    ids = (f"X-B3-TraceId: {TRACE}", f"X-B3-SpanId: {SPAN}")
    sent = await seen(h1, *ids, "X-B3-Sampled: 0")
    assert sent == {"x-b3-traceid": TRACE, "x-b3-spanid": SPAN, "x-b3-sampled": "0"}
    assert not h1.web.sinks.spans.take(9)
    sent = await seen(h1, *ids, "X-B3-Sampled: 1")
    (caller,), (called,) = h1.web.sinks.spans.take(9), h1.orders.sinks.spans.take(9)
    assert (caller.parent_id, called.parent_id) == (SPAN, caller.span_id)
    assert sent["x-b3-spanid"] == called.span_id and sent["x-b3-parentspanid"] == caller.span_id


async def test_tcp_stream_passes_unchanged_and_gets_span() -> None:
    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.readexactly(5))
        await writer.drain()

    async with raw_app(echo) as app, pair(app, protocol=Protocol.TCP, app_protocol=Protocol.TCP) as there:
        for engine in (there.web, there.orders):
            policy = TelemetryPolicy(trace_ppm=1_000_000, otlp_endpoint=EXPORTED.otlp_endpoint)
            engine.swap_snapshot(dataclasses.replace(engine.snapshot, telemetry=policy))
        assert await there.ask(b"hello") == b"hello"
        await until(lambda: there.web.sinks.spans.take(9), "the stream is a span")
