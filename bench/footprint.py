"""What an idle machine pays for the mesh: its agent, services in one proxy, and one under `weft run`."""

import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from . import agent_sides, mesh, procfs, report
from .processes import Child, free_port
from .units import Units

Json = dict[str, Any]

COUNTS = (1, 10, 30)
SETTLE_S = 20.0  # after the start, until the processes have nothing left to do
IDLE_S = 15.0  # a multiple of each period that an idle process keeps
AGENT = "the agent alone"
RUN = "with one service under `weft run`"
_READY_S = 120.0
_FIGURES = {"processes": "processes", "mb": "MB", "cpu": "% of a core", "wakeups": "wake-ups/s"}
_APPLICATION = """
import socket, sys
server = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    server.accept()[0].close()
"""


def title(count: int) -> str:
    return f"with {count} service{'s' * (count > 1)} of `weft enable`"


def measure(checkout: Path | None, progress: Callable[[str], None]) -> Json:
    """Title -> the machine's figures. `checkout` runs another version of Weft. Raises BenchError."""
    weft = mesh.of_checkout(checkout) if checkout else mesh.WEFT
    found: Json = {}

    def record(name: str, pids: Sequence[int]) -> None:
        found[name] = _idle([agent.pid, *pids])
        progress(f"footprint, {name}: {found[name]['mb']:.0f} MB")

    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weft-bench-")))
        side = agent_sides.weft(stack, directory, weft)
        agent = side.processes[1]
        address = f"{agent_sides.HOST}:{side.http}"
        record(AGENT, ())
        with _run(directory, weft, address) as runner:
            children = procfs.children(runner.pid).items()
            record(RUN, [runner.pid, *(pid for pid, command in children if _APPLICATION not in command)])
        units = stack.enter_context(Units(weft, directory))
        for count in COUNTS:
            for number in range(len(units.services), count):
                _enable(stack, units, address, number)
            record(
                title(count),
                [pid for unit in (*units.proxies.values(), *units.services.values()) for pid in unit.pids],
            )
    return found


def _run(directory: Path, weft: Sequence[str], address: str) -> Child:
    port = str(free_port())
    ready = directory / "run.ready"
    command = [*weft, "run", f"--http-addr={address}", "--service=run", f"--upstream=service-0={free_port()}"]
    command += [f"--port={port}", f"--sidecar-port={free_port()}", f"--ready-file={ready}"]
    command += ["--drain-timeout=0s", "--", sys.executable, "-ISc", _APPLICATION, port]
    with ExitStack() as stack:
        child = stack.enter_context(Child("run", command, directory))
        child.wait_until(ready.exists, "it was in service", _READY_S)
        stack.pop_all()
    return child


def _enable(stack: ExitStack, units: Units, address: str, number: int) -> None:
    """Starts a service that may call the one before it, and waits until it is in service."""
    name = f"service-{number}"
    port = str(free_port())
    stack.enter_context(Child(f"{name}-app", [sys.executable, "-ISc", _APPLICATION, port], units.folder))
    variables = {"WEFT_HTTP_ADDR": address, "WEFT_PORT": port, "WEFT_SIDECAR_PORT": str(free_port())}
    variables["WEFT_UPSTREAM"] = f"service-{max(0, number - 1)}={free_port()}"
    unit = units.define(name, "main", variables)
    units.start(name)
    unit.wait_until(lambda: unit.status == "in service", "it was in service")


def _idle(pids: Sequence[int]) -> Json:
    time.sleep(SETTLE_S)
    before = _spent(pids)
    time.sleep(IDLE_S)
    after = _spent(pids)
    return {
        "processes": len(pids),
        "mb": round(procfs.machine_mb(pids), 1),
        "cpu": round(100 * (after[0] - before[0]) / IDLE_S, 2),
        "wakeups": round((after[1] - before[1]) / IDLE_S),
    }


def _spent(pids: Sequence[int]) -> tuple[float, int]:
    return sum(map(procfs.cpu_s, pids)), sum(map(procfs.wakeups, pids))


def markdown(found: Json) -> str:
    rows = [
        (name, f"{usage['processes']}", f"{usage['mb']:.0f}", f"{usage['cpu']:.1f}", f"{usage['wakeups']}")
        for name, usage in found.items()
    ]
    return report.table(("An idle machine", *_FIGURES.values()), rows)
