"""Starts machines and programs, and puts `subprocess` and signals on the simulated kernel.

No real process can be started or signalled afterwards.
"""

import errno
import io
import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Self

from .files import HOME
from .kernel import KERNEL, Boot, Handler, Machine, Process, error
from .network import NETWORK, Pollable
from .sockets import open_descriptor

PROGRAMS: dict[str, Callable[[Sequence[str]], Any]] = {}  # what is installed on each machine
FOLDERS = ("etc/weft", "var/lib", "var/tmp", "tmp", "run", "dev/shm", "proc/sys/kernel/random", HOME[1:])


def switch_on(machine: Machine) -> None:
    root = Path(machine.disk)
    for folder in FOLDERS:
        (root / folder).mkdir(parents=True, exist_ok=True)
    if not (root / "etc/machine-id").exists():
        (root / "etc/machine-id").write_text(uuid.uuid4().hex + "\n")
    (root / "proc/sys/kernel/random/boot_id").write_text(f"{uuid.uuid4()}\n")
    machine.boot = NETWORK.hosts[machine.ip] = Boot(machine)


def switch_off(machine: Machine) -> None:
    """Cuts the power. The other machines get no FIN."""
    if boot := machine.boot:
        machine.boot = None
        if NETWORK.hosts.get(boot.ip) is boot:
            del NETWORK.hosts[boot.ip]
        for process in tuple(boot.processes):
            process.signal(signal.SIGKILL)


def start(machine: Machine, words: Sequence[str], environment: Mapping[str, str] = {}) -> Process:
    if words[0] not in PROGRAMS:
        raise error(errno.ENOENT, words[0])
    return Process(machine.boot, PROGRAMS[words[0]], words, {"HOME": HOME, **environment})


class Popen:
    """A child writes to its parent's output."""

    stdin = stdout = stderr = None

    def __init__(self, command: Sequence[str], env: Mapping[str, str] | None = None, **_how: Any) -> None:
        if KERNEL.process.has_no_descriptors:
            raise error(errno.EMFILE)
        words = command[1:] if command[0] == sys.executable else command
        self._process = start(KERNEL.process.machine, words, os.environ if env is None else env)
        self.pid = self._process.pid

    def __class_getitem__(cls, _item: object) -> type[Self]:
        return cls

    def poll(self) -> int | None:
        return self._process.exit_code

    def wait(self, timeout: float | None = None) -> int | None:
        return self._process.wait(timeout)

    def kill(self) -> None:
        self._process.signal(signal.SIGKILL)


class _Exit(Pollable):
    """A pidfd."""

    def __init__(self, pid: int) -> None:
        super().__init__()
        self._process = _find(pid)
        self._process.at_exit.callback(self.notify)

    @property
    def is_readable(self) -> bool:
        return self._process.exit_code is not None


def _find(pid: int) -> Process:
    process = KERNEL.processes.get(pid)
    if process is None or process.boot is not KERNEL.process.boot:
        raise error(errno.ESRCH)
    return process


def _kill(pid: int, number: int) -> None:
    """Each process is a group of its own. One that has ended stays a zombie until its parent ends."""
    process = _find(pid)
    if process.exit_code is not None and process.parent is not KERNEL.process:
        raise error(errno.ESRCH)
    process.signal(number)


def _set_handler(number: int, handler: Any) -> object:
    """Only an event loop's handlers ever run."""
    before = _get_handler(number)
    KERNEL.process.handlers.pop(number, None)
    if handler == signal.SIG_IGN:
        KERNEL.process.handlers[number] = Handler(lambda: None, handler)
    return before


def _get_handler(number: int) -> object:
    handler = KERNEL.process.handlers.get(number)
    return handler.shown if handler else signal.SIG_DFL


def _wait_for_stop(_kind: int, pid: int, _options: int) -> object:
    return SimpleNamespace(si_pid=pid, si_status=signal.SIGSTOP) if _find(pid).is_frozen else None


def install() -> None:
    KERNEL.private += [
        (os, "environ", lambda process: process.environment),
        (sys, "stdout", lambda process: process.stdout),
        (sys, "stderr", lambda process: process.stderr),
    ]
    sys.stdin = io.TextIOWrapper(io.BytesIO())
    sys.argv, sys.orig_argv = ["weft"], [sys.executable, "weft"]
    subprocess.Popen = Popen
    os.getpid = lambda real=os.getpid: KERNEL.process.pid if KERNEL.thread else real()
    os.getppid = lambda: KERNEL.process.parent.pid if KERNEL.process.parent else 1
    os.kill = os.killpg = _kill
    os.waitid = _wait_for_stop
    os.pidfd_open = lambda pid, _flags=0: open_descriptor(_Exit(pid))
    signal.signal = _set_handler
    signal.getsignal = _get_handler
