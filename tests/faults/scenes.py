"""Runs one cell of the table on a mesh that is well."""

import contextlib
import functools
import json
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from tests.faults import faults, load, promises
from tests.faults.load import Answer
from tests.faults.mesh_under_faults import (
    CALLS,
    FLIP_S,
    SECRETS,
    SERVERS,
    MeshUnderFaults,
    NotWell,
    Refused,
    rules,
)
from tests.faults.promises import Cell, Evidence, Measure
from weft_instance.supervisor.core import TTL_S

LEAST_S = 8.0  # past the lease of an agent
PAST_TTL_S = TTL_S + 3.0  # for the processes that keep an instance's check alive
MOST_S, HEAL_S = 30.0, 60.0
DENY_AT_S = 1.0  # by then, a write of the load has met the fault
DOCTOR_AT_S = 6.5  # a call counts as hung after 5 s


def run_cell(mesh: MeshUnderFaults, cell: Cell, least_s: float | None) -> list[Measure]:
    """Raises NotWell or Refused if the fault cannot be set up."""
    victim = faults.choose(mesh, cell.process)
    witness = next(it for it in SERVERS if it != victim.name)
    term, machine = mesh.term(witness), victim.process.machine
    seen = Evidence((machine.name, machine.address), denied_s=dict.fromkeys(SECRETS))
    with contextlib.ExitStack() as until_healed:
        with ThreadPoolExecutor(len(SECRETS) + 3) as operator, faults.strike(mesh, cell, victim) as count_met:
            began, is_over = time.monotonic(), Event()
            seen.calls = until_healed.enter_context(load.running(_callers(mesh)))
            seen.requests = until_healed.enter_context(load.running(_api_clients(mesh, witness)))
            jobs = [
                operator.submit(_deny, mesh, is_over),
                *(
                    operator.submit(_consult_doctor, mesh, it, cell, seen, is_over)
                    for it in ("vm3", machine.name)
                ),
                *(operator.submit(_await_deny, mesh, it, seen, is_over) for it in SECRETS),
            ]
            try:
                while not _is_complete(cell, seen, least_s):
                    time.sleep(0.25)
                    seen.lasted_s, seen.met = time.monotonic() - began, count_met()
                    seen.checks_follow = _do_checks_follow(cell, seen.requests["reads at server"])
            finally:
                is_over.set()
        ended = began + seen.lasted_s
        for it in jobs:
            it.result()
        try:
            mesh.write(*rules(denies=False))
            mesh.wait_until_well(HEAL_S)
            seen.healed_s = time.monotonic() - ended
        except NotWell as error:
            seen.illness = str(error)
    with contextlib.suppress(Refused):
        seen.elections = mesh.term(witness) - term
    return promises.judge(cell, seen)


def _callers(mesh: MeshUnderFaults) -> dict[str, load.Send]:
    return {name: functools.partial(mesh.call, route) for name, route in CALLS.items()}


def _api_clients(mesh: MeshUnderFaults, server: str) -> dict[str, load.Send]:
    """At a server that is well, and at the agent that is struck or attached to the struck server."""
    clients = {}
    for place, machine in (("server", server), ("agent", "vm1")):
        clients[f"writes at {place}"] = functools.partial(mesh.ask, machine, f"kv/load/{place}", 1)
        clients[f"reads at {place}"] = functools.partial(mesh.ask, machine, "health/state/any")
    return clients


def _is_complete(cell: Cell, seen: Evidence, least_s: float | None) -> bool:
    if least_s is None:
        least_s = PAST_TTL_S if cell.process in ("agent", "supervisor") and seen.met else LEAST_S
    if seen.lasted_s < least_s:
        return False
    has_doctor_ended = {"vm3", seen.machine[0]} <= seen.findings.keys() or promises.naming(cell, seen)
    if seen.lasted_s >= MOST_S and has_doctor_ended:  # on a busy machine, doctor may take longer
        return True
    return not promises.misses(cell, list(promises.during_fault(cell, seen)))


def _do_checks_follow(cell: Cell, reads: Sequence[Answer]) -> bool | None:
    """Whether the catalog learns of changes from an agent or a supervisor whose disk or log is broken."""
    if cell.process not in ("agent", "supervisor") or not cell.fault.endswith(("-disk", "-log")):
        return None
    check = ("vm1", "service:changing") if cell.process == "agent" else ("vm2", "service:orders-2")
    statuses = [
        (read.sent_s, it["Status"])
        for read in sorted(reads)
        for it in (json.loads(read.body) if read.status == 200 else ())
        if (it["Node"], it["CheckID"]) == check
    ]
    if cell.process == "agent":
        return {status for sent_s, status in statuses if sent_s > FLIP_S} >= {"passing", "warning"}
    return any(status == "critical" for _, status in statuses) and statuses[-1][1] == "passing"


def _deny(mesh: MeshUnderFaults, is_over: Event) -> None:
    is_over.wait(DENY_AT_S)
    with contextlib.suppress(NotWell):  # then no proxy shows the deny
        mesh.write(*rules(denies=True))


def _await_deny(mesh: MeshUnderFaults, proxy: str, seen: Evidence, is_over: Event) -> None:
    route, refusal = SECRETS[proxy]
    is_over.wait(DENY_AT_S)
    began = time.monotonic()
    while not is_over.wait(0.3):
        if mesh.call(route)[0] == refusal and not is_over.is_set():
            seen.denied_s[proxy] = time.monotonic() - began
            return


def _consult_doctor(mesh: MeshUnderFaults, machine: str, cell: Cell, seen: Evidence, is_over: Event) -> None:
    """The operator runs it on vm3, and on the victim's machine too if that does not help."""
    pause_s = DOCTOR_AT_S if machine == "vm3" else 2 * DOCTOR_AT_S
    while not is_over.wait(pause_s) and not promises.naming(cell, seen):
        findings = [text for level, text in mesh.doctor(machine, is_over) if level != "ok"]
        if not (is_over.is_set() or promises.naming(cell, seen)):
            seen.findings = {**seen.findings, machine: findings}
        pause_s = 2.0
