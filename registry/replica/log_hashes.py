"""A running hash of the applied entries, by which two servers notice that their logs differ. Sans-IO.

Raft takes two entries with the same index and term to be equal. That fails once a majority has gone back to
older copies of their disks, and has used the same terms and indexes again.

The hash at an index is the sum of the checksums of all entries up to it. So the difference of two values
covers the entries between them, and servers can compare those even if their hashes began at different
indexes, as after a snapshot of an older release. The hash finds accidents, not forgeries.
"""

from array import array
from zlib import crc32

from weft.pb.raft.v1 import raft_pb2 as pb

from ..raft.messages import Entry

KEPT = 1 << 20
"""The hash stays known for at least so many of the last entries, at 4 bytes each."""

_MASK = 0xFFFF_FFFF
_SPREAD = 0x9E37_79B1  # an odd factor, so that a small term changes many bits


class LogHashes:
    """The hashes of one log. It begins at a snapshot's `index` and `term`, with that snapshot's hash."""

    def __init__(self, index: int = 0, term: int = 0, log_hash: tuple[int, int] | None = None) -> None:
        self._origin, value = log_hash or (index, 0)
        self._kept_from = index
        self._values = array("I", (value,))
        self._term = term

    def add(self, entry: Entry) -> None:
        values = self._values
        values.append((values[-1] + crc32(entry.data, (entry.term * _SPREAD + entry.index) & _MASK)) & _MASK)
        self._term = entry.term
        if len(values) > 2 * KEPT:
            del values[:KEPT]
            self._kept_from += KEPT

    def for_snapshot(self) -> tuple[int, int]:
        """Returns the `log_hash` for a snapshot at the last entry."""
        return self._origin, self._values[-1]

    def summary(self) -> pb.LogSummary:
        """Returns the question with which a comparison begins."""
        index = self._kept_from + len(self._values) - 1
        return pb.LogSummary(index=index, term=self._term, origin=self._origin, kept_from=self._kept_from)

    def answer(self, question: pb.LogSummary) -> pb.LogSummary:
        answer = self.summary()
        answer.common_hash = self._common_hash(answer, question) or 0
        return answer

    def differs(self, question: pb.LogSummary, answer: pb.LogSummary) -> bool:
        """Whether a peer's `answer` to our `question` proves that the logs differ. Missing hashes do not."""
        shorter, longer = sorted((question, answer), key=lambda summary: (summary.index, -summary.term))
        if shorter.term > longer.term:  # terms never fall along one log
            return True
        return self._common_hash(question, answer) not in (None, answer.common_hash)

    def _common_hash(self, own: pb.LogSummary, other: pb.LogSummary) -> int | None:
        """Returns the hash of the longest range that both servers can tell, or None if there is none."""
        first = max(own.kept_from, other.kept_from)
        last = min(own.index, other.index)
        if not self._kept_from <= first <= last or own.origin != self._origin:
            return None
        value = self._values[last - self._kept_from]
        return (
            value if own.origin == other.origin else (value - self._values[first - self._kept_from]) & _MASK
        )
