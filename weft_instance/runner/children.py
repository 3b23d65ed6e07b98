"""Starts Weft's own child processes, and reaps the orphans that this process inherits."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from weft.kernel.errors import EnvironmentProblem

SIGNALLED = 128  # shells report death by signal N as 128 + N
RETRY_S = 0.25

_running: dict[int, Child] = {}


class Child:
    """A child process in its own process group, so that the terminal's Ctrl-C does not reach it directly."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str], **how: Any) -> None:
        """Starts `command`. `how` holds further arguments for Popen. Raises EnvironmentProblem."""
        try:
            self._process = start(command, environment, **{"stdin": subprocess.DEVNULL, **how})
        except OSError as error:
            raise EnvironmentProblem(f"failed to start {command[0]} ({error.strerror})") from error
        self.pid = self._process.pid
        self.exit_code: int | None = None  # once `wait`, `kill` or `reap` has reaped the process
        _running[self.pid] = self

    async def wait(self) -> int:
        """Waits for the process, kills the rest of its group, and returns the exit code."""
        import asyncio  # a runner must not load it

        from weft.host.programs import wait_for_exit

        while self.exit_code is None:
            try:
                await wait_for_exit(self.pid)
                break
            except OSError:  # no descriptor is free, which says nothing of the process
                await asyncio.sleep(RETRY_S)
        return self.kill()

    def kill(self) -> int:
        if self.exit_code is None:
            _running.pop(self.pid, None)
            signal_group(self.pid, signal.SIGKILL)
            if self._process.stdin is not None:
                self._process.stdin.close()
            self.exit_code = _shell_exit_code(self._process.wait())
        return self.exit_code

    def signal(self, number: int) -> None:
        if self.exit_code is None:
            os.kill(self.pid, number)


def start(command: Sequence[str], environment: Mapping[str, str], **how: Any) -> subprocess.Popen[bytes]:
    """Starts the command in a new process group. Raises OSError."""
    return subprocess.Popen(command, env=environment, process_group=0, **how)


def exit_with_signal(number: int) -> int:
    """Kills this process with signal `number`. As PID 1, which cannot kill itself, returns 128 + `number`. A
    plain exit with that code would not do: a calling shell script continues after exit code 130, and systemd
    counts 143 as a failure."""
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
    return SIGNALLED + number


def signal_each(pids: Iterable[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


def signal_group(group: int, number: int) -> bool:
    """Signals the group. Returns False if it has no process that we may signal."""
    try:
        os.killpg(group, number)
    except ProcessLookupError, PermissionError:
        return False
    return True


def own_groups() -> set[int]:
    return {os.getpgrp(), *_running}


def reap() -> dict[int, int]:
    """Reaps all children that have exited. Returns exit codes by pid, except those of a `Child`."""
    codes = {}
    with contextlib.suppress(ChildProcessError):
        while exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if child := _running.get(exited.si_pid):
                child.kill()
            else:
                status = os.waitpid(exited.si_pid, 0)[1]
                codes[exited.si_pid] = _shell_exit_code(os.waitstatus_to_exitcode(status))
    return codes


def _shell_exit_code(code: int) -> int:
    return SIGNALLED - code if code < 0 else code
