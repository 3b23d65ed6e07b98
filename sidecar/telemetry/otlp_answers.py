"""A collector's answer, which OpenTelemetry's exporters discard. `otlp_http` and `otlp_grpc` read it.

By themselves, the exporters report success for rejected spans and for a redirect, and send the next batch at
once when they are asked to slow down.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse

MESSAGE_CHARS_MAX = 300  # for one line of the log


class Answer(NamedTuple):
    """What a collector has made of a batch."""

    problem: str = ""  # why it has taken no span
    wait_s: float = 0.0  # how long it wants no request, after a problem that may pass
    rejected: int = 0  # how many spans of an accepted batch it has dropped
    message: str = ""  # why it has dropped them, or a warning


Heard = Callable[[Answer], None]
"""Gets the answer to each attempt. If it raises, the library makes no further attempt."""


def accepted(response: ExportTraceServiceResponse) -> Answer:
    partial = response.partial_success
    return Answer(rejected=max(0, partial.rejected_spans), message=partial.error_message[:MESSAGE_CHARS_MAX])
