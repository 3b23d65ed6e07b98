"""Reads the catalog's record of observed gRPC methods, and finds where it is incomplete."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from weft.kernel.grpc_status import HEALTH_SERVICE
from weft.kernel.steps import Steps
from weft.protocol.peers import qualified

from ...catalog.state import State
from ...catalog.tables.config_entries import routing_entries
from ...catalog.tables.seen_calls import RETENTION_DAYS, SEEN_CALLS, SEEN_METHODS, SeenCall, SeenMethod
from ...config_entries.fields import DAY_MS
from ...discovery_chain.chain import Chain, ChainRoute, ResolverNode, RouterNode, SplitterNode
from ...errors import ImpossibleChain
from ...mesh import health_access
from ..scope import chain_of

HEALTH = frozenset(f"{HEALTH_SERVICE}/{method}" for method in health_access.METHODS)
REFLECTION = frozenset(
    f"grpc.reflection.{version}.ServerReflection/ServerReflectionInfo" for version in ("v1", "v1alpha")
)

StandIns = Mapping[str, set[str]]
"""Maps a service to the services that routing might send its calls to instead. A peer's is `NAME@PEER`."""


def methods_at(state: State, services: Iterable[str]) -> list[SeenMethod]:
    return [row for service in sorted(services) for row in state[SEEN_METHODS].prefix((service,))]


def calls_at(state: State, services: Iterable[str]) -> list[SeenCall]:
    return [row for service in sorted(services) for row in state[SEEN_CALLS].prefix((service,))]


def last_unnamed_ms(state: State, call: SeenCall) -> int:
    """Returns the time of the pair's last call without a recorded gRPC method, or 0 if none in a month."""
    if not state[SEEN_METHODS].has_prefix((call.destination, call.source)):
        return call.last_ms
    is_recent = state.time_ms - call.last_unnamed_ms < RETENTION_DAYS * DAY_MS
    return call.last_unnamed_ms if is_recent else 0


def gets_only_grpc(state: State, services: Iterable[str]) -> bool:
    """Whether the services were called, and the record has the method of each call."""
    calls = calls_at(state, services)
    return bool(calls) and not any(last_unnamed_ms(state, call) for call in calls)


def chains_of(state: State, services: Iterable[str]) -> Iterator[Chain]:
    for service in services:
        with suppress(ImpossibleChain):  # an older version may have stored it, and it carries no calls
            yield chain_of(state, service)


def find_stand_ins(state: State) -> Steps[StandIns]:
    """Maps each service to the services that a split, fail-over, mirror or header match groups it with."""
    stand_ins = defaultdict[str, set[str]](set)
    for chain in chains_of(state, {entry.name for entry in routing_entries(state)}):
        for group in _interchangeable(chain):
            for service in group:
                stand_ins[service] |= group
            yield
    return dict(stand_ins)


def _interchangeable(chain: Chain) -> Iterator[set[str]]:
    """Yields the groups of services that can receive calls of the same method.

    Within a group, a weight, health or a header selects the service, and the method does not.
    """
    start = chain.nodes[chain.start]
    later = set[str]()
    choices = start.choices if isinstance(start, RouterNode) else (ChainRoute(None, chain.start),)
    for choice in reversed(choices):
        group = {*_services_behind(chain, choice.next), *_local_services(chain, choice.mirrors)}
        later = later | group
        http = choice.route and choice.route.match and choice.route.match.http
        yield later if http and (http.headers or http.query) else group


def _services_behind(chain: Chain, start: str) -> Iterator[str]:
    waiting = {start}
    visited = set[str]()
    while waiting:
        visited.add(key := waiting.pop())
        node = chain.nodes[key]
        if isinstance(node, SplitterNode):
            waiting |= {share.next for share in node.shares} - visited
        elif isinstance(node, ResolverNode):
            yield qualified(node.leg.service, node.leg.peer)
            yield from _local_services(chain, node.failover)


def _local_services(chain: Chain, targets: Iterable[str]) -> Iterator[str]:
    legs = (chain.targets[target_id].leg for target_id in targets)
    return (leg.service for leg in legs if not leg.peer)
