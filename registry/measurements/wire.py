"""Validates incoming measurement messages, and encodes the reports that servers forward to the leader."""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import chain, islice, product, repeat

from google.protobuf.message import DecodeError

from weft.kernel.outcomes import (
    NO_GRPC_STATUS,
    REDIRECTS,
    SUCCESSES,
    Outcome,
    is_unanswered,
    outcome,
)
from weft.pb.mesh.v1.observe_pb2 import Measurement, Measurements, Successes
from weft.pb.server.v1.server_pb2 import CallTally, OpenCalls, PartTally, ReportRequest
from weft.protocol.ports import without_port
from weft.telemetry.histogram import FINE_BUCKETS

from .errors import InvalidMeasurement
from .gauges import Sample
from .reasons import DENIED, REFUSALS, pack_reasons, unpack_reasons
from .tally import (
    FAULT,
    FINE,
    HOST,
    LONG_WAIT,
    METHOD,
    PART_KINDS,
    WAIT,
    Edge,
    Key,
    Part,
    Tally,
    may_be_denied,
    may_be_refused,
    status_bit,
)

CALLS_MAX = 4100  # the most call series in a sidecar's message: 4096, plus one or two for the overflow
PARTS_MAX = 1024  # the most methods in a sidecar's message; likewise for instances and for hosts
METHOD_CALLERS_MAX = 8200  # the most pairs of caller and method: 4,000, and an `other` for each caller
REPORT_CALLS_MAX = 20_000  # the most call series in a server's report
NAME_CHARS_MAX = 512  # a target id has up to four names of 128 characters
REASONS_MAX = 64  # the most failure reasons per measurement; sidecars have about twenty
EDGES_CACHED = 32_768  # the size of the caches that let each Edge be validated and stored only once
_FINE_BYTES = FINE.bits // 8
_EDGE_BYTES_MAX = 3 * (4 * NAME_CHARS_MAX + 4)  # three names in UTF-8, with their tags and lengths
COUNT_MAX = 10**12
SECONDS_MAX = 10.0**12
STATUS_CLASS_MAX = 6
GRPC_STATUS_MIN = -1
GRPC_STATUS_MAX = 16

NOT_ALLOWED = Edge(False, "", "")
"""The placeholder Edge for calls that intentions deny, but that the sidecar did not report as denied."""

Counted = Iterator[tuple[Edge, Tally]]
Parts = Iterator[tuple[Part, Tally]]
Credit = Callable[[Edge], Edge | None]

_OUTCOMES = {
    status: (outcome(*status), is_unanswered(*status), may_be_refused(*status))
    for status in product(range(STATUS_CLASS_MAX + 1), range(GRPC_STATUS_MIN, GRPC_STATUS_MAX + 1))
}


def parse_sidecar_calls(
    message: Measurements,
    service: str,
    credit: Credit = lambda edge: edge,
    was_allowed: Callable[[Edge], bool] = lambda _: False,
    leads_nowhere: Callable[[Edge], bool] = lambda _: False,
    linked: Callable[[str], bool] | None = None,
    take_forbidden: Callable[[Edge, int], bool] = lambda _edge, _calls: False,
) -> Counted:
    """Yields the calls that a sidecar of `service` has measured. Raises InvalidMeasurement.

    `credit` returns the edge to count under, or None if intentions deny the edge. A denied edge counts only
    its denied calls, with two exceptions. All calls count if the edge `was_allowed` a moment ago. Failed
    calls count if the edge `leads_nowhere`, because no sidecar exists there to deny them.
    The calls that an egress gateway receives count for the service that they were for, if that is `linked`.
    `take_forbidden` is offered a denied edge's successful calls. Those that it declines count as NOT_ALLOWED.
    """
    _require(count_calls(message) <= CALLS_MAX, f"more than {CALLS_MAX} calls in one message")
    others = (
        ((_sidecar_edge(service, call.side, call.peer, call.route, call.target), call), _parse_tally(call))
        for call in message.calls[:]
    )
    for (edge, call), tally in chain(others, _parse_successes(message.successes, service)):
        if linked and edge.inbound and linked(call.target):
            edge = edge._replace(destination=call.target)
        if (credited := credit(edge)) is not None:
            yield credited, tally
        elif tally.failed + tally.unanswered == tally.ended and leads_nowhere(edge):
            yield edge, tally
        else:
            is_recent = was_allowed(edge)
            successes = tally.ended - tally.failed - tally.unanswered - tally.client_errors - tally.refused
            is_taken = successes and not is_recent and take_forbidden(edge, successes)
            yield from _denied_tallies(call, edge, tally, is_recent, successes if is_taken else 0)


