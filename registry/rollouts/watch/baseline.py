"""Records the traffic before a config change, as the baseline with which `weft apply --watch` compares."""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import dropwhile
from statistics import fmean, median_low
from typing import NamedTuple

from weft.kernel.outcomes import OUTSIDE
from weft.kernel.steps import Steps
from weft.protocol.automatic_steps import REQUESTS_MIN
from weft.protocol.peers import split_qualified

from ...catalog.state import State
from ...catalog.tables.change_watches import Baseline, ChangeWatch, Denial, Exposure, Profile
from ...catalog.tables.changes import CHANGES
from ...catalog.tables.seen_calls import SEEN_CALLS
from ...catalog.tables.services import API_GATEWAY, INGRESS_GATEWAY, SERVICES_BY_NAME
from ...changes.impact import Impact
from ...changes.plan import Plan
from ...changes.scope import chain_of
from ...intentions.match import action_for
from ...measurements.calls import Calls
from ...measurements.flows import NO_FIGURES, Figures, Pair, Traffic
from ...measurements.gauges import LATE_S
from ...measurements.history import HOUR_S
from ...measurements.preview import Effect
from ...measurements.report_interval import period_s
from ...measurements.tally import Row, Tally
from ...measurements.window import SPAN_S
from ..judge.compare import FAILED_SHARE_MAX, usual_calls
from .losses import successes

EDGES_MAX = 1000  # a watch judges the busiest edges; each takes up to 350 bytes of the command
SLICE_S = 5
BASELINE_SLICES_MIN = 2
HARM_S = 15  # how long before its undo a change shows in the reports


class RecentTraffic(NamedTuple):
    """The measured traffic of the last minute and the last hour, both up to `now_ms`.

    Only the last `complete_s` seconds have the reports of all proxies.
    """

    minute: Traffic
    hour: Traffic
    now_ms: int
    complete_s: float


def build_watch(
    plan: Plan, reach: Impact, recent: RecentTraffic, duration_s: float, accepts: Callable[[Effect], bool]
) -> Steps[ChangeWatch]:
    state = plan.before
    scope = reach.scope
    links = recent.minute.links
    flows = {(flow.source, flow.destination): flow for flow in reach.flows}
    # The called side counts a call under its own name, so a new route moves it to another edge.
    unreported = (
        flow for flow in flows.values() if not flow.by_caller and flow.destination in scope.rerouted
    )
    arrivals = {
        (flow.source, to) for flow in unreported for to in chain_of(plan.after, flow.destination).services
    }
    is_early = baseline_wait_s(state, recent) > 0
    # A new leader may have seen no call of an edge. The scope cannot name a peer's callers, but the log can.
    recorded = recorded_pairs(state, sorted(scope.called | scope.called_by_peers | scope.rerouted))
    arrivals |= {
        edge for edge in recorded if scope.changes_edge(*edge) and (is_early or split_qualified(edge[0])[1])
    }
    candidates = dict.fromkeys((*flows, *sorted(arrivals | scope.admitted), *sorted(scope.edges)))
    pairs = list(candidates)[:EDGES_MAX]
    entrances = {(OUTSIDE, pair[0]) for pair in pairs if pair in scope.relistened and pair[0] != OUTSIDE}
    pairs += sorted(entrances - {*pairs})
    by_called = {
        pair: pair[0] == OUTSIDE or (not flows[pair].by_caller if pair in flows else pair in arrivals)
        for pair in pairs
    }
    slices, slice_s = yield from _slice_last_minute(state, recent, by_called)
    exposed = yield from _exposed_services(state, recent.hour)
    called = sorted(scope.called)[:EDGES_MAX] if len(flows) <= EDGES_MAX else []
    baselines = []
    profiles = []
    closures = []
    services = set(called)
    for pair in pairs:
        now = links[pair].calls if pair in links else Tally()
        is_direct = is_ingress(state, pair[pair[0] == OUTSIDE])
        is_unexported = (split_qualified(pair[0])[1], pair[1]) in scope.unexported
        may_close = pair in scope.relistened or pair in scope.closed or is_unexported
        profile = Profile(
            by_called=by_called[pair],
            exposure=Exposure.DIRECT.value if is_direct else int(pair[0] in exposed),
            was_open=now.open > 0,
            counts_redirects=pair[0] == OUTSIDE and (may_close or pair in scope.shifted),
            is_shifted=pair in scope.shifted or (by_called[pair] and pair[1] in scope.rerouted),
            port_bits=1,
        )
        per_minute, profile = _steady_state(pair, slices[pair], slice_s, profile)
        shares = _error_counts(flows[pair].figures if pair in flows else NO_FIGURES, slices[pair])
        if pair in scope.only_closed and accepts(Effect(*pair, 0, "deny", 0)):
            per_minute = 0
            closures.append(Denial(*pair, is_accepted=True))
        baselines.append(Baseline(*pair, *shares, now.waiting, per_minute, may_close))
        profiles.append(profile._replace(measured_s=SLICE_S) if is_early else profile)
        services |= {pair[1], *chain_of(plan.after, pair[1]).services}
        yield
    _inherit_baselines(baselines, profiles)
    rare = (Effect(seen_call.source, seen_call.destination, 0, "deny", 0) for seen_call in reach.rare)
    denials = [
        Denial(effect.source, effect.destination, accepts(effect))
        for effect in (*reach.effects, *rare)
        if effect.action != "allow" and (accepts(effect) or _had_no_denials(state, effect, recent.minute))
    ]
    return ChangeWatch(
        0,
        round(duration_s * 1000),
        tuple(sorted(services)),
        tuple(baselines),
        tuple((denials + closures)[:EDGES_MAX]),
        profiles=tuple(profiles),
        called=tuple(called),
    )


