"""The result of one attempt at a request, as outlier detection counts it for the instance. Sans-IO."""

from enum import Enum, auto
from typing import NamedTuple

from weft.kernel.outcomes import NO_GRPC_STATUS


class Verdict(Enum):
    GOOD = auto()
    REJECTED = auto()  # an answer such as 403, which the request may deserve
    NO_SUCH_PATH = auto()  # a rejection with 404 or UNIMPLEMENTED
    BAD = auto()  # any other end, such as 429 or a call that expired; it only lowers the score
    FAILURE = auto()  # one that also counts for the settings of ejection, such as 500 or a lost connection


class Result(NamedTuple):
    """How one attempt has ended. Times are monotonic seconds."""

    verdict: Verdict
    started: float
    ended: float
    open_before: int = 0  # our other open calls at the instance when it got this one
    user: int | None = None  # the request's hash
    http_status: int = 0  # of a FAILURE; 0 if there was no response
    grpc_status: int = NO_GRPC_STATUS

    @property
    def part(self) -> float:
        """How much a failure counts. Calls that were open together and got no response tell the same once."""
        return 1.0 if self.http_status else 1 / (1 + max(self.open_before, 0))
