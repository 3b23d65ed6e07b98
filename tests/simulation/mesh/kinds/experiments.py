"""Failures by accident, in an application, and on purpose: docs/tutorials/faults.md."""

import math
import random
from typing import NamedTuple

from ...system.kernel import KERNEL, sleep
from ..application import NO_FLAW, TIMEOUT_S, Flaw, Instance
from ..cluster import NotPossible
from ..steps import fault, operation
from ..trial import PUSH_S, SERVICES, Trial
from ..world import World
from .faults import duration_s
from .services import any_instance

STOP_S = 20.0  # a call times out, the leader looks back over 10 s, and reports and pushes take their time


class Injection(NamedTuple):
    flags: str
    stop_if: str = "error-rate>10%"
    is_harmful: bool = False  # the condition is then met
    timeout_s: float = TIMEOUT_S  # of the callers


INJECTIONS = (
    Injection("--abort 503"),
    Injection("--reset"),
    Injection("--delay 500ms"),
    Injection("--delay 500ms", "p90>200ms", is_harmful=True),
    Injection("--delay 500ms", is_harmful=True, timeout_s=0.2),  # under 150 ms, it counts as cancelled
    Injection("--delay 6s", is_harmful=True),
)


def any_flaw(draw: random.Random) -> Flaw:
    how = draw.choice((Flaw(500), Flaw(502), Flaw(503), Flaw(404), Flaw(delay_s=0.8), Flaw(delay_s=6)))
    return how._replace(share=draw.choice((0.3, 0.3, 1.0)))


def set_flaw(world: World, instance: Instance, flaw: Flaw) -> None:
    if instance.flaw != flaw:
        world.say(f"# {instance} {'works again' if flaw == NO_FLAW else flaw}")
        instance.flaw = flaw


@fault()
def flawed_application(world: World, draw: random.Random) -> None:
    instance = any_instance(world, draw)
    world.promises.strike(instance)
    world.strike(duration_s(draw), lambda: set_flaw(world, instance, NO_FLAW))
    set_flaw(world, instance, any_flaw(draw))


@operation()
def experiment(world: World, draw: random.Random) -> None:
    """It ends at its time, at its stop condition, or when the operator stops it."""
    service, injection = draw.choice(SERVICES), draw.choice(INJECTIONS)
    timeouts_s = world.application.timeouts_s
    if service in timeouts_s:  # another experiment runs
        raise NotPossible
    trial, name = Trial(world, draw, service), world.new_name("exp")
    for_s = STOP_S + 10 if injection.is_harmful else 10
    flags = f"{injection.flags} --percent {draw.choice((50, 80))}% --stop-if '{injection.stop_if}'"
    stop_after_s = draw.choice((math.inf, math.inf, math.inf, 3))

    def run() -> dict | None:
        if trial.cluster.run(
            draw, f"weft chaos start {service} --name {name} --for {for_s:g}s {flags}"
        ).exit_code:
            raise NotPossible
        trial.switched = KERNEL.now
        while (row := _find(trial, name)) and row["Status"] == "running":
            if KERNEL.now > trial.switched + stop_after_s:
                trial.cluster.run(draw, f"weft chaos stop {name}")
            sleep(1)
        return row

    def procedure() -> None:
        trial.harms_until = math.inf
        timeouts_s[service] = injection.timeout_s
        try:
            row = run()
        finally:
            del timeouts_s[service]
        trial.end_harm()
        if row:
            _judge(trial, row, for_s, injection)
            sleep(2 * PUSH_S)

    trial.conduct(procedure)


def _find(trial: Trial, name: str) -> dict | None:
    return next((row for row in trial.read("/v1/mesh/chaos/experiments") if row["Name"] == name), None)


def _judge(trial: Trial, row: dict, for_s: float, injection: Injection) -> None:
    lasted_s = KERNEL.now - trial.switched
    ended = f"{row['Name']} has ended after {lasted_s:.0f} s: {row['Reason'] or 'its time was over'}"
    trial.world.say(f"# {ended}")
    seen = trial.seen(trial.switched + TIMEOUT_S, trial.switched + STOP_S)
    trial.check(lasted_s < for_s + PUSH_S or not trial.world.is_calm, ended)
    if injection.is_harmful and trial.is_steady and seen.calls > 50:
        trial.check(lasted_s < STOP_S or seen.slow < seen.calls / 3, f"{ended}, though {seen}")
    if not injection.is_harmful and trial.is_undisturbed:
        trial.check("limit" not in row["Reason"], f"{ended}, though it did no harm")
