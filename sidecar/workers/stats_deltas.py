"""Carries a worker's metrics to its supervisor.

Counters travel as deltas, so the counts of a dead worker survive. Gauges travel as absolute values.
"""

from collections import Counter
from typing import Any

from weft.kernel.outcomes import CANCELLED, OK
from weft.kernel.troubles import TROUBLES, Trouble
from weft.telemetry.exposition import Exemplar
from weft.telemetry.output import count_dropped_by_worker, lines_dropped

from ..telemetry.counters import EVENTS
from ..telemetry.stats import (
    OUTCOME,
    RARE_COUNTERS,
    CallLabels,
    ConnectionSeries,
    Count,
    Direction,
    Gauges,
    PoolSeries,
    Series,
    Telemetry,
    method_path,
)

_POOL_COUNTERS = ("ejections", "retries", "retries_over_budget", "connect_failures", "failovers")
Report = dict[str, Any]


class DeltaSource:
    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._before: dict[object, Any] = {}
        self._now: dict[object, Any] = {}

    def collect(self) -> Report:
        """The changes since the last call, ready for JSON. Unchanged series are left out."""
        report = self._build_report()
        self._before, self._now = self._now, {}  # this forgets deleted series
        return report

    def _build_report(self) -> Report:
        telemetry = self._telemetry
        gauges = telemetry.collect_gauges()
        moved = [
            moved_series
            for series in list(telemetry.all_series.values())
            if (moved_series := self._series_delta(series))
        ]
        return {
            "series": [_encode_counters(series) for series in moved],
            "open": [
                [_labels(series.call), count, gauges.waiting[series]]
                for series, count in gauges.open.items()
                if telemetry.all_series.get(series.call) is series
            ],
            "waits": [
                [_labels(call), waits.requests, _encode_ended(waits)]
                for call, series in telemetry.all_waits.items()
                if (waits := self._series_delta(series))
            ],
            "open_waits": [
                [_labels(call), count, gauges.longest_wait_s[call]]
                for call, count in gauges.open_waits.items()
            ],
            "tunnels": dict(gauges.tunnels),
            "recent": self._take_recent_counts(gauges),
            "connections": [self._connection_delta(series) for series in telemetry.all_connections.values()],
            "pools": [self._pool_delta(series) for series in telemetry.all_pools.values()],
            "exemplars": self._take_exemplars(),
            "app_busy": bool(telemetry.sees_app_busy),
            "troubles": [list(trouble) for trouble in TROUBLES.current()],
            "log_lines_dropped": self._counter_delta("log", lines_dropped()),
            "counts": [
                [event.name, list(count.labels), delta]
                for event, counts in telemetry.all_counts.items()
                for count in counts.values()
                if (delta := self._counter_delta(count, count.value))
            ],
        }

    def _take_exemplars(self) -> list[list[Any]]:
        new, self._telemetry.exemplars = self._telemetry.exemplars, {}
        return [[_labels(call), at, *exemplar] for call in new for at, exemplar in new[call].items()]

    def _take_recent_counts(self, gauges: Gauges) -> Report:
        recent = self._telemetry.recent
        states = gauges.states_to_report()
        report = {
            "methods": [
                [
                    *_operation_row(series, *now),
                    self._is_confirmed(series),
                ]
                for series, *now in recent.methods.collect(gauges)
            ],
            "paths": [_operation_row(series, *now) for series, *now in recent.paths.collect(gauges)],
            "failed": list(recent.failed.items()),
            "ejections": list(recent.ejections.items()),
            "states": [[instance, state.value] for instance, state in states.items()],
            "unreachable": list(gauges.unreachable),
            "refused_hosts": dict(recent.refused_hosts),
        }
        recent.clear()
        return report

    def _is_confirmed(self, method: Series) -> bool:
        is_served = any(method.ended[at] for at in _SERVED)
        return is_served or self._telemetry.recent.methods.is_confirmed(method.call)

    def _counter_delta(self, key: object, value: int) -> int:
        before = self._before.get(key, 0)
        self._now[key] = value
        return int(value - before)

    def _series_delta(self, series: Series) -> Series | None:
        before = self._before.get(series)
        if before is not None and before.totals() == series.totals():
            self._now[series] = before
            return None
        self._now[series] = series.copy()
        return series.delta_since(before)

    def _connection_delta(self, series: ConnectionSeries) -> list[Any]:
        old = self._before.get(series, (0, 0, {}))
        self._now[series] = series.opened, series.closed, dict(series.refused)
        refused = {reason: count - old[2].get(reason, 0) for reason, count in series.refused.items()}
        return [series.direction.value, series.peer, series.opened - old[0], series.closed - old[1], refused]

    def _pool_delta(self, series: PoolSeries) -> list[Any]:
        now = [getattr(series, name) for name in _POOL_COUNTERS]
        old, overflows = self._before.get(series, ([0] * len(now), {}))
        self._now[series] = now, dict(series.overflows)
        return [
            series.destination,
            series.target,
            [one - other for one, other in zip(now, old, strict=True)],
            {limit: count - overflows.get(limit, 0) for limit, count in series.overflows.items()},
            [series.instances, series.ejected, series.pending, series.unreachable],
        ]


