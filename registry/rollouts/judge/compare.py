"""Decides whether new calls are better than old ones, the same or worse, or that it is not known. Sans-IO.

A canary compares the new version with the old one, `weft apply --watch` the time after a change with the time
before, and a rollback its result with what it replaced. docs/design/judge.md has the rules in words.
"""

import math
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import NamedTuple

from weft.protocol.automatic_steps import REQUESTS_MIN
from weft.protocol.findings import Doubt, Kind, RolloutFinding
from weft.telemetry.histogram import FINE_BOUNDS_S

from ...measurements.calls import (
    FAILED,
    FAR_SLOWER,
    HUNG,
    REJECTED,
    SLOW,
    SLOWER,
    Calls,
    Measure,
    Share,
    Slowdown,
)
from ...measurements.operations import PATH
from ...measurements.sample import Count, Part, Sample
from ...measurements.tally import METHOD
from .chance import (
    CERTAIN,
    LIKELY,
    surprise_of_count,
    surprise_of_loss,
    surprise_of_share,
    surprise_of_shares,
)

GROWTH = 1.1  # a share of bad calls may grow by this factor, besides its margin
WIDE_MARGIN = 0.05  # for a share that few calls have given, or that varies in bursts
BAD_CALLS_MIN = 3  # fewer prove nothing
DEAD_CALLS_MIN = 10  # so many bad calls without a good one need no statistics
FAILED_SHARE_MAX = 0.2  # calls have worked if no more of them were bad
USUAL_WAIT_FACTOR = 1.5  # the number of calls that have not ended may grow by this factor


class Result(Enum):
    BETTER = auto()
    SAME = auto()
    WORSE = auto()
    NOT_KNOWN = auto()  # with findings, the calls look worse; without, they are too few


class Verdict(NamedTuple):
    result: Result
    findings: tuple[RolloutFinding, ...] = ()  # the gravest first


class Standard(NamedTuple):
    """What to compare, and how sure to be."""

    measures: tuple[Measure, ...] = (FAILED, REJECTED)
    quantiles: tuple[float, ...] = ()  # of the latency
    slowdown: Slowdown = SLOWER
    proof: float = CERTAIN  # the surprise that makes confirmed calls worse
    suspicion: float = LIKELY  # the surprise that keeps calls from being the same
    tests: int = 1  # how many samples are judged side by side, each with its own chance to err
    enough: int = REQUESTS_MIN  # the confirmed calls that both samples need to be the same
    warm_up: int = 0  # a proof counts the new calls as at least this many, which excuses a cold start
    is_final: bool = False  # no more calls will come, so a fixed limit holds exactly
    is_operation: bool = False  # its calls are few, and fail in bursts


def judge(new: Sample, old: Sample, standard: Standard) -> Verdict:
    found = [
        *(_examine(new, old, measure, standard) for measure in standard.measures),
        *(_examine_latency(new, old, *slow, standard) for slow in _quantiles(old, standard)),
    ]
    if findings := by_gravity(filter(None, found)):
        return Verdict(Result.NOT_KNOWN if findings[0].doubt else Result.WORSE, findings)
    if min(new.confirmed, old.confirmed) < standard.enough:
        return Verdict(Result.NOT_KNOWN)
    gain = _surprise(old.count(FAILED).by_callers, new.count(FAILED).by_callers, FAILED)
    return Verdict(Result.BETTER if gain > standard.suspicion else Result.SAME)


def is_suspect(operation: Calls, standard: Standard) -> bool:
    """Whether `judge_operation` could find anything. This spares the leader most of that work."""
    bad = operation.ended - operation.successes + operation.hung
    return bad >= max(BAD_CALLS_MIN, operation.ended * WIDE_MARGIN) or bool(standard.quantiles)


