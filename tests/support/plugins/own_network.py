"""A network namespace for a process of tests, so that none shares a port, a socket or a firewall."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

_OUTSIDE = "TESTS_OUTSIDE_NETWORK"  # a variable, so that the worker's children know it too


def enter() -> None:
    """Moves this thread, and all that it starts from now on. Does nothing without root."""
    if not (ip := shutil.which("ip")):
        return
    machines = os.open("/proc/self/ns/net", os.O_RDONLY)
    try:
        os.unshare(os.CLONE_NEWNET)
    except PermissionError:
        return
    os.environ.setdefault(_OUTSIDE, f"/proc/{os.getpid()}/fd/{machines}")
    subprocess.run([ip, "link", "set", "lo", "up"], check=True)


@contextlib.contextmanager
def outside() -> Iterator[None]:
    """Returns this thread to the machine's network, for installing packages."""
    if _OUTSIDE not in os.environ:
        yield
        return
    with Path("/proc/thread-self/ns/net").open() as own, Path(os.environ[_OUTSIDE]).open() as machines:
        os.setns(machines, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(own, os.CLONE_NEWNET)
