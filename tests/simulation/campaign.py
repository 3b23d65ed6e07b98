"""Many seeds over all cores; what failed, and the command that replays it."""

import itertools
import multiprocessing
import os
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from .invariants import Violation
from .mutants import CONTROL, MUTANTS, planted
from .options import draw_options, draw_theme
from .servers import mutants as _servers_mutants  # noqa: F401 - adds to MUTANTS
from .servers.operations import OPERATIONS
from .servers.seeds import SimulatedServers, draw_operations
from .simulated_cluster import SimulatedCluster
from .system.fork import run_in_fork

PROGRESS_S = 5.0
CONTROL_RUNS = 100
SERVERS_CPU_MAX_S = 120  # a seed takes about a second


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a seed ended. `rule` is "" when all held."""

    seed: int
    mutant: str
    rule: str = ""
    detail: str = ""
    counts: Counter[str] = field(default_factory=Counter)
    trace: tuple[str, ...] = ()
    is_of_servers: bool = False

    @property
    def replay(self) -> str:
        mutant = f" --mutant {self.mutant}" if self.mutant else ""
        return f"python -m tests.simulation --seed {self.seed}{' --servers' * self.is_of_servers}{mutant}"


def run_seed(seed: int, mutant: str = "", servers: bool = False, *, trace: bool = False) -> Outcome:
    """One seed from nothing to its verdict; the same each time. It runs whole `servers`, or Raft's cores."""
    if not servers:
        return _run_here(seed, mutant, servers, trace)
    outcome = run_in_fork(lambda: _run_here(seed, mutant, servers, trace), SERVERS_CPU_MAX_S)
    return outcome or Outcome(seed, mutant, "simulator", "the run hung or crashed", is_of_servers=True)


def _run_here(seed: int, mutant: str, servers: bool, trace: bool) -> Outcome:
    cluster = (
        SimulatedServers(seed, trace=trace) if servers else SimulatedCluster(draw_options(seed), trace=trace)
    )
    rule = detail = ""
    try:
        with planted(mutant):
            cluster.run()
    except Violation as violation:
        rule, detail = violation.rule, str(violation)
    except Exception as error:  # the core's own invariants, and bugs of any kind: each is a find
        rule, detail = type(error).__name__, traceback.format_exc(-6)
    return Outcome(seed, mutant, rule, detail, cluster.counts, tuple(cluster.trace or ()), servers)


def _run_job(job: tuple[int, str, bool]) -> Outcome:
    return run_seed(*job)


def run_jobs(jobs: Iterable[tuple[int, str, bool]], processes: int = 0) -> Iterator[Outcome]:
    """Outcomes of (seed, mutant, servers) as they come, from one process per core."""
    processes = processes or len(os.sched_getaffinity(0))
    if processes == 1:
        yield from map(_run_job, jobs)
        return
    with multiprocessing.get_context("spawn").Pool(processes) as pool:
        yield from pool.imap_unordered(_run_job, jobs, chunksize=1)


def run_seeds(seeds: range, processes: int = 0, *, servers: bool = False) -> int:
    """Runs them all, prints progress and each failure; answers how many failed."""
    began = shown = time.monotonic()
    counts: Counter[str] = Counter()
    failed = done = 0
    for outcome in run_jobs(((seed, "", servers) for seed in seeds), processes):
        done += 1
        counts += outcome.counts
        if outcome.rule:
            failed += 1
            print(f"seed {outcome.seed}: {outcome.detail}\n  replay: {outcome.replay}", flush=True)
        if time.monotonic() - shown > PROGRESS_S:
            shown = time.monotonic()
            _progress(f"{done}/{len(seeds)} seeds, {failed} failed, {done / (shown - began):.1f} seeds/s")
    seconds = time.monotonic() - began
    print(f"{done} seeds in {seconds:.1f} s: {failed} failed")
    print("  " + ", ".join(f"{name} {counts[name]}" for name in sorted(counts)))
    return failed


def hunt(mutant: str, first: int, runs: int, processes: int = 0) -> Outcome | None:
    """A seed that kills the mutant, among so many from `first` on that have its theme."""
    theme = MUTANTS[mutant].theme
    servers = theme in OPERATIONS
    theme_of = (lambda seed: draw_operations(seed)[0]) if servers else draw_theme
    seeds = (seed for seed in itertools.count(first) if not theme or theme_of(seed) == theme)
    for outcome in run_jobs(((seed, mutant, servers) for seed in itertools.islice(seeds, runs)), processes):
        if outcome.rule:
            return outcome
    return None


def run_mutants(names: Iterable[str], first: int, runs: int, processes: int = 0) -> int:
    """Hunts each; prints the seed that killed it; answers how many survived."""
    survived = 0
    for name in names:
        began = time.monotonic()
        tries = min(runs, CONTROL_RUNS) if name == CONTROL else runs
        killer = hunt(name, first, tries, processes)
        took = f"{time.monotonic() - began:.1f} s"
        if name == CONTROL:
            survived += killer is not None
            verdict = "FAILED " + killer.replay if killer else f"survived {tries} seeds, as it must"
            print(f"control: {verdict}, {took}", flush=True)
        elif killer is None:
            survived += 1
            print(f"SURVIVED {name}: {tries} seeds, {took}", flush=True)
        else:
            print(f"killed {name}: seed {killer.seed} ({killer.rule}), {took}; {killer.replay}", flush=True)
    return survived


def _progress(line: str) -> None:
    print(line, file=sys.stderr, flush=True)
