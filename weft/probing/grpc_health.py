"""The request and the response of grpc.health.v1, as bytes. Sans-IO."""

import zlib

from ..kernel.grpc_status import HEALTH_SERVICE

CHECK = f"/{HEALTH_SERVICE}/Check".encode()
PREFIX_BYTES = 5  # before each gRPC message: the compressed flag and the length
MESSAGE_BYTES_MAX = 4096  # a request holds a service's name, and a response one number
_STATUSES = {b"\x08\x01": "SERVING", b"\x08\x02": "NOT_SERVING", b"\x08\x03": "SERVICE_UNKNOWN"}
_GZIP_OR_DEFLATE = 32 + zlib.MAX_WBITS


def frame_message(message: bytes) -> bytes:
    return len(message).to_bytes(PREFIX_BYTES, "big") + message


def request_fields(scheme: bytes, authority: str, user_agent: bytes) -> tuple[tuple[bytes, bytes], ...]:
    return (
        (b":method", b"POST"),
        (b":scheme", scheme),
        (b":path", CHECK),
        (b":authority", authority.encode()),
        (b"te", b"trailers"),
        (b"content-type", b"application/grpc"),
        (b"user-agent", user_agent),
    )


def request_body(service: str) -> bytes:
    """Encodes a HealthCheckRequest. The name must be shorter than 16 KiB."""
    name = service.encode()
    high, low = divmod(len(name), 128)
    length = (low | 128, high) if high else (low,)
    return frame_message(b"\x0a" + bytes(length) + name if name else b"")


def serving_status(framed: bytes) -> str:
    """Returns the name of the status in a length-prefixed HealthCheckResponse."""
    return _STATUSES.get(decompress(framed)[PREFIX_BYTES : PREFIX_BYTES + 2], "UNKNOWN")


def decompress(framed: bytes) -> bytes:
    """Undoes gzip and deflate. A message in another compression stays as it is."""
    if not any(framed[:1]):
        return framed
    try:
        inflater = zlib.decompressobj(_GZIP_OR_DEFLATE)
        return frame_message(inflater.decompress(framed[PREFIX_BYTES:], MESSAGE_BYTES_MAX))
    except zlib.error:
        return framed
