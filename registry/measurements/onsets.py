"""When the failures of each flow began. Times are seconds of a clock that does not go back."""

from collections.abc import Sequence
from dataclasses import dataclass

from .flows import Flow, Pair, Steps
from .history import HOUR_S, PAIRS_MAX
from .verdict import Health, sickness

CALM_STEPS = 6  # with calls and without failures end a run. A rare failure misses many steps.


@dataclass(slots=True)
class _Run:
    since_s: float
    last_s: float
    calm_steps: int = 0


class Onsets:
    """A flow has one run for being at least degraded, and one for failing: old noise must not date an outage.

    Steps without calls do not end a run, because an ejected instance gets none.
    """

    def __init__(self) -> None:
        self._runs: dict[Health, dict[Pair, _Run]] = {Health.FAILING: {}, Health.DEGRADED: {}}

    def record(self, flows: Sequence[Flow], at_s: float) -> Steps[None]:
        """Takes the step that begins at `at_s`."""
        for level, runs in self._runs.items():
            for flow in flows:
                pair, sick = flow[:2], sickness(flow.figures)
                run = runs.get(pair)
                if sick and sick <= level:
                    if run or len(runs) < PAIRS_MAX:
                        runs[pair] = _Run(run.since_s if run else at_s, at_s)
                elif run and (flow.figures.requests or flow.figures.open):
                    run.calm_steps += 1
            yield
            self._runs[level] = {
                pair: it
                for pair, it in runs.items()
                if it.calm_steps < CALM_STEPS and at_s - it.last_s < HOUR_S
            }

    def dated(self, flows: Sequence[Flow], unrecorded_s: float) -> list[Flow]:
        """The flows, the sick ones with their onset. Failures without a run began after `unrecorded_s`."""
        return [self._dated(it, sick, unrecorded_s) if (sick := sickness(it.figures)) else it for it in flows]

    def _dated(self, flow: Flow, sick: Health, unrecorded_s: float) -> Flow:
        if run := self._runs[sick].get(flow[:2]):
            return flow._replace(onset_s=run.since_s)
        return flow._replace(onset_s=unrecorded_s) if flow.onset_s is None else flow
