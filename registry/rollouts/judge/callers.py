"""Sans-IO. What callers saw of their calls to a service, checked against the reports of the called side.

This works on the reports that the leader keeps of all traffic, which name services but no instances.
`evidence.py` makes the same check for each instance, where a canary or a watch has asked for their names.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from ...measurements.harm import Row, confirmed_bad, failures
from ...measurements.reasons import FAULT, UNSEEN_BY_CALLED, unpack_reasons
from ...measurements.tally import Edge, Tally


class Seen(NamedTuple):
    """The calls of one calling service. Injected failures and a sidecar's refusals are left out."""

    calls: int
    confirmed: int  # they failed, timed out or hang, and the called side saw as many fail or be cancelled
    alleged: int  # further bad calls of a kind that the called side cannot see, such as failed connections
    rejected: int  # both sides saw the application answer with a 4xx


def seen_by_callers(edges: Mapping[Edge, Tally]) -> dict[str, Seen]:
    """Sums the reports of both sides by calling service."""
    called = sum_by_caller(edges, inbound=True)
    return {
        caller: _cross_check(sent, called.get(caller, Tally()))
        for caller, sent in sum_by_caller(edges, inbound=False).items()
    }


def sum_by_caller(edges: Mapping[Edge, Tally], *, inbound: bool) -> dict[str, Tally]:
    sums = defaultdict[str, Tally](Tally)
    for edge, tally in edges.items():
        if edge.inbound == inbound:
            sums[edge.source].add(tally)
    return sums


def _cross_check(sent: Tally, received: Tally) -> Seen:
    reasons = unpack_reasons(sent.reasons)
    injected = min(sent.failed, max(reasons.get(FAULT, 0), received.injected))
    bad = sent.bad - injected + sent.stalled
    confirmed = confirmed_bad(
        failures,
        Row(failed=bad, cancelled=sent.cancelled),
        Row(failed=received.bad - received.injected + received.stalled, cancelled=received.cancelled),
    )
    unseen = sum(reasons.get(reason, 0) for reason in UNSEEN_BY_CALLED) + sent.given_up + sent.stalled
    calls = sent.ended + sent.stalled - sent.refused - injected
    rejected = min(sent.client_errors, received.client_errors)
    return Seen(calls, confirmed, min(bad - confirmed, unseen), rejected)


def bad_calls(seen: Mapping[str, Seen], *, trusts_any_caller: bool) -> dict[str, int]:
    """Returns the bad calls that count, by calling service.

    Unless `trusts_any_caller`, the service that alleges the most is not believed, so no forged report decides
    alone.
    """
    doubted = None if trusts_any_caller else max(seen, key=lambda caller: seen[caller].alleged, default=None)
    return {
        caller: calls.confirmed if caller == doubted else calls.confirmed + calls.alleged
        for caller, calls in seen.items()
    }
