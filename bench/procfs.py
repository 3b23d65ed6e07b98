"""What the operating system charged to a process (Linux, /proc)."""

import ctypes
import mmap
import os
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from .errors import NotReady

_LIBC = ctypes.CDLL(None)
_KB_PER_MB = 1000  # VmRSS is in KiB; figures here are in MB of 10^6 bytes
_BYTES_PER_KIB = 1024
_PRESENT_OF_FILE = 1 << 63 | 1 << 61


def cpu_s(pid: int) -> float:
    """User and system CPU time in seconds, also of threads that have ended, exact to nanoseconds.

    /proc/<pid>/stat has the same sum in ticks of 10 ms, too coarse for short runs.
    Raises NotReady if the process is gone.
    """
    clock = ctypes.c_int()
    if _LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)) == 0:
        with suppress(OSError):
            return time.clock_gettime(clock.value)
    raise NotReady(f"process {pid} ended during the measurement; see its log")


def rss_mb(pid: int) -> float:
    """Resident set size in MB. Raises NotReady if the process is gone."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        raise NotReady(f"process {pid} ended during the measurement; see its log") from None
    return parse_rss_mb(status)


def parse_rss_mb(status: str) -> float:
    """VmRSS of a /proc/<pid>/status; 0 where it has none (a zombie)."""
    for line in status.splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * _BYTES_PER_KIB / (_KB_PER_MB * 1000)
    return 0.0


def machine_mb(pids: Collection[int]) -> float:
    """What the processes would take alone on a machine: their anonymous PSS, and each page of a file once.

    The kernel's PSS would fall with each other process that maps the same libraries. Raises NotReady.
    """
    anonymous = sum(_field(pid, "smaps_rollup", "Pss_Anon:") for pid in pids) * _BYTES_PER_KIB
    pages = {page for pid in pids for page in _pages_of_files(pid)}
    return (anonymous + len(pages) * mmap.PAGESIZE) / (_KB_PER_MB * 1000)


def _pages_of_files(pid: int) -> Iterator[tuple[str, str, int]]:
    """The device, inode and number of each one that is mapped now; see proc_pid_pagemap(5)."""
    with Path(f"/proc/{pid}/pagemap").open("rb", buffering=0) as pagemap:
        for span, _, offset, device, inode, *_ in map(
            str.split, Path(f"/proc/{pid}/maps").read_text().splitlines()
        ):
            if inode != "0":
                start, end = (int(address, 16) // mmap.PAGESIZE for address in span.split("-"))
                entries = memoryview(os.pread(pagemap.fileno(), (end - start) * 8, start * 8)).cast("Q")
                for number, entry in enumerate(entries, int(offset, 16) // mmap.PAGESIZE):
                    if entry & _PRESENT_OF_FILE == _PRESENT_OF_FILE:
                        yield device, inode, number


def is_alive(pid: int) -> bool:
    return _stat(pid)[:1] not in ([], [b"Z"])


def session(leader: int) -> list[int]:
    """The living processes of a session."""
    pids = (int(process.name) for process in Path("/proc").glob("[0-9]*"))
    return [pid for pid in pids if _stat(pid)[3:4] == [b"%d" % leader] and is_alive(pid)]


def _stat(pid: int) -> list[bytes]:
    """The fields after the name, or none if the process is gone."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []


def wakeups(pid: int) -> int:
    """How often the living threads have gone to sleep. Raises NotReady."""
    return _field(pid, "task/*/status", "voluntary_ctxt_switches:")


def _field(pid: int, files: str, name: str) -> int:
    try:
        lines = [line for path in Path(f"/proc/{pid}").glob(files) for line in path.read_text().splitlines()]
    except OSError:
        lines = []
    if not lines:
        raise NotReady(f"process {pid} ended during the measurement; see its log")
    return sum(int(line.split()[1]) for line in lines if line.startswith(name))


def children(pid: int) -> dict[int, list[str]]:
    """The command line of each child, by its pid."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has just exited
            if int((process / "stat").read_bytes().rpartition(b")")[2].split()[1]) == pid:
                found[int(process.name)] = (process / "cmdline").read_text().split("\0")
    return found


def cpu_model() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return "unknown CPU"
