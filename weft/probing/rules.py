"""Which answers pass a health check. docs/reference/checks.md shows the same table. Sans-IO."""

from enum import Enum, auto
from typing import NamedTuple

from ..kernel.grpc_status import STATUSES
from .grpc_health import serving_status

_UNAVAILABLE, _RESOURCE_EXHAUSTED = map(STATUSES.index, ("UNAVAILABLE", "RESOURCE_EXHAUSTED"))


class ProbeResult(Enum):
    PASSED = auto()
    FAILED = auto()
    UNSERVED = auto()  # a time-out, 429, 503 or their gRPC statuses, which load causes as well as a fault
    NOT_RUN = auto()  # the prober lacks descriptors or ports, which says nothing of the instance

    def is_due_to_load(self, *, is_busy: bool) -> bool:
        """Whether the probe failed only because of load, and so must not count against the instance.

        A probe waits in the same queue as other calls, and is shed like them. To take the instance out would
        overload the others. `is_busy` says that it queues or sheds calls, and answers others successfully.
        """
        return self is ProbeResult.UNSERVED and is_busy


def failure_of(http_status: int = 0, grpc_status: int = -1) -> ProbeResult:
    is_shed = http_status in (429, 503) or grpc_status in (_RESOURCE_EXHAUSTED, _UNAVAILABLE)
    return ProbeResult.UNSERVED if is_shed else ProbeResult.FAILED


class HttpRule(NamedTuple):
    passing: range
    warning: tuple[int, ...] = ()
    redirects_max: int = 0

    def judge(self, status: int) -> ProbeResult:
        return ProbeResult.PASSED if status in self.passing else failure_of(status)


AGENT = HttpRule(range(200, 300), warning=(429,), redirects_max=9)  # Consul's, which stops at ten requests
SUPERVISOR = HttpRule(range(200, 300))
SIDECAR = HttpRule(range(200, 400))


def judge_grpc(http_status: int, grpc_status: int, body: bytes) -> ProbeResult:
    is_serving = grpc_status == 0 and serving_status(body) == "SERVING"
    return ProbeResult.PASSED if is_serving else failure_of(http_status, grpc_status)
