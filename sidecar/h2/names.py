"""Sets of header names that need special handling: connection-specific, sensitive, or new in each request."""

# These fields apply to one HTTP/1.1 connection, and are malformed in HTTP/2 (RFC 9113 section 8.2.2).
CONNECTION_SPECIFIC = frozenset(
    (b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade")
)

# Fields with secrets. They stay out of HPACK's dynamic table, where an attacker could probe for them (RFC
# 7541 section 7.1).
SENSITIVE = frozenset(
    (
        b"authorization",
        b"cookie",
        b"proxy-authorization",
        b"set-cookie",
        b"x-api-key",
        b"x-amz-security-token",
    )
)
SENSITIVE_ENDINGS = (b"-token", b"-secret", b"-password", b"-api-key")

# These values seldom repeat, so they would only waste the dynamic table.
PER_REQUEST = frozenset(
    (
        b"age",
        b"b3",
        b"baggage",
        b"content-length",
        b"date",
        b"etag",
        b"expires",
        b"grpc-message",
        b"grpc-previous-rpc-attempts",
        b"grpc-retry-pushback-ms",
        b"grpc-status-details-bin",
        b"grpc-tags-bin",
        b"grpc-timeout",
        b"grpc-trace-bin",
        b"idempotency-key",
        b"if-modified-since",
        b"if-none-match",
        b"last-modified",
        b"traceparent",
        b"tracestate",
        b"uber-trace-id",
        b"x-amzn-trace-id",
        b"x-b3-flags",
        b"x-b3-parentspanid",
        b"x-b3-sampled",
        b"x-b3-spanid",
        b"x-b3-traceid",
        b"x-cloud-trace-context",
        b"x-correlation-id",
        b"x-request-id",
    )
)

# The fields of W3C Trace Context and B3. They go into `Extra`, so traced requests still share a cached head.
TRACE_CONTEXT = frozenset(
    (
        b"b3",
        b"traceparent",
        b"tracestate",
        b"x-b3-flags",
        b"x-b3-parentspanid",
        b"x-b3-sampled",
        b"x-b3-spanid",
        b"x-b3-traceid",
    )
)

# This field names the protocol of a non-GET upgrade, which extended CONNECT cannot express (RFC 8441). The
# request keeps its method, so even a proxy that ignores the field authorizes the true method.
UPGRADE = b"x-weft-upgrade"

# `fields.py` has special checks for these fields.
VALIDATED = CONNECTION_SPECIFIC | {b"content-length", b"grpc-status", b"host", b"te"}
# Fields that the proxy itself reads. Only the content types of gRPC matter to it; see `placement.Name`.
_READ = {
    b"expect", b"grpc-retry-pushback-ms", b"http2-settings", b"proxy-authenticate", b"sec-websocket-accept",
    b"x-weft-status", UPGRADE,
}  # fmt: skip
ALWAYS_IN_HEAD = (VALIDATED - {b"content-length"}) | _READ


def is_sensitive(name: bytes) -> bool:
    """Whether the value must never enter a dynamic table."""
    return name in SENSITIVE or name.endswith(SENSITIVE_ENDINGS)


def is_volatile(name: bytes) -> bool:
    return name in PER_REQUEST or is_sensitive(name)
