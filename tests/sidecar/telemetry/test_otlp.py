"""Sampled requests arrive at a collector as OpenTelemetry's spans, and an outage of it harms nobody."""

import asyncio
import json
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from sidecar.spans import SpanMaker
from sidecar.telemetry.calls import EndedCall
from sidecar.telemetry.counters import SPANS
from sidecar.telemetry.otlp import OtlpExporter
from sidecar.telemetry.sinks import SPANS_MAX, SpanQueue
from sidecar.telemetry.stats import Direction, Telemetry
from tests.support.processes import Child, free_port
from tests.support.protocols.otlp import (
    PARENT,
    SPAN,
    TRACE,
    Received,
    ended,
    grpc_collector,
    http_collector,
    values,
)
from tests.support.waiting import until
from weft.kernel.outcomes import Outcome

NOWHERE = "grpc://127.0.0.1:1"


class Exporting:
    """An export under way, and what it counted."""

    def __init__(self) -> None:
        self.telemetry = Telemetry()
        self.spans = SpanQueue(self.telemetry)
        self.export = OtlpExporter(self.spans, self.telemetry, "web", "dc1/n/web-1")

    def counted(self, result: str) -> int:
        return self.telemetry.count(SPANS, result).value


@asynccontextmanager
async def exporting(endpoint: str) -> AsyncIterator[Exporting]:
    running = Exporting()
    running.export.set_endpoint(endpoint)
    task = asyncio.create_task(running.export.run())
    yield running
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    await running.export.close()


@pytest.mark.parametrize("collector", [grpc_collector, http_collector])
async def test_a_collector_gets_the_span(
    collector: Callable[[], AbstractContextManager[Received]],
) -> None:
    with collector() as received:
        async with exporting(received.endpoint) as running:
            running.spans.offer(replace(ended(), trace_state="a=1, b@c=2"))
            await until(lambda: running.counted("exported") == 1, "the span is out")
        (span,) = received.spans()
        resource = values(received.requests[0].resource_spans[0].resource.attributes)
    assert resource == {"service.name": "web", "service.instance.id": "dc1/n/web-1"}
    assert (span.trace_id.hex(), span.span_id.hex(), span.parent_span_id.hex()) == (TRACE, SPAN, PARENT)
    assert span.trace_state == "a=1,b@c=2"
    assert (span.name, span.kind) == ("shop.Orders/Get", span.SPAN_KIND_CLIENT)
    assert abs(span.start_time_unix_nano - 1_700_000_000_250_000_000) < 1000
    assert span.end_time_unix_nano - span.start_time_unix_nano == 500_000_000
    assert span.status.code == span.status.STATUS_CODE_ERROR
    told = values(span.attributes)
    assert told["rpc.status_code"] == told["rpc.response.status_code"] == told["error.type"] == "UNAVAILABLE"
    assert told["server.address"] == "orders"
    assert (told["network.peer.address"], told["network.peer.port"]) == ("127.0.0.1", 21000)
    assert (told["client.address"], told["http.request.resend_count"]) == ("::1", 1)


