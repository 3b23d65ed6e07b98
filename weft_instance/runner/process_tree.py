"""The processes below this one, as /proc shows them (proc_pid_status(5))."""

import contextlib
import os
import signal
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

_PROC = Path("/proc")
_SHELLS = ("bash", "dash", "busybox", "ksh", "zsh")
_SET_CHILD_SUBREAPER = 36  # prctl(2)


class Process(NamedTuple):
    pid: int
    group: int
    name: str
    children: tuple[Process, ...]


def adopt_orphans() -> None:
    """Makes this process the parent of its descendants' orphans. That lasts through an exec."""
    import ctypes

    ctypes.CDLL(None).prctl(_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def children() -> tuple[Process, ...]:
    """Returns our children, or none if /proc is missing or belongs to another PID namespace."""
    if (_PROC / "self").resolve().name != str(os.getpid()):
        return ()
    by_parent: defaultdict[int, list[tuple[int, int, str]]] = defaultdict(list)
    for path in _PROC.glob("[0-9]*"):
        with contextlib.suppress(OSError, ValueError):  # the process has just exited
            name, _, rest = (path / "stat").read_text(errors="replace").partition("(")[2].rpartition(")")
            _, parent, group, *_ = rest.split()
            by_parent[int(parent)].append((int(path.name), int(group), name))

    def below(pid: int) -> tuple[Process, ...]:
        return tuple(Process(*row, below(row[0])) for row in by_parent.pop(pid, ()))

    return below(os.getpid())


def walk(processes: Sequence[Process]) -> Iterator[Process]:
    for process in processes:
        yield process
        yield from walk(process.children)


def pids_handling(processes: Sequence[Process], number: int) -> list[int]:
    """The topmost processes that handle the signal: a server, not its start script or its workers."""
    pids: list[int] = []
    for process in processes:
        handled = _handled_signals(process.pid)
        below = pids_handling(process.children, number)
        # Detect bash with an EXIT trap. It catches all fatal signals, even SIGVTALRM, but only to run the
        # trap and die. So handlers among its children take precedence.
        is_script = signal.SIGVTALRM in handled and _executable_name(process.pid) == "bash"
        pids += [process.pid] if number in handled and not (is_script and below) else below
    return pids


def pids_under_trap(script: Process, number: int) -> set[int]:
    """If `script` is a shell that traps the signal, returns the pids of its descendants that handle the
    signal too and share its process group."""
    if _executable_name(script.pid) not in _SHELLS or number not in _handled_signals(script.pid):
        return set()
    below = (process for process in walk(script.children) if process.group == script.group)
    return {process.pid for process in below if number in _handled_signals(process.pid)}


def is_script_killed_by(process: Process, number: int) -> bool:
    """Whether the process is a shell with children that neither traps nor ignores the signal."""
    is_script = bool(process.children) and _executable_name(process.pid) in _SHELLS
    return is_script and number not in _read_signal_masks(process.pid, "SigCgt:", "SigIgn:")


def ignores_signal(pid: int, number: int) -> bool:
    return number in _read_signal_masks(pid, "SigIgn:")


def _handled_signals(pid: int) -> set[int]:
    """The signals that the process catches, or blocks in order to wait for them."""
    return _read_signal_masks(pid, "SigCgt:", "SigBlk:")


def _read_signal_masks(pid: int, *fields: str) -> set[int]:
    mask = 0
    with contextlib.suppress(OSError):
        for line in (_PROC / str(pid) / "status").read_text(errors="replace").splitlines():
            if line.startswith(fields):
                mask |= int(line.split()[1], 16)
    return {number for number in range(1, signal.NSIG) if mask >> (number - 1) & 1}


def _executable_name(pid: int) -> str:
    try:
        return (_PROC / str(pid) / "exe").readlink().name
    except OSError:
        return ""
