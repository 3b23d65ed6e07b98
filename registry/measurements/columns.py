"""Stores flows (calls between two services) as compressed columns, and sums them. Rows would be slower."""

import zlib
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import compress
from operator import attrgetter
from typing import Any, NamedTuple

import orjson

from weft.kernel.steps import Steps

from .flows import LATENCIES, TOTAL_MAX, Figures, Flow, Pair, mean_us, sort_arrivals, weighted_log
from .reasons import DENIED

CHUNK_FLOWS = 250  # flows per compressed chunk; reading one service unpacks only that service's chunks

Columns = dict[str, Sequence[Any]]
"""One column for each field of Flow and of Figures."""

_FLOW_FIELDS = tuple(name for name in Flow._fields if name != "figures")
_GAUGES = "open", "waiting", "stalled", "queued", "open_waits", "longest_wait_ms", "unusual_waits"
_QUANTILES = tuple(name for _, *names in LATENCIES for name in names)
_COUNTERS = tuple(name for name in Figures._fields if name not in (*_QUANTILES, "reasons", *_GAUGES))


class Chunk(NamedTuple):
    """The compressed flows whose destination names sort between `first` and `last`."""

    first: str
    last: str
    size: int
    data: bytes

    def columns(self) -> Columns:
        columns: Columns = orjson.loads(zlib.decompress(self.data))
        return columns

    def flows(self) -> list[Flow]:
        return _to_flows(self.columns())


def pack_flows(flows: Sequence[Flow]) -> Steps[list[Chunk]]:
    chunks = []
    ordered = sorted(flows, key=attrgetter("destination"))
    for start in range(0, len(ordered), CHUNK_FLOWS):
        some = ordered[start : start + CHUNK_FLOWS]
        data = zlib.compress(orjson.dumps(to_columns(some)), 1)
        chunks.append(Chunk(some[0].destination, some[-1].destination, len(some), data))
        yield
    return chunks


def to_columns(flows: Sequence[Flow]) -> Columns:
    """Transposes flows into one column per field. `flows` must not be empty."""
    columns: Columns = dict(zip(Flow._fields, zip(*flows, strict=True), strict=True))
    return columns | dict(zip(Figures._fields, zip(*columns.pop("figures"), strict=True), strict=True))


def filter_rows(columns: Columns, wanted: Sequence[bool]) -> Columns:
    return (
        columns if all(wanted) else {name: list(compress(column, wanted)) for name, column in columns.items()}
    )


def _to_flows(columns: Columns) -> list[Flow]:
    figures = map(Figures, *(columns[name] for name in Figures._fields), strict=False)
    sources, destinations, *others = (columns[name] for name in _FLOW_FIELDS)
    return list(map(Flow, sources, destinations, figures, *others, strict=False))