def judge_operation(new: Calls, old: Calls, whole: Sample, standard: Standard) -> RolloutFinding | None:
    """Judges one method, route or path of the `whole` sample. A fixed limit only widens its margin."""
    measures = [HUNG._replace(usual=old.waiting)]
    for measure in standard.measures:
        if measure.kind in (Kind.FAILED, Kind.REJECTED, Kind.UNANSWERED) and measure.limit != 1:
            measures.append(measure._replace(margin=max(WIDE_MARGIN, measure.limit or 0), limit=None))
    median = standard.quantiles[:1] if old.successes * 2 > old.ended else ()  # errors are often quick
    own = Standard(tuple(measures), median, FAR_SLOWER, tests=standard.tests, is_operation=True)
    for finding in judge(Part(new, whole), Sample.of(old), own).findings:
        return finding._replace(doubt=Doubt.FEW_CALLS) if finding.doubt == Doubt.CHANCE else finding
    return None


def by_gravity(findings: Iterable[RolloutFinding]) -> tuple[RolloutFinding, ...]:
    return tuple(sorted(findings, key=gravity))


def gravity(finding: RolloutFinding) -> tuple[int, bool]:
    """A method or a path says more than the route that leads to it, or than all calls together."""
    return Doubt.rank(finding.doubt), not finding.operation.startswith((METHOD, PATH))


def usual_calls(earlier: Calls, latest: Calls) -> Calls:
    """Returns the calls to compare with: the `latest` ones if an outage has begun in them, else all."""
    findings = judge(Sample.of(latest), Sample.of(earlier), Standard()).findings if earlier.ended else ()
    has_begun = any(finding.bad >= BAD_CALLS_MIN for finding in findings)
    return latest if has_begun else earlier.plus(latest)


def _examine(new: Sample, old: Sample, measure: Measure, standard: Standard) -> RolloutFinding | None:
    if measure.kind is Kind.MISSING:
        return _examine_successes(new, old, measure, standard)
    if measure.kind in (Kind.WAITING, Kind.OPEN):
        return _examine_unended(new.count(measure), measure, standard)
    before = old.count(measure)
    return _examine_share(new.count(measure), before, before.by_callers, measure, standard)


def _quantiles(old: Sample, standard: Standard) -> Iterator[tuple[float, float]]:
    """Yields each quantile with its old value. The called side's median counts too, as a caller may lie."""
    for quantile in standard.quantiles if old.by_callers.fine else ():
        yield quantile, old.by_callers.quantile_s(quantile)
    if standard.quantiles and old.by_called.fine:
        yield standard.quantiles[0], old.by_called.quantile_s(standard.quantiles[0])


def _examine_latency(
    new: Sample, old: Sample, quantile: float, old_s: float, standard: Standard
) -> RolloutFinding | None:
    """A quantile has moved if more calls exceed the slowed value than exceeded the old one."""
    measure = SLOW._replace(slow_above_s=standard.slowdown.above_s(old_s))
    bucket_end_s = FINE_BOUNDS_S[bisect_left(FINE_BOUNDS_S, old_s, hi=len(FINE_BOUNDS_S) - 1)]
    _, _, *sides = old.count(SLOW._replace(slow_above_s=bucket_end_s))
    by_callers, by_called = (Share(max(bad, round(calls * (1 - quantile))), calls) for bad, calls in sides)
    before = Count(by_callers.good, by_callers.bad, by_callers, by_called)
    return _examine_share(new.count(measure), before, old.by_callers.share(measure), measure, standard)


def _examine_share(
    new: Count, old: Count, alike: Share, measure: Measure, standard: Standard
) -> RolloutFinding | None:
    """`alike` are the old calls that were as bad as the new ones. Each side is compared with itself."""
    if not (new.by_callers.bad or new.by_called.bad):
        return None
    has_worked = measure.limit is None and alike.calls > 0 and alike.value <= FAILED_SHARE_MAX
    confirmed = Share(new.bad, new.by_callers.calls)
    warm = Share(new.bad, max(confirmed.calls, standard.warm_up))
    tried = warm if measure.kind is Kind.SLOW else confirmed  # a cold start may slow every call
    is_dead = has_worked and tried.bad >= DEAD_CALLS_MIN and not tried.good
    is_proven = _is_proof(warm, Share(old.bad, old.by_callers.calls), measure, standard)
    if is_dead or is_proven or _is_over_limit(confirmed, measure, standard):
        return _finding(measure, confirmed, old.by_callers, Doubt.NONE)

    sides = (new.by_callers, old.by_callers), (new.by_called, old.by_called)
    surprise, after, before = max((_surprise(*side, measure), *side) for side in sides)
    is_plain = _is_proof(after, before, measure, standard) or _is_over_limit(after, measure, standard)
    if is_plain and after.bad > 2 * new.bad:
        return _finding(measure, after, before, Doubt.ONE_SIDE)
    if is_plain or surprise > standard.suspicion + math.log(standard.tests):
        return _finding(measure, after, before, Doubt.CHANCE)
    if _looks_worse(new.by_callers, old.by_callers, measure, standard, has_worked=has_worked):
        return _finding(measure, new.by_callers, old.by_callers, Doubt.FEW_CALLS)
    return None


