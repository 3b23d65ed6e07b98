"""Prepares the watch of a change: what the touched edges looked like before it."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from ..canary.chance import LIKELY, over_old
from ..catalog.tables.change_watches import Baseline, ChangeWatch, Denial
from ..catalog.tables.intentions import WILDCARD
from ..intentions.match import action_for
from ..measurements.flows import Flow, Pair, Steps, Traffic
from ..measurements.preview import Effect
from ..measurements.reporter import OUTSIDE
from ..measurements.tally import Tally
from .plan import Plan
from .reach import Reach, chain_of

EDGES_MAX = 1000  # a watch judges the busiest edges; each takes up to 300 bytes of the command
MINUTE_CALLS_MIN = 100  # an edge with fewer calls in the last minute is compared with its last hour
MOMENT_S = 10


class Recent(NamedTuple):
    """The traffic of three spans that end now."""

    moment: Traffic
    minute: Traffic
    hour: Traffic


def watch_of(
    plan: Plan, reach: Reach, recent: Recent, duration_s: float, accepts: Callable[[Effect], bool]
) -> Steps[ChangeWatch]:
    baselines = list(_of_gateways(reach, recent.minute))
    services = set(sorted(reach.scope.called - {WILDCARD})[:EDGES_MAX]) | reach.scope.gateways
    for flow in reach.flows[:EDGES_MAX]:
        old, may_close = _baseline(flow, recent), bool(reach.scope.closing(*flow[:2]))
        is_meant = may_close and accepts(Effect(*flow[:2], 0, "deny", 0))
        baselines.append(old._replace(per_minute=0) if is_meant else old._replace(may_close=may_close))
        services |= {flow.destination, *chain_of(plan.after, flow.destination).services}
        yield
    rare = (Effect(it.source, it.destination, 0, "deny", 0) for it in reach.rare)
    denials = [
        Denial(it.source, it.destination, accepts(it))
        for it in (*reach.effects, *rare)
        if it.action != "allow" and (accepts(it) or _was_undisturbed(plan, it, recent.minute))
    ]
    return ChangeWatch(
        0, round(duration_s * 1000), tuple(sorted(services)), tuple(baselines), tuple(denials[:EDGES_MAX])
    )


def _was_undisturbed(plan: Plan, effect: Effect, minute: Traffic) -> bool:
    """Whether a single denied call would be the change's doing. If not, the watch compares shares."""
    pair = effect.source, effect.destination
    if effect.action == "deny":
        return True
    return action_for(plan.before, *pair, True)[0] == "allow" and not _tally(minute, pair).refused


def _baseline(hour: Flow, recent: Recent) -> Baseline:
    pair = hour.source, hour.destination
    moment, minute = _tally(recent.moment, pair), _tally(recent.minute, pair)
    failures = _failures(minute)
    if minute.ended < MINUTE_CALLS_MIN:
        failures = _latest((hour.figures.requests, hour.figures.bad), failures)
    failures = _latest(failures, _failures(moment))
    rate = min(_tally(it, pair).ended / max(1.0, it.span_s) for it in (recent.moment, recent.minute))
    return Baseline(
        *pair, *failures, *_latest(_rejections(minute), _rejections(moment)), minute.waiting, round(rate * 60)
    )


def _latest(long: tuple[int, int], short: tuple[int, int]) -> tuple[int, int]:
    """Chooses between two (calls, bad calls). An outage that has just begun is not the change's fault."""
    calls, bad = short
    earlier_calls = max(0, long[0] - calls)
    earlier_bad = min(earlier_calls, max(0, long[1] - bad))
    return short if over_old(bad, calls, earlier_bad, earlier_calls, 0.0).surprise > LIKELY else long


def _of_gateways(reach: Reach, minute: Traffic) -> Iterator[Baseline]:
    """A gateway answers a request without a route itself, so the watch compares the share of those."""
    for gateway in sorted(reach.scope.gateways):
        own = _tally(minute, (OUTSIDE, gateway))
        if calls := own.ended + sum(it.figures.requests for it in minute.flows if it.source == gateway):
            yield Baseline(OUTSIDE, gateway, calls, _failures(own)[1], calls, _rejections(own)[1])


def _tally(traffic: Traffic, pair: Pair) -> Tally:
    return link.calls if (link := traffic.links.get(pair)) else Tally()


def _failures(it: Tally) -> tuple[int, int]:
    return it.ended, it.failed + it.given_up


def _rejections(it: Tally) -> tuple[int, int]:
    return it.ended, it.client_errors + it.refused
