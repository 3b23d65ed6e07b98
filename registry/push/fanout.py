"""Finds the proxies that a change of the catalog concerns, and keeps their resources current. Sans-IO."""

from collections.abc import Collection, Generator
from dataclasses import dataclass, field
from typing import Any

from weft.pb.mesh.v1.mesh_pb2 import Intentions, Resource
from weft.protocol.features import ON_DEMAND

from ..catalog.state import WATCH_EVERYTHING, State, WatchKey
from ..catalog.tables.config_entries import watch_config_entry
from ..catalog.tables.credentials import watch_credential
from ..catalog.tables.intentions import WILDCARD, watch_intention_destination
from ..catalog.tables.peerings import WATCH_PEERINGS
from ..catalog.tables.revocations import WATCH_REVOCATIONS
from ..catalog.tables.roots import WATCH_ROOTS
from ..catalog.tables.services import SERVICES_BY_NAME, TERMINATING_GATEWAY, watch_connect, watch_kind
from ..config_entries.mesh_wide import Egress, JwtProvider
from ..intentions.match import WATCH_DEFAULTS
from ..mesh.compile import Features, ProxyCompiler, is_draining
from ..mesh.exports import export_watch_keys
from .inputs import PEERS, Fact, Inputs, SizedResource, compile_with_inputs, service_summary_fact
from .queue import PushQueue, new_ticket

ROUND_THRESHOLD = 50  # a list that has more readers is pushed in rounds
ROUND_S = 0.002  # the least time between two rounds, for each reader
ROUND_MAX_S = 1.0  # the most that this adds up to
_URGENT_KEYS = (
    *(watch_intention_destination(""), watch_credential(""), *export_watch_keys()),
    *(watch_config_entry(entry_type.KIND, "") for entry_type in (JwtProvider, Egress)),
    *(WATCH_DEFAULTS, WATCH_PEERINGS, WATCH_REVOCATIONS, WATCH_ROOTS),
)
_URGENT_PREFIXES = tuple(map(" ".join, _URGENT_KEYS))


@dataclass(slots=True, eq=False)
class _Node:
    """A value derived from the catalog (a `Fact`), cached for `Fanout.state`, and the proxies that use it."""

    fact: Fact
    value: Any
    readers: dict[Subscriber, None] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Subscriber:
    key: str
    features: Features
    called: frozenset[str] = frozenset()  # the upstreams that the application has used
    must_compile: bool = True
    resources: dict[str, Resource] = field(default_factory=dict)
    inputs: Inputs = field(default_factory=Inputs)
    keys: tuple[WatchKey, ...] = ()  # these two as sets would take ten times the memory
    nodes: tuple[_Node, ...] = ()
    lists: list[tuple[str, _Node, int]] = field(default_factory=list)  # with their sizes at the compile
    renewed: dict[str, _Node] = field(default_factory=dict)  # unused lists that go along with each push
    lists_for: frozenset[str] | None = None  # `called` when `lists` was made


