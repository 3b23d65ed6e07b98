"""Seeded canaries with default settings, through the real meters and the real judge: `make sim-canary`.

Two callers send Poisson traffic with log-normal latency. The old version fails 0.3 % of its calls, answers
1 % with 4xx, and has a median of 20 ms and a p99 of 80 ms. In half the runs, the called side reports a second
late. In half the runs, callers of a hung version have no timeout, and a fail-over hides a dead one.

With 50 methods, one call in 300 is `Pay`. The others' shares fall with their rank. In both versions, one of
them always fails, one fails a fifth of its calls, and one answers half of them with NOT_FOUND.
"""

import argparse
import math
import os
import sys
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import accumulate, product
from operator import add
from random import Random
from statistics import NormalDist, median
from typing import NamedTuple

from registry.config_entries.canary import RUNNING, CanaryStatus, ServiceCanary
from registry.measurements.sample import Trust
from registry.measurements.tally import FINE, Edge, Tally
from registry.rollouts.canary.decide import Action, Observation, decide
from registry.rollouts.canary.past import PreviousSteps
from registry.rollouts.canary.trial import Trial
from weft.telemetry.histogram import FINE_BOUNDS_S

RATES = (2, 20, 2000)
CALLERS = ("web-1", "web-2")
SIGMA = 0.6
TIMEOUT_S = 2
BLOCKS = 2048  # drawn beforehand for each size, because drawing each call would take hours
DEFAULTS = ServiceCanary(
    kind=ServiceCanary.KIND, name="orders", subset="v2", steps=(1, 5, 25, 50, 100), interval_ms=60_000
)


@dataclass(frozen=True)
class Version:
    errors: float = 0.003
    client_errors: float = 0.01
    median_s: float = 0.02
    hangs: float = 0.0
    is_dead: bool = False  # its sidecar is gone, and no health check notices
    pay_errors: float | None = field(default=None, repr=False)  # None: the calls have no methods
    timeouts: float = field(
        default=0.0, repr=False
    )  # the caller fails them, and the called side sees a cancel
    prefix: str = field(default="", repr=False)  # "/" turns the methods into paths


OLD = Version()
KINDS = {
    "good": OLD,
    "5 % errors": Version(errors=0.05),
    "hung": Version(hangs=0.5),
    "dead": Version(is_dead=True),
    "404": Version(errors=0.0, client_errors=1.0),
    "3 x slower": Version(median_s=0.06),
    "50 methods": Version(pay_errors=OLD.errors),
    "dead method": Version(pay_errors=1.0),
    "time-outs": Version(timeouts=0.1),
    "dead path": Version(pay_errors=1.0, prefix="/"),
}
GOOD = "good", "50 methods"
WRONG_MAX = dict.fromkeys(KINDS, 0.01) | {
    "hung": 0.0,
    "dead": 0.0,
    "50 methods": 0.0,
    "dead method": 0.0,
    "dead path": 0.0,
}
PAY, PAY_SHARE, PAY_CALLS, REPORT_LAG_S = "shop.Shop/Pay", 1 / 300, 10, 1
_RANKS = {f"shop.Shop/Method{it}": 1 / it for it in range(1, 50)}
SHARES = {name: it / sum(_RANKS.values()) * (1 - PAY_SHARE) for name, it in _RANKS.items()} | {PAY: PAY_SHARE}
NAMES, CUMULATIVE = list(SHARES), list(accumulate(SHARES.values()))
ODD_METHODS = {NAMES[48]: (1.0, 0.0), NAMES[47]: (0.2, 0.0), NAMES[46]: (0.0, 0.5)}


def poisson(chance: Random, mean: float) -> int:
    if mean > 30:
        return max(0, round(chance.gauss(mean, math.sqrt(mean))))
    count, rest = 0, chance.random() * math.exp(mean)
    while rest > 1:
        count, rest = count + 1, rest * chance.random()
    return count


@cache
def blocks(median_s: float, power: int) -> list[int]:
    """Fine histograms of 2**power calls each."""
    chance = Random(f"{median_s} {power}")
    if power:
        halves = blocks(median_s, power - 1)
        return [*map(add, chance.sample(halves, BLOCKS), chance.sample(halves, BLOCKS), strict=False)]
    normal = NormalDist(math.log(median_s), SIGMA)
    return [timed(math.exp(normal.inv_cdf((at + 0.5) / BLOCKS))) for at in range(BLOCKS)]


