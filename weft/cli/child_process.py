"""Starts and supervises child processes, also as PID 1 of a container."""

import contextlib
import os
import pwd
import signal
import subprocess
import sys
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

from ..kernel.errors import EnvironmentProblem
from ..kernel.programs import ended

SIGNALLED = 128  # what shells add to the number of the signal that ended a program


class Child:
    """A program in a process group of its own: Ctrl-C reaches it through its parent alone."""

    def __init__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        output: IO[str] | None = None,
        user: pwd.struct_passwd | None = None,
    ) -> None:
        """Raises EnvironmentProblem."""
        self.name = Path(command[0]).name
        self._tether: subprocess.Popen[bytes] | None = None
        ids: dict[str, Any] = {}
        if user is not None and user.pw_uid != os.geteuid():
            groups = os.getgrouplist(user.pw_name, user.pw_gid)
            ids = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": groups}
            environment = {**environment, "HOME": user.pw_dir, "USER": user.pw_name, "LOGNAME": user.pw_name}
        try:
            self._process = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=output, process_group=0, **ids
            )
        except OSError as error:
            raise EnvironmentProblem(f"{command[0]} cannot be started ({error.strerror})") from error
        self.pid = self._process.pid

    def tether(self, grace_s: float) -> None:
        """If this process is killed, the program's group gets SIGTERM, and SIGKILL within `grace_s`."""
        if os.getpid() != 1:  # the kernel ends a container with its first process
            command = [sys.executable, "-IS", str(Path(__file__).with_name("tether.py")), str(grace_s)]
            self._tether = subprocess.Popen(command, stdin=subprocess.PIPE, process_group=self.pid)

    async def ended(self) -> int:
        """The exit code, as a shell has it. What it has left in its group is killed."""
        if self._process.returncode is None:
            await ended(self.pid)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
        if self._tether is not None:
            self._tether.communicate()
            self._tether = None
        code = self._process.wait()
        return SIGNALLED - code if code < 0 else code

    def signal(self, number: signal.Signals) -> None:
        """Nothing happens to one that has ended."""
        self._process.send_signal(number)


def reap_orphans(ours: Collection[int]) -> None:
    """The first process of a container inherits what others leave, and has to take note of each one's end."""
    if os.getpid() != 1:
        return
    with contextlib.suppress(ChildProcessError):
        while found := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if found.si_pid in ours:
                return
            os.waitpid(found.si_pid, 0)
