"""Targets that calls cannot reach: they have no instance, or no intention admits the caller."""

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from weft.protocol.dead_ends import NO_INSTANCE, NO_INTENTION
from weft.protocol.instance_names import ONE_INSTANCE, service_of
from weft.protocol.peers import qualified, split_qualified
from weft.protocol.ports import split_port, without_port

from ..catalog.state import State
from ..catalog.tables.config_entries import CONFIG_ENTRIES, get_config
from ..catalog.tables.imported_services import IMPORTED_SERVICES
from ..catalog.tables.intentions import INTENTIONS, Intention
from ..catalog.tables.services import SERVICES_BY_CONNECT
from ..config_entries.ingress_gateways import ApiGateway, IngressGateway
from ..config_entries.ingress_routes import HttpRoute, TcpRoute
from ..config_entries.routing import ServiceResolver, ServiceRouter, ServiceSplitter
from ..config_entries.service_defaults import ServiceDefaults
from ..discovery_chain.chain import Chain, RouterNode, SplitterNode, Target
from ..discovery_chain.compile import compile_chain, peer_chain
from ..errors import ImpossibleChain
from ..intentions.groups import expand_groups
from ..intentions.match import decide, intentions_to
from .endpoints import OneInstance, endpoints, has_instance, port_names, subset_of
from .gateways.egress_links import external_endpoints, find_egress_link
from .gateways.ingress_bindings import exposed_services
from .guards import authorizer_callers

ROUTING_KINDS = (ServiceRouter.KIND, ServiceSplitter.KIND, ServiceResolver.KIND)
GATEWAY_KINDS = (IngressGateway.KIND, ApiGateway.KIND)


class DeadEnd(NamedTuple):
    """A problem with `target` (such as `orders` or `orders@west`), to which calls to `service` are routed.

    `callers` lists the known callers that are affected. `fails_calls` is False if no caller is known, if the
    target is only a mirror or a fail-over, or if a fail-over takes the calls.
    """

    service: str
    target: str
    subset: str
    problem: str
    callers: tuple[str, ...]
    fails_calls: bool
    port: str = ""  # the target has instances, but none with this port


