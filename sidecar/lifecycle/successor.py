"""Starts the new process in a hot restart of a sidecar, a supervisor or a shared proxy.

It has the same command line, and the code now on disk.
"""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence

import structlog

from weft.host.import_path import without_working_directory
from weft.host.programs import installed_command, wait_for_exit

FLAG = "--takeover"
PID_BYTES_MAX = 20
READY_TIMEOUT_S = 90.0  # time for the successor to take over; systemd's default start time-out
# A double fork makes init the successor's parent. This matters because a service manager that stops a service
# waits for the main process only if that process is its own child.
_DETACH = """
import os, sys
told = int(sys.argv[1])
successor = os.fork()
if successor:
    os.write(told, b"%d" % successor)
    os._exit(0)
os.close(told)
os.execv(sys.argv[2], sys.argv[2:])
"""

# A service manager sets these variables for its main process. The reload command has other values, or none.
_OF_MAIN_PROCESS = frozenset(
    (
        "CREDENTIALS_DIRECTORY", "JOURNAL_STREAM", "MAINPID", "NOTIFY_SOCKET", "SYSTEMD_EXEC_PID",
        "WATCHDOG_PID", "WATCHDOG_USEC",
    )
)  # fmt: skip

log = structlog.get_logger(__name__)


def command() -> list[str]:
    """This process's own command line, with the flag that makes it take over."""
    words = [*installed_command(), *sys.argv[1:]]
    return words if FLAG in words else [*words, FLAG]


class Successor:
    """Starts the process that replaces this one in a hot restart, one at a time.

    `pid` is 0 unless one is starting. `words` is its command line, by default `command()`.
    """

    def __init__(self, words: Sequence[str] = (), stdin: int = subprocess.DEVNULL) -> None:
        self._stdin = stdin
        self._words = words
        self.pid = 0

    async def run(self, environment: Mapping[str, str] | None = None) -> str:
        """Starts a successor that outlives this process. Returns only on failure, with the reason."""
        if self.pid:
            log.warning("hot restart already in progress", pid=self.pid)
            return f"a hot restart is already in progress, in process {self.pid}"
        try:
            self.pid = await self._start(environment)
        except (OSError, ValueError) as error:
            log.error("failed to start the new process; still serving", error=str(error))
            return f"failed to start the new process: {error}"
        log.info("hot restart started", pid=self.pid)
        why = "the new process exited before it was ready; see its log"
        try:
            async with asyncio.timeout(READY_TIMEOUT_S):
                await wait_for_exit(self.pid)
        except TimeoutError:
            why = f"the new process was not ready within {READY_TIMEOUT_S:g} s"
            self._kill()
        log.error("hot restart failed; still serving", pid=self.pid, error=why)
        self.pid = 0
        return why

    async def _start(self, environment: Mapping[str, str] | None) -> int:
        """Returns the pid. Raises OSError or ValueError."""
        merged = merge_environment(environment, os.environ)
        return await asyncio.to_thread(start, self._words or command(), merged, self._stdin)

    def _kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGKILL)


def merge_environment(requested: Mapping[str, str] | None, ours: Mapping[str, str]) -> dict[str, str]:
    if requested is None:
        return dict(ours)
    own = {name: value for name, value in ours.items() if name in _OF_MAIN_PROCESS}
    return {name: value for name, value in requested.items() if name not in _OF_MAIN_PROCESS} | own


def start(successor: Sequence[str], environment: Mapping[str, str], stdin: int = subprocess.DEVNULL) -> int:
    """Starts the successor and returns its pid. Blocks, so use a thread. Raises OSError or ValueError."""
    environment = without_working_directory(environment)
    read, write = os.pipe()
    try:
        words = [sys.executable, "-ISc", _DETACH, str(write), *successor]
        subprocess.run(words, pass_fds=[write], stdin=stdin, env=environment, check=False)
        os.set_blocking(read, False)
        return int(os.read(read, PID_BYTES_MAX))
    finally:
        os.close(read)
        os.close(write)