def _is_proof(new: Share, old: Share, measure: Measure, standard: Standard) -> bool:
    surprise = _surprise(new, old, measure)
    if standard.is_operation:
        return new.bad >= DEAD_CALLS_MIN and surprise > standard.proof + math.log(standard.tests)
    return new.bad >= BAD_CALLS_MIN and surprise > standard.proof


def _looks_worse(new: Share, old: Share, measure: Measure, standard: Standard, *, has_worked: bool) -> bool:
    """Few calls make every difference look like chance, which must not count in favour of the new ones."""
    if standard.is_operation:
        return has_worked and new.bad >= BAD_CALLS_MIN and not new.good
    if measure.limit is not None or measure.kind is Kind.SLOW:
        return False
    if has_worked and new.bad and not (new.good or old.bad):
        return True
    limit = old.value * GROWTH + max(WIDE_MARGIN, measure.margin)
    return surprise_of_share(new, limit) > LIKELY + math.log(standard.tests)


def _surprise(new: Share, old: Share, measure: Measure) -> float:
    if measure.limit is not None:
        return surprise_of_share(new, measure.limit)
    return surprise_of_shares((new.bad - new.calls * measure.margin) / GROWTH, new.calls, old)


def _is_over_limit(share: Share, measure: Measure, standard: Standard) -> bool:
    return standard.is_final and measure.limit is not None and share.value > measure.limit


def _examine_unended(new: Count, measure: Measure, standard: Standard) -> RolloutFinding | None:
    """Long polls and streams stay open on purpose, so only hung calls prove anything."""
    limit = max(measure.margin, measure.usual * USUAL_WAIT_FACTOR)
    reported = max(new.by_callers.bad, new.by_called.bad)
    surprise = surprise_of_count(reported, limit)
    if surprise <= standard.suspicion + math.log(standard.tests):
        return None
    doubt = Doubt.CHANCE
    if measure.field == HUNG.field and surprise > standard.proof:
        doubt = Doubt.NONE if surprise_of_count(new.bad, limit) > standard.proof else Doubt.ONE_SIDE
    return RolloutFinding(measure.kind, reported, old_bad=round(measure.usual), doubt=doubt)


def _examine_successes(
    new: Sample, old: Sample, measure: Measure, standard: Standard
) -> RolloutFinding | None:
    """A total outage reports no failures. But it looks just like a caller that has stopped."""
    after, before = (sample.by_callers.successes for sample in (new, old))
    per_minute = round(after / new.span_s * 60)
    old_per_minute = round(before / old.span_s * 60)
    is_within_margin = per_minute >= old_per_minute * (1 - measure.margin)
    # The promise to undo an outage within 15 s leaves no time for certainty.
    if is_within_margin or surprise_of_loss(after, new.span_s, before, old.span_s) <= standard.proof / 2:
        return None
    return RolloutFinding(measure.kind, 0, per_minute, old_calls=old_per_minute, doubt=Doubt.TRAFFIC)


def _finding(measure: Measure, new: Share, old: Share, doubt: Doubt) -> RolloutFinding:
    before = old if measure.limit is None else Share()
    return RolloutFinding(measure.kind, *new, *before, doubt, slow_above_us=round(measure.slow_above_s * 1e6))
