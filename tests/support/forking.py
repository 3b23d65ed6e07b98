"""Starts Weft's processes from a fork server that has imported them. That saves two seconds of CPU each.

Only the commands in FORKED are forked. A test of the start itself, or of a process's memory, uses STARTED.
"""

import fcntl
import gc
import multiprocessing
import multiprocessing.connection
import os
import runpy
import signal
import subprocess
import sys
import sysconfig
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from weft.telemetry.output import drain

WEFT = (sys.executable, "-m", "weft")
STARTED = (str(Path(sysconfig.get_path("scripts"), "weft")),)
FORKED = {WEFT, (sys.executable, "-m", "tests.support.real_processes.matrix_app")}

_context = multiprocessing.get_context("forkserver")
_context.set_forkserver_preload(
    [
        __name__,
        "uvloop",
        "registry.processes.agent",
        "registry.processes.server",
        "sidecar.app",
        "weft_cli.program",
        *(f"weft_cli.commands.{it}" for it in ("agent", "dev", "gateway", "run", "server", "sidecar")),
    ]
)
_lock = threading.Lock()  # each exit code comes on a pipe, which only one thread may read


def can_fork(command: Sequence[str]) -> bool:
    return tuple(command[:3]) in FORKED


class Forked:
    """Has the methods of `subprocess.Popen` that `Child` needs. The process dies with its starter."""

    stdin = stdout = stderr = None

    def __init__(self, command: Sequence[str], log: Path, folder: Path) -> None:
        self.args = list(map(str, command))
        log.touch()
        self._process = _context.Process(target=_run, args=(self.args, log, folder, dict(os.environ)))
        self._process.daemon = True
        with _lock:
            self._process.start()
        self.pid = self._process.pid

    def poll(self) -> int | None:
        with _lock:
            return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        if not multiprocessing.connection.wait([self._process.sentinel], timeout):
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.poll()

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)


def _run(command: list[str], log: Path, folder: Path, environment: dict[str, str]) -> None:
    gc.freeze()  # a collection would copy every page
    os.setpgrp()  # not a session: Linux would give it as much CPU time as all the tests together
    lifeline = multiprocessing.parent_process().sentinel  # Linux sends the signal when its other end closes
    fcntl.fcntl(lifeline, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
    with log.open("ab") as output:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(output.fileno(), stream.fileno())
            stream.reconfigure(line_buffering=True)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.orig_argv, sys.argv = command, command[2:]
    try:
        runpy.run_module(command[2], run_name="__main__", alter_sys=True)
    finally:  # multiprocessing ends the process without `atexit`, after it has printed any traceback
        drain()
        sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__
