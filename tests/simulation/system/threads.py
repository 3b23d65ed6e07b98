"""Puts `time`, `threading` and randomness on the simulated kernel."""

import os
import queue
import random
import threading
import time
from typing import Any

from .kernel import EPOCH_S, KERNEL, Thread, sleep, wait_until

UPTIME_S = 100.0  # of a machine that has just started


def monotonic() -> float:
    return UPTIME_S + KERNEL.now - (KERNEL.process.boot.began if KERNEL.process else 0.0)


def wall() -> float:
    return EPOCH_S + KERNEL.now + (KERNEL.process.machine.clock_error_s if KERNEL.process else 0.0)


class Lock:
    """`threading` builds its other locks, conditions and events from this one."""

    def __init__(self) -> None:
        self._is_locked = False
        self._waiting: list[Thread] = []

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self._is_locked and blocking:
            self._waiting.append(KERNEL.thread)
            wait_until(lambda: not self._is_locked, None if timeout < 0 else timeout)
            self._waiting.remove(KERNEL.thread)
        was_free, self._is_locked = not self._is_locked, True
        return was_free

    def release(self, *_exception: object) -> None:
        self._is_locked = False
        for thread in self._waiting:
            thread.wake()

    def locked(self) -> bool:
        return self._is_locked

    def _at_fork_reinit(self) -> None:
        self.__init__()

    __enter__ = acquire
    __exit__ = release


class Local:
    """As `threading.local`."""

    def __getattribute__(self, name: str) -> Any:
        _own_attributes(self)
        return object.__getattribute__(self, name)

    def __setattr__(self, name: str, value: object) -> None:
        _own_attributes(self)[name] = value


def _own_attributes(local: Local) -> dict[str, Any]:
    attributes = KERNEL.thread.locals.setdefault(id(local), {}) if KERNEL.thread else {}
    object.__setattr__(local, "__dict__", attributes)
    return attributes


def _start(thread: threading.Thread) -> None:
    thread.simulated = Thread(KERNEL.process, thread.run)


def _join(thread: threading.Thread, timeout: float | None = None) -> None:
    thread.simulated.joiners.append(KERNEL.thread)
    wait_until(lambda: not thread.simulated.is_alive, timeout)


def install() -> None:
    time.time = wall
    time.time_ns = lambda: int(wall() * 1e9)
    time.monotonic = time.perf_counter = threading._time = queue.time = monotonic
    time.monotonic_ns = lambda: int(monotonic() * 1e9)
    time.clock_gettime = lambda clock: wall() if clock == time.CLOCK_REALTIME else monotonic()
    time.process_time = time.thread_time = lambda: 0.0  # work takes no time
    time.sleep = sleep

    main, real_ident = threading.main_thread(), threading.get_ident
    threading.Lock = threading._allocate_lock = Lock
    threading.RLock = threading._PyRLock
    threading.local = Local
    threading.get_ident = lambda: id(KERNEL.thread) if KERNEL.thread else real_ident()
    threading.current_thread = lambda: main
    threading.Thread.start = _start
    threading.Thread.__hash__ = lambda _thread: 0  # a pool keeps its threads in a set
    threading.Thread.join = _join
    threading.Thread.is_alive = lambda thread: hasattr(thread, "simulated") and thread.simulated.is_alive
    queue.SimpleQueue = queue._PySimpleQueue

    seed = random.Random.seed
    os.urandom = random._urandom = lambda size: KERNEL.draw.randbytes(size)
    random.Random.seed = lambda self, a=None, version=2: seed(
        self, os.urandom(8) if a is None else a, version
    )
