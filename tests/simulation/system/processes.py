"""Starts machines and programs, and puts `subprocess` and signals on the simulated kernel.

No real process can be started or signalled afterwards.
"""

import errno
import io
import os
import resource
import signal
import subprocess
import sys
import uuid
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Self

from .files import HOME
from .kernel import KERNEL, Boot, Handler, Machine, Process, error
from .network import NETWORK, Pollable
from .sockets import open_descriptor, write_to

PROGRAMS: dict[str, Callable[[Sequence[str]], Any]] = {}  # what is installed on each machine
FOLDERS = ("etc/weft", "var/lib", "var/tmp", "tmp", "run", "dev/shm", "proc/sys/kernel/random", HOME[1:])

_children: dict[Process, list[Process]] = {}  # those that their parent has not reaped
_wake_ups: dict[Process, int] = {}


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

    stdin = stdout = stderr = returncode = None

    def __init__(
        self,
        command: Sequence[str],
        env: Mapping[str, str] | None = None,
        preexec_fn: Callable[[], None] | None = None,
        **_how: Any,
    ) -> None:
        if KERNEL.process.has_no_descriptors:
            raise error(errno.EMFILE)
        words = command[1:] if command[0] == sys.executable else command
        self._process = start(KERNEL.process.machine, words, os.environ if env is None else env)
        self.pid = self._process.pid
        parent = KERNEL.process
        own_limit = parent.files_limit
        if preexec_fn:
            preexec_fn()
        self._process.files_limit = parent.files_limit
        parent.files_limit = own_limit
        _children.setdefault(parent, []).append(self._process)
        self._process.at_exit.callback(KERNEL.after, 0, parent.signal, signal.SIGCHLD)

    def __class_getitem__(cls, _item: object) -> type[Self]:
        return cls

    def poll(self) -> int | None:
        return self._process.exit_code

    def wait(self, timeout: float | None = None) -> int | None:
        if self._process.wait(timeout) is not None:
            _reap(self._process)
        return self._process.exit_code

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
    """Each process is a group of its own. One that has ended stays a zombie until it is reaped."""
    process = _find(pid)
    if process.exit_code is not None and process not in _children.get(KERNEL.process, ()):
        raise error(errno.ESRCH)
    process.signal(number)


def _set_handler(number: int, handler: Any) -> object:
    """Only an event loop's handlers ever run. For another one, the signal reaches the wake-up socket."""
    before = _get_handler(number)
    KERNEL.process.handlers.pop(number, None)
    if handler == signal.SIG_IGN:
        KERNEL.process.handlers[number] = Handler(lambda: None, handler)
    elif callable(handler) and (descriptor := _wake_ups.get(KERNEL.process)):
        KERNEL.process.handlers[number] = Handler(partial(write_to, descriptor, bytes([number])), handler)
    return before


def _set_wake_up(descriptor: int, **_options: object) -> None:
    _wake_ups[KERNEL.process] = descriptor


def _get_handler(number: int) -> object:
    handler = KERNEL.process.handlers.get(number)
    return handler.shown if handler else signal.SIG_DFL


def _reap(child: Process) -> None:
    if child in (siblings := _children.get(child.parent, [])):
        siblings.remove(child)


def _wait_for_pid(pid: int, _options: int) -> tuple[int, int]:
    _reap(child := _find(pid))
    return pid, child.exit_code << 8 if child.exit_code >= 0 else -child.exit_code


def _look_for_change(kind: int, pid: int, _options: int) -> object:
    """Finds any child that has ended, or tells whether a given one is stopped."""
    if kind == os.P_ALL:
        ended = (child for child in _children.get(KERNEL.process, ()) if child.exit_code is not None)
        return next((SimpleNamespace(si_pid=child.pid) for child in ended), None)
    return SimpleNamespace(si_pid=pid, si_status=signal.SIGSTOP) if _find(pid).is_frozen else None


def _limit_files(real: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps `getrlimit` or `setrlimit`."""

    def get_or_set(kind: int, *limit: tuple[int, int]) -> Any:
        if kind != resource.RLIMIT_NOFILE or not KERNEL.thread:
            return real(kind, *limit)
        KERNEL.process.files_limit = limit[0] if limit else KERNEL.process.files_limit
        return KERNEL.process.files_limit

    return get_or_set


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
    os.waitid = _look_for_change
    os.waitpid = _wait_for_pid
    resource.getrlimit = _limit_files(resource.getrlimit)
    resource.setrlimit = _limit_files(resource.setrlimit)
    os.pidfd_open = lambda pid, _flags=0: open_descriptor(_Exit(pid))
    signal.signal = _set_handler
    signal.set_wakeup_fd = _set_wake_up
    signal.getsignal = _get_handler
