"""A sidecar's counters as Prometheus metrics."""

import asyncio
import zlib
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain, islice

from weft import __version__
from weft.kernel.grpc_status import FAILED
from weft.kernel.outcomes import CANCELLED, NO_GRPC_STATUS
from weft.telemetry.exposition import Family, Format, Histogram, Kind, single_metric, write
from weft.telemetry.histogram import BOUNDS_S
from weft.telemetry.process_metrics import process_families, read_usage

from .counters import EVENTS
from .stats import CallLabels, Direction, Gauges, Series, Telemetry

SLICE_SERIES = 32  # series to render before yielding to the event loop; about 1 ms for histograms
_GZIP = 16 + zlib.MAX_WBITS
_HTTP_FAILURES = dict.fromkeys((("5xx", NO_GRPC_STATUS), ("none", NO_GRPC_STATUS)), 0)
# The (HTTP class, gRPC status) pairs that are exported as 0 before they first occur. A call without a
# response ends with DEADLINE_EXCEEDED (4), or with INTERNAL (13) after a reset.
_GRPC_FAILURES = dict.fromkeys(
    (*(("2xx", status) for status in sorted(FAILED)), ("none", 4), ("none", 13)), 0
)
_POOL_FIELDS: tuple[tuple[str, str, Kind, str], ...] = (
    ("ejections", "weft_ejections_total", "counter", "Instances ejected."),
    ("retries", "weft_retries_total", "counter", "Requests retried."),
    ("retries_over_budget", "weft_retries_over_budget_total", "counter", "Retries that the budget forbade."),
    ("failovers", "weft_failovers_total", "counter", "Requests sent to a failover target."),
    ("connect_failures", "weft_connect_failures_total", "counter", "Connections to instances that failed."),
    ("ejected", "weft_ejected_instances", "gauge", "Instances currently ejected."),
    (
        "unreachable",
        "weft_unreachable_instances",
        "gauge",
        "Healthy instances in a peer that are unreachable.",
    ),
    ("instances", "weft_instances", "gauge", "Instances, critical and ejected ones included."),
    ("pending", "weft_pending_requests", "gauge", "Requests waiting for a connection."),
)


class Exposition:
    """Renders one Telemetry. Nothing is kept between two scrapes."""

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._lock = asyncio.Lock()

    def collect(self) -> Iterator[Family]:
        for part in (
            _request_metrics,
            _method_metrics,
            _connection_metrics,
            _pool_metrics,
            _event_metrics,
            _control_plane_metrics,
            _worker_metrics,
        ):
            yield from part(self._telemetry)

    def render_chunks(self, form: Format = Format.TEXT) -> Iterator[bytes]:
        """Yields the page in slices. Counters may change between two slices."""
        pieces = write(chain(self.collect(), process_families()), form, floats=True)
        while text := "".join(islice(pieces, SLICE_SERIES)):
            yield text.encode()

    async def render(self, form: Format, *, gzip: bool) -> bytes:
        """Renders the metrics page, yielding to the event loop between slices. Scrapes take turns."""
        async with self._lock:
            packer = zlib.compressobj(1, wbits=_GZIP) if gzip else None
            parts = []
            for part in self.render_chunks(form):
                parts.append(packer.compress(part) if packer else part)
                await asyncio.sleep(0)
            return b"".join((*parts, packer.flush() if packer else b""))


