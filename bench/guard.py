"""Refuses figures from an overloaded machine. Other load distorts the sides of a comparison unevenly."""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from .errors import Disturbed

ATTEMPTS = 3
PAUSE_S = 2.0  # before another attempt
SPARE_S = 90.0  # for the repeated rounds of a whole run, so that its length has a bound
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_BUSY_FIELDS = (0, 1, 2, 5, 6, 7)  # of /proc/stat's "cpu" line: user nice system irq softirq steal
_KERNEL_THREAD = 0x200000  # PF_KTHREAD, among the flags of /proc/<pid>/stat


class Process(NamedTuple):
    parent: int
    is_kernel: bool
    cpu_s: float  # with that of its ended children


def parse_busy_s(stat: str) -> float:
    """Seconds of all cores that were not idle, from /proc/stat."""
    ticks = stat.split("\n", 1)[0].split()[1:]
    return sum(int(ticks[position]) for position in _BUSY_FIELDS) / _TICKS_PER_S


def own_s(processes: dict[int, Process], root: int) -> float:
    """The CPU time of `root` and its descendants, and of the kernel's threads, which move their bytes."""

    def is_own(pid: int) -> bool:
        if pid not in processes:
            return False
        return pid == root or processes[pid].is_kernel or is_own(processes[pid].parent)

    return sum(process.cpu_s for pid, process in processes.items() if is_own(pid))


def processes() -> dict[int, Process]:
    found = {}
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has just exited
            fields = (folder / "stat").read_bytes().rpartition(b")")[2].split()
            is_kernel = bool(int(fields[6]) & _KERNEL_THREAD)
            ticks = sum(map(int, fields[11:15]))
            found[int(folder.name)] = Process(int(fields[1]), is_kernel, ticks / _TICKS_PER_S)
    return found


def others_s() -> float:
    """A clock of the time that other processes and the hypervisor took, as a mean over the cores."""
    busy_s = parse_busy_s(Path("/proc/stat").read_text())
    return (busy_s - own_s(processes(), os.getpid())) / (os.cpu_count() or 1)


@dataclass
class Guard:
    """Runs rounds, and repeats disturbed ones. Without `others_max`, it accepts every round."""

    others_max: float | None = None  # a share (0..1) of the machine
    progress: Callable[[str], None] = print
    others_s: Callable[[], float] = others_s
    now_s: Callable[[], float] = time.monotonic
    sleep: Callable[[float], None] = time.sleep
    spare_s: float = SPARE_S
    shares: list[float] = field(default_factory=list)  # what others took in each accepted round

    def round[T](self, measure: Callable[[], T], objection: Callable[[T], str] = lambda _: "") -> T:
        """`objection` says why a result must not count, or returns "". Raises Disturbed."""
        attempt = 1
        while True:
            began_s = self.now_s()
            others_before_s = self.others_s()
            result = measure()
            taken_s = self.others_s() - others_before_s
            took_s = self.now_s() - began_s
            share = max(taken_s, 0.0) / took_s
            if self.others_max is None or not (
                reason := _overload(share, self.others_max) or objection(result)
            ):
                self.shares.append(share)
                return result
            if attempt == ATTEMPTS or took_s + PAUSE_S > self.spare_s:
                raise Disturbed(f"{reason} (attempt {attempt}); stop other work, and run it again")
            self.progress(f"{reason}; repeating the round")
            self.spare_s -= took_s + PAUSE_S
            self.sleep(PAUSE_S)
            attempt += 1

    def begin_part(self) -> None:
        """Spares a long part a machine that is overloaded from the start. Raises Disturbed."""
        if self.others_max is not None:
            self.round(lambda: self.sleep(1.0))
        self.shares.clear()


def _overload(share: float, share_max: float) -> str:
    if share <= share_max:
        return ""
    return f"other processes and the hypervisor took {share:.0%} of the machine, and may take {share_max:.0%}"
