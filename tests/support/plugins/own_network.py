"""A network namespace for a test worker, so that workers share no port and no abstract socket."""

import contextlib
import ctypes
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

_CLONE_NEWNET = 0x40000000  # linux/sched.h; os.unshare and os.setns need Python 3.12
_OUTSIDE = "TESTS_OUTSIDE_NETWORK"  # a variable, so that the worker's children know it too
_libc = ctypes.CDLL(None, use_errno=True)


def enter() -> None:
    """Moves this thread, and all that it starts from now on. Does nothing without root."""
    if (ip := shutil.which("ip")) and _libc.unshare(_CLONE_NEWNET) == 0:
        os.environ[_OUTSIDE] = f"/proc/{os.getppid()}/ns/net"
        subprocess.run([ip, "link", "set", "lo", "up"], check=True)


@contextlib.contextmanager
def outside() -> Iterator[None]:
    """Returns this thread to the machine's network, for installing packages."""
    if _OUTSIDE not in os.environ:
        yield
        return
    with Path("/proc/thread-self/ns/net").open() as own, Path(os.environ[_OUTSIDE]).open() as machines:
        _switch(machines.fileno())
        try:
            yield
        finally:
            _switch(own.fileno())


def _switch(namespace: int) -> None:
    if _libc.setns(namespace, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns failed")
