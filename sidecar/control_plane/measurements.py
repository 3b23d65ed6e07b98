"""Turns the counters' increase since the last report into a message for the registry.

The meter scans every series and open call once a period, so the switch does no extra work.
"""

import struct
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

from weft.kernel.outcomes import OUTSIDE, SUCCESSES
from weft.pb.mesh.v1.observe_pb2 import Ended, InstanceTrouble, Measurement, Measurements, Pace, Waits
from weft.protocol.instance_states import Rank, State

from ..telemetry.counters import INJECTED
from ..telemetry.recounts import apply_recounts
from ..telemetry.stats import (
    CLASSES,
    INSTANCES_MAX,
    OTHER,
    CallLabels,
    Direction,
    Gauges,
    ReportCounters,
    Series,
    StatusCount,
    Telemetry,
    method_series,
)

METHOD_NAMES_MAX = 500  # per report; servers refuse a report with over 1,024
OPERATION_ROWS_MAX = 4000  # paths are reported only within this many rows, together with the methods
TROUBLE_REPORTS = 60  # paths are reported this many times after trouble, to fill the leader's last minute
_TURNED_AWAY = "denied", "not_parsed"  # the reasons of calls that no new permission can cut
_SIDES = {
    Direction.OUTBOUND: Measurement.SIDE_OUTBOUND,
    Direction.INBOUND: Measurement.SIDE_INBOUND,
}
_SUCCESS_FIELDS = frozenset((
    "side", "peer", "route", "target", "ended", "latency_sum_s", "fine_latency", "fine_first",
    "given_up",
))  # fmt: skip
_CLASS_NUMBERS = {name: number for number, name in enumerate(CLASSES)}


class LoadMeter:
    """Measures how much the counters grew between reports, starting from the meter's creation."""

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._previous: dict[CallLabels, Series] = {}
        self._previous_waits: dict[CallLabels, Series] = {}
        self._refused = 0
        self._injected = Counter[str]()
        self._trouble_reports_left = 0
        self.discard_counts()

    def discard_counts(self) -> None:
        """Discards the counts so far, which would look like a burst after a pause."""
        self.collect()

    def collect(self, paths: Pace.Paths.ValueType = Pace.PATHS_UNSPECIFIED) -> Measurements | None:
        gauges = self._telemetry.collect_gauges()
        recent = self._telemetry.recent
        calls = (self._measure_series(series, gauges) for series in list(self._telemetry.all_series.values()))
        methods = recent.methods.collect(gauges)
        message = Measurements(
            calls=[call for call in calls if call is not None],
            methods=_method_measurements(methods + self._collect_paths(gauges, paths, len(methods))),
            instances=_failing_instances(recent, gauges),
            refused_hosts=recent.refused_hosts,
            faults=self._new_injections(),
            waits=self._measure_waits(gauges),
        )
        if methods:
            message.grpc_only_callers = "\n".join(_grpc_only_callers(message.calls, methods))
        recent.clear()
        if refused := self._refused_connections():
            message.calls.add(side=Measurement.SIDE_INBOUND, peer=OUTSIDE, refused_connections=refused)
        return message if message.ListFields() else None

    def _collect_paths(
        self, gauges: Gauges, wanted: Pace.Paths.ValueType, taken: int
    ) -> list[tuple[Series, int, int]]:
        rows = self._telemetry.recent.paths.collect(gauges)
        self._trouble_reports_left = max(0, self._trouble_reports_left - 1)
        if any(waiting or _has_errors(series) for series, _, waiting in rows):
            self._trouble_reports_left = TROUBLE_REPORTS
        is_due = wanted == Pace.PATHS_ALWAYS or (wanted and self._trouble_reports_left)
        return rows[: max(0, OPERATION_ROWS_MAX - taken)] if is_due else []

    def _measure_waits(self, gauges: Gauges) -> Iterator[Waits]:
        for call, series in self._telemetry.all_waits.items():
            before = self._previous_waits.get(call) or Series(call)
            if before.totals() != series.totals() or call in gauges.open_waits:
                self._previous_waits[call] = series.copy()
                delta = series.delta_since(before)
                first, fine = _pack_histogram(delta.fine)
                yield Waits(
                    peer=call.destination,
                    target=call.target,
                    fine_latency=fine,
                    fine_first=first,
                    long_ms=delta.long_wait_ms,
                    open=gauges.open_waits[call],
                    longest_ms=round(gauges.longest_wait_s.get(call, 0.0) * 1000),
                )

    def _new_injections(self) -> Mapping[str, int]:
        if INJECTED not in self._telemetry.all_counts:
            return {}
        before, self._injected = self._injected, Counter[str]()
        for (_, fault), count in self._telemetry.all_counts[INJECTED].items():
            self._injected[fault] += count.value
        return self._injected - before

    def _refused_connections(self) -> int:
        counted = (
            series for series in self._telemetry.all_connections.values() if series.peer in ("outside", "app")
        )
        before, self._refused = self._refused, sum(sum(series.refused.values()) for series in counted)
        return max(0, self._refused - before)

    def _measure_series(self, series: Series, gauges: Gauges) -> Measurement | None:
        before = self._previous.get(series.call) or Series(series.call)
        is_open = series in gauges.open or series.queued
        if not is_open and _reported_counters(before) == _reported_counters(series):
            self._previous[series.call] = before
            return None
        self._previous[series.call] = series.copy()
        delta = series.delta_since(before)
        apply_recounts(delta)
        message = _to_measurement(delta, gauges.open[series], gauges.waiting[series])
        direction, source, destination, message.route, message.target = series.call
        if direction is Direction.OUTBOUND:
            message.peer = destination
            message.retries = delta.retries
            message.failed_mirrors = delta.failed_mirrors
        else:
            message.peer = source
            message.queued = max(0, series.queued)
            message.target = destination  # an egress gateway answers for several services
        return message


