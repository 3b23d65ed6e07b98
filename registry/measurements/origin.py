"""Finds the services where failures begin, as opposed to those that only pass failures on."""

from collections import Counter
from collections.abc import Iterable, Mapping

from .flows import Flow
from .reasons import APP_UNREACHABLE, CONNECT_FAILED, FAULT, NO_INSTANCE
from .verdict import NOTABLE, failure_level, is_blocked, is_slow

_NOT_REACHED = (FAULT, NO_INSTANCE, CONNECT_FAILED, APP_UNREACHABLE, "app_unhealthy")
"""Calls that fail for these reasons never reach the application, so its upstreams are not the cause."""


def failure_origins(flows: Iterable[Flow]) -> set[str]:
    """Returns the unhealthy services in which failures originate. A service only passes failures on if its
    own outbound calls hang or block, or if enough of them fail or are slow to explain half of its failures.

    A service that is only slow is an origin if another one's failures lead to it."""
    sick = [
        flow
        for flow in flows
        if (failure_level(flow.figures) or is_slow(flow.figures, NOTABLE)) and flow.source != flow.destination
    ]
    received = Counter[str]()
    unreached = Counter[str]()
    sent: dict[str, list[Flow]] = {}
    answered_by: dict[str, set[str]] = {}  # maps a destination to the services that its routes led to
    for flow in sick:
        received[flow.destination] += _failure_count(flow)
        unreached[flow.destination] += sum(flow.figures.reasons.get(reason, 0) for reason in _NOT_REACHED)
        sent.setdefault(flow.source, []).append(flow)
        answered_by.setdefault(flow.destination, set()).update(arrival[0] for arrival in flow.arrivals)
    blames = {}
    surplus = {}
    for service, count in received.items():
        own = [flow for name in sorted(answered_by[service]) for flow in sent.get(name, ())]
        passed_on = sum(map(_failure_count, own))
        surplus[service] = count - passed_on
        is_explained = 2 * passed_on >= count or any(
            flow.figures.stalled or is_blocked(flow.figures) for flow in own
        )
        if is_explained and 2 * unreached[service] < count:
            blames[service] = max(own, key=_failure_count).destination
    origins = (received.keys() - blames.keys()) | _worst_of_cycles(blames, surplus)
    failing = {flow.destination for flow in sick if failure_level(flow.figures._replace(slow=0))}
    return origins & _with_blamed(failing, blames)


def _with_blamed(services: set[str], blames: Mapping[str, str]) -> set[str]:
    reached = set(services)
    news = services
    while news := {blames[service] for service in news if service in blames} - reached:
        reached |= news
    return reached


def _failure_count(flow: Flow) -> int:
    return max(flow.figures.bad + flow.figures.stalled, flow.figures.slow, flow.figures.unusual_waits)


def _worst_of_cycles(blames: Mapping[str, str], surplus: Mapping[str, int]) -> set[str]:
    """For each cycle of services that blame each other, returns the service that adds the most failures."""
    worst = set()
    seen = set()
    for service in blames:
        path = []
        at = service
        while at in blames and at not in seen:
            seen.add(at)
            path.append(at)
            at = blames[at]
        if at in path:
            worst.add(max(path[path.index(at) :], key=lambda member: (surplus[member], member)))
    return worst
