# Hot path: bench/switch.py
"""The pending writes and the buffer budget of one process.

Each connection with queued frames is in `dirty` once. `flush` writes a connection's frames in one call,
because every write costs a system call in uvloop and a record in TLS.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from .connection import Connection
    from .stream import Stream
    from .windows import Growth

# The default buffer budget (`MaxBufferedMB`): the limit on all bytes that wait for flow control in this
# process. It fits 4,096 stalled streams of 64 KiB. Above it, the caller with the most bytes loses streams.
BUFFERED_BYTES_MAX = 256 * 1024 * 1024

# A flooding connection (see `abuse`) is paused for PAUSE_FACTOR times as long as its frames just took. At
# most TURN_COUNTED_S of that time counts, as longer delays are not the peer's fault. PAUSE_MIN_S is the
# timer's resolution.
PAUSE_FACTOR = 4
PAUSE_MIN_S = 0.002
PAUSE_MAX_S = 0.5
TURN_COUNTED_S = 0.002
NEVER: Final[float] = float("inf")


def _noop() -> None:
    pass


def _noop_timer(due: float) -> None:
    pass


class Outbox:
    """Batches the writes of all connections, and counts their buffers. `clock` gives monotonic seconds."""

    __slots__ = (
        "_throttled_at", "arm_timer", "batch_started", "buffered", "buffered_max", "call_soon", "clock",
        "dirty", "due", "flush_scheduled", "free_buffers", "growths", "now", "window_growth", "written",
    )  # fmt: skip

    def __init__(
        self,
        clock: Callable[[], float],
        soon: Callable[[Callable[[], None]], object],
        held_max: int = BUFFERED_BYTES_MAX,
    ) -> None:
        self.clock = clock
        self.call_soon = soon
        self.flush_scheduled = False
        self.batch_started: float = clock()  # when the first read of the latest batch began
        self.now: float = clock()  # the clock's value, cached at each wake-up
        self.dirty: list[Connection] = []
        self.buffered = 0  # bytes parked on streams or kept for a retry
        self.buffered_max = held_max
        self.growths: dict[Stream, Growth] = {}  # streams whose windows may grow
        self.window_growth = 0
        self.written: float = 0.0  # bytes, ever
        self.due = NEVER  # no request's timer expires before this time
        self.arm_timer: Callable[[float], None] = _noop_timer  # moves the timer to a time before `due`
        self._throttled_at = 0.0  # when the next throttled connection may have a turn
        self.free_buffers: Callable[[], None] = _noop  # frees buffers when `buffered` exceeds `held_max`

    def is_full(self, more: int) -> bool:
        """Whether `more` bytes would exceed the process's buffer budget. Tries to free buffers first."""
        if self.buffered + more > self.buffered_max:
            self.free_buffers()
        return self.buffered + more > self.buffered_max

    def schedule_timer(self, due: float) -> None:
        if due < self.due:
            self.arm_timer(due)

    def throttle_delay_s(self) -> float:
        """How long a throttled connection rests after its turn. All throttled connections share one schedule,
        so a flood gains nothing from more connections."""
        now = self.clock()
        took = min(now - self.now, TURN_COUNTED_S)
        free_at = max(now, self._throttled_at) + max(took * PAUSE_FACTOR, PAUSE_MIN_S)
        self._throttled_at = min(free_at, now + PAUSE_MAX_S)
        return self._throttled_at - now

    def flush(self) -> None:
        """Writes all queued frames after this iteration of the loop has done its reads.

        Compared with a write after each read, this saves 4 µs per request and sidecar pair (10 callers of 10
        streams). It adds no latency, because the loop runs callbacks before it polls again.
        """
        if self.dirty:
            self.open_batch()

    def open_batch(self) -> None:
        """Begins a batch, unless one is open. It ends with this iteration's reads."""
        if not self.flush_scheduled:
            self.flush_scheduled = True
            self.batch_started = self.now
            self.call_soon(self._write)

    def _write(self) -> None:
        self.flush_scheduled = False
        dirty = self.dirty
        try:
            while dirty:
                dirty.pop().flush()
        finally:  # a bug on one connection must not silence the others
            self.flush()