@pytest.mark.parametrize(
    ("call", "is_error"),
    [
        (ended(Direction.OUTBOUND, status=5), True),
        (ended(Direction.INBOUND, status=5), False),  # NOT_FOUND is no failure of the server
        (ended(Direction.INBOUND, status=13), True),
        (ended(Direction.OUTBOUND, status=1), False),
        (replace(ended(Direction.INBOUND, status=1), http_status=0, outcome=Outcome.GIVEN_UP), True),
        (replace(ended(Direction.INBOUND, grpc=False, status=200), outcome=Outcome.FAILED), True),
        (ended(Direction.OUTBOUND, grpc=False, status=404), True),
        (ended(Direction.INBOUND, grpc=False, status=404), False),
        (ended(Direction.INBOUND, grpc=False, status=503), True),
    ],
)
async def test_span_error_status_follows_otel_conventions(
    call: EndedCall, is_error: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sidecar.telemetry.otlp.PAUSE_S", 0.02)
    with http_collector() as received:
        async with exporting(received.endpoint) as running:
            running.spans.offer(call)
            await until(lambda: running.counted("exported") == 1, "the span is out")
        (span,) = received.spans()
    assert (span.status.code == span.status.STATUS_CODE_ERROR) is is_error


@pytest.mark.parametrize(
    ("call", "name", "expected"),
    [
        (ended(status=12), "grpc", {"rpc.method": "_OTHER", "rpc.method_original": "shop.Orders/Get"}),
        (replace(ended(), path="/x"), "grpc", {"rpc.method": "_OTHER", "rpc.method_original": "x"}),
        (
            replace(ended(grpc=False), method="BREW"),
            "HTTP orders",
            {"http.request.method": "_OTHER", "http.request.method_original": "BREW"},
        ),
        (
            replace(ended(grpc=False), authority="me:pw@[::1]"),
            "GET orders",
            {"url.full": "http://[::1]/orders/7", "server.address": "::1", "server.port": 80},
        ),
        (ended(Direction.INBOUND, grpc=False), "GET", {"weft.route": "cheap"}),
        (replace(ended(), authority="a:²"), "shop.Orders/Get", {"server.address": "a:²"}),
    ],
)
def test_spans_of_unusual_requests_follow_otel_conventions(call, name, expected):
    (span,) = SpanMaker("web", "dc1/n/web").spans([call])
    assert span.name == name
    assert expected.items() <= dict(span.attributes).items()


async def test_queued_spans_are_flushed_on_shutdown() -> None:
    with grpc_collector() as received:
        async with exporting(received.endpoint) as running:
            running.spans.offer(ended())
        assert len(received.spans()) == 1


async def test_exporter_switches_to_new_endpoint() -> None:
    with grpc_collector() as first, http_collector() as second:
        async with exporting(first.endpoint) as running:
            running.spans.offer(ended())
            await until(lambda: running.counted("exported") == 1, "the span is out")
            running.export.set_endpoint(second.endpoint)
            running.spans.offer(ended())
            await until(lambda: running.counted("exported") == 2, "the other is out")
        assert (len(first.spans()), len(second.spans())) == (1, 1)


async def test_spans_are_dropped_and_counted_without_collector(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sidecar.telemetry.otlp.TIMEOUT_S", 0.2)
    async with exporting(NOWHERE) as running:
        for _ in range(SPANS_MAX + 3):
            running.spans.offer(ended())
        assert running.counted("dropped") == 3
        await until(lambda: running.counted("failed") == SPANS_MAX, "all were tried")
        assert not running.telemetry.exemplars


@pytest.mark.system
async def test_real_otel_collector_accepts_spans(tmp_path: Path) -> None:
    """`WEFT_OTELCOL` is the path of a collector with the otlp receiver and the debug exporter."""
    program = os.environ.get("WEFT_OTELCOL")
    if not program:
        pytest.skip("WEFT_OTELCOL is not set: no Debian package brings OpenTelemetry's collector")
    listen = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    config = {
        "receivers": {
            "otlp": {"protocols": {"grpc": {"endpoint": listen[0]}, "http": {"endpoint": listen[1]}}}
        },
        "exporters": {"debug": {"verbosity": "detailed"}},
        "service": {
            "telemetry": {"metrics": {"level": "none"}},
            "pipelines": {"traces": {"receivers": ["otlp"], "exporters": ["debug"]}},
        },
    }
    (tmp_path / "otelcol.yaml").write_text(json.dumps(config))  # JSON is YAML
    told = tmp_path / "told"
    with Child([program, "--config", f"file:{tmp_path}/otelcol.yaml"], told):
        await until(lambda: "Everything is ready" in told.read_text(), "the collector is ready")
        for number, endpoint in enumerate((f"grpc://{listen[0]}", f"http://{listen[1]}"), 1):
            async with exporting(endpoint) as exports:
                exports.spans.offer(ended())
                await until(lambda: exports.counted("exported") == 1, "the span is out")
            await until(lambda: told.read_text().count(PARENT) == number, "it shows the span")  # noqa: B023
    text = told.read_text()
    assert f"Trace ID       : {TRACE}" in text and "Name           : shop.Orders/Get" in text
    assert "service.name: Str(web)" in text and "rpc.response.status_code: Str(UNAVAILABLE)" in text