def pack_successes(message: Measurements) -> None:
    """Moves the measurements that count nothing but successful calls from `calls` to `successes`."""
    columns = message.successes
    for at, call in reversed(list(enumerate(message.calls))):
        if _has_only_successes(call):
            edge = Measurement(side=call.side, peer=call.peer, route=call.route, target=call.target)
            columns.edges.append(edge.SerializeToString())
            columns.requests.append(sum(outcome.requests for outcome in call.ended))
            columns.latency_sum_s.append(call.latency_sum_s)
            columns.fine_latency.append(call.fine_latency)
            columns.fine_first.append(call.fine_first)
            del message.calls[at]


def _has_only_successes(call: Measurement) -> bool:
    return (
        bool(call.fine_latency)
        and all((outcome.status_class, outcome.grpc_status) in SUCCESSES for outcome in call.ended)
        and _SUCCESS_FIELDS.issuperset(field.name for field, _ in call.ListFields())
    )


def _has_errors(series: Series) -> bool:
    return any(outcome.status_class not in ("2xx", "3xx") for outcome in series.outcomes())


def _reported_counters(series: Series) -> tuple[object, ...]:
    """Returns the counters whose change triggers a report. The count of started calls is not among them."""
    events = series.retries, series.failed_mirrors, series.handed_back
    return series.ended, *events, series.request_bytes, series.response_bytes


def _grpc_only_callers(calls: Iterable[Measurement], methods: list[tuple[Series, int, int]]) -> list[str]:
    others = Counter[str]()
    for call in calls:
        if call.side == Measurement.SIDE_INBOUND:
            others[call.peer] += (
                sum(outcome.requests for outcome in call.ended) + call.open - _turned_away(call.reasons)
            )
    for delta, open_calls, _ in methods:
        others[delta.call.source] -= sum(delta.ended) + open_calls - _turned_away(delta.reasons)
    return [caller for caller, count in others.items() if count <= 0]


