"""A tap is a live view of requests, as in `weft tap`.

It streams ended requests to one reader, for a limited time.
"""

import asyncio
from dataclasses import dataclass, field

from weft.kernel.clock import Clock
from weft.kernel.token_bucket import Bucket
from weft.protocol.tap_query import TapFilter

from .calls import EndedCall, strip_query
from .stats import CallLabels, Count

QUEUE_MAX = 1000  # the most unread records per tap, about half a MiB


@dataclass(eq=False)
class Tap:
    """Queues records of ended requests for one reader. Beyond `rate` a second, drops and counts them."""

    filter: TapFilter
    rate: float
    clock: Clock
    sent: Count
    dropped: Count
    queue: asyncio.Queue[EndedCall] = field(default_factory=lambda: asyncio.Queue(QUEUE_MAX))
    lost: int = 0  # dropped since the reader last asked

    def __post_init__(self) -> None:
        self._bucket = Bucket(self.rate, max(1.0, self.rate), self.clock.monotonic())

    def matches(self, call: CallLabels, method: bytes, target: bytes, outcome: tuple[int, int, bool]) -> bool:
        """Whether the filter matches. `outcome` is (HTTP status, gRPC status or -1, failed)."""
        return (
            self._matches_outcome(*outcome)
            and self._matches_call(call)
            and self._matches_request(method, target)
        )

    def _matches_outcome(self, http_status: int, grpc_status: int, failed: bool) -> bool:
        wanted = self.filter
        if wanted.failed and not failed:
            return False
        if not wanted.grpc_statuses and not wanted.http_statuses:
            return True
        return grpc_status in wanted.grpc_statuses or http_status in wanted.http_statuses

    def _matches_call(self, call: CallLabels) -> bool:
        wanted = self.filter
        return (
            wanted.source in ("", call.source)
            and wanted.destination in ("", call.destination)
            and wanted.direction in ("", call.direction.value)
        )

    def _matches_request(self, method: bytes, target: bytes) -> bool:
        wanted = self.filter
        if not wanted.path_prefix and not wanted.method:
            return True
        path = strip_query(target)
        if not path.startswith(wanted.path_prefix):
            return False
        return (
            not wanted.method
            or wanted.method.upper() == method.decode("latin-1").upper()
            or (method == b"POST" and path.rpartition("/")[2] == wanted.method)
        )

    def try_acquire(self) -> bool:
        """Whether the rate limit admits one more request. Counts a drop otherwise."""
        if not self._bucket.take(1, self.clock.monotonic()):
            self._count_drop()
            return False
        return True

    def offer(self, ended: EndedCall) -> None:
        try:
            self.queue.put_nowait(ended)
        except asyncio.QueueFull:
            self._count_drop()
        else:
            self.sent.value += 1

    def _count_drop(self) -> None:
        self.dropped.value += 1
        self.lost += 1

    def take_queued(self, maximum: int = QUEUE_MAX) -> list[EndedCall]:
        return [self.queue.get_nowait() for _ in range(min(maximum, self.queue.qsize()))]
