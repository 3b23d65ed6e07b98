"""Writes docs/reference/memory.md from the constants of the data plane: `python -m tests.tidy.memory_page`.

A tidy test runs the same code and compares; it also looks for bounds that are in no row here.
"""

import importlib
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs" / "reference" / "memory.md"

INTRO = """\
# Sidecar memory

Every buffer and cache of a sidecar has a limit. This page is generated from the constants in the source.

The rows do not add up. Data for slow readers, bodies kept for retries and large headers share one buffer
budget, shown in the first row. With `--workers N`, each worker gets 1/N of that budget.

A sidecar takes about 50 MB, and 10 kB more for each open TCP connection or WebSocket. A stalled stream takes
up to 300 kB, or its grown window. [Benchmarks](benchmarks.md#large-distant-and-stalled-streams) has the
measurements.
"""


class Row(NamedTuple):
    """`bound` is the constant, as `module:NAME` under `sidecar`; `unit` is of what it counts."""

    what: str
    bound: str
    unit: str
    then: str  # what happens at the bound


class Scope(NamedTuple):
    title: str
    rows: tuple[Row, ...]


SCOPES = (
    Scope(
        "The process",
        (
            Row(
                "The buffer budget",
                "h2.outbox:HELD_BYTES_MAX",
                "bytes",
                "the caller that holds most loses its largest streams; `MaxBufferedMB` sets another limit",
            ),
            Row(
                "Connections of peers or of an ingress's clients; streams open to the application",
                "proxy.pool:CONNECTIONS_MAX",
                "count",
                "refused; `MaxInboundConnections` sets another limit",
            ),
            Row(
                "Connections without a whole ClientHello, of one listener of a mesh gateway",
                "gateways.sni_router:UNNAMED_MAX",
                "count",
                "the oldest is closed",
            ),
            Row(
                "Unsent in a mesh gateway, for each way of a connection, besides the last read",
                "gateways.relay:BUFFER_BYTES",
                "bytes",
                "the other end is not read",
            ),
            Row(
                "Destinations outside the mesh with connections",
                "proxy.egress:POOLS_MAX",
                "count",
                "idle ones are closed",
            ),
            Row("Refused destinations named in the log", "proxy.egress:LOGGED_MAX", "count", "counted only"),
            Row("Open mirrored requests", "proxy.mirror:UNDER_WAY_MAX", "count", "dropped and counted"),
            Row(
                "Series of request metrics, 2 KiB each",
                "telemetry.stats:SERIES_MAX",
                "count",
                'counted as `"other"`',
            ),
            *(
                Row(what, f"telemetry.stats:{name}", "count", beyond)
                for what, name, beyond in (
                    ("Series of served gRPC methods", "METHODS_MAX", 'counted as `"other"`'),
                    ("Series of other gRPC methods", "UNPROVEN_METHODS_MAX", 'counted as `"other"`'),
                    ("Instances in one report", "INSTANCES_MAX", "left out"),
                    ("Refused hosts in one report", "REFUSED_HOSTS_MAX", 'counted as `"other"`'),
                )
            ),
            Row(
                "Labelled counters of each other metric",
                "telemetry.stats:COUNTS_MAX",
                "count",
                'counted as `"other"`',
            ),
            Row(
                "Spans on their way to the collector, 1 KiB each",
                "telemetry.sinks:SPANS_MAX",
                "count",
                "dropped and counted",
            ),
            Row(
                "Access log on its way to the file",
                "telemetry.sinks:LOG_BYTES_MAX",
                "bytes",
                "dropped and counted",
            ),
            Row("Taps", "telemetry.sinks:TAPS_MAX", "count", "refused"),
            Row(
                "Requests of one tap, not yet read", "telemetry.tap:QUEUE_MAX", "count", "dropped and counted"
            ),
            Row(
                "Token buckets per rate limit",
                "policy.rate_limit:CALLERS_MAX",
                "count",
                "the least recently used is evicted",
            ),
            Row(
                "A key set, fetched",
                "weft.proxy_rules.key_sets:JWKS_BYTES_MAX",
                "bytes",
                "refused; the old one stays",
            ),
            Row("Keys of a set", "weft.proxy_rules.key_sets:KEYS_MAX", "count", "refused; the old one stays"),
            Row(
                "Cached JWTs per provider",
                "policy.tokens:MEMO_MAX",
                "count",
                "the cache is cleared",
            ),
            Row(
                "A cached JWT",
                "policy.tokens:TOKEN_BYTES_MAX",
                "bytes",
                "a longer one is checked for each request",
            ),
        ),
    ),
    Scope(
        "An HTTP/2 connection",
        (
            Row("An incomplete frame", "h2.frames:FRAME_BYTES_MAX", "bytes", "FRAME_SIZE_ERROR"),
            Row(
                "A header block in pieces",
                "h2.abuse:BLOCK_BYTES_MAX",
                "bytes",
                "ENHANCE_YOUR_CALM; twice `MaxRequestHeadersKB` where that is more",
            ),
            Row("Its pieces", "h2.abuse:CONTINUATIONS_MAX", "count", "ENHANCE_YOUR_CALM"),
            Row(
                "A header list, decoded",
                "h2.settings:HEADER_LIST_BYTES_MAX",
                "bytes",
                "431; `MaxRequestHeadersKB` sets another limit",
            ),
            Row("A response's header list", "h2.settings:RESPONSE_HEADER_LIST_BYTES_MAX", "bytes", "502"),
            Row(
                "Large heads of one caller's open requests",
                "proxy.downstream:LARGE_HEADS_BYTES_MAX",
                "bytes",
                "REFUSED_STREAM",
            ),
            Row("Streams", "h2.settings:STREAMS_MAX", "count", "REFUSED_STREAM"),
            Row(
                "Streams of the own application",
                "h2.settings:APP_CALLER_STREAMS_MAX",
                "count",
                "REFUSED_STREAM",
            ),
            Row(
                "Dynamic tables, ours and the peer's, each", "h2.table:TABLE_SIZE_DEFAULT", "bytes", "evicted"
            ),
            Row(
                "Cached header blocks",
                "h2.decoder:BLOCKS_MAX",
                "count",
                "the cache is cleared",
            ),
            Row(
                "One cached header block, decoded",
                "h2.decoder:HEAD_BYTES_MAX",
                "bytes",
                "it is decoded each time",
            ),
            Row("Cached heads", "h2.decoder:HEADS_MAX", "count", "the cache is cleared"),
            Row("Cached encoded blocks", "h2.encoder:MEMO_BYTES_MAX", "bytes", "the cache is cleared"),
            Row(
                "Ids of streams that we reset",
                "h2.connection:RESETS_REMEMBERED_MAX",
                "count",
                "stragglers of the oldest are errors",
            ),
            Row(
                "Write buffer",
                "proxy.downstream:WRITE_HIGH_BYTES",
                "bytes",
                "DATA waits on its streams, within the buffer budget",
            ),
            Row(
                "Write buffer, with headers and control frames",
                "proxy.downstream:BACKLOG_BYTES_MAX",
                "bytes",
                "nothing more is read from the peer",
            ),
        ),
    ),
    Scope(
        "A stream",
        (
            Row(
                "Unread DATA",
                "h2.settings:STREAM_WINDOW_BYTES",
                "bytes",
                "the sender's window is empty",
            ),
            Row(
                "Further unread DATA, if the stream was fast on a long link",
                "h2.windows:STREAM_GROWTH_BYTES_MAX",
                "bytes",
                "its window grows no more; all windows grow by 3/4 of the buffer budget at most",
            ),
            Row(
                "Unread DATA of a new response to a caller with many requests",
                "proxy.overflow:FIRST_WINDOW_BYTES",
                "bytes",
                "the sender's window is empty",
            ),
            Row(
                "Unread DATA of the local application's response",
                "proxy.overflow:APP_FIRST_WINDOW_BYTES",
                "bytes",
                "its window is empty",
            ),
            Row(
                "A request's body, kept for a retry",
                "h2.connection:REPLAY_BYTES_MAX",
                "bytes",
                "not kept: no retry; a route's policy may say up to 1 MiB",
            ),
            Row(
                "The same, for an HTTP/2 application",
                "proxy.inbound:APP_REPLAY_BYTES_MAX",
                "bytes",
                "no retry",
            ),
            Row(
                "An answer to a health check",
                "proxy.internal_downstream:BODY_BYTES_MAX",
                "bytes",
                "the rest is dropped",
            ),
        ),
    ),
    Scope(
        "An HTTP/1.1 connection",
        (
            Row(
                "The head or the trailers of a request",
                "http1.strict:HEAD_BYTES_MAX",
                "bytes",
                "431; `MaxRequestHeadersKB` sets another limit",
            ),
            Row(
                "Requests that wait behind the one being served",
                "proxy.http1_downstream:WAITING_BYTES_MAX",
                "bytes",
                "nothing more is read",
            ),
            Row(
                "The application's buffered response",
                "proxy.http1_upstream:WAITING_BYTES_MAX",
                "bytes",
                "nothing more is read",
            ),
            Row(
                "Write buffer",
                "proxy.http1_downstream:WRITE_HIGH_BYTES",
                "bytes",
                "DATA waits on its stream, within the buffer budget",
            ),
            Row(
                "Unsent in the kernel, on loopback",
                "proxy.socket_options:UNSENT_BYTES",
                "bytes",
                "the write buffer fills",
            ),
            Row(
                "Cached heads without their varying lines",
                "http1.decoder:STABLE_MAX",
                "count",
                "the cache is cleared",
            ),
            Row("Cached encoded heads", "http1.encoder:MEMO_BYTES_MAX", "bytes", "the cache is cleared"),
            Row(
                "A ClientHello through the forward proxy",
                "proxy.client_hello:BYTES_MAX",
                "bytes",
                "refused",
            ),
        ),
    ),
    Scope(
        "An instance that is called",
        (
            Row(
                "Connections to it that take no streams, shared and overflow each",
                "proxy.pool:BLOCKED_CONNECTIONS_MAX",
                "count",
                "requests wait",
            ),
            Row(
                "Probes of unreachable instances in a peer, per target",
                "proxy.peer_pool:PROBES_MAX",
                "count",
                "probed later",
            ),
            Row(
                "Running health checks per target",
                "proxy.health_checker:AT_ONCE_MAX",
                "count",
                "asked later",
            ),
        ),
    ),
)

