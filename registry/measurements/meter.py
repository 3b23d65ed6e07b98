"""Calls to one target from a moment on, and those of its last seconds."""

from weft.kernel.peers import split_qualified

from .evidence import Evidence
from .tally import Edge, Tally

RECENT_S = 30  # what counts as lately, however long the whole is


class Meter:
    """`since_s` is when it began, or last lost calls. Times are seconds of a clock that does not go back.

    `is_blind` where a server of an earlier version passes measurements on, which does not say what the called
    side saw. `has_losses` where calls are missing, which may have been the bad ones.

    Callers in other clusters report to their own servers, so nobody confirms their calls here. Those are no
    evidence, and `peer_calls` counts them (trap 30).
    """

    def __init__(self, target: str, since_s: float) -> None:
        self.target = target
        self.since_s = since_s
        self.is_blind = False
        self.has_losses = False
        self.peer_calls = 0
        self.whole = Evidence()
        self._marks = [(since_s, Evidence())] * 2  # the whole as it was, half of RECENT_S apart

    def add(self, edge: Edge, tally: Tally) -> None:
        if split_qualified(edge.source)[1]:
            self.peer_calls += tally.ended
        elif not self.whole.add(edge, tally):
            self.has_losses = True

    def recent(self, now_s: float) -> Evidence:
        """What came in the last seconds: about RECENT_S at most and half of that at least, if it is asked for
        each second."""
        if now_s - self._marks[1][0] >= RECENT_S / 2:
            self._marks = [self._marks[1], (now_s, self.whole.copy())]
        return self.whole.since(self._marks[0][1])