def _request_metrics(telemetry: Telemetry) -> Iterator[Family]:
    gauges = telemetry.collect_gauges()  # first, because it also updates the counters of open streams
    labels = CallLabels._fields
    exemplars = telemetry.exemplars
    rows = [((call.direction.value, *call[1:]), series) for call, series in telemetry.all_series.items()]
    with_grpc = {call[:3] for call, series in rows if series.has_grpc()}  # (direction, source, destination)

    def is_limited(series: Series) -> bool:
        return telemetry.limits_requests and series.call.direction is Direction.INBOUND

    started = ((call, series.requests) for call, series in rows)
    yield Family("weft_requests_started_total", "counter", "Requests started.", labels, started)
    yield Family(
        "weft_requests_total",
        "counter",
        "Requests ended, by class of HTTP status and by gRPC status.",
        (*labels, "status_class", "grpc_status"),
        _status_rows((call, _outcome_counts(series, call[:3] in with_grpc)) for call, series in rows),
    )
    yield Family(
        "weft_given_up_requests_total",
        "counter",
        "Requests whose caller gave up waiting for a response.",
        labels,
        ((call, series.given_up) for call, series in rows),
    )
    yield Family(
        "weft_errors_total",
        "counter",
        "Requests that this proxy refused or could not deliver.",
        (*labels, "reason"),
        (
            ((*call, reason), count)
            for call, series in rows
            for reason, count in _error_counts(series, is_limited(series)).items()
        ),
    )
    active = ((call, series.active) for call, series in rows)
    yield Family("weft_active_streams", "gauge", "Requests in progress.", labels, active)
    yield Family(
        "weft_queued_requests",
        "gauge",
        "Inbound requests that wait for a slot under MaxInboundRequests.",
        labels,
        ((call, series.queued) for call, series in rows if series.queued or is_limited(series)),
    )
    yield Family(
        "weft_handed_back_requests_total",
        "counter",
        "Attempts that a full instance gave back, so that another could take them.",
        labels,
        ((call, series.handed_back) for call, series in rows if series.handed_back or is_limited(series)),
    )
    yield Family(
        "weft_stream_bytes_total",
        "counter",
        "Payload of TCP connections, WebSockets and requests that last a second or more.",
        (*labels, "way"),
        (
            ((*call, direction), count)
            for call, series in rows
            if series.request_bytes or series.response_bytes
            for direction, count in (("sent", series.request_bytes), ("received", series.response_bytes))
        ),
    )
    yield Family(
        "weft_request_duration_seconds",
        "histogram",
        "From the first byte of a request to the last of its response.",
        labels,
        (
            (call, Histogram(BOUNDS_S, series.histogram(), series.sum_s, exemplars.get(series.call, {})))
            for call, series in rows
        ),
    )
    yield from _wait_metrics(telemetry, gauges)


def _wait_metrics(telemetry: Telemetry, gauges: Gauges) -> Iterator[Family]:
    labels = CallLabels._fields
    rows = [((call.direction.value, *call[1:]), series) for call, series in telemetry.all_waits.items()]
    yield Family(
        "weft_tcp_wait_seconds",
        "histogram",
        "From a TCP client's latest bytes to the server's next ones.",
        labels,
        ((call, Histogram(BOUNDS_S, series.histogram(), series.sum_s, {})) for call, series in rows),
    )
    yield Family(
        "weft_tcp_long_wait_seconds_total",
        "counter",
        "Time in waits of 250 ms or more, open ones included. Its rate is the number of blocked connections.",
        labels,
        ((call, series.long_wait_ms / 1000) for call, series in rows),
    )
    yield Family(
        "weft_tcp_open_waits",
        "gauge",
        "TCP connections whose client has waited for a second or more.",
        labels,
        ((call, gauges.open_waits[series.call]) for call, series in rows),
    )
    yield Family(
        "weft_tcp_longest_open_wait_seconds",
        "gauge",
        "The age of the oldest open wait, or 0.",
        labels,
        ((call, gauges.longest_wait_s.get(series.call, 0.0)) for call, series in rows),
    )


def _method_metrics(telemetry: Telemetry) -> Iterator[Family]:
    """Yields the metric families per gRPC method. They are empty unless `method_metrics` is set."""
    labels = "source", "method"
    rows = [((series.call.source, series.call.route), series) for series in telemetry.recent.methods.totals()]
    yield Family(
        "weft_method_requests_total",
        "counter",
        "Inbound gRPC calls ended, by method and status.",
        (*labels, "status_class", "grpc_status"),
        _status_rows((call, _outcome_counts(series, True)) for call, series in rows),
    )
    yield Family(
        "weft_method_given_up_requests_total",
        "counter",
        "Inbound gRPC calls whose caller gave up, by method.",
        labels,
        ((call, series.given_up) for call, series in rows),
    )
    yield Family(
        "weft_method_request_duration_seconds",
        "histogram",
        "Duration of inbound gRPC calls, by method.",
        labels,
        ((call, Histogram(BOUNDS_S, series.histogram(), series.sum_s, {})) for call, series in rows),
    )


def _status_rows(
    rows: Iterable[tuple[tuple[str, ...], dict[tuple[str, int], int]]],
) -> Iterator[tuple[tuple[str, ...], int]]:
    for call, counts in rows:
        for (status_class, grpc_status), count in counts.items():
            yield (*call, status_class, "none" if grpc_status < 0 else str(grpc_status)), count


def _outcome_counts(series: Series, is_grpc: bool) -> dict[tuple[str, int], int]:
    """Counts ended requests by status. Failure statuses are exported as 0 before they first occur, because
    Prometheus sees no increase in the first sample of a series."""
    counted = Counter(
        {(outcome.status_class, outcome.grpc_status): outcome.requests for outcome in series.outcomes()}
    )
    # Relabel cancelled plain HTTP requests, which must not show the gRPC status CANCELLED.
    for status_class, count in series.cancelled_http.items():
        counted[status_class, CANCELLED] -= count
        counted["cancelled" if status_class == "none" else status_class, NO_GRPC_STATUS] += count
    return _HTTP_FAILURES | (_GRPC_FAILURES if is_grpc else {}) | +counted


