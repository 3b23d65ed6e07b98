"""Processes for tests: the demo's own, plus free ports and readiness with a deadline."""

import contextlib
import itertools
import os
import random
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from examples.demo import processes as demo
from examples.demo.demo_mesh import ADMIN_PORT
from examples.demo.processes import Child
from registry.xds.contract import DEFAULT_PORT
from tests.support.forking import Forked, can_fork
from tests.support.waiting import eventually
from weft.kernel.limits import SIDECAR_PORTS

__all__ = ["Child", "Processes", "free_port", "sidecar_port_flag", "wait_for_port"]

PORTS = 1_000
BLOCKS = range(12_000, 32_000, PORTS)
"""Below the ports that the kernel hands out: no outgoing connection takes one before it is used."""
USUAL_PORTS = {DEFAULT_PORT, *SIDECAR_PORTS, *range(ADMIN_PORT, ADMIN_PORT + 10)}
"""A server or the demo in another test may take one of these at any moment."""


class Processes(demo.Processes):
    def _spawn(self, command, log):
        return Forked(command, log, demo.ROOT) if can_fork(command) else super()._spawn(command, log)


def _claim_block() -> int:
    """The first of the ports that this process has for itself, also beside other runs of the tests."""
    for first in random.sample(BLOCKS, len(BLOCKS)):
        with socket.socket(socket.AF_UNIX) as claim, contextlib.suppress(OSError):
            claim.bind(f"\0weft-test-ports-{first}")
            claim.detach()  # the kernel frees the name when the process ends
            return first
    raise AssertionError(f"more than {len(BLOCKS)} test processes need ports")


def _all_ports() -> Iterator[int]:
    first = _claim_block()
    yield from itertools.cycle([port for port in range(first, first + PORTS) if port not in USUAL_PORTS])


_ports = _all_ports()


def free_port() -> int:
    """A TCP port of 127.0.0.1 that nobody listens on just now. Raises AssertionError where there is none."""
    for port in itertools.islice(_ports, PORTS):
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise AssertionError(f"all {PORTS} ports are taken")


def sidecar_port_flag() -> str:
    """Without this flag, two registries that run side by side can give their sidecars the same port."""
    return f"--sidecar-port={free_port()}"


def wait_for_port(child: Child, port: int) -> None:
    def accepts() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    eventually(accepts, f"{child.name} listens on {port}", child=child)


def open_files(pid: int | str = "self") -> list[str]:
    """What a process's descriptors point to. Any thread may have opened them, also one of grpcio's."""
    targets = []
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # closed since the listing
            targets.append(str(descriptor.readlink()))
    return targets


def children() -> set[str]:
    return set(Path(f"/proc/{os.getpid()}/task/{os.getpid()}/children").read_text().split())
