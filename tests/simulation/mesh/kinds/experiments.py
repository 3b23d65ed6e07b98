"""Failures by accident, in an application, and on purpose: docs/guides/experiments.md."""

import math
import random

from ...system.kernel import KERNEL, sleep
from ..application import NO_FLAW, TIMEOUT_S, Flaw, Instance
from ..steps import fault, operation
from ..trial import PUSH_S, SERVICES, Trial
from ..world import World
from .faults import duration_s
from .services import any_instance

STOP_S = 20.0  # a call times out, the leader looks back over 10 s, and reports and pushes take their time
# Each injected fault with a stop condition, and whether that is then met.
FAULTS = (
    ("--abort 503", "error-rate>10%", False),
    ("--reset", "error-rate>10%", False),
    ("--delay 500ms", "error-rate>10%", False),
    ("--delay 500ms", "p90>200ms", True),
    (f"--delay {TIMEOUT_S + 1:g}s", "error-rate>10%", True),
    (f"--delay {TIMEOUT_S + 1:g}s", "error-rate>20%", True),
)


def any_flaw(draw: random.Random) -> Flaw:
    how = draw.choice((Flaw(500), Flaw(503), Flaw(404), Flaw(delay_s=0.8), Flaw(delay_s=TIMEOUT_S + 1)))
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
    trial = Trial(world, draw, draw.choice(SERVICES))
    name, (injected, condition, is_harmful) = world.new_name("exp"), draw.choice(FAULTS)
    for_s = STOP_S + 10 if is_harmful else 10
    stop_after_s = draw.choice((math.inf, math.inf, 3))

    def procedure() -> None:
        trial.harms_until = math.inf
        flags = f"{injected} --percent {draw.choice((50, 80))}% --for {for_s:g}s --stop-if '{condition}'"
        asked = KERNEL.now
        if trial.cluster.run(draw, f"weft chaos start {trial.service} --name {name} {flags}").exit_code:
            return
        trial.switched = KERNEL.now
        while (row := _find(trial, name)) and row["Status"] == "running":
            if KERNEL.now > trial.switched + stop_after_s:
                trial.cluster.run(draw, f"weft chaos stop {name}")
            sleep(1)
        lasted_s = KERNEL.now - asked
        trial.end_harm()
        world.say(f"# {name} has ended: {row and row['Reason']}")
        if trial.is_steady and row:
            _judge(trial, row, lasted_s, for_s, is_harmful)
            sleep(2 * PUSH_S)

    trial.conduct(procedure)


def _find(trial: Trial, name: str) -> dict | None:
    return next((row for row in trial.read("/v1/mesh/chaos/experiments") if row["Name"] == name), None)


def _judge(trial: Trial, row: dict, lasted_s: float, for_s: float, is_harmful: bool) -> None:
    ended = f"{row['Name']} ended after {lasted_s:.0f} s, as {row['Reason']}"
    seen = trial.seen(trial.switched + TIMEOUT_S, trial.switched + STOP_S)
    trial.check(lasted_s < for_s + 5 or not trial.world.is_calm, ended)
    if is_harmful and seen.calls > 50 and trial.is_undisturbed:
        trial.check(lasted_s < STOP_S or seen.failed + seen.slow < seen.calls / 3, f"{ended}, though {seen}")
    if not is_harmful and trial.is_undisturbed:
        trial.check("limit" not in row["Reason"], f"{ended}, though it did no harm")
