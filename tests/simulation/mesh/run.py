"""Runs one plan in a process of its own, which is a fork of the caller."""

import _signal
import os
import pickle
import random
import resource
import shutil
import tempfile
import traceback
from dataclasses import dataclass, field
from pathlib import Path

from ..system.kernel import KERNEL, sleep
from ..system.network import NETWORK
from ..system.product import freeze_garbage
from . import kinds  # noqa: F401 - registers the kinds
from .cluster import NotPossible
from .healing import heal
from .journal import Journal
from .routes import declared_by, watch_writes
from .steps import HEAL, KINDS, Step
from .world import World

PAUSES_S = (0, 0, 0.1, 0.5, 1, 2, 5)  # between two steps
CPU_MAX_S = 600  # a run that takes longer is killed
_IN_MEMORY = Path("/dev/shm")


@dataclass
class Result:
    invariant: str = ""  # the one that broke
    text: str = ""
    taken: list[Step] = field(default_factory=list)  # up to the failure
    lines: list[str] = field(default_factory=list)
    digest: str = ""
    steps: int = 0  # that were possible
    judged_calls: int = 0
    routes: set[str] = field(default_factory=set)  # the writing ones that were used
    cpu_s: float = 0.0


def run(seed: int, plan: list[Step], journal: Journal | None = None) -> Result:
    freeze_garbage()
    disks = Path(
        tempfile.mkdtemp(prefix=f"weft-sim-{os.getpid()}-", dir=_IN_MEMORY if _IN_MEMORY.is_dir() else None)
    )
    reading, writing = os.pipe()
    try:
        if not (child := os.fork()):
            try:
                _signal.signal(_signal.SIGINT, _signal.SIG_DFL)  # or a simulated command would catch Ctrl-C
                resource.setrlimit(resource.RLIMIT_CPU, (CPU_MAX_S, CPU_MAX_S))
                with open(writing, "wb") as pipe:  # noqa: PTH123
                    pickle.dump(_run_here(seed, plan, disks, journal or Journal()), pipe)
            except Exception:
                traceback.print_exc(file=open(2, "w", buffering=1))  # noqa: SIM115
            finally:
                os._exit(0)
        os.close(writing)
        with open(reading, "rb") as pipe:  # noqa: PTH123
            answer = pipe.read()
        usage = os.wait4(child, 0)[2]
    finally:
        shutil.rmtree(disks)
    result = pickle.loads(answer) if answer else Result("simulator", "the run hung or crashed", plan)
    result.cpu_s = usage.ru_utime + usage.ru_stime
    return result


def _run_here(seed: int, plan: list[Step], disks: Path, journal: Journal) -> Result:
    KERNEL.draw.seed(seed)
    random.seed(seed)
    world, taken = World(disks, journal), list[Step]()
    desk = world.new_host("desk", name="desk", ip="10.0.1.1")
    world.director = world.spawn(desk, "operator", lambda: _direct(world, seed, plan, taken))
    routes = _check_routes(world, taken)
    KERNEL.on_crash = world.on_crash
    NETWORK.run_timers()
    world.contact.keep_looking()
    KERNEL.run_until_exit(world.director)
    invariant, text = world.violation or ("", "")
    figures = (world.steps, world.promises.judged, routes)
    return Result(invariant, text, taken, journal.lines, journal.digest.hexdigest(), *figures)


def _check_routes(world: World, taken: list[Step]) -> set[str]:
    """Returns a set that gathers the writing routes as they are used."""
    used = set[str]()

    def on_write(route: str) -> None:
        is_declared = route in used or route in declared_by(step.kind for step in taken)
        world.check(is_declared, "simulator", f"no step so far declares {route} in routes.py")
        used.add(route)

    watch_writes(on_write)
    return used


def _direct(world: World, seed: int, plan: list[Step], taken: list[Step]) -> None:
    world.build(random.Random(f"layout {seed}"))
    heal(world)
    for step in plan:
        taken.append(step)
        if step.kind == HEAL:
            heal(world)
            continue
        draw = random.Random(str(step))
        pause_s = draw.choice(PAUSES_S)
        try:
            KINDS[step.kind].action(world, draw)
        except NotPossible:
            continue
        world.steps += 1
        sleep(pause_s)
    heal(world)
    world.check_commands()