def count_calls(message: Measurements) -> int:
    return len(message.calls) + len(message.successes.edges)


def _parse_successes(columns: Successes, service: str) -> Iterator[tuple[tuple[Edge, Measurement], Tally]]:
    """Decodes the columnar form of successful calls into the edge, Measurement and Tally of each.

    The result is the same as for an item of `Measurements.calls`, but each Measurement has only its `target`.
    """
    edges = columns.edges[:]
    counts = columns.requests[:]
    sums_s = columns.latency_sum_s[:]
    fines = columns.fine_latency[:]
    firsts = columns.fine_first[:]
    are_equal = len(edges) == len(counts) == len(sums_s) == len(fines) == len(firsts)
    _require(are_equal, "the columns differ in length")
    are_in_range = max(counts, default=0) <= COUNT_MAX and min(sums_s, default=0) >= 0
    # The sum also refuses NaN.
    _require(are_in_range and sum(sums_s) <= SECONDS_MAX, "call counts or the latency sum are out of range")
    tallies = map(Tally, counts, repeat(0), map(_parse_fine, fines, firsts, strict=True), sums_s)
    return zip(map(_encoded_edge, repeat(service), edges), tallies, strict=True)


@lru_cache(maxsize=EDGES_CACHED)
def _encoded_edge(service: str, names: bytes) -> tuple[Edge, Measurement]:
    _require(len(names) <= _EDGE_BYTES_MAX, "a name is too long")
    try:
        measurement = Measurement.FromString(names)
    except DecodeError:
        raise _invalid_error("the names of an edge are malformed") from None
    return _sidecar_edge(
        service, measurement.side, measurement.peer, measurement.route, measurement.target
    ), Measurement(target=measurement.target)


def _denied_tallies(call: Measurement, edge: Edge, tally: Tally, was_allowed: bool, taken: int) -> Counted:
    """Yields the tallies for an edge that intentions deny. Denied calls are recognised by their status.

    `taken` of the other calls are counted elsewhere.
    """
    denied = sum(
        result.requests for result in call.ended if may_be_denied(result.status_class, result.grpc_status)
    )
    if denied < tally.ended and not was_allowed:
        if (left_out := tally.ended - denied - taken) > 0:
            yield NOT_ALLOWED, Tally(left_out)
        tally = Tally(denied)
    if not (was_allowed and tally.fine):
        tally.count_as_refused(denied)
        tally.reasons = pack_reasons({DENIED: denied})
    # A denial cuts open calls.
    tally.open = 0
    tally.waiting = 0
    tally.queued = 0
    if not was_allowed:
        tally.request_bytes = 0
        tally.response_bytes = 0
        tally.retries = 0
        tally.failed_mirrors = 0
        tally.handed_back = 0
    if tally.ended:
        yield edge, tally


def parse_sidecar_parts(message: Measurements, service: str) -> Parts:
    """Yields a sidecar's tallies per method, refused egress host and fault. Raises InvalidMeasurement."""
    methods = message.methods
    hosts = message.refused_hosts
    if max(len(methods), len(hosts), len(message.instances)) > PARTS_MAX:
        raise _invalid_error(f"more than {PARTS_MAX} methods, instances or hosts in one message")
    for call in methods[:]:
        yield _parse_part(METHOD, service, call.method), _parse_tally(call)
    for host in hosts:
        # Skip a bad host name instead of rejecting the report, because the application chooses the name.
        if len(host) <= NAME_CHARS_MAX and host.isprintable():
            yield Part(HOST, service, host), Tally(min(hosts[host], COUNT_MAX))
    if faults := message.faults:
        for name in islice(faults, PARTS_MAX):
            yield _parse_part(FAULT, service, name), Tally(min(faults[name], COUNT_MAX))


