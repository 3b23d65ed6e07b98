"""Machines, their processes and their threads, on one virtual clock.

A thread is a greenlet. It runs until it waits, and the queue of events decides which one runs next. So a run
depends on its seed alone. A process that has ended never runs again: like `kill -9`, that cleans up nothing.
"""

import asyncio
import contextlib
import heapq
import io
import os
import random
import signal
import sys
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import greenlet

EPOCH_S = 1_800_000_000
WAKE_S = 10e-6  # each wait takes at least this long, so that time also passes in a busy loop
OVERDUE_S = 200e-6
FILES_LIMIT = (1024, 524_288)  # soft and hard, as systemd sets them


class Kernel:
    def __init__(self) -> None:
        self.now = 0.0
        self.draw = random.Random(0)
        self.thread: Thread | None = None  # the one that runs
        self.process: Process | None = None  # the one that ran last; the modules hold its variables
        self.processes: dict[int, Process] = {}
        # The global variables of which each process has its own: owner, name and first value.
        self.private: list[tuple[object, str, Callable[[Process], object]]] = []
        self.on_crash: Callable[[Process, str], None]  # gets the traceback that has ended a thread
        self.hub = greenlet.getcurrent()
        self._events: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._count = 0

    def after(self, delay_s: float, do: Callable[..., object], *arguments: Any) -> None:
        self._count += 1
        heapq.heappush(self._events, (self.now + delay_s, self._count, do, arguments))

    def take_turn(self) -> None:
        """Lets time pass for a thread that need not wait, and lets others run if they are overdue."""
        self.now += WAKE_S
        if self._events[0][0] < self.now - OVERDUE_S:
            wait(0)

    def run_until_exit(self, process: Process) -> None:
        while process.exit_code is None:
            due, _, do, arguments = heapq.heappop(self._events)
            if due > self.now:
                self.now = due
            do(*arguments)


KERNEL = Kernel()


class Machine:
    """What outlasts a reboot: a name, an address, a clock and a disk, which is a folder of the real one."""

    def __init__(self, name: str, ip: str, disk: str) -> None:
        self.name = name
        self.ip = ip
        self.disk = disk
        self.clock_error_s = 0.0
        self.is_disk_hung = False
        self.is_disk_full = False
        self.is_disk_read_only = False
        self.boot: Boot | None = None  # None while it is switched off

    def __str__(self) -> str:
        return self.name


