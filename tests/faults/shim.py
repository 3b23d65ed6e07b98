"""Builds shim.c, and gives it orders."""

import contextlib
import mmap
import struct
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

LIBRARY = Path("/run/shim.so")
DISKS = Path("/run/disks")  # the shim breaks only files below this folder
_ORDER = Path("/run/fault")
_LAYOUT = struct.Struct("iii")  # the process, the fault, and how many calls have met it
_FAULTS = ("", "hung-disk", "slow-disk", "full-disk", "stuck-log", "hanging-resolver", "partition")


def build() -> None:
    _ORDER.write_bytes(bytes(_LAYOUT.size))
    source = Path(__file__).with_name("shim.c")
    subprocess.run(["cc", "-std=gnu23", "-shared", "-fPIC", "-o", LIBRARY, source, "-ldl"], check=True)


@contextlib.contextmanager
def ordered(pid: int, fault: str) -> Iterator[Callable[[], int]]:
    """Meanwhile the process has the fault. Yields a function that counts the calls which have met it."""
    with _ORDER.open("r+b") as file, mmap.mmap(file.fileno(), _LAYOUT.size) as order:
        _LAYOUT.pack_into(order, 0, pid, _FAULTS.index(fault), 0)
        try:
            yield lambda: _LAYOUT.unpack_from(order)[2]
        finally:
            _LAYOUT.pack_into(order, 0, 0, 0, 0)
