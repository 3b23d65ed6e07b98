"""Starts, signals and stops the user's program with all its processes. Also works as PID 1."""

import contextlib
import errno
import math
import os
import signal
import subprocess
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from weft.host import open_files, systemd
from weft.kernel.errors import EnvironmentProblem

from . import process_tree, tether
from .children import SIGNALLED, Child, own_groups, reap, signal_each, signal_group, start
from .log import Log
from .terminal import Terminal, is_interactive

POLL_S = 0.05
FOLLOW_S = 0.5  # how long a filter such as tee may outlive the application, to write its last output
TRAP_S = 5.0  # how long a script's trap gets to stop its server before we signal that server
KILLED_S = 5.0  # the longest wait after SIGKILL; a process that is blocked on a dead disk never exits
FORWARDED = (
    *(signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM, signal.SIGWINCH),
    *(signal.SIGTTIN, signal.SIGTTOU, signal.SIGPWR, *range(signal.SIGRTMIN, signal.SIGRTMAX + 1)),
)
# Only the process that LISTEN_PID names takes systemd's sockets (sd_listen_fds(3)). A shell knows its pid.
_AS_ACTIVATED = ("/bin/sh", "-c", 'unset LISTEN_PIDFDID; LISTEN_PID=$$ exec "$@"', "sh")
_OF_TERMINAL = (signal.SIGTTIN, signal.SIGTTOU)


class User(NamedTuple):
    uid: int
    gid: int
    groups: Sequence[int]


class Program(NamedTuple):
    command: Sequence[str]
    environment: Mapping[str, str]
    user: User | None = None  # if it differs from ours
    stop_signal: int = signal.SIGTERM
    stop_timeout_s: float = 10.0


