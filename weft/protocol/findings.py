"""What the leader finds in the calls of a canary or after `weft apply --watch`, such as failures, as data.

The Raft log stores these findings, so a released code keeps its meaning.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple

COUNT_MAX = 2**53  # the largest exact JSON integer


class Kind(StrEnum):
    """What a finding counts in `bad` of its `calls`, unless a comment says otherwise."""

    FAILED = "failed"  # with timeouts, and calls that their caller gave up
    REJECTED = "rejected"  # a 4xx, or a gRPC status that blames the request
    UNANSWERED = "unanswered"  # cancelled before any response
    ABANDONED = "abandoned"  # cancelled after their response had begun
    REDIRECTED = "redirected"
    INJECTED = "injected"  # `bad` of the failed calls in the findings before it
    SLOW = "slow"
    WAITING = "waiting"  # `bad` calls have no answer now, and `old_bad` had none before
    OPEN = "open"  # the same for calls that have not ended, whether or not their response has begun
    UNDELIVERED = "undelivered"  # callers sent them to a version that did not get them
    DENIED = "denied"  # `bad` calls, where none was before
    # Successes a minute fell from `old_calls` to `calls`, and `bad` other calls took their place.
    MISSING = "missing"
    CLOSED = "closed"  # the same, after a change of their listener
    UNEXPORTED = "unexported"  # the same, after the end of their export
    # Only stored findings have these two.
    UNUSUAL = "unusual"  # `bad` calls more than usual were no successes
    UNPARSED = "unparsed"  # a sidecar could not parse `bad` connections, and no call succeeded

    # The results of a watch that has found no harm.
    NO_WORSE = "no-worse"  # `calls` on `edges` were compared
    QUIET = "quiet"  # `edges` had too few calls to compare
    TOO_LITTLE_TRAFFIC = "too-little-traffic"  # all edges had
    NO_BASELINE = "no-baseline"
    REPORTS_LOST = "reports-lost"

    # Why an automatic step was not taken, or was taken back.
    NO_DESTINATION = "no-destination"
    PUT_BACK = "put-back"  # the counts are those after and before the step
    NO_WAY_BACK = "no-way-back"  # the same, but the routing could not be put back
    TAKEN_BACK = "taken-back"  # the old counts are those before the step, and `calls` its successes a minute


class Doubt(StrEnum):
    """Why a finding does not prove harm. The weakest doubt comes first. Stored findings have further ones."""

    NONE = ""
    ONE_SIDE = "one-side"
    CALLER_STOPPED = "caller-stopped"
    CHANCE = "chance"
    FEW_CALLS = "few-calls"
    TRAFFIC = "traffic"

    @classmethod
    def rank(cls, doubt: str) -> int:
        return list(cls).index(cls(doubt))


class RolloutFinding(NamedTuple):
    """One result of a watch or a canary. It names no service, as a reader may lack the right to see it."""

    kind: str
    bad: int = 0
    calls: int = 0
    old_bad: int = 0
    old_calls: int = 0
    doubt: str = Doubt.NONE.value
    operation: str = ""  # such as "path /orders/*/pay"; empty for all calls together
    statuses: int = 0  # a bit for each gRPC status of the bad calls
    slow_above_us: int = 0
    edges: int = 0
    old_is_edge: bool = False  # the old counts are those of all operations together


def grounds(findings: Iterable[RolloutFinding]) -> tuple[RolloutFinding, ...]:
    """Leaves out what a leader has only noted for the next one."""
    return tuple(finding for finding in findings if finding.kind != Kind.TAKEN_BACK)
