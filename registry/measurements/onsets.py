"""Tracks when each flow's failures began. A "run" is a period of failures. Times are monotonic seconds."""

import math
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass

from weft.kernel.steps import Steps

from .flows import Figures, Flow, Pair, to_figures
from .history import HOUR_S, PAIRS_MAX, STEP_S
from .tally import INSTANCE, TROUBLE, Edge, Part, Tally
from .verdict import SLOW, Health, failure_level, is_blocked
from .window import Span

CALM_STEPS = 6  # a period of failures ends after this many healthier 10 s intervals
# A period of failures also ends once its failure rate predicts this many more failures and none has occurred.
# The odds that this happens by chance are 1 in 150.
MISSED_FAILURES = 5


@dataclass(slots=True)
class _FailurePeriod:
    since_s: float
    last_s: float = 0.0  # the start of the last unhealthy 10 s interval
    calls: int = 0
    bad: int = 0
    calm_steps: int = 0
    clean_calls: int = 0  # successful calls since the last failure
    is_over: bool = False  # the failures have ended, but a query that covers them still needs `since_s`

    def count(self, figures: Figures) -> None:
        if bad := max(
            figures.bad + figures.stalled, figures.slow, figures.unusual_waits * is_blocked(figures)
        ):
            self.calls += self.clean_calls + figures.requests + figures.stalled
            self.bad += bad
            self.clean_calls = 0
        else:
            self.clean_calls += figures.requests
            self.is_over |= self.clean_calls * self.bad >= MISSED_FAILURES * self.calls


def first_bad_reports[K: (Edge, Part)](
    flows: Sequence[Flow], reports: Span[K], slow_above_s: Callable[[Pair], float]
) -> Steps[dict[Pair, float]]:
    """Returns the time of the first unhealthy report of each unhealthy flow.

    A report follows its calls, so this time never lies before the cause, as the start of an interval may.
    """
    began: dict[Pair, float] = {}
    wanted = {flow[:2] for flow in flows if failure_level(flow.figures)}
    for moments in reports.moments(lambda key: _pair_of(key) in wanted) if wanted else ():
        for key, at_s, row, latencies_until_s in moments:
            pair = _pair_of(key)
            if at_s < (first_s := began.get(pair, math.inf)):
                tally = Tally.from_rows([row])
                if failure_level(to_figures(tally)):
                    began[pair] = at_s
                elif tally.count_slower_than(slow_above_s(pair)) > tally.ended * SLOW:
                    began[pair] = min(first_s, latencies_until_s)
        yield
    return began


def _pair_of(key: Edge | Part) -> Pair:
    if isinstance(key, Edge):
        return key.source, key.destination
    return key.name if key.kind in (INSTANCE, TROUBLE) else "", key.service


class Onsets:
    """Tracks since when each flow has been degraded, and since when it has been failing.

    The two are separate so that earlier noise does not backdate an outage. An ejected instance does not count
    as recovered, because it gets no calls that could fail.
    """

    def __init__(self) -> None:
        self._runs: dict[Health, dict[Pair, _FailurePeriod]] = {Health.FAILING: {}, Health.DEGRADED: {}}

    def record(
        self, flows: Sequence[Flow], at_s: float, began: Mapping[Pair, float], ejected: Container[Pair] = ()
    ) -> Steps[None]:
        """Records the flows of the 10 s interval that begins at `at_s`. `began` dates new failures."""
        for level, runs in self._runs.items():
            for pair, open_run in runs.items():
                open_run.calm_steps += pair not in ejected
            for flow in flows:
                pair = flow[:2]
                sick = failure_level(flow.figures)
                run = runs.get(pair)
                if sick and sick <= level and (run or len(runs) < PAIRS_MAX):
                    if run is None or run.is_over:
                        run = runs[pair] = _FailurePeriod(began.get(pair, at_s))
                    run.last_s = at_s
                    run.calm_steps = 0
                    run.count(flow.figures)
                elif run and (flow.figures.requests or flow.figures.open):
                    run.count(flow.figures)
            yield
            self._runs[level] = {
                pair: open_run
                for pair, open_run in runs.items()
                if open_run.calm_steps < CALM_STEPS and at_s - open_run.last_s < HOUR_S
            }

    def with_onsets(
        self,
        flows: Sequence[Flow],
        since_s: float,
        recorded_s: float,
        began: Mapping[Pair, float],
        ejected: Container[Pair] = (),
    ) -> list[Flow]:
        """Returns the flows, which start at `since_s`, with `onset_s` set in the unhealthy ones.

        Failures that are not recorded yet must have begun after `recorded_s`. An `ejected` instance keeps its
        onset, although it gets no calls that could fail.
        """
        dated = []
        for flow in flows:
            onset_s = None
            if sick := failure_level(flow.figures):
                onset_s = self._onset_s(flow, since_s, sick)
                if onset_s is None and flow.onset_s is None:
                    onset_s = began.get(flow[:2], max(since_s, recorded_s))
            elif flow[:2] in ejected:
                onset_s = self._onset_s(flow, since_s, *self._runs)
            dated.append(flow if onset_s is None else flow._replace(onset_s=onset_s))
        return dated

    def _onset_s(self, flow: Flow, since_s: float, *levels: Health) -> float | None:
        for level in levels:
            run = self._runs[level].get(flow[:2])
            if run and not (run.is_over and run.last_s + STEP_S <= since_s):
                return run.since_s
        return None
