"""The calls to one version or between two services, as each sidecar reports them, for rollbacks. Sans-IO.

Any one sidecar may be wrong or lie. So a call is confirmed only by two witnesses: both sides of the call, or
two callers. A plaintext caller has no sidecar, so the called side speaks for both.
"""

from collections import defaultdict
from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple

from weft.protocol.placeholder_names import is_plaintext_caller

from .calls import CANCELLED, FAILED, HUNG, NO_CALLS, WAITING, Calls, Measure, Share

WITNESSES_MAX = 20_000  # at 700 bytes each, since a lying sidecar can invent any number of callers


class Trust(Enum):
    """Says who can confirm a caller's report."""

    BOTH_SIDES = auto()
    ONE_CALLER = auto()  # a caller's bad calls need no confirmation, as the catalog shows the version as down
    SEVERAL_CALLERS = auto()  # the called side has no sidecars, so a sole caller is believed


class Witness(NamedTuple):
    inbound: bool
    source: str  # the calling service
    reporter: str  # the reporting instance, or "" if its report confirms nothing


class Count(NamedTuple):
    """The calls by one measure: those that two witnesses confirm as good and as bad, and each side's word."""

    good: int
    bad: int
    by_callers: Share
    by_called: Share


class Sample:
    """`span_s` is the time that the reports cover, if that is known."""

    def __init__(
        self, reports: Mapping[Witness, Calls], trust: Trust = Trust.BOTH_SIDES, span_s: float = 0.0
    ) -> None:
        self.reports = reports
        self.trust = trust
        self.span_s = span_s
        self._sent = defaultdict[str, list[Calls]](list)  # by calling service
        self._received = defaultdict[str, Calls](Calls)  # likewise
        self.by_callers = NO_CALLS
        for (inbound, source, reporter), calls in reports.items():
            if inbound and reporter:
                self._received[source] = self._received[source].plus(calls)
            if not inbound or is_plaintext_caller(source):
                self.by_callers = self.by_callers.plus(calls)
                if reporter:
                    self._sent[source].append(calls)
        self.by_called = Calls.total(self._received.values())
        self._counts: dict[Measure, Count] = {}

    @classmethod
    def of(cls, calls: Calls, span_s: float = 0.0) -> Sample:
        """Returns a sample of calls that need no witness, such as those of a stored baseline."""
        return cls({Witness(False, "", "known"): calls}, Trust.SEVERAL_CALLERS, span_s)

    def without_lone_claims(self) -> Sample:
        """Returns this sample without the bad calls that only one of several calling instances reports."""
        return _Agreed(self.reports, self.trust) if sum(map(len, self._sent.values())) > 1 else self

    def by_instance(self) -> list[Calls]:
        """Returns the calls that each called instance reports."""
        instances = defaultdict[str, Calls](Calls)
        for (inbound, _, reporter), calls in self.reports.items():
            if inbound and reporter:
                instances[reporter] = instances[reporter].plus(calls)
        return list(instances.values())

    @property
    def confirmed(self) -> int:
        count = self.count(FAILED)
        return count.good + count.bad

    def count(self, measure: Measure) -> Count:
        if measure not in self._counts:
            sides = self.by_callers.share(measure), self.by_called.share(measure)
            self._counts[measure] = Count(*self._confirm(measure), *sides)
        return self._counts[measure]

    def _confirm(self, measure: Measure) -> tuple[int, int]:
        """Returns the good and the bad calls. Of the unconfirmed ones, the largest claim is left out."""
        if self.trust is Trust.SEVERAL_CALLERS:
            shares = [calls.share(measure) for reports in self._sent.values() for calls in reports]
            columns = [share.good for share in shares], [share.bad for share in shares]
            good, bad = (sum(column) - (max(column) if len(column) > 1 else 0) for column in columns)
            return good, bad
        good = 0
        bad = 0
        largest_claim = 0
        for source, reports in self._sent.items():
            sent = Calls.total(reports)
            received = self._received.get(source, NO_CALLS)
            claimed = sent.share(measure)
            seen = received.share(measure)
            # A call that ran out of time is a failure to its caller; the called side saw it cancelled.
            timed_out = max(0, received.cancelled - sent.cancelled) if measure.field == FAILED.field else 0
            good += max(0, min(claimed.good, seen.good))
            bad += claimed.bad
            if (unconfirmed := claimed.bad - seen.bad - timed_out) > 0:
                most_by_one = max(calls.share(measure).bad for calls in reports)
                largest_claim = max(largest_claim, min(unconfirmed, most_by_one))
        return good, bad if self.trust is Trust.ONE_CALLER else bad - largest_claim


class _Agreed(Sample):
    def count(self, measure: Measure) -> Count:
        count = super().count(measure)
        return count._replace(by_callers=Share(count.bad, count.bad + count.good))


class Part(Sample):
    """The calls of one operation. Only one side counts those, so the `whole` sample has to bear them out."""

    def __init__(self, calls: Calls, whole: Sample) -> None:
        super().__init__({Witness(False, "", ""): calls})
        self._whole = whole

    def count(self, measure: Measure) -> Count:
        own = self.by_callers.share(measure)
        # The called side sees a call that timed out as cancelled, and the hung calls of one operation need
        # not look hung among the answered ones of the others.
        alike = {CANCELLED.field: (CANCELLED, FAILED), HUNG.field: (WAITING,)}.get(measure.field, (measure,))
        counts = [self._whole.count(other) for other in alike] if own.bad else []
        confirmed = min(own.bad, sum(count.bad for count in counts))
        reported = min(own.bad, sum(count.by_callers.bad for count in counts))
        return Count(own.good, confirmed, Share(reported, own.calls), Share())