class Boot:
    """The time from a machine's start to its end."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.ip = machine.ip
        self.began = KERNEL.now
        self.processes: list[Process] = []
        self.bound: dict[object, list[Any]] = {}  # sockets by their port or path

    @property
    def is_up(self) -> bool:
        return self.machine.boot is self


@dataclass(frozen=True, slots=True)
class Handler:
    """What a process does at a signal."""

    call: Callable[[], object]
    shown: object = signal.SIG_DFL  # what `signal.getsignal` returns


class Process:
    """Runs `main(arguments)`, which returns the exit code."""

    def __init__(
        self,
        boot: Boot,
        main: Callable[[Sequence[str]], Any],
        words: Sequence[str],
        environment: dict[str, str],
    ) -> None:
        self.boot = boot
        self.machine = boot.machine
        self.words = tuple(words)
        self.environment = environment
        self.pid = 1000 + len(KERNEL.processes)
        self.parent = KERNEL.thread.process if KERNEL.thread else None
        self.stdout = _text_stream()
        self.stderr = _text_stream()
        self.exit_code: int | None = None  # -N after signal N
        self.is_frozen = False
        self.has_no_descriptors = False
        self.files_limit = FILES_LIMIT  # only sockets count
        self.handlers: dict[int, Handler] = {}
        self.loops: list[asyncio.AbstractEventLoop] = []
        self.at_exit = contextlib.ExitStack()
        self._held: list[Callable[[], object]] = []
        self._variables = [(owner, name, first(self)) for owner, name, first in KERNEL.private]
        self._threads: list[Thread] = []  # if the collector took a waiting greenlet, it would unwind it
        KERNEL.processes[self.pid] = self
        boot.processes.append(self)
        Thread(self, lambda: self._run(main))

    def __str__(self) -> str:
        return f"{self.machine}/{' '.join(self.words[:2])}[{self.pid}]"

    @property
    def output(self) -> str:
        return self.stdout.buffer.getvalue().decode()

    @property
    def errors(self) -> str:
        return self.stderr.buffer.getvalue().decode()

    def _run(self, main: Callable[[Sequence[str]], Any]) -> None:
        code = 1
        try:
            code = main(self.words[1:]) or 0
        except SystemExit as leaving:
            code = leaving.code if isinstance(leaving.code, int) else int(leaving.code is not None)
        except Exception:
            KERNEL.on_crash(self, traceback.format_exc())
        self.end(code)

    def signal(self, number: int) -> None:
        if self.exit_code is not None or not number:
            return
        if number == signal.SIGKILL:
            self.end(-number)
        elif number == signal.SIGSTOP:
            self.is_frozen = True
        elif number == signal.SIGCONT:
            self.is_frozen = False
            held, self._held = self._held, []
            for resume in held:
                KERNEL.after(0, resume)
        elif self.is_frozen:
            self._held.append(lambda: self.signal(number))
        elif handler := self.handlers.get(number):
            handler.call()
        elif number not in (signal.SIGCHLD, signal.SIGWINCH):
            self.end(-number)

    def end(self, code: int) -> None:
        if self.exit_code is None:
            self.exit_code = code
            self.boot.processes.remove(self)
            self.at_exit.close()
            if KERNEL.thread and KERNEL.thread.process is self:
                wait()

    def wait(self, timeout_s: float | None = None) -> int | None:
        """Returns the exit code, or None after the time-out."""
        if self.exit_code is None:
            self.at_exit.callback(KERNEL.thread.wake)
            wait_until(lambda: self.exit_code is not None, timeout_s)
        return self.exit_code


class Thread:
    def __init__(self, process: Process, work: Callable[[], object]) -> None:
        self.process = process
        self.is_alive = True
        self.locals: dict[int, dict[str, Any]] = {}
        self.joiners: list[Thread] = []
        self._work = work
        self._greenlet = greenlet.greenlet(self._run, KERNEL.hub)
        self._turn = 0  # a wake-up that was meant for an earlier wait does nothing
        # Python keeps these two for each real thread, and so the greenlets would share them.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._generator_hooks: tuple[Any, Any] = (None, None)
        process._threads.append(self)
        self.wake()

    def _run(self) -> None:
        try:
            self._work()
        except Exception:
            KERNEL.on_crash(self.process, traceback.format_exc())
        self.is_alive = False
        self.process._threads.remove(self)
        for joiner in self.joiners:
            joiner.wake()

    def wake(self, delay_s: float = 0.0) -> None:
        KERNEL.after(delay_s + WAKE_S, self._resume, self._turn)

    def _resume(self, turn: int) -> None:
        process = self.process
        if turn != self._turn or process.exit_code is not None or not self.is_alive:
            return
        if process.is_frozen:
            process._held.append(self.wake)
            return
        self._turn += 1
        if KERNEL.process is not process:
            KERNEL.process = process
            for owner, name, value in process._variables:
                setattr(owner, name, value)
        KERNEL.thread = self
        asyncio._set_running_loop(self._loop)  # asyncio exports these names for other event loops
        sys.set_asyncgen_hooks(*self._generator_hooks)
        self._greenlet.switch()
        self._loop = asyncio._get_running_loop()
        self._generator_hooks = sys.get_asyncgen_hooks()
        KERNEL.thread = None


def wait(timeout_s: float | None = None) -> None:
    """Lets other threads run until something wakes this one. Check the awaited condition again afterwards."""
    if timeout_s is not None:
        KERNEL.thread.wake(timeout_s)
    if not (loop := asyncio._get_running_loop()):
        KERNEL.hub.switch()
    else:  # Python also keeps the current task for each real thread
        task = asyncio.tasks._swap_current_task(loop, None)
        KERNEL.hub.switch()
        asyncio.tasks._swap_current_task(loop, task)


def wait_until(condition: Callable[[], object], timeout_s: float | None = None) -> bool:
    """Whoever makes `condition` true must wake this thread. Returns False after the time-out."""
    ends = None if timeout_s is None else KERNEL.now + timeout_s
    while not condition():
        if ends is not None and KERNEL.now >= ends:
            return False
        wait(None if ends is None else ends - KERNEL.now)
    return True


def sleep(seconds: float) -> None:
    wait_until(lambda: False, max(seconds, WAKE_S))


def error(number: int, *path: object) -> OSError:
    return OSError(number, os.strerror(number), *path)


def _text_stream() -> io.TextIOWrapper:
    return io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True)
