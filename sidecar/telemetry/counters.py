"""The sidecar's counters of events, such as mirrored requests and refused connections.

`Telemetry.count(EVENT, *labels)` returns a labelled counter.
"""

from .stats import CounterSpec

MIRRORED = CounterSpec(
    "weft_mirrored_requests",
    "Mirrored requests, by outcome.",
    ("destination", "target", "outcome"),
)

TCP_BYTES = CounterSpec(
    "weft_tcp_bytes",
    "Bytes of TCP streams, sent or received.",
    ("direction", "source", "destination", "way"),
)

CUTS = CounterSpec(
    "weft_cuts",
    "Connections and streams that the sidecar closed or refused, by reason. Ordinary denials and rate limits "
    "do not count.",
    ("reason",),
)

SPANS = CounterSpec("weft_spans", "Spans of sampled requests, by result.", ("result",))
ACCESS_LOG_LINES = CounterSpec("weft_access_log_lines", "Access log lines, by result.", ("result",))
TAPPED = CounterSpec("weft_tapped_requests", "Requests that matched a tap, by result.", ("result",))

RATE_LIMITED = CounterSpec(
    "weft_rate_limited_requests",
    "Requests that a rate limit of the service refused.",
    ("source", "limit"),
)
INJECTED = CounterSpec(
    "weft_injected_faults",
    "Requests into which a fault was injected.",
    ("source", "fault"),
)

KEY_FETCHES = CounterSpec(
    "weft_key_set_fetches", "Fetches of key sets of JWT providers, by result.", ("provider", "result")
)

AUTHORIZATIONS = CounterSpec(
    "weft_ext_authz_checks",
    "Checks by an external authorizer: allowed, denied, failed or failed_open.",
    ("authorizer", "result"),
)
FILTERED = CounterSpec(
    "weft_ingress_filtered_requests",
    "Requests that an ingress gateway answered or translated: redirect, direct_response, preflight, "
    "cors_refused, grpc_web, misdirected or acme_challenge.",
    ("route", "filter"),
)
INGRESS_CONNECTIONS = CounterSpec(
    "weft_ingress_connections",
    "Connections that used a feature of their port: proxy_protocol, passthrough or client_certificate.",
    ("port", "feature"),
)

EVENTS: tuple[CounterSpec, ...] = (
    MIRRORED,
    RATE_LIMITED,
    INJECTED,
    TCP_BYTES,
    CUTS,
    SPANS,
    ACCESS_LOG_LINES,
    TAPPED,
    KEY_FETCHES,
    AUTHORIZATIONS,
    FILTERED,
    INGRESS_CONNECTIONS,
)
"""All counters above, in the order in which /metrics and docs/reference/metrics.md list them."""
