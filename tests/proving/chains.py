"""Runs the twenty chains of a seed, several side by side, and prints one line for each."""

import argparse
import contextlib
import dataclasses
import os
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from tests.proving import chain, image, judges, plans
from tests.proving.booted_mesh import BootedMesh
from tests.proving.scene import load, load_all
from tests.support.machines.hosts import Lan
from tests.support.processes import Child

SCENES = ("ledger", "rotations", "redis")
AT_ONCE = 2 * (os.cpu_count() or 1)  # a chain keeps half a core busy


def main() -> int:
    steps = {step.name for scene in load_all() for step in scene.steps}
    parser = argparse.ArgumentParser("python -m tests.proving.chains", description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--chains", default="", help="numbers from 1 to 20, joined by commas; default: all")
    parser.add_argument("--steps", default="", help="these steps instead of the drawn ones")
    parser.add_argument("--jobs", type=int, default=AT_ONCE, help="how many run at once")
    parser.add_argument("--within", nargs=2, type=Path, help=argparse.SUPPRESS)  # of trees, and of logs
    options = parser.parse_args()
    drawn = dict(enumerate(plans.draw(options.seed), 1))
    numbers = options.chains.split(",") if options.chains else list(map(str, drawn))
    fixed = tuple(options.steps.split(",")) if options.steps else ()
    if unknown := {*numbers} - {*map(str, drawn)} | {*fixed} - steps:
        parser.error(
            f"unknown: {sorted(unknown)}; chains: 1 to {len(drawn)}; steps: {', '.join(sorted(steps))}"
        )
    if problem := image.lack():
        parser.error(problem)
    chosen = {it: dataclasses.replace(drawn[it], steps=fixed or drawn[it].steps) for it in map(int, numbers)}
    if options.within:
        ((number, plan),) = chosen.items()
        return run_one(plan, f"{options.seed}/{number}", *options.within)

    logs = Path(tempfile.mkdtemp(prefix="weft-chains-"))
    print(f"seed {options.seed}; logs go to {logs}")
    with image.folder() as trees:
        image.make(trees / "today")
        if any("upgrade" in it.steps for it in chosen.values()):
            image.make_released(trees / "released")
        failures = run_all(options, chosen, trees, logs)
    print(f"{len(chosen) - failures} of {len(chosen)} chains hold")
    if not failures:
        shutil.rmtree(logs)
    return int(bool(failures))


def run_all(options: argparse.Namespace, chosen: dict[int, plans.Plan], trees: Path, logs: Path) -> int:
    """Each in a process of its own. Returns how many have failed."""
    waiting, running, failures = list(chosen), {}, 0
    try:
        while waiting or running:
            if waiting and len(running) < options.jobs:
                number = waiting.pop(0)
                running[number] = start(options, number, trees, logs / str(number)), time.monotonic()
            time.sleep(2)  # so they do not all boot at once
            for number, (process, began) in list(running.items()):
                if process.exit_code is None:
                    continue
                del running[number]
                plan, verdict = chosen[number], "FAILED" if process.exit_code else "ok"
                print(
                    f"{number:2} {verdict:6} {time.monotonic() - began:4.0f} s {plan.variant:6}", *plan.steps
                )
                if process.exit_code:
                    failures += 1
                    steps = f" STEPS={options.steps}" if options.steps else ""
                    again = f"make chains SEED={options.seed} CHAINS={number}{steps}"
                    print(f"   see {logs}/{number}/output; again: {again}")
    finally:
        for process, _ in running.values():
            process.terminate()
        for process, _ in running.values():
            process.wait()
    return failures


def start(options: argparse.Namespace, number: int, trees: Path, logs: Path) -> Child:
    logs.mkdir()
    given = [
        f"--seed={options.seed}",
        f"--chains={number}",
        f"--steps={options.steps}",
        "--within",
        trees,
        logs,
    ]
    command = [sys.executable, "-m", "tests.proving.chains", *given]
    return Child(command, logs / "output", start_new_session=True)


def run_one(plan: plans.Plan, seed: str, trees: Path, logs: Path) -> int:
    steps = {step.name: step for scene in load_all() for step in scene.steps}
    scenes = [load(it) for it in (*SCENES, *(["abroad"] if plan.variant == "peered" else []))]
    is_released = "upgrade" in plan.steps
    for scene in scenes if is_released else ():  # the release cuts connections when their certificates end
        scene.clients = {client: it for client, it in scene.clients.items() if not client.keeps}
    with image.folder() as folder, contextlib.closing(Lan(folder)) as lan:
        mesh = BootedMesh(lan, trees / ("released" if is_released else "today"))
        mesh.tree = trees / "today"
        if plan.variant:
            mesh.etcd = mesh.add_host("etcd")
            mesh.start_etcd()
        run = chain.Run(mesh, scenes, seed, rest_s=0)
        try:
            run.go([steps[it] for it in plan.steps], 0, is_fixed=True)
        finally:
            run.keep_logs(logs)
    findings = judges.findings(run.record)
    print(*findings, sep="\n")
    return int(bool(findings))


if __name__ == "__main__":
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    sys.stdout.reconfigure(line_buffering=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the hosts end with the run
    sys.exit(main())