def _inherit_baselines(baselines: list[Baseline], profiles: list[Profile]) -> None:
    """Gives each caller-service pair without calls the baseline of the pair whose traffic it may take over.

    That is the caller's busiest pair among those between which the change moves calls. The lists are changed
    in place.
    """
    donors: dict[str, tuple[Baseline, Profile]] = {}
    for at, (old, own) in enumerate(zip(baselines, profiles, strict=True)):
        if own.is_shifted and old.source != OUTSIDE:
            shares, times = donors.setdefault(old.source, (old, own))
            if not old.calls:
                baselines[at] = shares._replace(destination=old.destination, per_minute=0)
                profiles[at] = own._replace(p50_us=times.p50_us, p90_us=times.p90_us)


def is_ingress(state: State, service: str) -> bool:
    row = next(state[SERVICES_BY_NAME].prefix((service,)), None)
    return row is not None and row.kind in (API_GATEWAY, INGRESS_GATEWAY)


def baseline_wait_s(state: State, recent: RecentTraffic) -> int:
    """Returns the seconds to wait until the last minute's traffic is a usable baseline for a change.

    That needs enough seconds in which all proxies reported, and no change was in force that was later undone.
    """
    period = period_s(state)
    disturbed = undone_ages_s(state, recent.now_ms)
    needed_s = BASELINE_SLICES_MIN * math.ceil(SLICE_S / period) * period
    usable = [age for age in range(-SPAN_S, SPAN_S) if age + 1 <= recent.complete_s and age not in disturbed]
    waits = (
        wait_s for wait_s in range(SPAN_S) if sum(0 <= age + wait_s < SPAN_S for age in usable) >= needed_s
    )
    return next(waits, SPAN_S)


def lacks_baseline(watch: ChangeWatch) -> bool:
    """Whether the monitored change was applied before enough traffic had been measured for a baseline.

    That shows in a profile that covers only one time slice. After `baseline_wait_s`, each covers several.
    """
    return any(profile.measured_s == SLICE_S for profile in watch.profiles)


def recorded_pairs(state: State, services: Iterable[str]) -> Iterator[Pair]:
    """Yields the (caller, service) pairs that the log records for these services in the last hour.

    A new leader's own measurements may have none of these calls.
    """
    for service in services:
        rows = state[SEEN_CALLS].prefix((service,))
        yield from ((row.source, service) for row in rows if state.time_ms - row.last_ms <= HOUR_S * 1000)


