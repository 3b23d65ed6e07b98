"""The record of an ended request, built only if a span, the access log or a tap needs it.

It omits the query, and redacts all header values except a few that hold no secrets.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from weft.kernel.grpc_status import STATUSES
from weft.kernel.outcomes import Outcome

from ..h2.block import Block
from .stats import CallLabels

# Headers that are known to hold no secrets.
SAFE_HEADERS = frozenset(
    (
        *(b"accept", b"accept-encoding", b"content-length", b"content-type", b"grpc-accept-encoding"),
        *(b"grpc-encoding", b"grpc-timeout", b"te", b"traceparent", b"user-agent", b"x-request-id"),
        *(b"b3", b"x-b3-traceid", b"x-b3-spanid", b"x-b3-parentspanid", b"x-b3-sampled"),
    )
)
REDACTED = "[redacted]"
TEXT_CHARS_MAX = 1024  # longer values are truncated; usual paths and user agents are far shorter
HEADERS_SHOWN_MAX = 64


@dataclass(frozen=True, slots=True)
class EndedCall:
    """One ended request. `started_s` is Unix time. A missing `grpc_status` is -1, a missing `http_status` 0.
    `reason` is set if a sidecar, not the application, generated the response."""

    call: CallLabels
    started_s: float
    seconds: float
    method: str
    path: str
    authority: str
    grpc: bool
    http_status: int
    grpc_status: int
    outcome: Outcome
    reason: str
    attempts: int
    instance: str  # the key of the last instance tried; inbound, the application's address
    instance_address: str
    peer_address: str  # the caller's address; empty on a Unix socket
    trace_id: str
    span_id: str  # empty unless the request is sampled
    parent_id: str
    headers: tuple[tuple[str, str], ...]
    trace_state: str = ""
    grpc_message: str = ""  # only for a reader who has asked, since it may hold private data

    def to_json(self) -> dict[str, Any]:
        call = self.call
        fields = {
            "direction": call.direction.value,
            "source": call.source,
            "destination": call.destination,
            "route": call.route,
            "target": call.target,
            "instance": self.instance,
            "method": self.method,
            "path": self.path,
            "authority": self.authority,
            "http_status": self.http_status,
            "grpc_status": self.grpc_status if self.grpc_status >= 0 else None,
            "grpc_status_name": STATUSES[self.grpc_status] if self.grpc_status >= 0 else None,
            "grpc_message": self.grpc_message,
            "outcome": self.outcome.value,
            "duration_ms": round(self.seconds * 1000, 3),
            "attempts": self.attempts,
            "reason": self.reason,
            "peer": self.peer_address,
            "trace_id": self.trace_id,
        }
        return {name: value for name, value in fields.items() if value not in ("", None)}


def to_text(value: bytes) -> str:
    return value[:TEXT_CHARS_MAX].decode("utf-8", "backslashreplace")


def strip_query(target: bytes) -> str:
    """A path without its query, which may hold secrets."""
    return to_text(target.partition(b"?")[0])


def redacted_headers(block: Block) -> tuple[tuple[str, str], ...]:
    """Returns the headers without pseudo-headers. Redacts all values but those in SAFE_HEADERS."""
    pairs = [field for field in block.head.fields if field[0][:1] != b":"]
    pairs += [(literal.name, literal.value()) for literal in block.extra]
    return tuple(_redact(pairs[:HEADERS_SHOWN_MAX]))


def _redact(pairs: Iterable[tuple[bytes, bytes]]) -> Iterable[tuple[str, str]]:
    for name, value in pairs:
        yield to_text(name), to_text(value) if name in SAFE_HEADERS else REDACTED