class Application:
    """The user's program with all its descendant processes. Only one may exist, since it reaps all children.

    Call `process_tree.adopt_orphans` first. Create it before installing handlers for the signals in
    `FORWARDED`, and before raising the limit on open files. `helpers` returns the process groups of our other
    children. Nothing here waits: its generators yield the seconds for which their caller must.
    """

    def __init__(self, program: Program, log: Log, helpers: Callable[[], set[int]] = set) -> None:
        self._log = log
        self._program = program
        self._helpers = helpers
        self._frozen: set[int] = set()  # process groups
        self.name = Path(program.command[0]).name
        self.is_started = False
        self.is_cut_short = False  # our stop signal ended the application or one of its leftover processes
        self.is_interrupted = False  # Ctrl-C ended the application while it had the terminal
        # Signals that were already ignored when Weft started, as SIGHUP is under nohup.
        self._ignored = {number for number in FORWARDED if signal.getsignal(number) == signal.SIG_IGN}
        self._files_max = open_files.limit()
        self._tether: Child | None = None
        self._has_exited = False
        self._signalled: set[int] = set()  # groups that have had the stop signal
        self._orphans: set[int] = set()  # processes that we have adopted during the stop
        self._wrappers: set[int] = set()  # scripts that have had the stop signal before their group
        self._spared: set[int] = set()  # not signalled yet, since a script's trap may stop them
        self._spared_until = math.inf
        # None unless we stop with SIGINT. Then: the pids that ignore SIGINT and got the stop signal instead.
        self._interrupted: set[int] | None = None
        self._failure = 0  # the first failing exit code of an orphan
        self._kill_at = math.inf
        self._is_hurried = False  # a further signal has cut the stop time-out short
        self._is_killed = False
        self._is_gone = False

    def start(self, *, is_job: bool, locks: Sequence[int] = ()) -> None:
        """Starts the program. Raises EnvironmentProblem.

        A job (a program without a port) gets the terminal at once. A service gets the terminal at its first
        read, so until then Ctrl-C reaches Weft and starts a drain. The lock descriptors in `locks` stay open
        until the application has ended, even if the runner is killed.
        """
        program = self._program
        # Remember existing children, to leave them alone. A script started them before it exec'd Weft.
        self._foreign = {process.group for process in process_tree.walk(process_tree.children())}
        is_nohup = signal.SIGHUP in self._ignored and program.stop_signal != signal.SIGHUP
        handler = signal.signal(signal.SIGHUP, signal.SIG_IGN) if is_nohup else None
        try:
            self._process = _start(program, open_files.restorer_of(self._files_max))
        finally:
            if is_nohup:
                signal.signal(signal.SIGHUP, handler)
        self.is_started = True
        self._terminal = Terminal(self._process.pid)
        if is_job and is_interactive():
            self._terminal.give_to_application()
        # Start tether.py, which stops the application if we are killed. If we are PID 1, the kernel does so.
        if os.getpid() != 1:
            command = tether.command(self._process.pid, program.stop_signal, program.stop_timeout_s)
            try:
                self._tether = Child(command, os.environ, stdin=subprocess.PIPE, pass_fds=locks)
            except EnvironmentProblem as error:
                self._log.warning("failed to tie the application to its runner", error=str(error))

    @property
    def handlers(self) -> dict[int, Callable[[], None]]:
        """What to call at each of these signals, once it has started."""
        terminal = self._terminal
        return {signal.SIGCHLD: self.reap, signal.SIGTSTP: terminal.suspend, signal.SIGCONT: terminal.resume}

    @property
    def exit_code(self) -> int | None:
        """That of the main process, or 128 + N after signal N."""
        return self._process.returncode if self._has_exited else None

    def forward_signal(self, number: int) -> None:
        """Sends the signal to the topmost processes that handle it, or else to the main process."""
        # SIGTTIN or SIGTTOU may mean that a process in Weft's shell pipeline (a pager) wants the terminal.
        if number in _OF_TERMINAL and self._terminal.reclaim():
            signal_group(0, signal.SIGCONT)
            return
        pids = process_tree.pids_handling(self._processes(), number)
        if not (pids or self._has_exited or number in self._ignored or number in _OF_TERMINAL):
            pids = [self._process.pid]
        signal_each(pids, number)

    def freeze(self) -> None:
        """Suspends all its processes until `thaw`, unless they are stopping. Repeat it to keep them so."""
        if self._kill_at < math.inf:
            return
        self._frozen.add(self._process.pid)
        signal_group(self._process.pid, signal.SIGSTOP)  # first, because the search below may fail
        for group in {process.group for process in process_tree.walk(self._processes())} - own_groups():
            self._frozen.add(group)
            signal_group(group, signal.SIGSTOP)

    def thaw(self) -> None:
        while self._frozen:
            signal_group(self._frozen.pop(), signal.SIGCONT)

    def await_leftovers(self, *, is_job: bool) -> Iterator[float]:
        """Waits briefly for the processes that outlive the main process. For a job's process group the wait
        is the whole stop timeout, because a shell exits without waiting for a process substitution such as
        `>(gzip > out)`."""
        begun = time.monotonic()
        while processes := self._processes():
            is_awaited = is_job and self._process.returncode < SIGNALLED
            is_awaited &= any(process.group == self._process.pid for process in processes)
            if time.monotonic() - begun >= max(FOLLOW_S, self._program.stop_timeout_s if is_awaited else 0):
                break
            yield POLL_S

    def leftover_names(self) -> list[str]:
        return sorted({process.name for process in self._processes()})

    def use_sigint(self) -> None:
        """Makes `stop` send SIGINT, unless the user has chosen a stop signal."""
        if self._program.stop_signal == signal.SIGTERM:
            self._interrupted = set()

    def stop(self) -> Generator[float, None, int]:
        """Sends the stop signal and waits for all processes, or kills them after the timeout.
        Returns the exit code; death by the stop signal counts as 0. It may be called again.
        """
        self.thaw()
        if self._kill_at == math.inf and self._has_exited and self._processes():
            self.is_cut_short = self._process.returncode == 0
        self._kill_at = min(self._kill_at, time.monotonic() + self._program.stop_timeout_s)
        while not self._is_gone and time.monotonic() < self._kill_at + KILLED_S:
            self._is_gone = not self._advance_stop()
            if not self._is_gone:
                yield POLL_S
        if self._terminal.reclaim() and self._process.returncode == SIGNALLED + signal.SIGINT:
            self.is_interrupted = True
        if self._tether is not None:
            self._tether.kill()
        if self._is_killed or not self._has_exited:
            return SIGNALLED + signal.SIGKILL
        if not self._is_by_stop_signal(self._process.returncode):
            return self._process.returncode
        self.is_cut_short = True
        return self._failure

    def kill_if_stopping(self) -> None:
        if time.monotonic() < self._kill_at < math.inf:
            self._kill_at = time.monotonic()
            self._is_hurried = True

    def _advance_stop(self) -> bool:
        """Reaps and signals the processes, and kills them after the timeout. Returns whether any is left."""
        self.reap()
        processes = self._processes()
        self._orphans |= {process.pid for process in process_tree.walk(processes)}
        # Signal only the process groups of our direct children. Those children stop their own descendants, as
        # PostgreSQL stops its backends.
        groups = {
            group
            for group in (self._process.pid, *(process.group for process in processes))
            if signal_group(group, 0)
        }
        self._send_stop(groups, processes)
        if groups and time.monotonic() >= self._kill_at:
            if not self._is_killed and self._is_hurried:
                self._log.warning("not waiting for the process to stop; killing it", program=self.name)
            elif not self._is_killed:
                self._log.warning(
                    "process failed to stop within --stop-timeout; killing it", program=self.name
                )
            self._is_killed = True
            for group in groups | (
                {process.group for process in process_tree.walk(processes)} - own_groups()
            ):
                signal_group(group, signal.SIGKILL)
        return bool(groups) or not self._has_exited

    def _send_stop(self, groups: set[int], processes: Sequence[process_tree.Process]) -> None:
        number = self._program.stop_signal
        if self._spared and (self._has_exited or time.monotonic() >= self._spared_until):
            signal_each(self._spared & {process.pid for process in process_tree.walk(processes)}, number)
            self._spared = set()
        for group in groups - self._signalled:
            if self._interrupted is not None:
                signal_group(group, signal.SIGINT)
            elif self._end_wrapper_scripts(group, processes):
                continue
            elif not self._signal_script(group, processes):
                signal_group(group, number)
            signal_group(group, signal.SIGCONT)
            self._signalled.add(group)
        if self._interrupted is not None:  # a script's background commands ignore SIGINT
            deaf = {
                process.pid
                for process in processes
                if process_tree.ignores_signal(process.pid, signal.SIGINT)
            }
            signal_each(deaf - self._interrupted, number)
            self._interrupted |= deaf

    def _end_wrapper_scripts(self, group: int, processes: Sequence[process_tree.Process]) -> bool:
        """Sends the stop signal to the process group's wrapper shells that neither trap nor ignore it.

        Returns whether a signalled shell is still among `processes`. Their children must be signalled later,
        because a dying shell may still reap its server and lose the exit code.
        """
        number = self._program.stop_signal
        members = [process for process in processes if process.group == group]
        scripts = {member.pid for member in members if process_tree.is_script_killed_by(member, number)}
        signal_each(scripts, number)
        signal_each(scripts, signal.SIGCONT)
        self._wrappers |= scripts
        return any(member.pid in self._wrappers for member in members)

    def _signal_script(self, group: int, processes: Sequence[process_tree.Process]) -> bool:
        """If `group` is led by a shell script that traps the stop signal, signals all but the script's
        server. The server is spared for now, because the trap may forward the signal, and many servers quit
        at once on a second signal. Returns False if there is no such script."""
        program = self._program
        script = next((process for process in processes if process.pid == group == self._process.pid), None)
        if script is None or not (spared := process_tree.pids_under_trap(script, program.stop_signal)):
            return False
        self._spared = spared
        self._spared_until = time.monotonic() + min(TRAP_S, program.stop_timeout_s / 2)
        others = (
            process
            for process in process_tree.walk(processes)
            if process.group == group and process.pid not in spared
        )
        signal_each((process.pid for process in others), program.stop_signal)
        return True

    def _processes(self) -> list[process_tree.Process]:
        others = self._foreign | own_groups() | self._helpers()
        return [child for child in process_tree.children() if child.group not in others]

    def reap(self) -> None:
        for pid, code in reap().items():
            if pid == self._process.pid:
                self._process.returncode = code
                self._has_exited = True
            elif pid in self._orphans and not self._is_by_stop_signal(code):
                self._failure = self._failure or code
        if not (self._has_exited or self._frozen):
            with contextlib.suppress(ChildProcessError):  # the process has just exited
                if stopped := os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WNOHANG):
                    self._terminal.on_suspended(stopped.si_status)

    def _is_by_stop_signal(self, code: int) -> bool:
        number = code - SIGNALLED
        is_interrupt = number == signal.SIGINT and self._interrupted is not None
        return number == self._program.stop_signal or is_interrupt


