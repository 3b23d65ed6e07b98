"""The registry's fixed limits, and those that an operator can set. Sans-IO."""

from dataclasses import dataclass
from enum import StrEnum

UNLIMITED = float("inf")

BURST_S = 10
"""The burst of a rate limit, in seconds of its rate (as in Consul), so many clients can start at once."""

HTTP_CONNECTIONS_MAX = 20_000
"""Open HTTP and HTTPS connections in total. A waiting connection takes 17 KB. gRPC allows as many again, and
the process raises its descriptor limit to 65,536 if it can."""

HTTP_CONNECTIONS_PER_SOURCE_MAX = 4_096
"""Open connections per client address: enough for a machine full of consul-templates, or a NAT in front of
many machines. Consul's limit of 200 is too low for one template with 300 services."""

WATCHES_MAX = 16_384
"""Concurrent blocking queries of all callers. Each costs a connection, a task and its timers."""

WATCHES_PER_TOKEN_MAX = 8_192
WATCHES_PER_SOURCE_MAX = 4_096
"""Blocking queries per client address. It equals the connection limit, as each holds a connection."""

PROXIES_MAX = 10_000
"""The proxies of one server. `make bench ONLY=fleet` shows how it fares with them."""

GRPC_CALLS_MAX = 32_768
"""Concurrent gRPC calls of all clients. Each sidecar keeps two open."""

GRPC_CALLS_PER_SOURCE_MAX = 16_384
"""Concurrent gRPC calls per client address: enough for thousands of sidecars and agents behind one address. A
call is cheap until it is authenticated."""

GRPC_CONNECTIONS_MAX = 20_000
GRPC_STREAMS_PER_CONNECTION_MAX = 128
"""Concurrent streams on one gRPC connection. A sidecar needs three at most."""

HEAD_TIMEOUT_S = 10.0
"""The timeout of a TLS handshake, or of request headers after their first byte. A slow network needs 1 s."""

BODY_TIMEOUT_S = 30.0
"""The time allowed for a whole body (at most 512 KiB), or for one block of a snapshot."""

STALL_S = 10.0
READ_BYTES_PER_S_MIN = 4 * 1024
"""The slowest that a client may read a response, which holds memory. The client may lag by STALL_S."""
STALLS_SAVED = 6  # a client that has read faster than the minimum may pause for up to this many STALL_S


class Mode(StrEnum):
    """How the server treats a request that exceeds a rate limit, as in Consul."""

    DISABLED = "disabled"
    PERMISSIVE = "permissive"  # serve, count and log the request
    ENFORCING = "enforcing"  # refuse the request


@dataclass(frozen=True, slots=True)
class RequestRates:
    """Requests per second. Each server counts separately."""

    mode: Mode = Mode.DISABLED
    read: float = UNLIMITED
    write: float = UNLIMITED
    source_read: float = UNLIMITED  # per source address
    source_write: float = UNLIMITED


@dataclass(frozen=True, slots=True)
class LimitSettings:
    rates: RequestRates = RequestRates()
    http_connections_per_source: int = HTTP_CONNECTIONS_PER_SOURCE_MAX
    watches_per_token: int = WATCHES_PER_TOKEN_MAX
    watches_per_source: int = WATCHES_PER_SOURCE_MAX
    proxies: int = PROXIES_MAX
