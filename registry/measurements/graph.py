"""Builds the service graph: sums the sidecars' call counters into one link for each pair of services."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache

from weft.protocol.peers import qualified

from .tally import Edge, Tally


@dataclass(slots=True)
class GraphLink:
    """Calls from one service to another. `targets` splits the calls by target id. `targets` is empty if only
    the called side reports, for example if the caller has no sidecar."""

    source: str
    destination: str
    calls: Tally
    targets: dict[str, Tally]


def build_links(edges: Mapping[Edge, Tally]) -> tuple[GraphLink, ...]:
    """Returns one link per pair of services, sorted. The caller's counts win over the called side's."""
    by_pair: dict[tuple[str, str], GraphLink] = {}
    inbound = []
    for edge, tally in edges.items():
        if edge.inbound:
            inbound.append((edge, tally))
        else:
            _add_tally(by_pair, edge, tally)
    links = by_pair.values() if inbound else ()
    reached = {
        (caller_link.source, service): caller_link
        for caller_link in links
        for service in _reached_services(caller_link)
    }
    for edge, tally in inbound:
        link = reached.get((edge.source, edge.destination))
        if link is None:
            _add_tally(by_pair, edge, tally)
            continue
        if tally.open and not (link.calls.open or link.calls.request_bytes or link.calls.response_bytes):
            link.calls = _with_streams(link.calls, tally)
        if tally.queued:  # only the called side knows its queue
            link.calls = Tally.merge((link.calls,))
            link.calls.queued += tally.queued
    return tuple(by_pair[pair] for pair in sorted(by_pair))


def _add_tally(by_pair: dict[tuple[str, str], GraphLink], edge: Edge, tally: Tally) -> None:
    """Adds the edge's tally to the link for its pair of services, and creates that link if needed.

    Never mutates a tally, because links share tallies with the input.
    """
    pair = edge.source, edge.destination
    link = by_pair.get(pair)
    if link is None:
        link = by_pair[pair] = GraphLink(*pair, tally, {})
    else:
        link.calls = Tally.merge((link.calls, tally))
    if not edge.inbound:
        before = link.targets.get(edge.target)
        link.targets[edge.target] = Tally.merge((before, tally)) if before else tally


def _with_streams(calls: Tally, called: Tally) -> Tally:
    """Copies open calls from the called side, because a caller behind Envoy does not report them."""
    merged = Tally.merge((calls,))
    merged.open = called.open
    merged.waiting = called.waiting
    merged.stalled = called.stalled
    merged.request_bytes = called.request_bytes
    merged.response_bytes = called.response_bytes
    return merged


def _reached_services(link: GraphLink) -> Iterable[str]:
    yield link.destination
    for target in link.targets:
        yield service_and_subset(target)[0]


def routed_service(edge: Edge) -> str:
    return service_and_subset(edge.target)[0] or edge.destination


@lru_cache(maxsize=16_384)
def service_and_subset(target: str) -> tuple[str, str]:
    """Parses a target id such as `v2.orders.default.default.dc1`. The subset may be absent, and dots in the
    service name are escaped. An id that ends in `external.west` gives `orders@west`."""
    head, _, last = target.rpartition(".")
    peer = last if head.endswith(".default.default.external") else ""
    subset, _, service = (head if peer else target).rsplit(".", 3)[0].rpartition(".")
    return qualified(service.replace("%2E", "."), peer), subset