def timed(seconds: float) -> int:
    return 1 << FINE.bits * bisect_left(FINE_BOUNDS_S, seconds)


def answered(chance: Random, version: Version, calls: int) -> Tally:
    tally = Tally(calls, min(calls, poisson(chance, calls * version.errors)))
    rest = calls - tally.failed
    is_all = version.client_errors == 1
    tally.client_errors = rest if is_all else min(rest, poisson(chance, calls * version.client_errors))
    powers = (power for power in range(calls.bit_length()) if calls >> power & 1)
    tally.fine = sum(blocks(version.median_s, it)[int(chance.random() * BLOCKS)] for it in powers)
    return tally


class Stream:
    """The calls of one caller to one version. Callers without a timeout never end a hung call."""

    def __init__(self, chance: Random, caller: str, version: Version, has_timeout: bool, lag: int) -> None:
        self.chance, self.version, self.has_timeout = chance, version, has_timeout
        self.told = Edge(False, "web", "orders", reporter=caller)
        self.seen = Edge(True, "web", "orders", route=caller, reporter="orders-1")
        self.hung = [0] * TIMEOUT_S  # by the second in which they began
        self.late: list[Tally | None] = [None] * lag

    def second(self, mean: float) -> Iterable[tuple[Edge, Tally]]:
        version, calls = self.version, poisson(self.chance, mean * (1 - self.version.hangs))
        if version.is_dead:  # a resolver's fail-over hides it from callers in half the runs
            if calls:
                yield (
                    self.told,
                    answered(self.chance, OLD, calls) if self.has_timeout else Tally(calls, calls),
                )
            return
        tally = answered(self.chance, version, calls) if calls else None
        if version.hangs:
            tally = tally or Tally()
            if self.has_timeout:
                tally.unanswered = tally.given_up = self.hung.pop(0)
                tally.ended += tally.given_up
                tally.fine += tally.given_up * timed(TIMEOUT_S)
            tally.waiting = sum(self.hung)
            self.hung.append(poisson(self.chance, mean * version.hangs))
        received = tally
        if version.timeouts and (expired := poisson(self.chance, mean * version.timeouts)):
            calls_before = tally or Tally()
            tally = Tally.merge((calls_before, Tally(expired, expired)))
            received = Tally.merge((calls_before, Tally(expired, unanswered=expired)))
        if tally:
            yield self.told, tally
        self.late.append(received)
        if late := self.late.pop(0):
            yield self.seen, late


class MethodStream:
    """The gRPC calls of both callers to one version. An edge with a route is the report of a method."""

    def __init__(self, chance: Random, version: Version, lag: int) -> None:
        self.chance, self.version = chance, version
        self.odds = ODD_METHODS | {PAY: (version.pay_errors, 0.0)}
        self.seen = {
            it: Edge(True, "web", "orders", it and version.prefix + it, reporter="orders-1")
            for it in ("", *NAMES)
        }
        self.late: list[list[tuple[Edge, Tally]]] = [[]] * lag
        self.paid = 0

    def second(self, mean: float) -> Iterable[tuple[Edge, Tally]]:
        chance, reports = self.chance, []
        if mean > 100:
            counts = Counter({it: poisson(chance, mean * SHARES[it]) for it in NAMES})
        else:
            counts = Counter(chance.choices(NAMES, cum_weights=CUMULATIVE, k=poisson(chance, mean)))
        self.paid += counts[PAY]
        if counts.total():
            reports = [
                (self.seen[name], self._answer(name, calls)) for name, calls in counts.items() if calls
            ]
            total = answered(chance, self.version, counts.total())
            total.failed = sum(it.failed for _, it in reports)
            total.client_errors = sum(it.client_errors for _, it in reports)
            reports.append((self.seen[""], total))
            yield Edge(False, "web", "orders", reporter=chance.choice(CALLERS)), total
        self.late.append(reports)
        yield from self.late.pop(0)

    def _answer(self, name: str, calls: int) -> Tally:
        errors, client_errors = self.odds.get(name) or (self.version.errors, self.version.client_errors)
        tally = Tally(calls, self._some(calls, errors))
        tally.client_errors = self._some(calls - tally.failed, client_errors)
        return tally

    def _some(self, calls: int, share: float) -> int:
        if share < 0.1:
            return min(calls, poisson(self.chance, calls * share))
        return sum(self.chance.random() < share for _ in range(calls))