def parse_sidecar_waits(message: Measurements, service: str, credit: Credit) -> dict[Part, Tally]:
    """Sums a sidecar's waits by destination, for edges that `credit` allows. Raises InvalidMeasurement."""
    _require(len(message.waits) <= CALLS_MAX, f"more than {CALLS_MAX} targets with waits in one message")
    parts: dict[Part, Tally] = {}
    for waits in message.waits:
        edge = _sidecar_edge(service, Measurement.SIDE_OUTBOUND, waits.peer, "", waits.target)
        fine = _parse_fine(waits.fine_latency, waits.fine_first)
        if credit(edge) is not None:
            answered = parts.setdefault(Part(WAIT, edge.destination, service), Tally())
            answered.ended = min(answered.ended + sum(FINE.unpack(fine)), COUNT_MAX)
            answered.fine += fine
            answered.open += waits.open
            times = parts.setdefault(Part(LONG_WAIT, edge.destination, service), Tally())
            times.ended = min(times.ended + waits.long_ms, COUNT_MAX)
            times.open = min(max(times.open, waits.longest_ms), COUNT_MAX)
    return parts


def parse_method_callers(method: Measurement, service: str, skipped: Container[str] = ()) -> Counted:
    """Yields a method's calls by caller, with the method as the route. Raises InvalidMeasurement.

    No sidecar reports latency by caller, so the first caller gets that of all.
    """
    callers = method.callers.split("\n")
    encoded = method.by_caller
    _require(len(callers) == max(1, len(encoded)), "a method's callers do not match its counts")
    for at, caller in enumerate(callers):
        if caller not in skipped:
            try:
                call = Measurement.FromString(encoded[at]) if encoded else method
            except DecodeError:
                raise _invalid_error("a caller's counts are malformed") from None
            _check_names(caller)
            tally = _parse_tally(call)
            if not at:
                tally.fine = _parse_fine(method.fine_latency, method.fine_first)
            yield Edge(True, caller, service, method.method), tally


def check_method_callers(methods: Iterable[Measurement]) -> None:
    pairs = sum(len(method.by_caller) for method in methods)
    _require(pairs <= METHOD_CALLERS_MAX, f"more than {METHOD_CALLERS_MAX} callers of methods in one message")


@lru_cache(maxsize=EDGES_CACHED)
def _parse_part(kind: str, service: str, name: str, source: str = "") -> Part:
    _check_names(service, name, source)
    return Part(kind, service, name, source)


@lru_cache(maxsize=EDGES_CACHED)
def _sidecar_edge(service: str, side: int, peer: str, route: str, target: str) -> Edge:
    _check_names(peer, route, target)
    peer = without_port(peer)  # a canary is judged by all its ports
    target = without_port(target)
    if side == Measurement.SIDE_OUTBOUND:
        return Edge(False, service, peer, route, target)
    _require(side == Measurement.SIDE_INBOUND, "unknown call direction")
    return Edge(True, peer, service)


def _parse_tally(call: Measurement) -> Tally:
    tally = Tally()
    refusable = 0
    for ended in call.ended[:]:  # copying to a list is faster than iterating the protobuf field
        status_class = ended.status_class
        grpc_status = ended.grpc_status
        requests = ended.requests
        tally.ended += requests
        if (status_class, grpc_status) in SUCCESSES:  # nearly all calls, so they take a short cut
            continue
        kind = _OUTCOMES.get((status_class, grpc_status))
        if kind is None:
            raise _invalid_error("unknown status code")
        result, had_no_answer, is_refusable = kind
        if result is Outcome.FAILED:
            tally.failed += requests
            if grpc_status != NO_GRPC_STATUS:
                tally.statuses |= status_bit(grpc_status)
        elif had_no_answer:
            tally.unanswered += requests
        elif result is Outcome.CLIENT_ERROR:
            tally.client_errors += requests
            tally.statuses |= status_bit(grpc_status)
            refusable += requests * is_refusable
        elif status_class == REDIRECTS:
            tally.redirected += requests
        elif result is Outcome.CANCELLED:
            tally.abandoned += requests
    tally.queued = call.queued
    if tally.failed:
        tally.injected = min(tally.failed, call.injected)
    if refusable:
        tally.count_as_refused(
            min(refusable, sum(call.reasons[reason] for reason in call.reasons if reason in REFUSALS))
        )
    return _parse_common_fields(tally, call)


