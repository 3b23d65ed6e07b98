"""Finds the routes ("ways") by which a local service name leads into peers, and whose intentions apply.

A peer's sidecars do not know our intentions. So the whole decision for a local name also holds wherever its
router, its splitter or its fail-over leads into a peer. A name that only redirects to a peer has no service
here, so only a written deny counts for it.
"""

from collections.abc import Iterator
from typing import NamedTuple

from ..config_entries.routing import ServiceResolver
from ..discovery_chain.chain import Chain, ResolverNode, RouterNode, SplitterNode, TargetRef
from ..discovery_chain.compile import Lookup

SPLIT = "split"
MIRROR = "mirror"


class Way(NamedTuple):
    """One way to `leg`, a target in a peer. `by` is SPLIT, MIRROR, or the id of the target that fails over.

    The whole decision for the service `owner` holds, unless that is "". `called` is the name that leads here.
    """

    by: str
    leg: TargetRef
    owner: str
    called: str

    @property
    def names(self) -> set[str]:
        """The services whose intentions matter. For all but the owner, only a written deny does."""
        return {self.owner, self.called, self.leg.service} - {""}


def ways_to_peers(chain: Chain, lookup: Lookup) -> list[Way]:
    ways = dict[Way, None]()
    for by, leg, name in _routed(chain):
        if leg.peer:
            resolver = lookup(ServiceResolver.KIND, name) if name else None
            is_abroad = isinstance(resolver, ServiceResolver) and resolver.redirect and resolver.redirect.peer
            ways[Way(by, leg, "" if is_abroad else name, chain.service)] = None
    for node in chain.nodes.values():
        if isinstance(node, ResolverNode):
            legs = [chain.targets[target_id].leg for target_id in node.failover]
            owner = _failing_over(node, legs)
            ways |= {Way(node.leg.id, leg, owner, node.leg.service): None for leg in legs if leg.peer}
    return list(ways)


def _routed(chain: Chain) -> Iterator[tuple[str, TargetRef, str]]:
    """Yields each target of a split or a mirror, with the name whose router or splitter leads there."""
    steps = [(chain.start, "")]
    for node in chain.nodes.values():
        if isinstance(node, SplitterNode):
            steps += ((share.next, node.service) for share in node.shares)
        elif isinstance(node, RouterNode):
            for choice in node.choices:
                steps.append((choice.next, chain.service))
                yield from ((MIRROR, chain.targets[mirror].leg, chain.service) for mirror in choice.mirrors)
    for node_id, name in steps:
        if isinstance(reached := chain.nodes[node_id], ResolverNode):
            yield SPLIT, reached.leg, name


def _failing_over(node: ResolverNode, legs: list[TargetRef]) -> str:
    """The local service that the node tries first. A redirect to a sameness group may have none."""
    if node.entry and node.entry.redirect and node.entry.redirect.sameness_group:
        return next((leg.service for leg in legs if not leg.peer), "")
    return node.leg.service
