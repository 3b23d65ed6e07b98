"""Prints how the watch ends for generated changes. Exits with 1 if one breaks a promise."""

import argparse
import asyncio
import logging
import multiprocessing
import sys
from collections import Counter
from functools import partial

import structlog

from tests.changes import hidden_harm, methods, way_back
from tests.changes.trials import election_of, judged
from tests.support import virtual_time
from tests.support.plugins import own_network


def run(seed, judge=judged):
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    with virtual_time.installed() as clock, asyncio.Runner(loop_factory=virtual_time.Loop) as runner:
        result = runner.run(judge(seed))
        assert clock.is_virtual
    return seed, *result


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=250)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("only", type=int, nargs="*", help="run only these seeds")
    parser.add_argument("--method-seeds", type=int, default=60, help="for the service with 50 methods")
    parser.add_argument("--way-back-seeds", type=int, default=24, help="for steps whose destination is worse")
    parser.add_argument("--rest-seeds", type=int, default=24, help="for a dead path, time-outs and latency")
    parser.add_argument("--jobs", type=int)
    given = parser.parse_args()
    table, outages, slowest_s, exceptions = Counter(), Counter(), Counter(), 0
    with multiprocessing.get_context("fork").Pool(given.jobs, initializer=own_network.enter) as pool:
        for seed, text, strict, plain, broken in pool.imap(
            run, given.only or range(given.first, given.first + given.seeds)
        ):
            election = election_of(seed) or "-"
            row = strict.harm, election, strict.outcome, plain.outcome if plain else "-"
            table[row] += 1
            if strict.harm == "most":
                slowest_s[election] = max(slowest_s[election], round(strict.after_s, 1))
                outages.update(strict.edges)
            print(f"{seed:4}", *(f"{it:9}" for it in row), f"{strict.after_s:4.1f} s  {text}", flush=True)
            if broken or given.only or strict.outcome == "in-doubt":
                print(
                    f"     {broken.upper()} {strict.edges}: {strict.reason}; without --strict: "
                    f"{plain and plain.reason}"
                )
            exceptions += bool(broken)
        seeds = range(given.first, given.first + (0 if given.only else given.method_seeds))
        for seed, text, trial, broken in pool.imap(partial(run, judge=methods.judged), seeds):
            election = methods.election_of(seed) or "-"
            if text in methods.HARMFUL:
                table["1 of 50 methods", election, "-", trial.outcome] += 1
            else:
                table["0 of 50 methods", election, trial.outcome, "-"] += 1
            print(
                f"{seed:4} {election:9} {trial.outcome:9} {text}: {broken.upper()} {trial.reason}", flush=True
            )
            exceptions += bool(broken)
        seeds = range(given.first, given.first + (0 if given.only else given.way_back_seeds))
        for seed, text, end, broken in pool.imap(partial(run, judge=way_back.judged), seeds):
            print(f"{seed:4} {text}: {broken.upper()} {end.failed_share:.0%} fail; {end.reason}", flush=True)
            exceptions += bool(broken)
        seeds = range(given.first, given.first + (0 if given.only else given.rest_seeds))
        for seed, text, reason, broken in pool.imap(partial(run, judge=hidden_harm.judged), seeds):
            print(f"{seed:4} {text}: {broken.upper()} {reason}", flush=True)
            exceptions += bool(broken)
    head = "\ncalls that fail", "election", "--strict", "without"
    for row, count in (head, "changes"), *sorted(table.items()):
        print(*(f"{it:16}" for it in row), count)
    print(f"Outages by client: {dict(outages)}")
    print(
        f"The slowest undo of an outage, in seconds by election: {dict(slowest_s)}. Exceptions: {exceptions}."
    )
    return bool(exceptions)


if __name__ == "__main__":
    sys.exit(main())
