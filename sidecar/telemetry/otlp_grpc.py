"""Reads a collector's answers over gRPC, by the OTLP specification's section "OTLP/gRPC Response"."""

from contextlib import suppress
from typing import Any

import grpc
from google.protobuf.message import DecodeError
from google.rpc.error_details_pb2 import RetryInfo  # type: ignore[import-untyped]  # it has no py.typed
from google.rpc.status_pb2 import Status  # type: ignore[import-untyped]  # as above
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.collector.trace.v1.trace_service_pb2_grpc import TraceServiceStub

from .otlp_answers import Answer, Heard, accepted

# RESOURCE_EXHAUSTED is retryable too, but only with a RetryInfo.
RETRYABLE_CODES = frozenset(
    (
        grpc.StatusCode.ABORTED,
        grpc.StatusCode.CANCELLED,
        grpc.StatusCode.DATA_LOSS,
        grpc.StatusCode.DEADLINE_EXCEEDED,
        grpc.StatusCode.OUT_OF_RANGE,
        grpc.StatusCode.UNAVAILABLE,
    )
)


class GrpcExporter(OTLPSpanExporter):
    """OpenTelemetry's exporter over gRPC, which passes each answer to `heard`."""

    _channel: Any
    _client: Any

    def __init__(self, heard: Heard, endpoint: str, **options: Any) -> None:
        self._interceptor = _Interceptor(heard)
        super().__init__(endpoint, retryable_error_codes=RETRYABLE_CODES, **options)

    def _initialize_channel_and_stub(self) -> None:
        super()._initialize_channel_and_stub()  # type: ignore[no-untyped-call]  # the library has no types here
        channel = grpc.intercept_channel(self._channel, self._interceptor)
        self._client = TraceServiceStub(channel)  # type: ignore[no-untyped-call]  # generated without types


class _Interceptor(grpc.UnaryUnaryClientInterceptor):  # type: ignore[type-arg]  # generic in stubs only
    def __init__(self, heard: Heard) -> None:
        self._heard = heard

    def intercept_unary_unary(self, continuation: Any, client_call_details: Any, request: Any) -> Any:
        call = continuation(client_call_details, request)
        if call.code() is grpc.StatusCode.OK:
            self._heard(accepted(call.result()))
        else:
            self._heard(Answer(f"the export ended with {call.code().name}", wait_s=_retry_delay_s(call)))
        return call


def _retry_delay_s(call: Any) -> float:
    if call.code() not in (*RETRYABLE_CODES, grpc.StatusCode.RESOURCE_EXHAUSTED):
        return 0.0
    status = dict(call.trailing_metadata() or ()).get("grpc-status-details-bin", b"")
    retry = RetryInfo()
    with suppress(DecodeError):
        for detail in Status.FromString(status).details:
            if detail.Unpack(retry):
                return max(0.0, float(retry.retry_delay.ToNanoseconds()) / 1e9)
    return 0.0
