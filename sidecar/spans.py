"""Converts ended requests to OpenTelemetry spans, by the HTTP and RPC semantic conventions (version 1.45).

Importing the SDK costs a megabyte and a tenth of a second, so only a sidecar that exports spans does it.
"""

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from weft import __version__
from weft.kernel.grpc_status import STATUSES
from weft.kernel.outcomes import Outcome

from .telemetry.calls import EndedCall
from .telemetry.stats import Direction

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import ReadableSpan

NANO = 1_000_000_000
_OTHER = "_OTHER"  # replaces an unknown method, so that clients cannot create unlimited span names
_HTTP_METHODS = frozenset(
    ("CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "QUERY", "TRACE")
)
_RPC_PATH = re.compile(r"/([^/]+/[^/]+)")
_UNIMPLEMENTED = STATUSES.index("UNIMPLEMENTED")


class SpanMaker:
    """Builds spans with the name of the sidecar's service and the instrumentation scope "weft.sidecar"."""

    def __init__(self, service: str, instance_key: str) -> None:
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.util.instrumentation import InstrumentationScope

        self._resource = Resource({"service.name": service, "service.instance.id": instance_key})
        self._scope = InstrumentationScope("weft.sidecar", __version__)

    def spans(self, ended: Iterable[EndedCall]) -> list[ReadableSpan]:
        return [self._span(call) for call in ended]

    def _span(self, ended: EndedCall) -> ReadableSpan:
        from opentelemetry.sdk.trace import ReadableSpan
        from opentelemetry.trace import SpanKind, Status, StatusCode

        outbound = _is_outbound(ended)
        begin = int(ended.started_s * NANO)
        error = error_type(ended)
        return ReadableSpan(
            name=_name(ended),
            context=_context(ended.trace_id, ended.span_id, ended.trace_state),
            parent=_context(ended.trace_id, ended.parent_id, ended.trace_state) if ended.parent_id else None,
            resource=self._resource,
            attributes=attributes(ended, error),
            kind=SpanKind.CLIENT if outbound else SpanKind.SERVER,
            status=Status(StatusCode.ERROR, ended.reason or None) if error else Status(StatusCode.UNSET),
            start_time=begin,
            end_time=begin + int(ended.seconds * NANO),
            instrumentation_scope=self._scope,
        )


def _is_outbound(ended: EndedCall) -> bool:
    return ended.call.direction is Direction.OUTBOUND


def _context(trace_id: str, span_id: str, state: str) -> Any:
    from opentelemetry.trace import SpanContext, TraceFlags, TraceState

    flags = TraceFlags(TraceFlags.SAMPLED)
    members = TraceState.from_header([state]) if state else None
    return SpanContext(int(trace_id, 16), int(span_id, 16), True, flags, members)


def _name(ended: EndedCall) -> str:
    """A low-cardinality name: the gRPC or HTTP method. An HTTP client span adds the called service."""
    if ended.grpc:
        return _rpc_method(ended) or "grpc"
    method = ended.method if ended.method in _HTTP_METHODS else "HTTP"
    return f"{method} {ended.call.destination}" if _is_outbound(ended) else method


def _rpc_method(ended: EndedCall) -> str:
    """Returns "service/method" from the path, or "" if the server does not implement such a method."""
    match = _RPC_PATH.fullmatch(ended.path)
    return match[1] if match and ended.grpc_status != _UNIMPLEMENTED else ""


def _authority(ended: EndedCall) -> str:
    """Returns the request's authority without user name and password, or else the destination's name."""
    return ended.authority.rpartition("@")[2] or ended.call.destination


def error_type(ended: EndedCall) -> str:
    """Returns `error.type`, or "" for success. A client error counts only in the client's span."""
    result = ended.outcome
    if not (result.is_bad or (result is Outcome.CLIENT_ERROR and _is_outbound(ended))):
        return ""
    if result is Outcome.GIVEN_UP:
        return result.value
    if ended.grpc_status > 0:
        return STATUSES[ended.grpc_status]
    if ended.http_status >= 400:
        return str(ended.http_status)
    return ended.reason or ("cut_off" if ended.http_status else "no_response")


def attributes(ended: EndedCall, error: str) -> dict[str, str | int]:
    call = ended.call
    host, port = _split(_authority(ended))
    peer, peer_port = _split(ended.instance_address if _is_outbound(ended) else ended.peer_address)
    client, client_port = _split(ended.peer_address)
    values: dict[str, str | int] = {
        "network.protocol.name": "http",
        "server.address": host,
        "server.port": port or (0 if ended.grpc else 80),
        "network.peer.address": peer,
        "network.peer.port": peer_port,
        "client.address": client,
        "client.port": client_port,
        "error.type": error,
        "weft.direction": call.direction.value,
        "weft.source": call.source,
        "weft.destination": call.destination,
        "weft.route": call.route,
        "weft.target": call.target,
        "weft.instance": ended.instance,
        "weft.outcome": ended.outcome.value,
        "weft.reason": ended.reason,
        "http.request.resend_count": ended.attempts - 1,
        "user_agent.original": dict(ended.headers).get("user-agent", ""),
        **(_rpc(ended) if ended.grpc else _http(ended)),
    }
    return {name: value for name, value in values.items() if value not in ("", 0)}


def _rpc(ended: EndedCall) -> dict[str, str | int]:
    method = _rpc_method(ended)
    status = STATUSES[ended.grpc_status] if ended.grpc_status >= 0 else ""
    return {
        "rpc.system.name": "grpc",
        "rpc.method": method or _OTHER,
        "rpc.method_original": "" if method else ended.path.lstrip("/"),
        "rpc.status_code": status,
        "rpc.response.status_code": status,  # the key before conventions 1.45, for existing queries
    }


def _http(ended: EndedCall) -> dict[str, str | int]:
    is_known = ended.method in _HTTP_METHODS
    path = ended.path if ended.path.startswith("/") else ""  # `OPTIONS *` has no path
    return {
        "http.request.method": ended.method if is_known else _OTHER,
        "http.request.method_original": "" if is_known else ended.method,
        "http.response.status_code": ended.http_status,
        "url.full": f"http://{_authority(ended)}{path}" if _is_outbound(ended) else "",
        "url.path": ended.path,
        "url.scheme": "http",
    }


def _split(address: str) -> tuple[str, int]:
    """Host and port of `host:port`; a Unix socket and a bare host have port 0."""
    host, colon, port = address.rpartition(":")
    if colon and port.isdecimal() and len(port) <= 5:
        return host.strip("[]"), int(port)
    return address.strip("[]"), 0