NO_BUFFERS = frozenset(
    # Numbers on the wire, thresholds between two ways, and rates: nothing is kept by them.
    (
        "h2.abuse:RESETS_MAX",
        "proxy.peer_pool:REASON_CHARS_MAX",
        "h2.abuse:CONTROL_MAX",
        "h2.abuse:EMPTY_MAX",
        "h2.abuse:STRAGGLERS_MAX",
        "h2.abuse:INFORMATIONAL_BYTES_MAX",
        "h2.abuse:CONTINUATION_BYTES",
        "h2.abuse:DRIBBLE_BYTES",
        "h2.abuse:SETTINGS_BYTES_PER_COST",
        "h2.connection:LARGE_BLOCKS_BYTES",
        "h2.connection:LARGE_BLOCK_BYTES",
        "h2.connection:REPLAY_SMALL_BYTES",
        "h2.connection:TURNS_AT_END_MAX",
        "h2.connection:TURN_BYTES",
        "h2.connection:TURN_MAX",
        "h2.decoder:BLOCK_PER_LIST_MAX",
        "h2.decoder:FIELDS_MAX",
        "h2.fields:CONTENT_LENGTH_DIGITS_MAX",
        "h2.fields:FIELD_OVERHEAD_BYTES",
        "h2.fields:GRPC_STATUS_MAX",
        "h2.fields:NAME_SHOWN_MAX",
        "h2.flow:CREDIT_BYTES",
        "h2.flow:JOIN_BYTES",
        "h2.flow:PUMP_BYTES",
        "h2.frames:HEADER_BYTES",
        "h2.frames:PING_BYTES",
        "h2.frames:SETTING_BYTES",
        "h2.frames:STREAM_ID_MAX",
        "h2.frames:WINDOW_MAX",
        "h2.primitives:CONTINUATIONS_MAX",
        "h2.decoder:UPDATES_MAX",
        "h2.settings:CONNECTION_WINDOW_BYTES",
        "h2.windows:CONNECTION_GROWTH_BYTES_MAX",
        "h2.windows:GROWS_FROM_BYTES",
        "proxy.small_reads:READ_BYTES",
        "http1.strict:CHUNK_EXCESS_BYTES_MAX",
        "http1.strict:CHUNK_LINE_BYTES_MAX",
        "proxy.detect:LINE_BYTES_MAX",
        "proxy.overflow:UNREAD_BYTES",
        "proxy.downstream:FIELD_COST_BYTES",
        "proxy.downstream:LARGE_HEADS_BYTES_CALM",
        "proxy.downstream:LARGE_HEAD_BYTES",
        "proxy.http1_downstream:DROPPED_BYTES_MAX",
        "proxy.single_stream_pool:CONNECTING_MAX",
        "proxy.upstream:APP_STREAMS_MAX",
        "telemetry.stats:GRPC_STATUS_MAX",
        # The same bound said once more, or a part of one that is in a row.
        "proxy.upstream:WRITE_HIGH_BYTES",
        "h2.decoder:BLOCK_BYTES_MAX",
        "h2.placement:NAMES_MAX",
        "h2.placement:NAME_BYTES_MAX",
        "h2.encoder:MEMO_ENTRIES_MAX",
        "h2.encoder:MEMO_BLOCK_BYTES_MAX",
        "h2.encoder:SEEN_MAX",
        "h2.encoder:SEEN_FIELD_BYTES_MAX",
        "http1.decoder:STABLE_BYTES_MAX",
        "http1.encoder:MEMO_ENTRIES_MAX",
    )
)


def value_of(bound: str) -> int:
    """The constant that a row names."""
    module, name = _in_full(bound).split(":")
    return int(getattr(importlib.import_module(module), name))


def _in_full(bound: str) -> str:
    return bound if bound.startswith("weft.") else f"sidecar.{bound}"


def shown(value: int, unit: str) -> str:
    if unit == "count":
        return f"{value:,}"
    for size, name in ((1 << 20, "MiB"), (1 << 10, "KiB")):
        if value >= size and value % size == 0:
            return f"{value // size} {name}"
    return f"{value:,} bytes"


def render() -> str:
    parts = [INTRO]
    for scope in SCOPES:
        parts.append(
            f"\n## {scope.title}\n\n| Resource | Limit | When exceeded | Constant |\n|---|---|---|---|\n"
        )
        for row in scope.rows:
            at = f"`{_in_full(row.bound).replace('.', '/').replace(':', '.py`, `')}`"
            parts.append(f"| {row.what} | {shown(value_of(row.bound), row.unit)} | {row.then} | {at} |\n")
    return "".join(parts)


if __name__ == "__main__":
    PAGE.write_text(render())
    print(f"wrote {PAGE.relative_to(ROOT)}")
