"""Counts the requests into which each experiment has injected its fault."""

from collections.abc import Callable, Sequence

from ...catalog.state import State
from ...catalog.tables.experiments import EXPERIMENTS, Experiment, running_experiments
from ...measurements.tally import FAULT, Part, Tally
from ...observe.aggregator import Aggregator

_OTHER = "other"


class Injections:
    """Counts the requests that each experiment's fault has hit, from the sidecars' reports.

    Only the leader's counts cover all sidecars, and only since it became leader.
    """

    def __init__(self, view: Callable[[], State], aggregator: Aggregator) -> None:
        self._view = view
        self._aggregator = aggregator
        self._counts: dict[int, int] = {}  # by the experiment's create index, because names are reused
        self._uncertain: set[int] = set()  # by create index: a sidecar counted some faults under "other"
        aggregator.on_parts = self._on_parts

    def count(self, row: Experiment) -> int:
        return self._counts.get(row.indexes.create, 0)

    def is_complete(self, row: Experiment, now_ms: int) -> bool:
        if row.indexes.create in self._uncertain:
            return False
        collected_s = self._aggregator.now() - self._aggregator.collecting_since_s
        return self._aggregator.leads and now_ms - row.started_ms <= collected_s * 1000

    def _on_parts(self, parts: Sequence[tuple[Part, Tally]]) -> None:
        for part, tally in parts:
            if part.kind == FAULT:
                self._add(part, tally.ended)

    def _add(self, part: Part, requests: int) -> None:
        rows = self._view()[EXPERIMENTS]
        if part.name == _OTHER:
            self._uncertain &= {experiment.indexes.create for experiment in rows.values()}
            self._uncertain |= {
                experiment.indexes.create for experiment in running_experiments(self._view(), part.service)
            }
        row = rows.get((part.name,))
        if row is None or row.service != part.service:
            return
        if row.indexes.create not in self._counts:  # forget the deleted experiments
            self._counts = {experiment.indexes.create: self.count(experiment) for experiment in rows.values()}
        self._counts[row.indexes.create] += requests
