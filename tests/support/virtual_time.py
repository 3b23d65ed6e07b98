"""The clock of asynchronous tests. It stands still while code runs, and jumps to the next timer when idle.

Sockets and TLS are real, and the product keeps its real time-outs. A busy machine changes no result.

The event loop cannot see the work of threads, child processes and grpcio. So the clock runs in real time
while an executor has a job, and for the rest of a test that starts any of the others, or connects to a
port of theirs. A test that waits for them in another way needs the mark `real_time`.

`time.time` moves too. OpenSSL, `datetime.now` and file times keep the machine's clock.

The library looptime moves only the loop's own clock, and async-solipsism has no real sockets.
"""

import asyncio
import contextlib
import fcntl
import selectors
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest

from tests.support.forking import Forked
from weft.kernel.blocking import THREAD_NAME
from weft.kernel.clock import SystemClock

TURN_S = 50e-6  # each turn of the loop takes this long, so that timers also fire under constant load
READING_S = 1e-7  # two readings differ, as those of a real clock do
SLOW_MOTION = 1 / 30
JUMPS_MAX = 30_000  # a test that hangs beside a periodic timer would jump for ever
_SIOCOUTQ, _SIOCOUTQNSD = 0x5411, 0x894B  # linux/sockios.h: all bytes in a send queue, and the unsent ones
_NO_BYTES = bytes(4)
_real = time.monotonic


class VirtualClock:
    def __init__(self) -> None:
        self.is_virtual = True
        self.listeners: set[tuple[str, int]] = set()  # where Python has listened during this test
        self._jobs = self._jumps = 0
        self._real_speed = 1.0
        self._epoch = time.time() - _real()
        self._lock = threading.RLock()
        self._now = self._read_at = _real()

    @property
    def speed(self) -> float:
        """Seconds of this clock in one real second."""
        return 0.0 if self.is_virtual and not self._jobs else self._real_speed

    def monotonic(self) -> float:
        return self.advance(READING_S)

    def wall(self) -> float:
        return self._epoch + self.monotonic()

    def advance(self, seconds: float = 0.0) -> float:
        with self._lock:
            before, self._read_at = self._read_at, _real()
            self._now += seconds + (self._read_at - before) * self.speed
            return self._now

    def jump(self, seconds: float) -> None:
        self._jumps += 1
        if self._jumps % JUMPS_MAX == 0:
            pytest.fail(f"the test hangs: its clock has jumped {self._jumps} times", pytrace=False)
        self.advance(seconds)

    def count_job(self, change: int) -> None:
        self.advance()
        self._jobs += change

    def connected(self, sock: socket.socket, address: Any) -> None:
        if sock.type == socket.SOCK_STREAM and isinstance(address, tuple):
            host, port = address[:2]
            if self.listeners.isdisjoint((it, int(port)) for it in (host, "0.0.0.0", "::")):
                self.use_real_time()

    def use_real_time(self) -> None:
        if self.is_virtual:
            self._catch_up()
            self.is_virtual = False

    def _catch_up(self) -> None:
        """grpcio computes a deadline from `time.time`, and enforces it by the machine's clock."""
        self.advance(max(0.0, _real() - self.advance()))

    @contextlib.contextmanager
    def within(self, seconds: float) -> Iterator[None]:
        """Asserts that the block takes less than `seconds`.

        A clock that cannot jump runs in slow motion. The timers of this process then count in full, and the
        machine's delays hardly at all. The timers of other processes cannot be judged.
        """
        began, self._real_speed = self.advance(), SLOW_MOTION
        try:
            yield
        finally:
            took, self._real_speed = self.advance() - began, 1.0
            if not self.is_virtual:
                self._catch_up()
        assert took < seconds, f"took {took:.3f} s, and the limit is {seconds:g} s"


_clock: VirtualClock | None = None


def is_virtual() -> bool:
    return _clock is not None and _clock.is_virtual


@contextlib.contextmanager
def installed() -> Iterator[VirtualClock]:
    clock = VirtualClock()

    def on_real_time(start: Callable[..., Any]) -> Callable[..., Any]:
        def wrapped(*arguments: Any, **options: Any) -> Any:
            if not any(map(_is_idle_thread, arguments)):
                clock.use_real_time()
            return start(*arguments, **options)

        return wrapped

    def listen(bound: socket.socket, *backlog: int) -> None:
        socket.SocketType.listen(bound, *backlog)
        if isinstance(address := bound.getsockname(), tuple):
            clock.listeners.add(address[:2])

    def connect(sock: socket.socket, address: Any) -> None:
        socket.SocketType.connect(sock, address)  # raises on a socket of the loop, which does not block
        clock.connected(sock, address)

    starters = (threading.Thread, "start"), (subprocess.Popen, "__init__"), (Forked, "__init__")
    channels = [(it, name) for it in (grpc, grpc.aio) for name in ("secure_channel", "insecure_channel")]
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(globals(), "_clock", clock)
        patch.setattr(time, "monotonic", clock.monotonic)
        patch.setattr(time, "time", clock.wall)
        patch.setattr(SystemClock, "monotonic", clock.monotonic)
        patch.setattr(SystemClock, "wall", clock.wall)
        patch.setattr(socket.socket, "listen", listen)
        patch.setattr(socket.socket, "connect", connect)
        for owner, name in (*starters, *channels):
            patch.setattr(owner, name, on_real_time(getattr(owner, name)))
        yield clock


def _is_idle_thread(it: object) -> bool:
    """The executor's threads work only on jobs, and the poller of a gRPC server only for a channel."""
    return isinstance(it, threading.Thread) and (
        it.name.startswith(("asyncio_", THREAD_NAME)) or "poll" in it.name
    )


class _Selector(selectors.DefaultSelector):
    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if _clock is None or timeout is None:
            return super().select(timeout)
        if _clock.speed:
            return super().select(timeout / _clock.speed)
        ready = super().select(0)
        while timeout and not ready and any(map(_awaits_ack, self.get_map())):
            ready = super().select(0.005)
        if timeout and not ready:
            ready = super().select(0)  # the ACK may have come just now
        if ready or not timeout:
            _clock.advance(TURN_S)
        else:
            _clock.jump(timeout)
        return ready


def _awaits_ack(descriptor: int) -> bool:
    """Whether TCP holds bytes back until a delayed ACK. That timer is the kernel's, and takes real time."""
    try:
        unsent = fcntl.ioctl(descriptor, _SIOCOUTQNSD, _NO_BYTES)
        if unsent == _NO_BYTES:  # the usual answer, which each jump needs from every socket
            return False
        queued = fcntl.ioctl(descriptor, _SIOCOUTQ, _NO_BYTES)
        return int.from_bytes(unsent, sys.byteorder) < int.from_bytes(queued, sys.byteorder)
    except OSError:  # not a TCP connection
        return False


class Loop(asyncio.SelectorEventLoop):
    """Follows the installed clock. Without one, it is asyncio's usual loop."""

    def __init__(self) -> None:
        super().__init__(_Selector())

    async def sock_connect(self, sock: socket.socket, address: Any) -> None:
        await super().sock_connect(sock, address)
        if _clock:
            _clock.connected(sock, address)

    def run_in_executor(self, *job: Any) -> asyncio.Future[Any]:
        future = super().run_in_executor(*job)
        if clock := _clock:
            clock.count_job(+1)
            future.add_done_callback(lambda _: clock.count_job(-1))
        return future