def _error_counts(series: Series, is_limited: bool) -> dict[str, int]:
    """Returns the error counts by reason. An inbound series always includes "denied", even at 0, and
    "overloaded" if it `is_limited`. Zeroes for all reasons would double the page, and `weft_requests_total`
    already counts the failures."""
    zeroes = {"denied": 0} if series.call.direction is Direction.INBOUND else {}
    return zeroes | ({"overloaded": 0} if is_limited else {}) | series.errors


def _connection_metrics(telemetry: Telemetry) -> Iterator[Family]:
    labels = ("direction", "peer")
    rows = [((series.direction.value, series.peer), series) for series in telemetry.all_connections.values()]
    opened = [(key, series.opened) for key, series in rows]
    yield Family("weft_connections_opened_total", "counter", "Connections established.", labels, opened)
    active = [(key, series.opened - series.closed) for key, series in rows]
    yield Family("weft_active_connections", "gauge", "Connections open now.", labels, active)
    yield Family(
        "weft_connections_refused_total",
        "counter",
        "Connections closed by this proxy, by reason.",
        (*labels, "reason"),
        [((*key, reason), count) for key, series in rows for reason, count in series.refused.items()],
    )


def _pool_metrics(telemetry: Telemetry) -> Iterator[Family]:
    labels = ("destination", "target")
    rows = list(telemetry.all_pools.items())
    for field, name, kind, text in _POOL_FIELDS:
        yield Family(name, kind, text, labels, [(key, getattr(series, field)) for key, series in rows])
    yield Family(
        "weft_overflows_total",
        "counter",
        "Times that a circuit breaker was at its limit.",
        (*labels, "limit"),
        [((*key, limit), count) for key, series in rows for limit, count in series.overflows.items()],
    )


def _event_metrics(telemetry: Telemetry) -> Iterator[Family]:
    for event in dict.fromkeys((*EVENTS, *telemetry.all_counts)):
        rows = [(counter.labels, counter.value) for counter in telemetry.all_counts.get(event, {}).values()]
        yield Family(f"{event.name}_total", "counter", event.help, event.labels, rows)


def _control_plane_metrics(telemetry: Telemetry) -> Iterator[Family]:
    yield single_metric(
        "weft_certificate_expiry_timestamp_seconds",
        "gauge",
        "Expiry of this proxy's certificate, Unix time.",
        telemetry.certificate_not_after,
    )
    yield single_metric(
        "weft_certificate_renewals_total", "counter", "Certificates obtained.", telemetry.certificate_renewals
    )
    yield single_metric(
        "weft_certificate_failures_total",
        "counter",
        "Failed attempts to obtain a certificate.",
        telemetry.certificate_failures,
    )
    yield single_metric(
        "weft_config_index", "gauge", "Catalog index of the configuration served.", telemetry.config_index
    )
    version = [((telemetry.config_version,), 1)]
    yield Family(
        "weft_config_info", "info", "Content hash of the configuration served.", ("version",), version
    )
    deltas = [(("applied",), telemetry.deltas_applied), (("refused",), telemetry.deltas_refused)]
    yield Family("weft_config_deltas_total", "counter", "Changes received.", ("result",), deltas)
    connected = int(telemetry.registry_connected)
    yield single_metric(
        "weft_registry_connected", "gauge", "1 while the registry's stream is open.", connected
    )
    yield Family("weft_build_info", "info", "Weft's version.", ("version",), [((__version__,), 1)])


def _worker_metrics(telemetry: Telemetry) -> Iterator[Family]:
    """Yields the metrics of the worker processes, since the `process_*` metrics cover only the supervisor."""
    workers = telemetry.workers
    restarts = telemetry.worker_restarts
    yield single_metric("weft_workers", "gauge", "Worker processes.", len(workers))
    yield single_metric(
        "weft_worker_restarts_total", "counter", "Workers that ended and were replaced.", restarts
    )
    used = [
        ((str(number),), reading) for number, pid in sorted(workers.items()) if (reading := read_usage(pid))
    ]
    memory = [(key, usage.resident_bytes) for key, usage in used]
    yield Family("weft_worker_resident_memory_bytes", "gauge", "Memory of a worker.", ("worker",), memory)
    seconds = [(key, usage.cpu_s) for key, usage in used]
    yield Family("weft_worker_cpu_seconds_total", "counter", "CPU time of a worker.", ("worker",), seconds)