def parse_server_calls(message: ReportRequest) -> Counted:
    """Yields the calls that another server forwards. Raises InvalidMeasurement."""
    _require(len(message.calls) <= REPORT_CALLS_MAX, f"more than {REPORT_CALLS_MAX} calls in one report")
    for call in message.calls:
        edge = _server_edge(
            call.inbound, call.source, call.destination, call.route, call.target, call.reporter
        )
        yield edge, _server_tally(call)


def parse_server_methods(message: ReportRequest) -> Counted:
    """Yields the calls by gRPC method that another server forwards. Raises InvalidMeasurement."""
    _require(len(message.methods) <= REPORT_CALLS_MAX, f"more than {REPORT_CALLS_MAX} methods in one report")
    for call in message.methods:
        edge = _server_edge(True, call.source, call.destination, call.route, call.target, call.reporter)
        yield edge, _server_tally(call)


def parse_server_parts(message: ReportRequest) -> Parts:
    """Yields another server's tallies per `Part`, skipping unknown kinds. Raises InvalidMeasurement."""
    for part in message.parts:
        if part.kind in PART_KINDS:
            yield _parse_part(part.kind, part.service, part.name), _server_tally(part.calls)


def parse_server_samples(message: ReportRequest) -> Iterator[Sample]:
    """Yields the samples of open calls that another server forwards. Raises InvalidMeasurement."""
    for sample in message.open_calls:
        gauges: dict[Key, tuple[int, int]] = {
            _server_edge(call.inbound, call.source, call.destination, call.route, call.target): (
                call.open,
                call.waiting,
            )
            for call in sample.calls
        }
        for part in sample.parts:
            gauges[_parse_part(part.kind, part.service, part.name, part.source)] = (
                part.calls.open,
                part.calls.waiting,
            )
        yield Sample(sample.stream, sample.period_s, gauges)


def _server_tally(call: CallTally) -> Tally:
    tally = Tally(call.ended, call.failed, injected=call.injected, unanswered=call.unanswered)
    tally.refused = call.refused
    tally.client_errors = call.client_errors
    tally.statuses = call.statuses
    tally.ejections = min(call.ejections, COUNT_MAX)
    tally.redirected = min(call.redirected, call.ended)
    tally.abandoned = min(call.abandoned, call.ended)
    _require(tally.injected <= tally.failed, "more injected failures than total failures")
    return _parse_common_fields(tally, call)


@lru_cache(maxsize=EDGES_CACHED)
def _server_edge(inbound: bool, *names: str) -> Edge:
    _check_names(*names)
    return Edge(inbound, *names)


def encode_report(
    tallies: Mapping[Edge, Tally],
    parts: Iterable[tuple[Part, Tally]] = (),
    samples: Iterable[Sample] = (),
    methods: Iterable[tuple[Edge, Tally]] = (),
) -> ReportRequest:
    return ReportRequest(
        calls=[_encode_tally(*pair) for pair in tallies.items()],
        parts=[_encode_part(part, _encode_tally(NOT_ALLOWED, tally)) for part, tally in parts],
        open_calls=map(_encode_sample, samples),
        methods=[_encode_tally(*pair) for pair in methods],
    )