class Sum:
    """Adds the flows of several time spans, oldest first. It merges quantiles like `flows.merge_figures`."""

    def __init__(self) -> None:
        self._places: dict[Pair, int] = {}
        # In place of a median, this has the sum of its weighted logarithms. The weight is under "timed".
        timed = (f"timed {count}" for count, _, _ in LATENCIES)
        self._numbers: dict[str, list[Any]] = {
            name: [] for name in (*_COUNTERS, *_QUANTILES, *timed, "by_caller")
        }
        self._gauges: dict[str, dict[int, int]] = {name: {} for name in _GAUGES}
        self._reasons: dict[int, Counter[str]] = {}
        self._rerouted: dict[int, tuple[Counter[str], Counter[str]]] = {}  # requests and denials, by service
        self._latest: dict[str, dict[int, Any]] = {"onset_s": {}, "dead_ends": {}}
        self._rules: dict[int, dict[str, Sequence[Any]]] = {}  # the latest for each reason

    def next_span(self) -> None:
        """Starts the next time span. Resets the gauges, because the sum shows only their last values."""
        self._gauges = {name: {} for name in _GAUGES}

    def add(self, columns: Columns) -> None:
        place_of = self._places
        numbers = self._numbers
        pairs = zip(columns["source"], columns["destination"], strict=True)
        places = [place_of.setdefault(pair, len(place_of)) for pair in pairs]
        for sums in numbers.values():
            sums += [0] * (len(place_of) - len(sums))

        def nonzero(name: str) -> Iterator[tuple[int, Any]]:
            column = columns[name]
            return compress(zip(places, column, strict=True), column) if any(column) else iter(())

        for name in (*_COUNTERS, "by_caller"):
            sums = numbers[name]
            for place, value in nonzero(name):
                sums[place] += value
        for count, p50, p99 in LATENCIES:
            highest = numbers[p99]
            logs = numbers[p50]
            timed = numbers[f"timed {count}"]
            latencies = zip(places, columns[count], columns[p50], columns[p99], strict=True)
            for place, calls, p50_us, p99_us in compress(latencies, columns[p50]):
                logs[place] += weighted_log(calls, p50_us)
                timed[place] += calls
                if p99_us > highest[place]:
                    highest[place] = p99_us
        for name, latest in (*self._gauges.items(), *self._latest.items()):
            latest.update(nonzero(name))
        for place, reasons in nonzero("reasons"):
            self._reasons.setdefault(place, Counter()).update(reasons)
        for place, rules in nonzero("rules"):
            self._rules.setdefault(place, {}).update(rules)
        for place, arrivals in nonzero("rerouted"):
            requests, denials = self._rerouted.setdefault(place, (Counter(), Counter()))
            for service, calls, denied in arrivals:
                requests[service] += calls
                denials[service] += denied

    def flows(self) -> Steps[list[Flow]]:
        flows: list[Flow] = []
        pairs = list(self._places)
        for start in range(0, len(pairs), CHUNK_FLOWS):
            flows += _to_flows(self._columns(pairs[start : start + CHUNK_FLOWS], start))
            yield
        for place, arrivals in self._rerouted.items():
            flows[place] = _with_arrivals(flows[place], *arrivals)
        return sorted(flows, key=attrgetter("source", "destination"))

    def _columns(self, pairs: Sequence[Pair], start: int) -> Columns:
        places = range(start, start + len(pairs))
        columns: Columns = {
            name: column[start : start + len(pairs)] for name, column in self._numbers.items()
        }
        for name in _COUNTERS:
            if max(columns[name]) > TOTAL_MAX:
                columns[name] = [min(total, TOTAL_MAX) for total in columns[name]]
        columns["source"], columns["destination"] = zip(*pairs, strict=True)
        for count, p50, _ in LATENCIES:
            columns[p50] = list(map(mean_us, columns[p50], columns[f"timed {count}"], strict=False))
        columns["by_caller"] = list(map(bool, columns["by_caller"]))
        columns["rerouted"] = [()] * len(pairs)
        reasons = (self._reasons[at].items() if at in self._reasons else () for at in places)
        columns["reasons"] = [{reason: min(calls, TOTAL_MAX) for reason, calls in own} for own in reasons]
        columns["onset_s"] = list(map(self._latest["onset_s"].get, places))
        columns["dead_ends"] = [self._latest["dead_ends"].get(place, ()) for place in places]
        columns["rules"] = [self._rules.get(place, {}) for place in places]
        return columns | {name: [levels.get(at, 0) for at in places] for name, levels in self._gauges.items()}


def _with_arrivals(flow: Flow, requests: Counter[str], denials: Counter[str]) -> Flow:
    """Returns the flow with `rerouted` set to its requests and denials per service that they reached.

    Calls that were not rerouted count for the flow's own destination.
    """
    if (direct := flow.figures.requests - requests.total()) > 0:
        requests[flow.destination] += direct
        denials[flow.destination] += max(0, flow.figures.reasons.get(DENIED, 0) - denials.total())
    arrivals = (
        (service, min(calls, TOTAL_MAX), min(denials[service], TOTAL_MAX))
        for service, calls in requests.items()
    )
    return flow._replace(rerouted=sort_arrivals(arrivals))