class RouteCheck:
    """Finds route targets without an instance or an intention. Ignores health, which checks report."""

    def __init__(self, state: State, default_allow: bool) -> None:
        self._state = state
        self._default_allow = default_allow
        self._upstream_of: dict[str, set[str]] = defaultdict(set)
        self._ports_called: dict[str, set[tuple[str, str]]] = defaultdict(set)  # ports and their callers
        self._instances_called = defaultdict[str, dict[str, set[str]]](dict)  # callers, by service and id
        for row in state[SERVICES_BY_CONNECT].values():
            if not row.proxy:
                continue
            for upstream in row.proxy.upstreams:
                self._upstream_of[upstream.destination].add(row.connects_to)
                self._record_port(row.connects_to, upstream.name)
                if named := upstream.destination_instance:
                    self._instances_called[upstream.destination].setdefault(named, set()).add(row.connects_to)
        self._gateways_of: dict[str, set[str]] = defaultdict(set)
        for kind, gateway in self._entry_keys(GATEWAY_KINDS):
            for exposed in exposed_services(state, kind, gateway).rows:
                if not exposed.from_wildcard:
                    self._gateways_of[exposed.service].add(gateway)
        for key in self._entry_keys((*GATEWAY_KINDS, HttpRoute.KIND, ServiceDefaults.KIND)):
            # Like a gateway, the caller of an authoriser needs an intention.
            for asker, name in authorizer_callers(get_config(state, *key)):
                self._gateways_of[without_port(name)].add(asker)
                self._record_port(asker, name)

    def _record_port(self, caller: str, upstream: str) -> None:
        service = service_of(upstream)
        port = split_port(upstream)[1]
        if port:
            self._ports_called[service].add((port, caller))

    def _entry_keys(self, kinds: tuple[str, ...]) -> list[tuple[str, str]]:
        return [(kind, row.name) for kind in kinds for row in self._state[CONFIG_ENTRIES].prefix((kind,))]

    def services(self, kind: str = "", name: str = "") -> list[str]:
        """Returns the services whose calls an entry routes. An empty `kind` means all config entries."""
        if not kind:
            return sorted(
                {name for _, name in self._entry_keys(ROUTING_KINDS)}
                | {*self._gateways_of, *self._ports_called, *self._instances_called}
            )
        if kind in GATEWAY_KINDS:
            return sorted(service for service, gateways in self._gateways_of.items() if name in gateways)
        entry = get_config(self._state, kind, name)
        asked = {without_port(upstream) for _, upstream in authorizer_callers(entry)}
        if isinstance(entry, HttpRoute | TcpRoute):
            return sorted({service.service for service in entry.services} | asked)
        return [name] if entry and kind in ROUTING_KINDS else sorted(asked)

    def find_dead_ends(self, service: str) -> Iterator[DeadEnd]:
        for named, own in sorted(self._instances_called.get(service, {}).items()):
            if not endpoints(self._state, service, OneInstance(id=named)).endpoints:
                yield DeadEnd(service, service, ONE_INSTANCE + named, NO_INSTANCE, tuple(sorted(own)), True)
        chain = self._compile_chain(service)
        if chain is None:
            return
        gateways = self._gateways_of.get(service, set())
        callers = gateways | self._callers(service)
        served = {key: self._has_instance(chain_target) for key, chain_target in chain.targets.items()}
        has_router = isinstance(chain.nodes[chain.start], RouterNode)
        for key, is_needed in reachable_targets(chain, served).items():
            leg = chain.targets[key].leg
            target = qualified(leg.service, leg.peer)
            dead_end = partial(DeadEnd, service, target, leg.subset)
            is_unrouted = target == service and not leg.subset
            if not served[key]:
                # If the target is the service itself, report it only if it has no known caller, or if a
                # gateway sends requests to it without a router.
                if not is_unrouted or not callers or (gateways and not has_router):
                    yield dead_end(NO_INSTANCE, tuple(sorted(callers)), is_needed and bool(callers))
            elif not leg.peer:  # skip a peer's service, whose intentions are unknown here
                if not has_router:  # a route may lead to another port
                    for port, caller in self._missing_ports(service, chain.targets[key]):
                        yield dead_end(NO_INSTANCE, (caller,), is_needed, port)
                routed = gateways if target == service else callers
                if lacking := tuple(
                    sorted(caller for caller in routed if self._lacks_intention(caller, target))
                ):
                    yield dead_end(NO_INTENTION, lacking, is_needed)
                elif target != service and not callers and not self._allows_any_caller(target):
                    yield dead_end(NO_INTENTION, (), False)

    def _missing_ports(self, service: str, target: Target) -> list[tuple[str, str]]:
        if service not in self._ports_called or find_egress_link(self._state, target.leg.service):
            return []
        names = port_names(self._state, target.leg.service, subset_of(target))
        return sorted(call for call in self._ports_called[service] if call[0] not in names)

    def _compile_chain(self, service: str) -> Chain | None:
        datacenter = self._state.datacenter
        name, peer = split_qualified(service)
        if peer:
            return peer_chain(name, peer, datacenter)
        try:
            return compile_chain(name, datacenter, partial(get_config, self._state), with_canaries=False)
        except ImpossibleChain:
            return None

    def _callers(self, service: str) -> set[str]:
        """Returns the likely callers: services that declare this upstream, or that an intention allows.
        Intentions count because transparent proxies declare no upstreams. If the service has instances of its
        own, callers that it denies are left out."""
        state = self._state
        sources = expand_groups(state, state[INTENTIONS].prefix((service,)))
        named = (source for source, row in sources if _allows_any_request(row))
        callers = self._upstream_of.get(service, set()) | {
            source for source in named if has_instance(state, source)
        }
        if has_instance(state, service):
            return {caller for caller in callers if self._check_intention(caller, service)[0]}
        return callers

    def _has_instance(self, target: Target) -> bool:
        state = self._state
        leg = target.leg
        if leg.peer:
            return (leg.peer, leg.service) in state[IMPORTED_SERVICES]
        if find_egress_link(state, leg.service):
            return bool(external_endpoints(state, leg.service, leg.subset))
        return has_instance(state, leg.service, subset_of(target))

    def _check_intention(self, source: str, destination: str) -> tuple[bool, Intention | None]:
        allowed, row = decide(self._state, source, destination, default_allow=self._default_allow)
        return _allows_any_request(row) if row else allowed, row

    def _lacks_intention(self, source: str, destination: str) -> bool:
        """Whether the call is denied by oversight. An intention that names both services is deliberate."""
        is_admitted, row = self._check_intention(source, destination)
        return not is_admitted and (row is None or not row.is_exact_match(source, destination))

    def _allows_any_caller(self, service: str) -> bool:
        rows = expand_groups(self._state, intentions_to(self._state, service))
        return any(
            self._check_intention(caller, service)[0] for caller in ("*", *(source for source, _ in rows))
        )


def _allows_any_request(row: Intention) -> bool:
    return row.allow or any(permission.action == "allow" for permission in row.permissions)


def reachable_targets(chain: Chain, served: dict[str, bool]) -> dict[str, bool]:
    """Maps each reachable target to whether calls would fail without it. Skips splits of weight 0."""
    needed: dict[str, bool] = {}
    names = [chain.start]
    seen = {chain.start}
    for name in names:
        node = chain.nodes[name]
        following = list[str]()
        spare = list[str]()
        if isinstance(node, RouterNode):
            following = [choice.next for choice in node.choices]
            spare = [key for choice in node.choices for key in choice.mirrors]
        elif isinstance(node, SplitterNode):
            following = [share.next for share in node.shares if share.split.weight]
        else:
            key = node.leg.id
            spare = list(node.failover)
            needed[key] = (
                needed.get(key, False) or served[key] or not any(served[target_id] for target_id in spare)
            )
        needed = dict.fromkeys(spare, False) | needed
        names += (next_name for next_name in dict.fromkeys(following) if next_name not in seen)
        seen.update(following)
    return needed
