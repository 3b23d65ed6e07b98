"""Measures and judges the calls between two services (an "edge") during `weft apply --watch`. Sans-IO."""

import math
from collections.abc import Iterator

from weft.protocol.findings import Doubt, Kind, RolloutFinding

from ...catalog.tables.change_watches import Baseline, Exposure, Profile
from ...measurements.calls import ABANDONED, CANCELLED, FAILED, HUNG, REJECTED, Calls
from ...measurements.meter import Mark, Meter
from ...measurements.operations import PATH, ROUTE
from ...measurements.reasons import APP_UNREACHABLE, CONNECT_FAILED, FAULT, NO_INSTANCE, unpack_reasons
from ...measurements.sample import Sample, Trust
from ...measurements.tally import Edge, Tally
from ..judge.chance import LIKELY
from ..judge.compare import BAD_CALLS_MIN, Standard, is_suspect, judge, judge_operation
from .operation_baseline import EarlierCalls

_UNROUTABLE = NO_INSTANCE, FAULT, CONNECT_FAILED, APP_UNREACHABLE  # no bad request can cause these


class WatchedEdge:
    """Times are monotonic seconds. Reports before `settled_s` may hold calls from before the change."""

    def __init__(self, old: Baseline, profile: Profile, began_s: float, settled_s: float) -> None:
        self.old = old
        self.profile = profile
        self.meter = Meter("", began_s, settled_s, counts_peers=True)
        self.obeyed: Mark | None = None  # from here on, the proxies obey the change
        self._by_mesh = 0  # the bad calls that the mesh has caused, whoever sent them

    def add(self, now_s: float, edge: Edge, tally: Tally) -> None:
        self.meter.add(now_s, edge, tally)
        if not edge.inbound:
            reasons = unpack_reasons(tally.reasons)
            is_direct = self.profile.exposure == Exposure.DIRECT
            self._by_mesh += sum(reasons.get(reason, 0) for reason in (_UNROUTABLE if is_direct else reasons))

    def whole(self, now_s: float, trust: Trust) -> Sample:
        return self._as_callers(self.meter.whole(now_s, trust))

    def windows(self, now_s: float, trust: Trust) -> list[Sample]:
        """Returns the calls since the proxies obey, and the recent ones, which no early successes dilute."""
        recent = self.meter.recent(now_s, trust)
        if not self.obeyed:
            return []
        windows = [self.meter.since(self.obeyed, now_s, trust)]
        if recent.span_s < windows[0].span_s:
            windows.append(recent)
        return list(map(self._as_callers, windows))

    def _as_callers(self, sample: Sample) -> Sample:
        """A peer's callers, and those without Weft's sidecar, report nothing. The called side stands in."""
        is_known = self.old.calls or self.profile.by_called
        if not (is_known and all(witness.inbound for witness in sample.reports)):
            return sample
        reports = {witness._replace(inbound=False): calls for witness, calls in sample.reports.items()}
        return Sample(reports, Trust.BOTH_SIDES, sample.span_s)

    def judge_calls(self, new: Sample, standard: Standard) -> Iterator[RolloutFinding]:
        """The baseline may have counted failures for an hour, and all else for a minute."""
        old = self.old
        failed = Calls(max(old.calls, self.profile.was_open), old.failed)
        answered = Calls(old.answered, rejected=old.rejected)
        quantiles_s = {0.5: self.profile.p50_us / 1e6, 0.9: self.profile.p90_us / 1e6}
        if self.profile.p50_us:
            answered = answered.with_quantiles(quantiles_s)
        for before, measures in (failed, (FAILED, HUNG._replace(usual=old.waiting))), (answered, (REJECTED,)):
            for finding in judge(new, Sample.of(before), standard._replace(measures=measures)).findings:
                is_slow = finding.kind == Kind.SLOW
                doubt = Doubt.TRAFFIC if self._may_be_outside(finding) and not is_slow else finding.doubt
                if not (is_slow and doubt == Doubt.CHANCE):  # latency differs much between two minutes
                    yield finding._replace(doubt=doubt, statuses=self.meter.statuses)

    def judge_operations(
        self, now_s: float, whole: Sample, earlier: EarlierCalls | None, standard: Standard
    ) -> Iterator[RolloutFinding]:
        """An operation without figures of its own is compared with its whole edge.

        The old figures may cover more than the new ones, such as a method's other callers. All of their bad
        calls may have been these, so a finding also has to hold against the worst of them.
        """
        operations = self.meter.operations.calls(now_s)
        standard = standard._replace(measures=(FAILED, REJECTED, CANCELLED), tests=len(operations))
        rejected = self.old.calls * self.old.rejected // max(1, self.old.answered)
        edge = Calls(self.old.calls, self.old.failed, rejected)
        if earlier and earlier.whole.ended:
            edge = earlier.whole
        scale = edge.ended / max(1, whole.by_callers.ended)
        for operation, calls in operations.items():
            own = earlier.operations.get(operation) if earlier else None
            finding = is_suspect(calls, standard) and judge_operation(calls, own or edge, whole, standard)
            if not finding:
                continue
            worst = (own or edge).worst(max(1, math.ceil(calls.ended * scale)))
            at_worst = judge_operation(calls, worst, whole, standard)
            has_died = own and not calls.successes and worst.successes > LIKELY
            # What the application answers behind a new route is judged as its methods and paths.
            is_new_route = earlier and not own and operation.kind == ROUTE
            is_regrouped = is_new_route and not at_worst and self._by_mesh < BAD_CALLS_MIN
            # A sidecar reports paths only after trouble, so a path without figures had no failures.
            was_counted = (
                own or is_new_route or not earlier or (operation.kind, finding.kind) == (PATH, Kind.FAILED)
            )
            doubt = at_worst.doubt if at_worst and was_counted else Doubt.FEW_CALLS
            if is_regrouped or (self._may_be_outside(finding) and not has_died):
                doubt = Doubt.TRAFFIC
            named = finding._replace(
                operation=str(operation), statuses=self.meter.operations.statuses[operation]
            )
            yield named._replace(doubt=doubt, old_is_edge=not own)

    def judge_abandoned(self, whole: Sample, earlier: Calls, standard: Standard) -> Iterator[RolloutFinding]:
        """Callers give up a stalled response just as they end a stream, so this proves no harm."""
        for finding in judge(whole, Sample.of(earlier), standard._replace(measures=(ABANDONED,))).findings:
            if earlier.ended >= standard.enough and finding.doubt != Doubt.FEW_CALLS:
                doubt = Doubt.FEW_CALLS if finding.doubt == Doubt.CHANCE else Doubt.CHANCE
                yield finding._replace(doubt=Doubt.TRAFFIC if self._may_be_outside(finding) else doubt)

    def _may_be_outside(self, finding: RolloutFinding) -> bool:
        """Whether a client outside the mesh can have caused these calls."""
        least = Exposure.INDIRECT if finding.kind in (Kind.REJECTED, Kind.ABANDONED) else Exposure.DIRECT
        return self.profile.exposure >= least and self._by_mesh * 2 <= finding.bad
