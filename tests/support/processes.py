"""Processes for tests: the demo's own, plus free ports and readiness with a deadline."""

import contextlib
import itertools
import os
import random
import socket
import time
from collections.abc import Iterator

from examples.demo.mesh import ADMIN_PORT
from examples.demo.processes import Child, Processes
from registry.ads.contract import DEFAULT_PORT
from weft.kernel.limits import SIDECAR_PORTS

__all__ = ["Child", "Processes", "free_port", "sidecar_port_flag", "wait_for_port"]

START_DEADLINE_S = 20.0
FIRST_PORT, PORTS, WORKERS = 12_000, 5_000, 4  # up to 32,000
USUAL_PORTS = {DEFAULT_PORT, *SIDECAR_PORTS, *range(ADMIN_PORT, ADMIN_PORT + 10)}
"""A server or the demo in another test may take one of these at any moment."""


def _all_ports() -> Iterator[int]:
    """Below those that the kernel hands out by itself: no outgoing connection takes one before it is used.

    Workers of one run have ports of their own, and runs side by side begin at different ones.
    """
    worker = os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")
    first = FIRST_PORT + int(worker) % WORKERS * PORTS
    begin = random.randrange(PORTS)
    ports = (first + (begin + number) % PORTS for number in range(PORTS))
    return itertools.cycle([port for port in ports if port not in USUAL_PORTS])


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
    """Returns when something accepts on the port; fails with the child's output when it never does."""
    end = time.monotonic() + START_DEADLINE_S
    while time.monotonic() < end:
        assert child.exit_code is None, f"{child.name} ended with {child.exit_code}:\n{child.said()}"
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.02)
    raise AssertionError(f"{child.name} does not listen on {port}:\n{child.said()}")
