"""Checks that an audit log's hash chain is intact. Needs no key. Sans-IO."""

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from .chain import GENESIS, Head, Line, parse_line

RECENT_HASHES_MAX = 100_000
"""How many recent lines' hashes the verifier keeps. A block of inserted lines is reported at its first line,
or at its end if it is longer than this."""


@dataclass(frozen=True, slots=True)
class FileLine:
    """A line of a file, counted from 1."""

    file: str
    number: int

    def __str__(self) -> str:
        return f"{self.file}:{self.number}"


@dataclass(frozen=True, slots=True)
class Report:
    """The result of verifying an audit log's hash chain.

    `defect` describes the first defect, at `location`. It is "" if the chain is intact.
    """

    lines: int
    first_seq: int
    head: Head
    defect: str = ""
    location: FileLine | None = None


def verify(lines: Iterable[tuple[FileLine, bytes]], expected: Head | None = None) -> Report:
    """Verifies the hash chain, and stops at the first line that was changed, removed or inserted.

    The log may begin mid-chain, because rotation deletes old files. `expected` is a line's number and hash,
    as recorded elsewhere. If no line matches it, the log was truncated or rewritten.
    """
    return _Verifier(expected).read(lines)


class _Verifier:
    def __init__(self, expected: Head | None) -> None:
        self._expected = expected
        self._seen: OrderedDict[str, FileLine] = OrderedDict()  # the positions of recent lines, by hash
        self._head = Head()
        self._last = FileLine("", 0)
        self._first_seq = 0
        self._count = 0

    def read(self, lines: Iterable[tuple[FileLine, bytes]]) -> Report:
        met = self._expected is None or self._expected == Head()
        rest = iter(lines)
        for place, text in rest:
            line = parse_line(text)
            if defect := self._find_defect(place, line, rest):
                return self._report(*defect)
            assert line is not None
            self._accept_line(place, line)
            met = met or self._head == self._expected
        if not met:
            return self._report(
                f"the line {self._expected} is missing: lines were removed from the end, or rewritten",
                self._last,
            )
        return self._report()

    def _accept_line(self, place: FileLine, line: Line) -> None:
        self._first_seq = self._first_seq or line.seq
        self._head = Head(line.seq, line.hash)
        self._last = place
        self._count += 1
        self._seen[line.hash] = place
        if len(self._seen) > RECENT_HASHES_MAX:
            self._seen.popitem(last=False)

    def _find_defect(
        self, place: FileLine, line: Line | None, rest: Iterator[tuple[FileLine, bytes]]
    ) -> tuple[str, FileLine] | None:
        if line is None:
            return "this is not an audit log line, or it was changed", place
        if not line.has_valid_hash:
            return "this line was changed: its hash does not match its content", place
        if not self._count:
            return self._check_first_line(place, line)
        if line.prev == self._head.hash and line.seq == self._head.seq + 1:
            return None
        if line.hash in self._seen:
            return "this line was inserted: it is a duplicate", place
        if line.prev in self._seen and line.prev != self._head.hash:
            return self._locate_insertion(line.prev, place, next(rest, None))
        if line.seq > self._head.seq + 1:
            return f"{line.seq - self._head.seq - 1} lines before this one were removed", place
        if line.seq == self._head.seq + 1:
            return "this line was changed: the next line refers to a different hash", self._last
        return "this line was inserted: its previous hash matches no line", place

    def _check_first_line(self, place: FileLine, line: Line) -> tuple[str, FileLine] | None:
        """Checks the first line read: its `prev` must be GENESIS if and only if its number is 1. A higher
        number is valid, because rotation deletes old files."""
        if (line.seq == 1) == (line.prev == GENESIS):
            return None
        return "all lines before this one were removed, or it was changed", place

    def _locate_insertion(
        self, prev: str, place: FileLine, after: tuple[FileLine, bytes] | None
    ) -> tuple[str, FileLine]:
        """Locates an insertion, given a line whose `prev` hash skips some lines. Either this line or the
        skipped lines were inserted. The next line, `after`, shows which."""
        message = "this line was inserted: the hash chain skips it"
        following = parse_line(after[1]) if after else None
        if following and following.prev == self._head.hash:
            return message, place
        digests = list(self._seen)
        return message, self._seen[digests[digests.index(prev) + 1]]

    def _report(self, wrong: str = "", place: FileLine | None = None) -> Report:
        return Report(self._count, self._first_seq, self._head, wrong, place)
