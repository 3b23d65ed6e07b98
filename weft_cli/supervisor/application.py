"""The user's program with all its processes: start, signals and stop, also under PID 1 of a container."""

import asyncio
import contextlib
import errno
import math
import os
import pwd
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import structlog

from weft.kernel.errors import EnvironmentProblem

from . import process_tree
from .child_process import SIGNALLED, Child, own_groups, reap, signal_each, signal_group, start
from .terminal import Terminal, is_interactive

LOOK_S = 0.05  # between two looks at processes that are ending
FOLLOW_S = 0.5  # for a filter such as tee to write the last output
TRAP_S = 5.0  # for a script's trap to stop its server, before we signal the server too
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
        self.is_cut_short = False  # our signal has ended it, or has ended its last output
        self.is_interrupted = False  # Ctrl-C has ended it while it had the terminal
        self._ignored = {it for it in FORWARDED if signal.getsignal(it) == signal.SIG_IGN}  # as by nohup
        self._tether: Child | None = None
        self._exited = asyncio.Event()
        self._signalled: set[int] = set()  # groups that have had the stop signal
        self._orphans: set[int] = set()  # processes that we have adopted during the stop
        self._spared: set[int] = set()  # processes that are left to a script's trap
        self._spared_until = math.inf
        self._interrupted: set[int] | None = None  # after SIGINT: who has had the stop signal instead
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
        is_nohup = signal.SIGHUP in self._ignored and program.stop_signal != signal.SIGHUP
        handler = signal.signal(signal.SIGHUP, signal.SIG_IGN) if is_nohup else None
        try:
            self._process = _start(program)
        finally:
            if is_nohup:
                signal.signal(signal.SIGHUP, handler)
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
        signal_each(pids, number)

    async def exited(self) -> int:
        """The exit code of the first process, as a shell has it."""
        await self._exited.wait()
        return self._process.returncode

    async def left_behind(self, *, is_job: bool) -> list[str]:
        """The names of the processes that do not follow the first one by themselves. A job's own group gets
        the stop timeout for that, because a shell does not wait for `>(gzip > out)`."""
        begun = time.monotonic()
        while found := self._processes():
            is_awaited = is_job and self._process.returncode < SIGNALLED
            is_awaited &= any(it.group == self._process.pid for it in found)
            if time.monotonic() - begun >= max(FOLLOW_S, self._program.stop_timeout_s if is_awaited else 0):
                break
            await asyncio.sleep(LOOK_S)
        return sorted({it.name for it in found})

    def interrupt(self) -> None:
        """Makes SIGINT the signal of the stop that follows, unless the user has chosen another."""
        if self._program.stop_signal == signal.SIGTERM:
            self._interrupted = set()

    async def stop(self) -> int:
        """Sends the stop signal and waits for all processes, or kills them after the timeout. The exit code,
        which is 0 for an end by the stop signal. More than one task may wait here."""
        if self._kill_at == math.inf and self._exited.is_set() and self._processes():
            self.is_cut_short = self._process.returncode == 0
        self._kill_at = min(self._kill_at, time.monotonic() + self._program.stop_timeout_s)
        while not self._is_gone and time.monotonic() < self._kill_at + KILLED_S:
            self._is_gone = not self._press()
            if not self._is_gone:
                await asyncio.sleep(LOOK_S)
        if self._terminal.take_back() and self._process.returncode == SIGNALLED + signal.SIGINT:
            self.is_interrupted = True
        if self._tether is not None:
            self._tether.kill()
        if self._is_killed or not self._exited.is_set():
            return SIGNALLED + signal.SIGKILL
        if not self._is_by_stop_signal(self._process.returncode):
            return self._process.returncode
        self.is_cut_short = True
        return self._failure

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
        self._ask(groups, found)
        if groups and time.monotonic() >= self._kill_at:
            if not self._is_killed:
                log.warning(
                    "killed, as it does not end; --stop-timeout gives it more time", program=self.name
                )
            self._is_killed = True
            for group in groups | ({it.group for it in process_tree.flattened(found)} - own_groups()):
                signal_group(group, signal.SIGKILL)
        return bool(groups) or not self._exited.is_set()

    def _ask(self, groups: set[int], found: Sequence[process_tree.Process]) -> None:
        """Sends the stop signal to those who have not had it."""
        number = self._program.stop_signal
        if self._spared and (self._exited.is_set() or time.monotonic() >= self._spared_until):
            signal_each(self._spared & {it.pid for it in process_tree.flattened(found)}, number)
            self._spared = set()
        for group in groups - self._signalled:
            if self._interrupted is not None:
                signal_group(group, signal.SIGINT)
            elif not self._ask_trap(group, found):
                signal_group(group, number)
            signal_group(group, signal.SIGCONT)
        self._signalled |= groups
        if self._interrupted is not None:  # a script's background commands ignore SIGINT
            deaf = {it.pid for it in found if process_tree.ignores(it.pid, signal.SIGINT)}
            signal_each(deaf - self._interrupted, number)
            self._interrupted |= deaf

    def _ask_trap(self, group: int, found: Sequence[process_tree.Process]) -> bool:
        """Signals a start script with a trap, but not yet its server: the trap may forward the signal, and
        many servers take a second one as an order to quit at once. Whether the group is such a script's."""
        program = self._program
        script = next((it for it in found if it.pid == group == self._process.pid), None)
        if script is None or not (spared := process_tree.behind_trap(script, program.stop_signal)):
            return False
        self._spared, self._spared_until = spared, time.monotonic() + min(TRAP_S, program.stop_timeout_s / 2)
        others = (it for it in process_tree.flattened(found) if it.group == group and it.pid not in spared)
        signal_each((it.pid for it in others), program.stop_signal)
        return True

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
        number = code - SIGNALLED
        return number == self._program.stop_signal or (
            number == signal.SIGINT and self._interrupted is not None
        )


def _start(program: Program) -> "subprocess.Popen[bytes]":
    """As a shell does it. Raises EnvironmentProblem."""
    name = program.command[0]
    try:
        try:
            return start(program.command, **_as_user(program))
        except OSError as error:
            if error.errno != errno.ENOEXEC:
                raise
        # A script without "#!". The shell tells it from a binary for another machine.
        return start(("/bin/sh", "-c", 'exec "$@"', "sh", *program.command), **_as_user(program))
    except FileNotFoundError as error:
        reason = error.strerror
        if shutil.which(name):
            reason = "its interpreter is missing; check the #! line, also for a Windows line ending"
        raise EnvironmentProblem(f"{name} cannot be started ({reason})") from error
    except OSError as error:
        raise EnvironmentProblem(f"{name} cannot be started ({error.strerror})") from error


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
