"""Sans-IO. How a health probe ended, and when that says only that the application is busy."""

from enum import Enum, auto

from .grpc_status import STATUSES

# An application that sheds load lets some probes pass. One that refuses so many in a row means it.
REFUSALS_MAX = 10
_REFUSING_HTTP = 429, 503
_REFUSING_GRPC = STATUSES.index("RESOURCE_EXHAUSTED"), STATUSES.index("UNAVAILABLE")


class ProbeResult(Enum):
    PASSED = auto()
    FAILED = auto()
    TIMED_OUT = auto()
    REFUSED = auto()  # with a status that servers also use to shed load


def failure_of(http_status: int = 0, grpc_status: int = -1) -> ProbeResult:
    is_refusal = http_status in _REFUSING_HTTP or grpc_status in _REFUSING_GRPC
    return ProbeResult.REFUSED if is_refusal else ProbeResult.FAILED


class BusyAllowance:
    """A probe waits in the same queue as other calls, and is shed like them. To take the instance out for
    that would overload the others."""

    def __init__(self) -> None:
        self._refusals = 0

    def excuses(self, result: ProbeResult, *, is_busy: bool) -> bool:
        """Whether to ignore this result. Call it for every probe."""
        if result is ProbeResult.REFUSED:
            self._refusals += 1
            return is_busy and self._refusals <= REFUSALS_MAX
        if result is ProbeResult.PASSED:
            self._refusals = 0
        return is_busy and result is ProbeResult.TIMED_OUT