def _turned_away(reasons: Mapping[str, int]) -> int:
    return sum(reasons.get(reason, 0) for reason in _TURNED_AWAY) if reasons else 0


def _method_measurements(rows: list[tuple[Series, int, int]]) -> list[Measurement]:
    """Merges the rows of all callers into one measurement per gRPC method or path.

    Methods beyond METHOD_NAMES_MAX are merged under OTHER. The methods of the callers that use the fewest are
    named first.
    """
    sizes = Counter(delta.call.source for delta, _, _ in rows)
    by_method: dict[str, list[tuple[Series, int, int]]] = {}
    for row in sorted(rows, key=lambda row: sizes[row[0].call.source]):
        name = row[0].call.route
        has_room = name in by_method or len(by_method) < METHOD_NAMES_MAX
        by_method.setdefault(name if has_room else OTHER, []).append(row)
    return [_method_measurement(*method_rows) for method_rows in by_method.items()]


def _method_measurement(name: str, rows: list[tuple[Series, int, int]]) -> Measurement:
    deltas, open_calls, waiting = zip(*rows, strict=True)
    total = method_series("", name)
    for delta in deltas:
        apply_recounts(delta)
        total.add_ended(delta)
    message = _to_measurement(total, sum(open_calls), sum(waiting))
    message.method = name
    message.callers = "\n".join(delta.call.source for delta in deltas)
    message.by_caller.extend(_encode_outcomes(*row) for row in rows)
    return message


def _encode_outcomes(delta: Series, open_calls: int, waiting: int) -> bytes:
    return Measurement(
        ended=[_outcome_to_proto(outcome) for outcome in delta.outcomes()],
        reasons=delta.reasons,
        given_up=delta.given_up,
        open=open_calls,
        waiting=waiting,
    ).SerializeToString()


def _to_measurement(delta: Series, open_calls: int, waiting: int) -> Measurement:
    first, fine = _pack_histogram(delta.fine)
    return Measurement(
        side=_SIDES[delta.call.direction],
        ended=[_outcome_to_proto(outcome) for outcome in delta.outcomes()],
        latency_sum_s=max(0.0, delta.sum_s),
        injected=delta.injected,
        reasons=delta.reasons,
        fine_latency=fine,
        fine_first=first,
        given_up=delta.given_up,
        open=open_calls,
        waiting=waiting,
        request_bytes=delta.request_bytes,
        response_bytes=delta.response_bytes,
        handed_back=delta.handed_back,
    )


def _failing_instances(recent: ReportCounters, gauges: Gauges) -> list[InstanceTrouble]:
    """Lists the failing instances, up to INSTANCES_MAX. Avoided instances come first, and busy ones last."""
    states = gauges.states_to_report()
    avoided = (instance for instance in states if states[instance].rank is Rank.AVOIDED)
    everyone = dict.fromkeys(
        (*avoided, *recent.ejections, *recent.failed, *sorted(gauges.unreachable), *states)
    )
    return [
        InstanceTrouble(
            target=instance[0],
            instance=instance[1],
            failed=recent.failed[instance],
            ejections=recent.ejections[instance],
            is_ejected=states.get(instance) is State.EJECTED,
            is_unreachable=instance in gauges.unreachable,
            state=states.get(instance, ""),
        )
        for instance in islice(everyone, INSTANCES_MAX)
    ]


def _outcome_to_proto(outcome: StatusCount) -> Ended:
    number = _CLASS_NUMBERS[outcome.status_class]
    return Ended(status_class=number, grpc_status=outcome.grpc_status, requests=outcome.requests)


def _pack_histogram(fine: list[int]) -> tuple[int, bytes]:
    """Returns the first bucket that is in use, and the buckets from there to the last one in use."""
    buckets = list(fine)
    while buckets and not buckets[-1]:
        buckets.pop()
    first = next((at for at, count in enumerate(buckets) if count), 0)
    return first, struct.pack(f"<{len(buckets) - first}I", *buckets[first:])