class End(NamedTuple):
    is_promoted: bool
    seconds: int
    reason: str
    overdue: bool  # it went on with ten reported calls of the new `Pay`, and one of the old


def run(version: Version, rate: float, seed: int, canary: ServiceCanary = DEFAULTS) -> End:
    chance, past, now = Random(f"{version} {rate} {seed}"), PreviousSteps(), 0
    new, old = (
        [Stream(chance, it, of, seed % 2 == 0, seed // 2 % 2) for it in CALLERS] for of in (version, OLD)
    )
    paid, overdue = [0] * REPORT_LAG_S, False
    if has_methods := version.pay_errors is not None:
        new, old = (
            [MethodStream(chance, it, seed // 2 % 2)]
            for it in (version, replace(version, pay_errors=OLD.errors))
        )
    for step in range(len(canary.steps) + 1):
        canary = replace(canary, status=CanaryStatus(phase=RUNNING, step=step))
        trial, began, mean = Trial("v2", "v1", now, past), now, rate / len(new)
        sides = (
            (new, trial.new, mean * canary.weight / 100),
            (old, trial.old, mean * (1 - canary.weight / 100)),
        )
        while True:
            now += 1
            for streams, meter, calls in sides:
                for stream in streams:
                    for edge, tally in stream.second(calls):
                        (meter.add_method if has_methods and edge.route else meter.add)(now, edge, tally)
            measured = trial.measure(canary, now, Trust.BOTH_SIDES, Trust.BOTH_SIDES)
            decision = decide(canary, Observation(now - began, 0, True, measured))
            if has_methods:
                paid.append(new[0].paid if old[0].paid else 0)
                overdue |= paid.pop(0) >= PAY_CALLS and decision.act is not Action.ROLL_BACK
            if decision.act is Action.ADVANCE:
                past = measured.accumulate()
                break
            if decision.act is not Action.HOLD:
                return End(decision.act is Action.FINISH, now, decision.reason, overdue)
    raise AssertionError("the last step did not end the canary")


def cell(kind: str, rate: int, seeds: range) -> tuple[list[int], float, int]:
    """The seeds with the wrong end, the median duration, and the number of promotions."""
    ends = [run(KINDS[kind], rate, seed) for seed in seeds]
    wrong = [seed for seed, end in zip(seeds, ends, strict=True) if is_wrong(kind, end)]
    return wrong, median(it.seconds for it in ends), sum(it.is_promoted for it in ends)


def is_wrong(kind: str, end: End) -> bool:
    if kind in ("dead method", "dead path"):
        return end.overdue or not (end.is_promoted or PAY in end.reason)
    return end.is_promoted != (kind in GOOD)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=1000, help="for each kind and rate; a fifth with methods")
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    asked = parser.parse_args()
    runs = {
        name: asked.runs if it.pay_errors is None else math.ceil(asked.runs / 5) for name, it in KINDS.items()
    }
    cells, fails = list(product(asked.kinds, RATES)), False
    print(
        f"{'new version':12}{'calls/s':>8}{'promoted':>10}{'rolled back':>13}{'median time':>13}  wrong seeds"
    )
    with ProcessPoolExecutor(asked.jobs) as pool:
        results = [pool.submit(cell, kind, rate, range(runs[kind])) for kind, rate in cells]
        for (kind, rate), result in zip(cells, results, strict=True):
            wrong, seconds, promoted = result.result()
            fails |= len(wrong) > WRONG_MAX[kind] * runs[kind]
            figures = f"{rate:8}{promoted:10}{runs[kind] - promoted:13}{seconds:11.0f} s"
            print(f"{kind:12}{figures}  {' '.join(map(str, wrong[:10]))}", flush=True)
    return int(fails)


if __name__ == "__main__":
    sys.exit(main())