def _encode_sample(sample: Sample) -> OpenCalls:
    message = OpenCalls(stream=sample.stream, period_s=sample.period_s)
    for key, (open_calls, waiting) in sample.gauges.items():
        if isinstance(key, Part):
            message.parts.append(_encode_part(key, CallTally(open=open_calls, waiting=waiting)))
        else:
            message.calls.add(**key._asdict(), open=open_calls, waiting=waiting)
    return message


def _encode_part(part: Part, calls: CallTally) -> PartTally:
    return PartTally(kind=part.kind, service=part.service, name=part.name, source=part.source, calls=calls)


def _encode_tally(edge: Edge, tally: Tally) -> CallTally:
    first, fine = FINE.trim(tally.fine)
    return CallTally(
        inbound=edge.inbound,
        source=edge.source,
        destination=edge.destination,
        route=edge.route,
        target=edge.target,
        ended=tally.ended,
        failed=tally.failed,
        latency_sum_s=tally.sum_s,
        injected=tally.injected,
        reporter=edge.reporter,
        unanswered=tally.unanswered,
        given_up=tally.given_up,
        client_errors=tally.client_errors,
        open=tally.open if edge.reporter else 0,  # only canaries read this; the graph uses `open_calls`
        waiting=tally.waiting,
        refused=tally.refused,
        reasons=unpack_reasons(tally.reasons),
        fine_latency=FINE.to_bytes(fine),
        fine_first=first,
        request_bytes=tally.request_bytes,
        response_bytes=tally.response_bytes,
        retries=tally.retries,
        failed_mirrors=tally.failed_mirrors,
        ejections=tally.ejections,
        redirected=tally.redirected,
        abandoned=tally.abandoned,
        refused_connections=tally.refused_connections,
        handed_back=tally.handed_back,
        statuses=tally.statuses,
    )


def _parse_common_fields(tally: Tally, call: Measurement | CallTally) -> Tally:
    if not tally.failed + tally.unanswered + tally.refused + tally.client_errors <= tally.ended <= COUNT_MAX:
        raise _invalid_error("call counts are out of range")
    tally.sum_s = call.latency_sum_s
    if not 0.0 <= tally.sum_s <= SECONDS_MAX:  # also refuses NaN
        raise _invalid_error("the latency sum is out of range")
    if fine := call.fine_latency:
        tally.fine = _parse_fine(fine, call.fine_first)
    if tally.unanswered:
        tally.given_up = min(tally.unanswered, call.given_up)
    tally.open = call.open
    tally.waiting = min(call.waiting, COUNT_MAX)
    if call.request_bytes or call.response_bytes or call.retries or call.failed_mirrors:
        tally.request_bytes = min(call.request_bytes, COUNT_MAX)
        tally.response_bytes = min(call.response_bytes, COUNT_MAX)
        tally.retries = min(call.retries, COUNT_MAX)
        tally.failed_mirrors = min(call.failed_mirrors, COUNT_MAX)
    if call.refused_connections:
        tally.refused_connections = min(call.refused_connections, COUNT_MAX)
    if call.handed_back:
        tally.handed_back = min(call.handed_back, COUNT_MAX)
    if reasons := call.reasons:
        _require(len(reasons) <= REASONS_MAX, f"more than {REASONS_MAX} reasons")
        tally.reasons = pack_reasons({reason: min(reasons[reason], tally.ended) for reason in reasons})
    return tally


def _parse_fine(fine: bytes, first: int) -> int:
    if len(fine) % _FINE_BYTES or first + len(fine) // _FINE_BYTES > FINE_BUCKETS:
        raise _invalid_error(
            f"the fine-grained latency histogram is malformed or has over {FINE_BUCKETS} buckets"
        )
    return int.from_bytes(fine, "little") << first * FINE.bits


def _check_names(*names: str) -> None:
    are_valid = all(len(name) <= NAME_CHARS_MAX and name.isprintable() for name in names)
    _require(are_valid, "a name is too long or not printable")


def _require(condition: bool, reason: str) -> None:
    if not condition:
        raise _invalid_error(reason)


def _invalid_error(reason: str) -> InvalidMeasurement:
    return InvalidMeasurement(f"invalid measurements: {reason}; run the same version everywhere")