def undone_ages_s(state: State, now_ms: int) -> set[int]:
    """Returns the ages, in seconds before `now_ms`, of the traffic that a rolled-back change may have harmed.

    With that traffic in its baseline, the same change would pass at the second try.
    """
    ages = set[int]()
    for undo in state[CHANGES].values():
        if undo.undoes and (change := state[CHANGES].get((undo.undoes,))):
            first, last = ((now_ms - recorded.time_ms) // 1000 for recorded in (undo, change))
            ages.update(range(first - LATE_S, min(last, first + HARM_S) + 1))
    return ages


def _slice_last_minute(
    state: State, recent: RecentTraffic, sides: dict[Pair, bool]
) -> Steps[tuple[dict[Pair, list[Calls]], int]]:
    """Splits the last minute's calls of each caller-service pair into time slices, the newest first.

    Also returns the length of a slice in seconds. `sides` is True for the pairs that the called side counts.
    """
    minute = recent.minute
    period = period_s(state)
    disturbed = undone_ages_s(state, recent.now_ms)
    periods = math.ceil(SLICE_S / period)
    ages = range(math.ceil(minute.span_s / period))
    clean = [age for age in ages if disturbed.isdisjoint(range(age * period, (age + 1) * period))]
    places = {age: at // periods for at, age in enumerate(clean)}
    count = max(3, math.ceil(len(clean) / periods))
    rows: dict[Pair, list[list[Row]]] = {edge: [[] for _ in range(count)] for edge in sides}
    if minute.reports:
        calls = minute.reports.calls
        for moments in calls.moments(lambda edge: sides.get((edge.source, edge.destination)) == edge.inbound):
            for edge, at_s, row, _ in moments:
                if (place := places.get(int((minute.until_s - at_s) / period))) is not None:
                    rows[edge.source, edge.destination][place].append(row)
            yield
    slices = {}
    for pair, own in rows.items():
        slices[pair] = [calls_with_refusals(Tally.from_rows(part)) if part else Calls() for part in own]
        yield
    return slices, periods * period


def _steady_state(pair: Pair, slices: Sequence[Calls], slice_s: int, profile: Profile) -> tuple[int, Profile]:
    """Returns a pair's sustained successes per minute, and `profile` with its usual traffic filled in."""
    whole = Calls.total(slices)
    answered = [max(0, calls.successes - calls.redirected) for calls in slices]
    has_steady = _sustained_rate(answered) > 0
    if pair[0] != OUTSIDE:
        profile = profile._replace(counts_redirects=not has_steady and whole.redirected > 0)
    good = [successes(calls, profile) for calls in slices]
    others = [calls.ended - count for calls, count in zip(slices, good, strict=True)]
    profile = profile._replace(
        has_bodies=has_steady
        and all(calls.response_bytes >= count for calls, count in zip(slices, answered, strict=True)),
        others_per_minute=math.ceil(max(fmean(others), fmean(others[:2])) * 60 / slice_s),
        measured_s=len(_since_first_call(good)) * slice_s,
    )
    if sum(good) >= max(REQUESTS_MIN, whole.ended * (1 - FAILED_SHARE_MAX)):  # errors are often quick
        p50_us, p90_us = (round(whole.quantile_s(share) * 1e6) for share in (0.5, 0.9))
        profile = profile._replace(p50_us=p50_us, p90_us=p90_us)
    return round(_sustained_rate(good) * 60 / slice_s), profile


def _since_first_call(counts: Sequence[int]) -> Sequence[int]:
    """Returns the call counts per time slice (newest first) since the traffic began, but at least three.

    It also drops the slice of the first call, which may be half empty.
    """
    return counts[: max(3, len(list(dropwhile(lambda count: not count, reversed(counts)))) - 1)]


def _sustained_rate(counts: Sequence[int]) -> float:
    """Returns the mean calls per time slice since the traffic began. `counts` has the newest slice first.

    Bursts, and traffic that has just ended, give less than the mean.
    """
    counts = _since_first_call(counts)
    typical = median_low(counts)
    mean = fmean(counts)
    last = fmean(counts[:2])
    if typical >= SLICE_S and not counts[0]:
        return 0
    is_steady = max(abs(count - mean) for count in (typical, last)) <= min(math.sqrt(mean), mean / 2)
    return mean if is_steady else min(typical, last)


def _exposed_services(state: State, hour: Traffic) -> Steps[Collection[str]]:
    calls = defaultdict[str, set[str]](set)
    for flow in hour.flows:
        calls[flow.source].update(service for service, *_ in flow.arrivals)
        yield
    exposed = set[str]()
    news = {service for service in calls if is_ingress(state, service)}
    while news:
        exposed |= news
        news = {service for source in news for service in calls[source]} - exposed
    return exposed


def _had_no_denials(state: State, effect: Effect, minute: Traffic) -> bool:
    """Whether a single denied call between the effect's caller and service can be blamed on the change.

    If not, the monitoring compares the shares of denied calls before and after the change.
    """
    pair = effect.source, effect.destination
    if effect.action == "deny":
        return True
    had_refusals = pair in minute.links and minute.links[pair].calls.refused
    return action_for(state, *pair, True)[0] == "allow" and not (had_refusals or is_ingress(state, pair[0]))


def _error_counts(hour: Figures, slices: Sequence[Calls]) -> tuple[int, int, int, int]:
    """Returns (calls, failed calls, calls, rejected calls). A quiet edge gets the hour's failures."""
    minute = usual_calls(Calls.total(slices[2:]), Calls.total(slices[:2]))
    failures = minute
    if minute.ended < REQUESTS_MIN:
        earlier = Calls(max(0, hour.requests - minute.ended), max(0, hour.bad - minute.failed))
        failures = usual_calls(earlier, Calls(minute.ended, minute.failed))
    return failures.ended, failures.failed, minute.ended, minute.rejected


def calls_with_refusals(tally: Tally) -> Calls:
    """Counts refusals with the 4xx answers. Unlike a canary's version, a change may well cause them."""
    refused = tally.refused + tally.refused_connections
    return Calls.from_tally(tally).plus(Calls(refused, rejected=refused, waiting=tally.waiting))