class Fanout:
    """Finds the proxies that a catalog change affects, queues them for a push, and builds their resources.

    All resources are built from the catalog version in `state`, until `advance` replaces it.
    """

    def __init__(self, compiler: ProxyCompiler, state: State) -> None:
        self.state = state
        self.queue = PushQueue[Subscriber]()
        self.compilations = 0
        self._compiler = compiler
        self._nodes: dict[Fact, _Node] = {}
        self._watchers: dict[WatchKey, dict[Subscriber, None]] = {}
        self._facts: dict[WatchKey, dict[_Node, None]] = {}
        self._deferred: dict[_Node, bool] = {}  # lists that wait for the next round -> is urgent
        self._next_round = 0.0

    @property
    def next_round_at(self) -> float | None:
        return self._next_round if self._deferred else None

    def pending(self) -> set[Subscriber]:
        """The proxies that wait for a push, in the queue or for the next round."""
        return set(self.queue).union(*(node.readers for node in self._deferred))

    def is_watched(self, key: WatchKey) -> bool:
        return key in self._watchers or key in self._facts or key == WATCH_EVERYTHING

    def advance(self, state: State, touched: Collection[WatchKey], now: float) -> Generator[None]:
        """Moves to the catalog version `state`, and queues a push for each proxy whose inputs have changed.

        The generator yields between slices of work. Only `remove` may run between its steps.
        """
        before, self.state = self.state, state
        keys = [*self._watchers, *self._facts] if WATCH_EVERYTHING in touched else touched
        for key in keys:
            if watchers := self._watchers.get(key):
                is_urgent = " ".join(key).startswith(_URGENT_PREFIXES)
                self._enqueue(watchers, now, is_urgent=is_urgent, compiles=True)
                yield
        for node in dict.fromkeys(watcher for key in keys for watcher in self._facts.get(key, ())):
            old, node.value = node.value, node.fact.read(self._compiler, state, node.fact.of)
            if not isinstance(old, SizedResource):
                if old != node.value:
                    self._enqueue(node.readers, now, is_urgent=node.fact is PEERS, compiles=True)
            elif old.resource.HasField("revocations"):
                if _has_new_revocations(old.resource, node.value.resource):
                    self._enqueue(self._affected_by_revocation(node, before, touched), now, is_urgent=True)
                    self._on_list_changed(node, now, is_urgent=True)
            elif node.fact.is_unused:
                self._refresh_stale_endpoints(node, now)
            elif (old.resource.version, old.size_bytes) != (
                node.value.resource.version,
                node.value.size_bytes,
            ):
                self._on_list_changed(node, now, is_urgent=False)
            yield

    def enqueue_callers(self, services: Collection[str], now: float) -> None:
        """Queues an urgent push for each proxy that may call these services or egress gateways."""
        callers: dict[Subscriber, None] = {}
        for service in services:
            callers |= self._watchers.get(watch_connect(service), {})
            if node := self._nodes.get(service_summary_fact(service)):
                callers |= node.readers
        if any(map(self._is_egress_gateway, services)):
            callers |= self._watchers.get(watch_kind(TERMINATING_GATEWAY), {})
        self._enqueue(callers, now, is_urgent=True)

    def _is_egress_gateway(self, name: str) -> bool:
        return any(row.kind == TERMINATING_GATEWAY for row in self.state[SERVICES_BY_NAME].prefix((name,)))

    def start_round(self, now: float) -> None:
        if self._deferred and now >= self._next_round:
            held, self._deferred = self._deferred, {}
            for node, is_urgent in held.items():
                self._enqueue(node.readers, now, is_urgent=is_urgent)
            self._next_round = now + min(
                ROUND_MAX_S, ROUND_S * max(len(held_node.readers) for held_node in held)
            )

    def resources(self, proxy: Subscriber) -> dict[str, Resource]:
        """Returns what the proxy should have now. Raises NotFound."""
        if not proxy.must_compile:
            if proxy.lists_for is not proxy.called:
                self._track_inputs(proxy)
            sources = proxy.inputs.sources
            lists = [(name, node, sources[name].size_bytes) for name, node in proxy.renewed.items()]
            lists += proxy.lists
            grown = sum(max(0, node.value.size_bytes - size) for _, node, size in lists)
            if grown <= proxy.inputs.spare_bytes:
                proxy.resources = proxy.resources | {name: node.value.resource for name, node, _ in lists}
                return proxy.resources
        self.compilations += 1
        proxy.resources, proxy.inputs = compile_with_inputs(
            self._compiler, self.state, proxy.key, proxy.features
        )
        proxy.must_compile = False
        proxy.renewed = {}
        self._track_inputs(proxy)
        return proxy.resources

    def remove(self, proxy: Subscriber) -> None:
        self.queue.discard(proxy)
        self._update_dependencies(proxy, (), set())
        # The queue may hold the proxy a little longer.
        proxy.resources = {}
        proxy.inputs = Inputs()
        proxy.lists = []

    def _on_list_changed(self, node: _Node, now: float, *, is_urgent: bool) -> None:
        if len(node.readers) > ROUND_THRESHOLD:
            self._deferred[node] = is_urgent
        else:
            self._enqueue(node.readers, now, is_urgent=is_urgent)

    def _refresh_stale_endpoints(self, node: _Node, now: float) -> None:
        """Queues a push for each proxy whose endpoint list of a not yet called upstream is mostly outdated.

        That is the case once most of the healthy instances in the proxy's list have gone. Such lists are not
        kept current, but a first call must also work while no server answers.
        """
        name = node.value.resource.name
        if not (healthy := _healthy_endpoints(node.value.resource)):
            return
        lists = {(own := reader.resources[name]).version: own for reader in node.readers}
        known = {version: _healthy_endpoints(resource) for version, resource in lists.items()}
        outdated = {
            version
            for version, endpoints in known.items()
            if 2 * len(endpoints & healthy) < max(1, len(endpoints))
        }
        proxies = [reader for reader in node.readers if reader.resources[name].version in outdated]
        for proxy in proxies:
            proxy.renewed[name] = node
        self._enqueue(proxies, now, is_urgent=False)

    def _enqueue(
        self, proxies: Collection[Subscriber], now: float, *, is_urgent: bool, compiles: bool = False
    ) -> None:
        place = new_ticket(now, len(proxies), is_urgent=is_urgent)
        for proxy in proxies:
            proxy.must_compile |= compiles
            self.queue.put(proxy, place)

    def _affected_by_revocation(
        self, revocations: _Node, before: State, touched: Collection[WatchKey]
    ) -> list[Subscriber]:
        """The proxies that the revoked instances may call, and those that still send them calls."""
        services = set[str]()
        callers = set[Subscriber]()
        for key in (watch_key[-1] for watch_key in touched if watch_key[0] == watch_credential.word):
            if (row := self._compiler.proxy_row(before, key)) and row.proxy:
                services.add(service := row.proxy.destination_service)
                if not is_draining(before, row) and (node := self._nodes.get(service_summary_fact(service))):
                    callers.update(node.readers)
        rules = [reader.resources["intentions"] for reader in revocations.readers]
        admits = {
            at: _may_allow(resource.intentions, services)
            for at, resource in {id(resource): resource for resource in rules}.items()
        }
        return [
            reader
            for reader, own in zip(revocations.readers, rules, strict=True)
            if admits[id(own)] or reader in callers
        ]

    def _track_inputs(self, proxy: Subscriber) -> None:
        inputs = proxy.inputs
        is_eager = ON_DEMAND not in proxy.features
        nodes = set(map(self._get_or_add_node, inputs.facts))
        proxy.lists_for = proxy.called
        proxy.lists = []
        for name, source in inputs.sources.items():
            if is_eager or not source.only_for or not proxy.called.isdisjoint(source.only_for):
                proxy.lists.append((name, node := self._get_or_add_node(source.fact), source.size_bytes))
            else:
                node = self._get_or_add_node(source.fact._replace(is_unused=True))
            nodes.add(node)
        self._update_dependencies(proxy, inputs.keys, nodes)

    def _get_or_add_node(self, fact: Fact) -> _Node:
        if not (node := self._nodes.get(fact)):
            node = self._nodes[fact] = _Node(fact, fact.read(self._compiler, self.state, fact.of))
            for key in fact.keys:
                self._facts.setdefault(key, {})[node] = None
        return node

    def _update_dependencies(self, proxy: Subscriber, keys: tuple[WatchKey, ...], nodes: set[_Node]) -> None:
        for key in keys:
            self._watchers.setdefault(key, {})[proxy] = None
        _unlink(self._watchers, set(proxy.keys).difference(keys), proxy)
        for node in nodes:
            node.readers[proxy] = None
        for node in set(proxy.nodes) - nodes:
            del node.readers[proxy]
            if not node.readers:
                _unlink(self._facts, self._nodes.pop(node.fact).fact.keys, node)
        proxy.keys = keys
        proxy.nodes = tuple(nodes)


def _unlink(index: dict[WatchKey, dict[Any, None]], keys: Collection[WatchKey], item: object) -> None:
    for key in keys:
        del index[key][item]
        if not index[key]:
            del index[key]


def _healthy_endpoints(listed: Resource) -> set[tuple[str, str, int]]:
    return {
        (endpoint.instance_key, endpoint.address, endpoint.port)
        for endpoint in listed.endpoints.endpoints
        if endpoint.healthy
    }


def _has_new_revocations(old: Resource, new: Resource) -> bool:
    """Whether the revocation list `new` differs from `old` by more than the removal of leading entries.

    Expired entries sort first. They do no harm, so their removal can wait.
    """
    return not old.revocations.SerializeToString().endswith(new.revocations.SerializeToString())


def _may_allow(intentions: Intentions, services: Collection[str]) -> bool:
    """Whether one of the services may be allowed to call. This decides only the order of pushes."""
    sources = {rule.source for rule in intentions.rules if rule.allow or rule.permissions}
    is_open = intentions.default_allow or bool(intentions.ports) or WILDCARD in sources
    return is_open or not sources.isdisjoint(services)
