"""The proving ground: other people's programs in a mesh of booted hosts, judged by what their clients saw."""

import argparse
import contextlib
import os
import random
import shutil
import signal
import sys
import tempfile
from collections import Counter
from pathlib import Path
from statistics import median_low

from tests.proving import chain, comparison, image, judges
from tests.proving.booted_mesh import BootedMesh
from tests.proving.record import Record
from tests.proving.scene import Scene, Step, load_all, with_needs
from tests.support.machines.hosts import Lan


def main() -> int:
    scenes = {it.name: it for it in load_all()}
    parser = argparse.ArgumentParser("python -m tests.proving", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument(
        "--scenes", default="", help=f"`all`, or some of {','.join(scenes)}; default: those of CI"
    )
    parser.add_argument("--steps", default="", help="a fixed chain, joined by commas; or `all`")
    parser.add_argument("--late-steps", default="", help="the second half draws only these steps")
    parser.add_argument("--keep-going", default="", help="`1`: a finding does not end the run")
    parser.add_argument("--consensus", default="", choices=("", "etcd"), help="default: Raft")
    options = parser.parse_args()
    names = options.scenes.split(",") if options.scenes else [it for it in scenes if not scenes[it].by_name]
    names = [it for it in scenes if not scenes[it].on_request] if names == ["all"] else names
    wanted = with_needs([it for it in names if it in scenes])
    chosen = [it for it in scenes.values() if it.always or it.name in wanted]
    steps = {step.name: step for scene in chosen for step in scene.steps}
    fixed = [] if options.steps in ("", "all") else options.steps.split(",")
    late = options.late_steps.split(",") if options.late_steps else []
    if fixed and late:
        parser.error("a fixed chain draws no late steps")
    if unknown := [it for it in names if it not in scenes] + [it for it in fixed + late if it not in steps]:
        parser.error(f"unknown: {unknown}; scenes: {', '.join(scenes)}; their steps: {', '.join(steps)}")
    if problem := image.lack():
        parser.error(problem)

    again = " ".join(f"{name.upper()}={value}" for name, value in vars(options).items() if value != "")
    print(f"make proving {again}")
    drawn = [it for it in steps.values() if options.steps == "all" or not it.allowance.kept]
    logs = Path(tempfile.mkdtemp(prefix="weft-proving-"))
    record = prove(options, chosen, [steps[it] for it in fixed], drawn, [steps[it] for it in late], logs)
    report(record)
    if findings := judges.findings(record):
        print("", *findings, "", sep="\n")
        print(f"FAILED with seed {options.seed}, after: {', '.join(it.name for it in record.steps)}")
        print(f"logs: {logs}\nagain: make proving {again}")
        return 1
    shutil.rmtree(logs)
    print(f"\nall {len(judges.JUDGES)} judges are content")
    return 0


def prove(
    options: argparse.Namespace,
    scenes: list[Scene],
    fixed: list[Step],
    drawn: list[Step],
    late: list[Step],
    logs: Path,
) -> Record:
    with image.folder() as folder, contextlib.closing(Lan(folder)) as lan:
        print("installing Weft from this checkout")
        image.make(folder / "tree", scenes=scenes)
        machines = [name for it in scenes for name in it.machines]
        mesh = BootedMesh(lan, folder / "tree", vms=("back", *machines, "front"))
        if options.consensus:
            mesh.start_etcd()
        run = chain.Run(mesh, scenes, options.seed)
        steps = chain.draw(options.seed, drawn)
        if late:
            steps = run.by_halves(steps, chain.draw(options.seed, late))
        try:
            print(f"scenes: {', '.join(it.name for it in scenes)}; logs go to {logs}")
            run.go(
                fixed or steps,
                options.minutes * 60,
                is_fixed=bool(fixed),
                keeps_going=bool(options.keep_going),
            )
        finally:
            run.keep_logs(logs)
    return run.record


def report(record: Record) -> None:
    kinds = ("connection", "call", "refusal", "failure", "wrong")
    print(f"\n{'client':22}", *(f"{it:>11}" for it in kinds), " longest pause")
    for client, log in record.logs.items():
        if client.witness:
            continue
        counts = Counter(it.kind for it in log)
        pause_s = max((int(it.text) for it in log if it.kind == "pause"), default=0)
        print(
            f"{client.name:22}", *(f"{counts[it]:11}" for it in kinds), f"{pause_s:12} s" if pause_s else ""
        )
    print(*comparison.table(record), sep="\n")
    for step, _, lost_s, direct_s in judges.outages(record):
        print(f"{step:22} {lost_s:5.1f} s without answers; {direct_s:5.1f} s without Weft")
    print("\nmedians of the first and the last third of each process's samples in the second half:")
    for (user, resource), samples in sorted(record.late_usage.items()):
        if len(samples) >= judges.SAMPLES_MIN and resource in ("KiB of memory", "open files"):
            third = len(samples) // 3
            early, late = median_low(samples[:third]), median_low(samples[-third:])
            print(f"{early:8} {late - early:+7} {resource:14} {user} {len(samples)} samples")


if __name__ == "__main__":
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    sys.stdout.reconfigure(line_buffering=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the hosts end with the run
    sys.exit(main())
