"""The response for each kind of refusal.

A gRPC request (content-type application/grpc) gets a trailers-only response with `grpc_status` and
`grpc_message`. Any other request gets `http_status`. If `reset_code` is set, the stream is reset instead, so
that the caller's proxy knows that the request was not processed.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

from ..errors import (
    AmbiguousRequest,
    AppUnhealthy,
    AppUnreachable,
    AuthorizerFailed,
    BodyTooLarge,
    CallerDenied,
    ConnectFailed,
    ConnectionsFull,
    DeadlineExceeded,
    EgressDenied,
    FaultInjected,
    HeadersTooLarge,
    MalformedRequest,
    NoInstance,
    NoRoute,
    NotAuthorized,
    NotParsed,
    Overloaded,
    PendingFull,
    RateLimited,
    RequestRefused,
    RequestsFull,
    TempFileFull,
    TokenRefused,
    UpstreamLost,
)

NOT_RESET = -1
REFUSED_STREAM = 0x7  # RFC 9113 section 7

PERMISSION_DENIED = 7
RESOURCE_EXHAUSTED = 8
DEADLINE_EXCEEDED = 4
UNIMPLEMENTED = 12
INTERNAL = 13
UNAVAILABLE = 14
UNAUTHENTICATED = 16
_BEARER = ((b"www-authenticate", b"Bearer"),)  # RFC 9110 section 15.5.2


class LocalReply(NamedTuple):
    """A response that the sidecar sends itself.
    `reason` labels the error counter, and goes to the caller in `x-weft-reason`."""

    http_status: int
    grpc_status: int
    grpc_message: str
    reason: str
    reset_code: int = NOT_RESET
    fields: tuple[tuple[bytes, bytes], ...] = ()  # extra headers of a non-gRPC response

    def with_detail(self, why: str) -> LocalReply:
        """Appends `why` to the gRPC message. Non-gRPC callers see `why` only for an ambiguous request."""
        detail = ((b"x-weft-detail", why.encode()),) if self.reason == "ambiguous" else ()
        return self._replace(grpc_message=f"{self.grpc_message} ({why})", fields=(*self.fields, *detail))


class Response(NamedTuple):
    """A whole response that a proxy sends in place of the application."""

    status: int
    fields: tuple[tuple[bytes, bytes], ...] = ()
    body: bytes = b""


LOCAL_REPLIES: Mapping[type[RequestRefused], LocalReply] = MappingProxyType(
    {
        MalformedRequest: LocalReply(400, INTERNAL, "weft: malformed request", "malformed"),
        HeadersTooLarge: LocalReply(
            431, RESOURCE_EXHAUSTED, "weft: request headers too large", "headers_too_large"
        ),
        BodyTooLarge: LocalReply(413, RESOURCE_EXHAUSTED, "weft: request body too large", "body_too_large"),
        TempFileFull: LocalReply(503, UNAVAILABLE, "weft: no room to buffer the request", "temp_file_full"),
        AmbiguousRequest: LocalReply(400, INTERNAL, "weft: ambiguous request", "ambiguous"),
        TokenRefused: LocalReply(
            401, UNAUTHENTICATED, "weft: no valid token", "unauthenticated", fields=_BEARER
        ),
        RateLimited: LocalReply(429, RESOURCE_EXHAUSTED, "weft: rate limited", "rate_limited"),
        FaultInjected: LocalReply(503, UNAVAILABLE, "weft: fault injected", "fault"),
        CallerDenied: LocalReply(403, PERMISSION_DENIED, "weft: denied by intention", "denied"),
        NotAuthorized: LocalReply(403, PERMISSION_DENIED, "weft: denied by the authorizer", "not_authorized"),
        AuthorizerFailed: LocalReply(503, UNAVAILABLE, "weft: the authorizer failed", "authorizer_failed"),
        NoRoute: LocalReply(404, UNIMPLEMENTED, "weft: no route matches", "no_route"),
        NoInstance: LocalReply(503, UNAVAILABLE, "weft: no healthy instance", "no_instance"),
        ConnectFailed: LocalReply(503, UNAVAILABLE, "weft: connection to instance failed", "connect_failed"),
        DeadlineExceeded: LocalReply(
            504, DEADLINE_EXCEEDED, "weft: the deadline has passed", "deadline_exceeded"
        ),
        ConnectionsFull: LocalReply(503, UNAVAILABLE, "weft: too many connections", "connections_full"),
        RequestsFull: LocalReply(503, UNAVAILABLE, "weft: too many requests under way", "requests_full"),
        PendingFull: LocalReply(503, UNAVAILABLE, "weft: too many pending requests", "pending_full"),
        Overloaded: LocalReply(503, UNAVAILABLE, "weft: the instance is overloaded", "overloaded"),
        UpstreamLost: LocalReply(502, UNAVAILABLE, "weft: connection to instance lost", "upstream_lost"),
        NotParsed: LocalReply(
            403, PERMISSION_DENIED, "weft: only HTTP is let through here, as rules read it", "not_parsed"
        ),
        EgressDenied: LocalReply(
            403, PERMISSION_DENIED, "weft: no egress rule admits the destination", "egress_denied"
        ),
        AppUnreachable: LocalReply(
            503, UNAVAILABLE, "weft: application unreachable", "app_unreachable", reset_code=REFUSED_STREAM
        ),
        AppUnhealthy: LocalReply(
            503, UNAVAILABLE, "weft: application unhealthy", "app_unhealthy", reset_code=REFUSED_STREAM
        ),
    }
)
# The reasons of the replies that stand for a refused or broken connection to an application.
UNSERVED = frozenset(
    LOCAL_REPLIES[error_type].reason
    for error_type in (NoInstance, ConnectFailed, AppUnreachable, UpstreamLost)
)
# The reply, in place of REFUSED_STREAM, to a request that a lost HTTP/1.1 connection may have carried to the
# application. Its header lets the caller's sidecar make the one retry that such a request gets.
STALE_HEADER = b"x-weft-stale"
STALE = LOCAL_REPLIES[UpstreamLost]._replace(fields=((STALE_HEADER, b"1"),))
