"""Calls to one target from a moment on, those of its last seconds, and those that wait now."""

from weft.kernel.peers import split_qualified

from .evidence import ROWS_MAX, Evidence, Row, Trust, waiting
from .tally import Edge, Tally

RECENT_S = 30  # what counts as lately, however long the whole is
GAUGE_S = 2.5  # sidecars repeat a gauge each second, and a follower holds it back for up to another


class Meter:
    """Times are seconds of a clock that does not go back.

    `is_blind` where a server of an earlier version passes measurements on, which does not say what the called
    side saw. `has_losses` where calls are missing, which may have been the bad ones.

    Callers in other clusters report to their own servers, so nobody confirms their calls here. Those are no
    evidence, and `peer_calls` counts them (trap 30).
    """

    def __init__(self, target: str, since_s: float) -> None:
        self.target = target
        self.is_blind = False
        self.has_losses = False
        self.peer_calls = 0
        self.whole = Evidence()
        self._marks = [(since_s, Evidence())] * 2  # the whole as it was, half of RECENT_S apart
        self._gauges: dict[Edge, tuple[float, int]] = {}  # when it was reported, and how many calls wait

    def add(self, now_s: float, edge: Edge, tally: Tally) -> None:
        if split_qualified(edge.source)[1]:
            self.peer_calls += tally.ended
        elif not self.whole.add(edge, Row.of(tally)):
            self.has_losses = True
        elif not tally.waiting:
            self._gauges.pop(edge, None)
        elif edge in self._gauges or len(self._gauges) < ROWS_MAX:
            self._gauges[edge] = now_s, tally.waiting

    def recent(self, now_s: float) -> Evidence:
        """What came in the last seconds: about RECENT_S at most and half of that at least, if it is asked for
        each second."""
        if now_s - self._marks[1][0] >= RECENT_S / 2:
            self._marks = [self._marks[1], (now_s, self.whole.copy())]
        return self.whole.since(self._marks[0][1])

    def waiting(self, now_s: float, trust: Trust) -> int:
        """Calls that have waited for a second or more, and still have no answer."""
        self._gauges = {edge: it for edge, it in self._gauges.items() if now_s - it[0] < GAUGE_S}
        if not self._gauges:
            return 0
        evidence = self.whole.copy()  # it knows the reporters for which nothing waits
        for edge, (_, count) in self._gauges.items():
            evidence.add(edge, Row(waiting=count))
        return max(evidence.weighed(trust).count(waiting))
