"""Limits the memory, CPU time and log lines of each service's xDS streams, so that no team stalls another."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from weft.kernel.clock import Clock

from ..limits.errors import LimitError, TooManyCalls
from ..limits.rate import RateLimit

HELD_BYTES_MAX = 16 * 1024 * 1024  # resource names and NACK texts; fits 12 Envoys with 5,000 clusters each
WORK_SHARE = 0.5  # share of the event loop's time; the rest is for Raft, checks and the API
WORK_BURST_S = 0.5  # CPU time before throttling begins; enough to update all streams of a typical service
LINES_PER_S, LINES_BURST = 1.0, 100  # limits log lines; `weft proxies` still shows the gaps and refusals


class TooMuchHeld(LimitError):
    """Expected. The streams of one service make this process hold more than HELD_BYTES_MAX."""


class Allowance:
    """The budget that one service's streams share. `owner` names their clients in error messages."""

    def __init__(self, owner: str, streams_max: int, clock: Clock) -> None:
        self._owner = owner
        self._streams_max = streams_max
        self._clock = clock
        self.streams = 0
        self._held_bytes = 0
        self._turn = asyncio.Lock()
        self._paid_at = 0.0  # the time at which the work so far averages out to WORK_SHARE
        self._lines = RateLimit(LINES_PER_S, LINES_BURST)

    @contextmanager
    def stream(self) -> Iterator[None]:
        if self.streams >= self._streams_max:
            raise TooManyCalls(f"{self._owner}: more than {self._streams_max} xDS streams here; close some")
        self.streams += 1
        try:
            yield
        finally:
            self.streams -= 1

    def hold(self, more_bytes: int) -> None:
        """A negative number releases memory. Raises TooMuchHeld without changing the count."""
        if self._held_bytes + more_bytes > HELD_BYTES_MAX:
            raise TooMuchHeld(
                f"{self._owner}: its xDS streams name more than {HELD_BYTES_MAX >> 20} MiB of resources; "
                "subscribe to fewer"
            )
        self._held_bytes += more_bytes

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Throttles the work that a client causes. The block must not await, since all its time counts."""
        async with self._turn:
            if (early_s := self._paid_at - self._clock.monotonic() - WORK_BURST_S / WORK_SHARE) > 0:
                await asyncio.sleep(early_s)
            begun = self._clock.monotonic()
            try:
                yield
            finally:
                self._paid_at = max(self._paid_at, begun) + (self._clock.monotonic() - begun) / WORK_SHARE

    def may_log(self) -> bool:
        return self._lines.take("", self._clock.monotonic())