def _labels(call: CallLabels) -> list[str]:
    return [call.direction.value, *call[1:]]


def _encode_counters(delta: Series) -> list[Any]:
    gauges = delta.active, delta.queued
    return [_labels(delta.call), delta.requests, *gauges, delta.injected, delta.errors, _encode_ended(delta)]


def _operation_row(series: Series, *now: int) -> list[Any]:
    """Encodes the calls of one caller to a method or a path. `now` are its open and its waiting calls."""
    return [series.call.source, series.call.route, _encode_ended(series), *now]


def _encode_ended(delta: Series) -> list[Any]:
    rare = {name: count for name in RARE_COUNTERS if (count := getattr(delta, name))}
    counts = _to_sparse(delta.ended), _to_sparse(delta.fine), delta.reasons, delta.cancelled_http
    return [delta.sum_s, *counts, rare]


def _add_ended(series: Series, encoded: list[Any]) -> None:
    sum_s, ended, fine, reasons, cancelled_http, rare = encoded
    series.sum_s += sum_s
    _add_sparse(series.ended, ended)
    _add_sparse(series.fine, fine)
    _add_counts(series.reasons, reasons)
    _add_counts(series.cancelled_http, cancelled_http)
    for name, count in rare.items():
        setattr(series, name, getattr(series, name) + count)


def _to_sparse(counts: list[int]) -> list[list[int]]:
    return [[at, count] for at, count in enumerate(counts) if count]