def _start(program: Program, prepare: Callable[[], None] | None) -> subprocess.Popen[bytes]:
    """Starts the program as a shell would. Raises EnvironmentProblem.

    The child first calls `prepare`, which must take no lock: the threads that hold locks are not copied.
    """
    name = program.command[0]
    try:
        how = {**_user_arguments(program), "preexec_fn": prepare}
        if systemd.passed_descriptors() and _is_on_path(name):
            return start((*_AS_ACTIVATED, *program.command), **how)
        try:
            return start(program.command, **how)
        except OSError as error:
            if error.errno != errno.ENOEXEC:
                raise
        # ENOEXEC: retry through the shell, which runs a script without "#!" but refuses a foreign binary.
        return start(("/bin/sh", "-c", 'exec "$@"', "sh", *program.command), **how)
    except FileNotFoundError as error:
        reason = error.strerror
        if _is_on_path(name):
            reason = "its interpreter is missing; check the #! line, also for a Windows line ending"
        raise EnvironmentProblem(f"failed to start {name} ({reason})") from error
    except OSError as error:
        raise EnvironmentProblem(f"failed to start {name} ({error.strerror})") from error


def _user_arguments(program: Program) -> dict[str, Any]:
    """Returns the arguments that make `start` run the program as `program.user`. A different user inherits
    only stdio and systemd's sockets, because other descriptors may hold a token."""
    if (user := program.user) is None:
        return {"environment": program.environment, "close_fds": False}
    return {
        "environment": program.environment,
        "pass_fds": [descriptor for _, descriptor in systemd.passed_descriptors()],
        "user": user.uid,
        "group": user.gid,
        "extra_groups": user.groups,
    }


def _is_on_path(name: str) -> bool:
    import shutil  # it loads four compressors, and few starts need it

    return bool(shutil.which(name))
