"""What a collector answers decides which spans count as exported, and when the next ones are sent."""

import gzip

import pytest
from google.rpc.error_details_pb2 import RetryInfo
from google.rpc.status_pb2 import Status
from grpc import StatusCode
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse
from structlog.testing import capture_logs

from sidecar.telemetry.counters import SPANS
from sidecar.telemetry.otlp import OtlpExporter
from sidecar.telemetry.sinks import SpanQueue
from sidecar.telemetry.stats import Telemetry
from tests.support.protocols.otlp import GrpcRefusal, HttpAnswer, ended, grpc_collector, http_collector

PROTOBUF = ("Content-Type", "application/x-protobuf")
JSON = ("Content-Type", "application/json; charset=utf-8")


def partly(rejected, message="too old"):
    return ExportTraceServiceResponse(partial_success={"rejected_spans": rejected, "error_message": message})


def over_http(response):
    return HttpAnswer(200, (PROTOBUF,), response.SerializeToString())


def throttled(code, seconds):
    status = Status(code=code.value[0], message="secret")
    status.details.add().Pack(RetryInfo(retry_delay={"seconds": seconds}))
    return GrpcRefusal(code, (("grpc-status-details-bin", status.SerializeToString()),))


class Export:
    def __init__(self, endpoint):
        self.now_s = 0.0
        self.telemetry = Telemetry()
        self._spans = SpanQueue(self.telemetry)
        self.exporter = OtlpExporter(self._spans, self.telemetry, "web", "dc1/n/web-1", lambda: self.now_s)
        self.exporter.set_endpoint(endpoint)

    async def send(self, count):
        """Returns how many spans have been exported, and how many have failed."""
        for _ in range(count):
            self._spans.offer(ended())
        await self.exporter._send_batch()
        return tuple(self.telemetry.count(SPANS, result).value for result in ("exported", "failed"))


@pytest.mark.parametrize(
    ("collector", "answer", "failed", "logged"),
    [
        (grpc_collector, partly(2), 2, "too old"),
        (grpc_collector, partly(99), 5, "too old"),
        (grpc_collector, partly(-1, ""), 0, None),
        (grpc_collector, partly(0, "use another port"), 0, "use another port"),
        (grpc_collector, GrpcRefusal(StatusCode.UNAUTHENTICATED), 5, "UNAUTHENTICATED"),
        (grpc_collector, GrpcRefusal(StatusCode.RESOURCE_EXHAUSTED), 5, "RESOURCE_EXHAUSTED"),
        (http_collector, over_http(partly(2)), 2, "too old"),
        (http_collector, over_http(partly(0, "")), 0, None),
        (
            http_collector,
            HttpAnswer(200, (JSON,), b'{"partialSuccess": {"rejectedSpans": "3"}}'),
            3,
            "rejected",
        ),
        (http_collector, HttpAnswer(202, (JSON,), b'"accepted"'), 0, None),
        (http_collector, HttpAnswer(200, (("Content-Type", "text/plain"),), b"OK"), 0, None),
        (http_collector, HttpAnswer(200, (("Content-Type", "text/html"),), b"<p>secret"), 5, "web page"),
        (http_collector, HttpAnswer(200, (PROTOBUF,), b"\xffsecret"), 5, "not OTLP"),
        (http_collector, HttpAnswer(308, (("Location", "/secret"),)), 5, "308"),
        (http_collector, HttpAnswer(401, (("Retry-After", "9"),), b"secret"), 5, "401"),
        (
            http_collector,
            HttpAnswer(200, (("Content-Encoding", "gzip"),), gzip.compress(bytes(5 << 20))),
            5,
            "4 MiB",
        ),
    ],
)
async def test_only_accepted_spans_count_as_exported_and_none_is_sent_again(
    collector, answer, failed, logged
):
    with collector() as received, capture_logs() as lines:
        received.answers.append(answer)
        export = Export(received.endpoint)
        counts = await export.send(5)
        await export.exporter.close()
    assert counts == (5 - failed, failed)
    assert len(received.requests) == 1
    assert bool(export.telemetry.exemplars) == (not failed)
    assert [logged in str(line) for line in lines] == ([True] if logged else [])
    assert "secret" not in str(lines)


@pytest.mark.parametrize(
    ("collector", "answer"),
    [
        (grpc_collector, throttled(StatusCode.UNAVAILABLE, 30)),
        (grpc_collector, throttled(StatusCode.RESOURCE_EXHAUSTED, 30)),
        (http_collector, HttpAnswer(429, (("Retry-After", "30"),))),
        (http_collector, HttpAnswer(408, (("Retry-After", "30"),))),
    ],
)
@pytest.mark.parametrize(("refusals", "counts"), [(1, (2, 0)), (2, (0, 2))])
async def test_throttled_batch_is_sent_once_more_after_the_wait(collector, answer, refusals, counts):
    with collector() as received:
        received.answers += [answer] * refusals
        export = Export(received.endpoint)
        assert await export.send(2) == (0, 0)
        export.now_s = 29
        assert await export.send(1) == (0, 0)
        assert len(received.requests) == 1
        export.now_s = 30
        assert await export.send(0) == counts
        await export.exporter.close()
    assert len(received.spans()) == (5 if refusals == 1 else 4)


async def test_new_collector_does_not_inherit_the_wait():
    with http_collector() as first, http_collector() as second:
        first.answers.append(HttpAnswer(429, (("Retry-After", "Fri, 01 Jan 2100 00:00:00 GMT"),)))
        export = Export(first.endpoint)
        assert await export.send(2) == (0, 0)
        export.exporter.set_endpoint(second.endpoint)
        assert await export.send(0) == (2, 0)
        await export.exporter.close()
