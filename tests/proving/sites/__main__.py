"""Three sites with one open port each, under faults of the network, judged by what their clients saw."""

import argparse
import contextlib
import os
import random
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from tests.e2e.peering.clusters_on_hosts import wait
from tests.proving.sites import judges
from tests.proving.sites.clients import Client, calling
from tests.proving.sites.ground import CALLERS, ground
from tests.proving.sites.run import Run, row
from tests.proving.sites.steps import STEPS
from tests.support.plugins import external_programs

PROGRAMS = ("nft", "haproxy", "conntrack")


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.proving.sites", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--steps", default="", help="joined by commas; default: all, in the seed's order")
    options = parser.parse_args()
    drawn = random.Random(options.seed).sample(list(STEPS), len(STEPS))
    names = options.steps.split(",") if options.steps else drawn
    if unknown := [it for it in names if it not in STEPS]:
        parser.error(f"unknown: {unknown}; the steps are {', '.join(STEPS)}")
    if os.geteuid() != 0:
        parser.error("hosts of their own need root")
    if missing := [
        external_programs.DEBIAN_PACKAGES[it] for it in PROGRAMS if not external_programs.find(it)
    ]:
        parser.error(f"programs are missing: apt-get install {' '.join(missing)}")

    again = f"make proving-sites SEED={options.seed} STEPS={','.join(names)}"
    logs = Path(tempfile.mkdtemp(prefix="weft-sites-"))
    print(f"{again}\nlogs go to {logs}")
    findings = prove(options.seed, names, logs)
    for log in sorted(logs.glob("*/*/output")):
        host = log.parent.relative_to(logs)
        findings += [f"{host}: {it}" for it in judges.tracebacks(log.read_text(errors="replace"))]
    if findings:
        print(
            "",
            *findings,
            "",
            f"FAILED with seed {options.seed}",
            f"logs: {logs}",
            f"again: {again}",
            sep="\n",
        )
        return 1
    shutil.rmtree(logs)
    print("\nall judges are content")
    return 0


def prove(seed: int, names: list[str], logs: Path) -> list[str]:
    with ground(logs) as sites, contextlib.ExitStack() as stack:
        run = Run(sites, seed)
        try:
            sites.start()
            for caller, port in CALLERS.items():
                client = stack.enter_context(contextlib.closing(Client(sites.east.server, port)))
                wait(lambda it=client: it.call(random.Random(seed)).instance, f"{caller} is served")
                stack.enter_context(calling(client, seed, run.calls[caller], logs / f"{caller}.calls"))
            print(row("step", "clock", "caller", "calls", "failed", "served again"))
            run.take("calm", lambda _: None)
            for name in names:
                run.take(name, STEPS[name])
        except (AssertionError, OSError) as error:
            run.findings.append(f"{run.taken[-1] if run.taken else 'the start'} failed: {error}")
    return run.findings


if __name__ == "__main__":
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    sys.stdout.reconfigure(line_buffering=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the hosts end with the run
    sys.exit(main())
