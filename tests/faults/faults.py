"""Finds the process that a cell names, breaks it, and gives it work that meets the fault."""

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator
from typing import NamedTuple

from tests.faults import load, shim
from tests.faults.machines import BRIDGE_NAME, Process
from tests.faults.mesh_under_faults import GRPC_PORT, NAMED, NAMED_IS_UNUSED, SERVERS, MeshUnderFaults
from tests.faults.promises import Cell
from weft_instance.runner.children import signal_each

ILL_S = 2.5  # long enough for two checks of the supervisor


class Victim(NamedTuple):
    name: str  # in MeshUnderFaults.processes
    process: Process  # for a proxy under `weft run`, its runner, whose log it shares
    pid: int


def choose(mesh: MeshUnderFaults, kind: str) -> Victim:
    """A server that is chosen has an agent and a sidecar attached."""
    if kind in ("leader", "follower"):
        leader = mesh.leader()
        name = leader if kind == "leader" else next(it for it in SERVERS if it != leader)
        mesh.attach(name)
        if (mesh.leader() == name) != (kind == "leader"):
            return choose(mesh, kind)
    else:
        name = {"agent": "vm1", "gateway": "gateway"}.get(kind, "orders-2")
    process = mesh.processes[name]
    return Victim(name, process, process.sidecar_pid() if kind in ("supervisor", "sidecar") else process.pid)


@contextlib.contextmanager
def strike(mesh: MeshUnderFaults, cell: Cell, victim: Victim) -> Iterator[Callable[[], int]]:
    """Meanwhile the victim has the fault. Yields a function that says how often it has met it."""
    with contextlib.ExitStack() as stack:
        if cell.fault == "frozen":
            os.kill(victim.pid, signal.SIGSTOP)
            stack.callback(signal_each, [victim.pid], signal.SIGCONT)  # a runner may have killed it
            yield lambda: 1
        elif cell.fault == "partition":
            stack.enter_context(shim.ordered(victim.pid, cell.fault))
            yield stack.enter_context(victim.process.machine.filtered("input", _lost(mesh, cell), "drop"))
        else:
            if cell.fault == "stuck-log":
                stack.enter_context(victim.process.log_stuck())
            if cell.fault == "hanging-resolver" and cell.process in ("sidecar", "gateway"):
                stack.enter_context(_calls_to_host_name(mesh, victim))
            if cell.process == "supervisor":
                stack.enter_context(_short_illness(mesh, victim))
            yield stack.enter_context(shim.ordered(victim.pid, cell.fault))


def _lost(mesh: MeshUnderFaults, cell: Cell) -> str:
    """The packets that no longer arrive: those from the servers, or those from a supervisor to its agent.

    The other direction works, and so do the victim's clients.
    """
    servers = f"ip saddr {{ {', '.join(mesh.machines[it].address for it in SERVERS)} }} iifname eth0"
    return {
        "agent": f"{servers} tcp sport != {GRPC_PORT}",
        "supervisor": "meta mark 1 tcp dport 8500",
        "sidecar": f"{servers} tcp sport {GRPC_PORT}",
        "gateway": f"{servers} tcp sport {GRPC_PORT}",
    }.get(cell.process, servers)


@contextlib.contextmanager
def _calls_to_host_name(mesh: MeshUnderFaults, victim: Victim) -> Iterator[None]:
    """Nothing listens at the instance's port, so the proxy dials it again and again."""
    node = {"Node": "elsewhere", "Address": BRIDGE_NAME}
    proxy = {"DestinationServiceName": "named", "DestinationServiceID": "named"}
    for service in (
        {"Service": "named", "Port": 9001},
        {"Service": "named-sidecar-proxy", "Port": 21000, "Kind": "connect-proxy", "Proxy": proxy},
    ):
        mesh.api("vm3", "catalog/register", node | {"Service": service})
    mesh.write(NAMED_IS_UNUSED | {"Redirect": None})
    try:
        with load.running({"named": lambda: mesh.call(NAMED[victim.name])}):
            yield
    finally:
        mesh.write(NAMED_IS_UNUSED)
        mesh.api("vm3", "catalog/deregister", {"Node": node["Node"]})


@contextlib.contextmanager
def _short_illness(mesh: MeshUnderFaults, victim: Victim) -> Iterator[None]:
    """The application fails its check for a moment, which its supervisor has to log and report."""
    flag = mesh.illness(victim.name)
    flag.touch()
    recovery = threading.Timer(ILL_S, flag.unlink)
    recovery.start()
    try:
        yield
    finally:
        recovery.join()
