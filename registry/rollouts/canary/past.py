"""What a canary keeps from its earlier steps, and how it stores that for the next leader."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from ...config_entries.canary import CanaryBaseline
from ...config_entries.fields import ITEMS_MAX, TEXT_CHARS_MAX
from ...measurements.calls import CANCELLED, FAILED, NO_CALLS, REDIRECTED, REJECTED, Calls
from ...measurements.operations import PATH, ROUTE, Operation
from ...measurements.sample import Sample, Witness
from ...measurements.tally import METHOD

QUANTILES = {"p50": 0.5, "p90": 0.9, "p99": 0.99}
_SHARES = {"errors": FAILED, "4xx": REJECTED, "cancelled": CANCELLED}


@dataclass(frozen=True, slots=True)
class PreviousSteps:
    baseline: Sample | None = None  # the old version in the last step in which it had enough calls
    waiting: int = 0  # the old version's peak, scaled to 100 % of the traffic
    open: int = 0  # likewise
    old_operations: Mapping[Operation, Calls] = field(default_factory=dict)
    dead_operations: Mapping[Operation, Calls] = field(default_factory=dict)  # new ones without a success yet
    reports: Mapping[Witness, Calls] = field(default_factory=dict)  # of the new version, which confirm those
    old_failures: Calls = NO_CALLS  # in all steps

    @property
    def stored_baseline(self) -> tuple[CanaryBaseline, ...]:
        """The old version's figures, in case it gets no more calls under the next leader."""
        rows = [_row("waiting", 0, self.waiting), _row("open", 0, self.open)]
        if not self.baseline:
            return tuple(rows)
        for name, measure in (_SHARES | {"3xx": REDIRECTED}).items():
            count = self.baseline.count(measure)
            rows.append(_row(name, count.good, count.bad))
        calls = self.baseline.confirmed
        for name, share in (QUANTILES | {"p50 at the instances": QUANTILES["p50"]}).items():
            fast = round(calls * share)
            rows.append(_row(name, fast, calls - fast, self.baseline.by_callers.quantile_s(share)))
        # A busy operation needs its own baseline least, because it shows in the figures of the whole version.
        for operation, old in sorted(self.old_operations.items(), key=lambda item: item[1].successes):
            if old.successes and len(str(operation)) <= TEXT_CHARS_MAX:
                counts = old.successes, old.failed, old.rejected, old.cancelled + old.waiting
                rows.append(CanaryBaseline(measure=str(operation), counts=tuple(map(float, counts))))
        return tuple(rows[:ITEMS_MAX])

    @classmethod
    def from_stored(cls, stored: tuple[CanaryBaseline, ...]) -> PreviousSteps:
        counts = {row.measure: [*map(int, row.counts), 0, 0, 0, 0][:4] for row in stored}
        waiting, open_calls = (counts.get(name, (0, 0))[1] for name in ("waiting", "open"))
        if not counts.keys() >= _SHARES.keys():
            return cls(None, waiting, open_calls)
        whole = Calls(sum(counts["cancelled"][:2]), *(counts[name][1] for name in _SHARES))
        # 0.5.0 has not stored them, so all calls may have been redirected.
        whole = whole._replace(redirected=counts.get("3xx", (0, whole.ended))[1])
        quantiles_s = {QUANTILES[row.measure]: row.seconds for row in stored if row.measure in QUANTILES}
        operations = {
            Operation.parse(name): Calls(
                good + failed + rejected + unanswered, failed, rejected, unanswered, waiting=unanswered
            )
            for name, (good, failed, rejected, unanswered) in counts.items()
            if name.startswith((f"{METHOD} ", f"{ROUTE} ", f"{PATH} "))
        }
        return cls(Sample.of(whole.with_quantiles(quantiles_s)), waiting, open_calls, operations)


def _row(name: str, good: float, bad: float, seconds: float = 0.0) -> CanaryBaseline:
    return CanaryBaseline(measure=name, seconds=seconds, counts=tuple(map(float, (good, bad, bad, bad))))
