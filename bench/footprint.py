"""What an idle machine pays for the mesh: an agent and ten `weft run` services."""

import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from . import agent_sides, mesh, procfs, report
from .processes import Child, free_port

Json = dict[str, Any]

SERVICES = 10
SETTLE_S = 15.0  # after the start, until the processes have nothing left to do
IDLE_S = 30.0  # a multiple of each period that an idle process keeps
_READY_S = 120.0
_TOTAL = "agent and services"
_FIGURES = {"processes": "processes", "pss_mb": "PSS MB", "cpu": "% of a core", "wakeups": "wake-ups/s"}
_APPLICATION = """
import socket, sys
server = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    server.accept()[0].close()
"""


def measure(rounds: int, checkout: Path | None, progress: Callable[[str], None]) -> Json:
    """Role -> the medians of its figures. `checkout` runs another version of Weft. Raises BenchError."""
    weft = mesh.of_checkout(checkout) if checkout else mesh.WEFT
    samples = []
    for number in range(rounds):
        samples.append(_once(weft))
        progress(f"footprint round {number + 1}/{rounds}: {samples[-1][_TOTAL]['pss_mb']:.0f} MB")
    return {
        role: {name: round(median(sample[role][name] for sample in samples), 2) for name in _FIGURES}
        for role in samples[0]
    }


def _once(weft: Sequence[str]) -> Json:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weft-bench-")))
        side = agent_sides.weft(stack, directory, weft)
        server, agent = side.processes
        roles: dict[str, list[int]] = {"agent": [agent.pid], "runners": [], "sidecars": [], "tethers": []}
        for number in range(SERVICES):
            for role, pid in _processes(_service(stack, directory, weft, side.http, number)):
                roles[role].append(pid)
        roles |= {_TOTAL: [pid for pids in roles.values() for pid in pids], "their server": [server.pid]}
        time.sleep(SETTLE_S)
        before = {role: _spent(pids) for role, pids in roles.items()}
        time.sleep(IDLE_S)
        after = {role: _spent(pids) for role, pids in roles.items()}
        return {
            role: {
                "processes": len(pids),
                "pss_mb": sum(map(procfs.pss_mb, pids)),
                "cpu": 100 * (after[role][0] - before[role][0]) / IDLE_S,
                "wakeups": (after[role][1] - before[role][1]) / IDLE_S,
            }
            for role, pids in roles.items()
        }


def _service(stack: ExitStack, directory: Path, weft: Sequence[str], agent_port: int, number: int) -> Child:
    """Starts a service that may call the one before it, and waits until it is in service."""
    name = f"service-{number}"
    port = str(free_port())
    ready = directory / f"{name}.ready"
    command = [*weft, "run", f"--http-addr={agent_sides.HOST}:{agent_port}", f"--service={name}"]
    command += [f"--port={port}", f"--sidecar-port={free_port()}", f"--ready-file={ready}"]
    if number:
        command.append(f"--upstream=service-{number - 1}={free_port()}")
    command += ["--drain-timeout=0s", "--", sys.executable, "-ISc", _APPLICATION, port]
    child = stack.enter_context(Child(name, command, directory))
    child.wait_until(ready.exists, "it was in service", _READY_S)
    return child


def _processes(runner: Child) -> Iterator[tuple[str, int]]:
    """Weft's processes of one service, by role. The application is not among them."""
    yield "runners", runner.pid
    for pid, command in procfs.children(runner.pid).items():
        if _APPLICATION not in command:
            yield "sidecars" if "sidecar" in command else "tethers", pid


def _spent(pids: Sequence[int]) -> tuple[float, int]:
    return sum(map(procfs.cpu_s, pids)), sum(map(procfs.wakeups, pids))


def markdown(found: Json) -> str:
    rows = [
        (
            role,
            f"{usage['processes']:.0f}",
            f"{usage['pss_mb']:.0f}",
            f"{usage['cpu']:.2f}",
            f"{usage['wakeups']:.0f}",
        )
        for role, usage in found.items()
    ]
    return report.table(("", *_FIGURES.values()), rows)
