"""The user's program with all its processes: start, signals and stop, also under PID 1 of a container."""

import asyncio
import contextlib
import math
import os
import pwd
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import structlog

from . import process_tree
from .child_process import SIGNALLED, Child, own_groups, reap, signal_group, start
from .terminal import Terminal, is_interactive

LOOK_S = 0.05  # between two looks at processes that are ending
FOLLOW_S = 0.5  # for a filter such as tee to write the last output
KILLED_S = 5.0  # for killed processes to go; one that waits for a dead disk never does
FORWARDED = (
    *(signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM, signal.SIGWINCH),
    *(signal.SIGTTIN, signal.SIGTTOU, signal.SIGPWR, *range(signal.SIGRTMIN, signal.SIGRTMAX + 1)),
)
_OF_TERMINAL = (signal.SIGTTIN, signal.SIGTTOU)

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Program:
    """What to run, and how to stop it."""

    command: tuple[str, ...]
    environment: Mapping[str, str]
    user: pwd.struct_passwd | None = None
    stop_signal: int = signal.SIGTERM
    stop_timeout_s: float = 10.0


class Application:
    """Make it on the running loop, before any handler for the signals in `FORWARDED`. A process has one at
    most, because it reaps all children."""

    def __init__(self, program: Program) -> None:
        self._program = program
        self.name = Path(program.command[0]).name
        self.is_started = False
        self._ignored = {it for it in FORWARDED if signal.getsignal(it) == signal.SIG_IGN}  # as by nohup
        self._tether: Child | None = None
        self._exited = asyncio.Event()
        self._signalled: set[int] = set()  # groups that have had the stop signal
        self._orphans: set[int] = set()  # processes that we have adopted during the stop
        self._failure = 0  # the first exit code among those that is not clean
        self._kill_at = math.inf
        self._is_killed = False
        self._is_gone = False

    def start(self, *, is_job: bool, held: Sequence[int] = ()) -> None:
        """A job gets the terminal at once. A service gets it when it reads it, so that Ctrl-C drains until
        then. The descriptors `held` stay open while the application outlives a killed supervisor.
        Raises EnvironmentProblem."""
        program, loop = self._program, asyncio.get_running_loop()
        process_tree.adopt_orphans()
        # A script may have started other programs before it became this one.
        self._foreign = {it.group for it in process_tree.flattened(process_tree.children())}
        self._process = start(program.command, **_as_user(program))
        self.is_started = True
        self._terminal = Terminal(self._process.pid)
        if is_job and is_interactive():
            self._terminal.lend()
        loop.add_signal_handler(signal.SIGCHLD, self._notice)
        loop.add_signal_handler(signal.SIGTSTP, self._terminal.suspend)
        loop.add_signal_handler(signal.SIGCONT, self._terminal.resume)
        loop.call_soon(self._notice)
        if os.getpid() != 1:  # the kernel ends a container with its first process
            words = (self._process.pid, int(program.stop_signal), program.stop_timeout_s)
            command = (sys.executable, "-IS", str(Path(__file__).with_name("tether.py")), *map(str, words))
            self._tether = Child(command, os.environ, stdin=subprocess.PIPE, pass_fds=held)

    def forward(self, number: int) -> None:
        """To the topmost processes that handle the signal, or else to the first process."""
        if number in _OF_TERMINAL and self._terminal.take_back():  # for a pager in our pipeline
            signal_group(0, signal.SIGCONT)
            return
        pids = process_tree.handlers(self._processes(), number)
        if not (pids or self._exited.is_set() or number in self._ignored or number in _OF_TERMINAL):
            pids = [self._process.pid]
        for pid in pids:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, number)

    async def exited(self) -> int:
        """The exit code of the first process, as a shell has it."""
        await self._exited.wait()
        return self._process.returncode

    async def left_behind(self) -> list[str]:
        """The names of the processes that do not follow the first one by themselves."""
        ends = time.monotonic() + FOLLOW_S
        while self._processes() and time.monotonic() < ends:  # noqa: ASYNC110 - not all are our children
            await asyncio.sleep(LOOK_S)
        return sorted({it.name for it in self._processes()})

    async def stop(self) -> int:
        """Sends the stop signal and waits for all processes, or kills them after the timeout. The exit code,
        which is 0 for an end by the stop signal. More than one task may wait here."""
        self._kill_at = min(self._kill_at, time.monotonic() + self._program.stop_timeout_s)
        while not self._is_gone and time.monotonic() < self._kill_at + KILLED_S:
            self._is_gone = not self._press()
            if not self._is_gone:
                await asyncio.sleep(LOOK_S)
        self._terminal.take_back()
        if self._tether is not None:
            self._tether.kill()
        if self._is_killed or not self._exited.is_set():
            return SIGNALLED + signal.SIGKILL
        return (
            self._failure if self._is_by_stop_signal(self._process.returncode) else self._process.returncode
        )

    def hurry(self) -> None:
        """Ends the timeout of a stop that has begun."""
        if self._kill_at < math.inf:
            self._kill_at = min(self._kill_at, time.monotonic())

    def _press(self) -> bool:
        """One step of the stop. Whether any process is left."""
        self._notice()
        found = self._processes()
        self._orphans |= {it.pid for it in process_tree.flattened(found)}
        # A group that a living process has made is that process's to stop, as PostgreSQL's backends are.
        groups = {it for it in (self._process.pid, *(it.group for it in found)) if signal_group(it, 0)}
        for group in groups - self._signalled:
            signal_group(group, self._program.stop_signal)
            signal_group(group, signal.SIGCONT)
        self._signalled |= groups
        if groups and time.monotonic() >= self._kill_at:
            if not self._is_killed:
                log.warning(
                    "killed, as it does not end; --stop-timeout gives it more time", program=self.name
                )
            self._is_killed = True
            for group in groups | ({it.group for it in process_tree.flattened(found)} - own_groups()):
                signal_group(group, signal.SIGKILL)
        return bool(groups) or not self._exited.is_set()

    def _processes(self) -> list[process_tree.Process]:
        others = self._foreign | own_groups()
        return [it for it in process_tree.children() if it.group not in others]

    def _notice(self) -> None:
        """Takes note of children that have ended or stopped."""
        for pid, code in reap().items():
            if pid == self._process.pid:
                self._process.returncode = code
                self._exited.set()
            elif pid in self._orphans and not self._is_by_stop_signal(code):
                self._failure = self._failure or code
        if not self._exited.is_set():
            with contextlib.suppress(ChildProcessError):  # it has ended just now
                if stopped := os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WNOHANG):
                    self._terminal.stopped(stopped.si_status)

    def _is_by_stop_signal(self, code: int) -> bool:
        return code == SIGNALLED + self._program.stop_signal


def _as_user(program: Program) -> dict[str, Any]:
    """What `start` takes. Another user inherits no descriptors beyond the first three: one may be a token."""
    user, environment = program.user, program.environment
    if user is None or user.pw_uid == os.geteuid():
        return {"environment": environment, "close_fds": False}
    return {
        "environment": {**environment, "HOME": user.pw_dir, "USER": user.pw_name, "LOGNAME": user.pw_name},
        "user": user.pw_uid,
        "group": user.pw_gid,
        "extra_groups": os.getgrouplist(user.pw_name, user.pw_gid),
    }
