"""Sans-IO. One watched edge: its calls since the change, and what the judge says of them."""

import math
from collections.abc import Iterator

from weft.protocol.findings import Doubt, Finding, Kind

from ...catalog.tables.change_watches import Baseline, Exposure, Profile
from ...measurements.calls import CANCELLED, FAILED, HUNG, REJECTED, Calls
from ...measurements.meter import Mark, Meter
from ...measurements.operations import PATH, ROUTE, Operation
from ...measurements.reasons import APP_UNREACHABLE, CONNECT_FAILED, FAULT, NO_INSTANCE, unpack_reasons
from ...measurements.sample import Sample, Trust
from ...measurements.tally import Edge, Tally
from ..judge.compare import (
    BAD_CALLS_MIN,
    SUSPECT_CALLS_MIN,
    Standard,
    is_suspect,
    judge,
    judge_operation,
)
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
        if not (self.old.calls or self.profile.by_called) or any(
            not witness.inbound for witness in sample.reports
        ):
            return sample
        reports = {witness._replace(inbound=False): calls for witness, calls in sample.reports.items()}
        return Sample(reports, Trust.BOTH_SIDES, sample.span_s)

    def judge_calls(self, new: Sample, standard: Standard, *, lacks_successes: bool) -> Iterator[Finding]:
        """The baseline may have counted failures for an hour, and all else for a minute."""
        old = self.old
        failed = Calls(max(old.calls, self.profile.was_open), old.failed)
        answered = Calls(old.answered, rejected=old.rejected)
        if self.profile.p50_us:
            answered = answered.with_quantiles(
                {0.5: self.profile.p50_us / 1e6, 0.9: self.profile.p90_us / 1e6}
            )
        for before, measures in (failed, (FAILED, HUNG._replace(usual=old.waiting))), (answered, (REJECTED,)):
            for finding in judge(new, Sample.of(before), standard._replace(measures=measures)).findings:
                if (finding.kind, finding.doubt) == (Kind.SLOW, Doubt.CHANCE):
                    continue  # latency differs much between two minutes
                if finding.kind == Kind.SLOW:
                    added = new.by_callers.ended - old.per_minute / 60 * new.span_s
                    doubt = (
                        Doubt.FEW_CALLS
                        if self.profile.exposure and added * 2 >= finding.bad
                        else finding.doubt
                    )
                else:
                    is_added = self._may_be_outside(finding) and not lacks_successes
                    doubt = Doubt.TRAFFIC if is_added else finding.doubt
                doubt = Doubt.TRAFFIC if self.profile.only_admitted else doubt
                yield finding._replace(doubt=doubt, statuses=self.meter.statuses)

    def judge_operations(
        self, now_s: float, whole: Sample, earlier: EarlierCalls | None, standard: Standard
    ) -> Iterator[Finding]:
        """An operation without figures of its own is compared with its whole edge."""
        operations = self.meter.operations.calls(now_s)
        standard = standard._replace(measures=(FAILED, REJECTED, CANCELLED), tests=len(operations))
        rejected = self.old.calls * self.old.rejected // max(1, self.old.answered)
        edge = (
            earlier.whole
            if earlier and earlier.whole.ended
            else Calls(self.old.calls, self.old.failed, rejected)
        )
        for operation, calls in operations.items():
            own = earlier.operations.get(operation) if earlier else None
            old = own or edge
            if not (
                is_suspect(calls, standard) and (finding := judge_operation(calls, old, whole, standard))
            ):
                continue
            # The old figures may cover more than these calls: a method's other callers, or the whole edge.
            # All of their bad calls may have been these.
            at_worst = old.worst(max(1, math.ceil(calls.ended * edge.ended / max(1, whole.by_callers.ended))))
            second = judge_operation(calls, at_worst, whole, standard)
            has_died = own and not calls.successes and at_worst.successes >= BAD_CALLS_MIN
            if self.profile.only_admitted or (self._may_be_outside(finding) and not has_died):
                doubt: str = Doubt.TRAFFIC
            elif not earlier:
                doubt = Doubt.NONE if second and not second.doubt else Doubt.FEW_CALLS
            else:
                doubt = self._doubt_operation(operation, second, is_own=bool(own))
            statuses = self.meter.operations.statuses[operation]
            yield finding._replace(
                doubt=doubt, operation=str(operation), statuses=statuses, old_is_edge=not own
            )

    def _doubt_operation(self, operation: Operation, at_worst: Finding | None, *, is_own: bool) -> str:
        if not at_worst:
            # What the application answers behind a new route is judged as its methods and paths.
            is_judged = operation.kind == ROUTE and not is_own and self._by_mesh < SUSPECT_CALLS_MIN
            return Doubt.TRAFFIC if is_judged else Doubt.FEW_CALLS
        # A sidecar reports paths only after trouble, so a path without figures had no failures.
        was_counted = (
            is_own or operation.kind == ROUTE or (operation.kind, at_worst.kind) == (PATH, Kind.FAILED)
        )
        return at_worst.doubt if was_counted else Doubt.FEW_CALLS

    def _may_be_outside(self, finding: Finding) -> bool:
        """Whether a client outside the mesh can have caused these calls."""
        is_exposed = self.profile.exposure == Exposure.DIRECT or (
            self.profile.exposure and finding.kind == Kind.REJECTED
        )
        return bool(is_exposed) and self._by_mesh * 2 <= finding.bad