class DeltaMerger:
    """Adds the reports of one worker to the supervisor's telemetry."""

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._active: dict[Series, int] = {}
        self._queued: Counter[Series] = Counter()
        self._open: dict[ConnectionSeries, int] = {}
        self._pools: dict[PoolSeries, list[int]] = {}
        self._open_calls: list[Any] = []  # the gauges in the last report
        self._open_waits: list[Any] = []
        self._open_methods: list[tuple[str, bytes, int, int]] = []
        self._open_paths: list[tuple[str, str, int, int]] = []
        self._tunnels: dict[str, int] = {}
        self._states: list[Any] = []
        self._unreachable: list[Any] = []
        telemetry.gauge_sources.append(self._add_gauges)

    def add(self, report: Report) -> None:
        for counters in report["series"]:
            self._add_series(*counters)
        for labels, answered, ended in report["waits"]:
            waits = self._telemetry.waits(self._call(labels))
            waits.requests += answered
            _add_ended(waits, ended)
        self._open_waits = report["open_waits"]
        self._open_calls = report["open"]
        self._tunnels = report["tunnels"]
        self._add_recent(report["recent"])
        for direction, peer, opened, closed, refused in report["connections"]:
            connections = self._telemetry.connections(Direction(direction), peer)
            connections.opened += opened
            connections.closed += closed
            self._open[connections] = self._open.get(connections, 0) + opened - closed
            _add_counts(connections.refused, refused)
        self._add_pools(report["pools"])
        self._telemetry.set_app_busy(self, report["app_busy"])
        TROUBLES.set_for(self, map(Trouble._make, report["troubles"]))
        count_dropped_by_worker(report["log_lines_dropped"])
        for name, labels, count in report["counts"]:
            self._get_counter(name, labels).value += count
        for labels, at, *exemplar in report["exemplars"]:
            self._telemetry.exemplars.setdefault(self._call(labels), {})[at] = Exemplar(*exemplar)

    def _call(self, labels: list[str]) -> CallLabels:
        return self._telemetry.series(Direction(labels[0]), *labels[1:]).call

    def clear_gauges(self) -> None:
        """Removes a dead worker's open calls and connections from the gauges."""
        for series, active in self._active.items():
            series.active -= active
        for series, queued in self._queued.items():
            series.queued -= queued
        for connections, still in self._open.items():
            connections.closed += still
        for pool, (_, _, pending) in self._pools.items():
            pool.pending -= pending
        self._telemetry.set_app_busy(self, False)
        TROUBLES.set_for(self, ())
        self._active.clear()
        self._queued.clear()
        self._open.clear()
        self._pools.clear()
        self._tunnels.clear()
        self._open_calls = []
        self._open_waits = []
        self._open_methods = []
        self._open_paths = []
        self._states = []
        self._unreachable = []

    def _add_gauges(self, gauges: Gauges) -> None:
        for (direction, *names), *now in self._open_calls:
            gauges.add(self._telemetry.series(Direction(direction), *names), *now)
        for labels, *now in self._open_waits:
            gauges.add_waits(self._call(labels), *now)
        for caller, path, *now in self._open_methods:
            gauges.add(self._telemetry.recent.methods.series_for(caller, path), *now)
        for caller, name, *now in self._open_paths:
            if series := self._telemetry.recent.paths.named(caller, name):
                gauges.add(series, *now)
        gauges.tunnels.update(self._tunnels)
        for (target, key), code in self._states:
            gauges.add_state((target, key), code)
        gauges.unreachable.update((target, key) for target, key in self._unreachable)

    def _add_recent(self, report: Report) -> None:
        recent = self._telemetry.recent
        self._states = report["states"]
        self._open_methods = []
        self._unreachable = report["unreachable"]
        for caller, name, ended, open_calls, waiting, is_confirmed in report["methods"]:
            path = method_path(name)
            if is_confirmed:
                recent.methods.confirm_method(caller, path)
            _add_ended(recent.methods.series_for(caller, path), ended)
            if open_calls:
                self._open_methods.append((caller, path, open_calls, waiting))
        self._open_paths = []
        for caller, name, ended, open_calls, waiting in report["paths"]:
            if series := recent.paths.named(caller, name):
                _add_ended(series, ended)
            if open_calls:
                self._open_paths.append((caller, name, open_calls, waiting))
        for (target, key), attempts in report["failed"]:
            recent.count_failure((target, key), attempts)
        for (target, key), times in report["ejections"]:
            recent.count_ejection((target, key), times)
        for host, calls in report["refused_hosts"].items():
            recent.count_refusal(host, calls)

    def _add_series(
        self,
        call: list[str],
        requests: int,
        active: int,
        queued: int,
        injected: int,
        errors: dict[str, int],
        ended: list[Any],
    ) -> None:
        series = self._telemetry.series(*CallLabels(Direction(call[0]), *call[1:]))
        series.requests += requests
        series.active += active
        series.queued += queued
        series.injected += injected
        self._active[series] = self._active.get(series, 0) + active
        self._queued[series] += queued
        _add_counts(series.errors, errors)
        _add_ended(series, ended)

    def _add_pools(self, rows: list[list[Any]]) -> None:
        for destination, target, counters, overflows, gauges in rows:
            series = self._telemetry.pool(destination, target)
            for name, count in zip(_POOL_COUNTERS, counters, strict=True):
                setattr(series, name, getattr(series, name) + count)
            _add_counts(series.overflows, overflows)
            before = self._pools.get(series, [0, 0, 0])
            # Workers eject instances independently, so these three gauges show the worker that reported last.
            series.instances = gauges[0]
            series.ejected = gauges[1]
            series.unreachable = gauges[3]
            series.pending += gauges[2] - before[2]
            self._pools[series] = gauges[:3]
        reported = {(destination, target) for destination, target, *_ in rows}
        for pool in [pool for pool in self._pools if (pool.destination, pool.target) not in reported]:
            del self._pools[pool]
            self._telemetry.remove_pool(pool)

    def _get_counter(self, name: str, labels: list[str]) -> Count:
        event = _EVENTS[name]
        return self._telemetry.count(event, *labels)


_EVENTS = {event.name: event for event in EVENTS}
_SERVED = OUTCOME[200] + OK, OUTCOME[200] + CANCELLED


def _add_sparse(counts: list[int], gained: list[list[int]]) -> None:
    for at, count in gained:
        counts[at] += count


def _add_counts(counts: dict[str, int], gains: dict[str, int]) -> None:
    for name, count in gains.items():
        if count:
            counts[name] = counts.get(name, 0) + count
