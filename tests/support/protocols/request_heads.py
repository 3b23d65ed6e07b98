"""Request heads and a fixed time, for tests of token checks."""

from sidecar.h2.block import Head
from sidecar.h2.fields import request_head

NOW = 1_700_000_000.0


def head(*fields: tuple[str, str], path: str = "/") -> Head:
    pseudo = ((b":method", b"GET"), (b":scheme", b"http"), (b":path", path.encode()))
    return request_head((*pseudo, *((name.encode(), value.encode()) for name, value in fields)))
