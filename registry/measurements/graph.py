"""Who calls whom, of the tallies of a window."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache

from weft.kernel.peers import qualified

from .reasons import REFUSALS, pack_reasons, unpack_reasons
from .tally import Edge, Tally


@dataclass(slots=True)
class Link:
    """Calls from one service to another. `targets` are the sets of instances that they went to, by id; empty
    where only the called side counts, as for callers without a sidecar."""

    source: str
    destination: str
    calls: Tally
    targets: dict[str, Tally]


def links(edges: Mapping[Edge, Tally]) -> tuple[Link, ...]:
    """Each pair of services once, by name: as the caller counts, else as the called side does."""
    found: dict[tuple[str, str], Link] = {}
    inbound = []
    for edge, tally in edges.items():
        if edge.inbound:
            inbound.append((edge, tally))
        else:
            _count(found, edge, tally)
    reached = (
        {(it.source, service): it for it in found.values() for service in _reached(it)} if inbound else {}
    )
    for edge, tally in inbound:
        link = reached.get((edge.source, edge.destination))
        if link is None:
            _count(found, edge, tally)
            continue
        if link.calls.coarse and tally.refused > link.calls.refused:
            link.calls = _with_refusals(link.calls, tally)
        if tally.open and not (link.calls.open or link.calls.request_bytes or link.calls.response_bytes):
            link.calls = _with_streams(link.calls, tally)
    return tuple(found[pair] for pair in sorted(found))


def _count(found: dict[tuple[str, str], Link], edge: Edge, tally: Tally) -> None:
    """Most links have one tally, so they share it and never change it."""
    pair = edge.source, edge.destination
    link = found.get(pair)
    if link is None:
        link = found[pair] = Link(*pair, tally, {})
    else:
        link.calls = Tally.of((link.calls, tally))
    if not edge.inbound:
        before = link.targets.get(edge.target)
        link.targets[edge.target] = Tally.of((before, tally)) if before else tally


def _with_refusals(calls: Tally, called: Tally) -> Tally:
    """An older sidecar does not report why its calls were refused. The called side knows."""
    made = Tally.of((calls,))
    made.count_as_refused(min(called.refused, calls.ended - calls.failed - calls.unanswered))
    reasons = unpack_reasons(calls.reasons)
    for reason, count in unpack_reasons(called.reasons).items():
        if reason in REFUSALS:
            reasons[reason] = count * made.refused // called.refused
    made.reasons = pack_reasons(reasons)
    return made


def _with_streams(calls: Tally, called: Tally) -> Tally:
    """An older sidecar does not report its open calls either."""
    made = Tally.of((calls,))
    made.open, made.waiting, made.stalled = called.open, called.waiting, called.stalled
    made.request_bytes, made.response_bytes = called.request_bytes, called.response_bytes
    return made


def _reached(link: Link) -> Iterable[str]:
    """Services that the calls may have ended at: routes lead elsewhere than to the one that was named."""
    yield link.destination
    for target in link.targets:
        yield service_and_subset(target)[0]


def arrives_at(edge: Edge) -> str:
    """The service that the edge's route ends at."""
    return service_and_subset(edge.target)[0] or edge.destination


@lru_cache(maxsize=16_384)
def service_and_subset(target: str) -> tuple[str, str]:
    """What a target id names, which ends in namespace, partition and datacenter. The subset may be "", and a
    dot within the service's name is escaped. An id that ends in `external.west` names `orders@west`."""
    head, _, last = target.rpartition(".")
    peer = last if head.endswith(".default.default.external") else ""
    subset, _, service = (head if peer else target).rsplit(".", 3)[0].rpartition(".")
    return qualified(service.replace("%2E", "."), peer), subset
