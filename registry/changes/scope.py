"""Finds the calls that a planned config change affects, by comparing each proxy's old and new configuration.

An edge is a pair of a caller and a called service. A difference in an upstream, a listener or a linked
service identifies the edges that it affects. For any other difference, the `Affects` annotations of the
changed fields select the proxy's calls. If they select none, all of its calls count as affected.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from weft.kernel.outcomes import OUTSIDE
from weft.kernel.steps import Steps
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.instance_names import service_of
from weft.protocol.peers import split_qualified
from weft.protocol.ports import without_port

from ..catalog.state import State
from ..catalog.tables.config_entries import get_config, routing_entries
from ..catalog.tables.intentions import WILDCARD
from ..catalog.tables.peerings import established_peers
from ..catalog.tables.services import MESH_GATEWAY, SERVICES, Service
from ..config_entries.affects import Calls, Proxies
from ..config_entries.kinds import KINDS
from ..config_entries.settings import changed_settings
from ..discovery_chain.chain import Chain
from ..discovery_chain.compile import compile_chain, peer_chain
from ..discovery_chain.validate import affected_services, services_routing_to
from ..intentions.match import intention_watch_keys
from ..measurements.flows import Pair
from ..measurements.reporter import EGRESS
from ..mesh.compile import ProxyCompiler, Settings, proxy_watch_keys
from ..mesh.endpoints import application_of
from ..mesh.exports import export_watch_keys, exported_names, exported_targets, is_exported
from ..mesh.memo import Memo
from .plan import Plan, stored_entry
from .roles import ROLES

Resources = Mapping[str, pb.Resource]
_ABSENT = pb.Resource()
_SELF_EXPLAINING = "upstream/", "target/", "endpoints/", "egress", "sni-routes/"


@dataclass(slots=True)
class Scope:
    """The services and calls that a planned config change can affect.

    Each `str` is a service. Each `Pair` is an edge: a caller and the service that it names.
    """

    proxied: set[str] = field(default_factory=set)  # have a proxy in this cluster
    reconfigured: set[str] = field(default_factory=set)  # one of their proxies gets another configuration
    called: set[str] = field(default_factory=set)  # all calls to them meet other rules where they arrive
    called_by_peers: set[str] = field(default_factory=set)  # the same, but only for the calls of peers
    # A peer, and a service that answers its calls to an export that ends, with the names of those exports.
    unexported: dict[Pair, list[str]] = field(default_factory=dict)
    rerouted: set[str] = field(default_factory=set)  # their discovery chains differ
    edges: set[Pair] = field(default_factory=set)  # the caller's proxy sends these calls in another way
    # These pass a reconfigured ingress gateway, where any rule may take the requests of another.
    admitted: set[Pair] = field(default_factory=set)
    # Their listener's protocol or TLS differs, so that a call may fail before any proxy counts it.
    relistened: set[Pair] = field(default_factory=set)
    shifted: set[Pair] = field(default_factory=set)  # the gateway's rules select other requests for them
    ports: dict[Pair, set[int]] = field(default_factory=dict)  # of the gateway, before or after
    closed: dict[Pair, set[int]] = field(default_factory=dict)  # the ports of an edge that close
    only_closed: set[Pair] = field(default_factory=set)  # nothing differs on their other ports

    def changes_edge(self, source: str, destination: str) -> bool:
        """Whether the plan changes how calls from `source` to `destination` are sent, routed or received.

        A caller without a proxy here, such as a peer's service or a job that is not running, counts as
        affected by any change of the destination's discovery chain.
        """
        if source not in self.proxied and destination in self.rerouted:
            return True
        if destination in self.called_by_peers and split_qualified(source)[1]:
            return True
        return destination in self.called or (source, destination) in self.edges

    def affects_edge(self, source: str, destination: str) -> bool:
        return self.changes_edge(source, destination) or (source, destination) in self.admitted

    def add(self, service: str, old: Resources, new: Resources, declared: Calls) -> Calls:
        """Records the edges that the differences between one proxy's `old` and `new` resources affect.

        Returns the directions of calls that are affected as a whole, by differences that belong to no single
        edge. `declared` are the directions that the annotations of the changed fields give.
        """
        differing = _differing(old, new)
        if not differing:
            return Calls.NONE
        self.reconfigured.add(service)
        is_explained = all(name.startswith(_SELF_EXPLAINING) for name in differing)
        calls = Calls.NONE if is_explained else _unexplained_calls(declared)
        self._add_outbound(service, old, new, differing, calls)
        if is_explained or "mesh-gateway" in new:
            return calls
        if "ingress" in new:
            self._add_ingress(service, old, new)
        elif "terminating-gateway" in new:
            self._add_terminating(old, new, differing)
        elif Calls.FROM_CLUSTER in calls:
            self.called.add(service)
        elif Calls.FROM_PEERS in calls:
            self.called_by_peers.add(service)
        return calls

    def add_crossing(self, service: str, resources: Resources) -> None:
        """Marks as affected the proxy's outbound calls that may pass through a mesh gateway."""
        self._add_outbound(service, resources, resources, set(), Calls.TO_PEERS)

    def _add_outbound(
        self, service: str, old: Resources, new: Resources, differing: set[str], calls: Calls
    ) -> None:
        for name in (name for name in old if name.startswith("upstream/")):
            was = old[name].upstream
            now = new.get(name, _ABSENT).upstream
            edge = (service, service_of(name.partition("/")[2]))
            if name not in new and not (was.original_destinations or was.bind_port or was.bind_socket_path):
                continue  # the proxy itself called it, as a backend or as an authoriser
            if name in differing:
                self.edges.add(edge)
                if _listener_settings(was) != _listener_settings(now):
                    self.relistened.add(edge)
                continue
            targets = set(_targets(was, old))
            leaves_cluster = any(old.get(target, _ABSENT).target.peer for target in targets)
            is_declared = Calls.TO_CLUSTER in calls or (leaves_cluster and Calls.TO_PEERS in calls)
            if is_declared or not differing.isdisjoint(targets):
                self.edges.add(edge)
        if "egress" in differing or ("egress" in old and Calls.TO_OUTSIDE in calls):
            self.edges.add((service, EGRESS))
            first, then = (resources.get("egress", _ABSENT).egress for resources in (old, new))
            has_moved = (first.bind_address, first.bind_port) != (then.bind_address, then.bind_port)
            if first.bind_port and has_moved:
                self.only_closed.add((service, EGRESS))
                self.closed.setdefault((service, EGRESS), set()).add(first.bind_port)

    def _add_ingress(self, gateway: str, old: Resources, new: Resources) -> None:
        was = _rules_by_edge(gateway, old)
        now = _rules_by_edge(gateway, new)
        edges = {(OUTSIDE, gateway), *was, *now}
        self.admitted |= edges
        first, then = (_port_settings(resources["ingress"].ingress) for resources in (old, new))
        altered = {port for port in first if port in then and not first[port] <= then[port]}
        for edge in edges:
            if was[edge] != now[edge]:
                self.edges.add(edge)
            if [rule.selects for rule in was[edge]] != [rule.selects for rule in now[edge]]:
                self.shifted.add(edge)
            self.ports[edge] = {rule.port for rule in was[edge] + now[edge]}
            if any(rule.port in altered for rule in was[edge]):
                self.relistened.add(edge)
            if ports := {rule.port for rule in was[edge]} - then.keys():
                self.closed[edge] = ports
                if edge not in self.relistened and all(
                    rule in now[edge] for rule in was[edge] if rule.port in then
                ):
                    self.only_closed.add(edge)

    def _add_terminating(self, old: Resources, new: Resources, differing: set[str]) -> None:
        gateways = (resources["terminating-gateway"].terminating_gateway for resources in (old, new))
        was, now = ({service.sni: service for service in gateway.services} for gateway in gateways)
        lists = [resources["terminating-gateway"].terminating_gateway.allow_list for resources in (old, new)]
        concerns_all = lists[0] != lists[1] or differing != {"terminating-gateway"}
        self.called.update(
            service.target.service for sni, service in was.items() if concerns_all or service != now.get(sni)
        )


def compute_scope(plan: Plan, default_allow: bool) -> Steps[Scope]:
    """Finds the services and calls that a plan affects, by comparing each proxy's old and new configuration.

    Of several instances with equal registrations, it compiles only one.
    """
    scope = Scope()
    seen = set[object]()
    is_crossing = False
    declared = yield from _declared_calls(plan)
    endpoints_memo = Memo()
    old, new = (ProxyCompiler(Settings(default_allow), endpoints_memo) for _ in range(2))
    rows = []
    for row in plan.before[SERVICES].values():
        yield
        if row.kind in ROLES and (shape := _shape(plan.before, row)) not in seen:
            seen.add(shape)
            rows.append(row)
    for row in sorted(rows, key=lambda row: row.kind != MESH_GATEWAY):
        service = row.connects_to or row.name
        key = row.instance_key
        role = ROLES[row.kind]
        scope.proxied.add(service)
        if plan.edits and _may_reconfigure(plan, old, row):
            own = declared[service, role] | declared[WILDCARD, role]
            was, now = yield from _compile_differences(plan, old, new, key, own)
            calls = scope.add(service, was, now, own)
            is_crossing |= row.kind == MESH_GATEWAY and bool(calls)
        if is_crossing:
            scope.add_crossing(service, old.resources(plan.before, key))
        yield
    for state in plan.before, plan.after:
        scope.called = services_routing_to(scope.called, routing_entries(state))
        yield
    for service in affected_services((edit.key for edit in plan.edits), routing_entries(plan.after)):
        if chain_of(plan.before, service) != chain_of(plan.after, service):
            scope.rerouted.add(service)
        yield
    yield from _add_exports(scope, plan, is_crossing)
    return scope


def _declared_calls(plan: Plan) -> Steps[defaultdict[tuple[str, Proxies], Calls]]:
    """Maps (service or `*`, proxy role) to the directions of calls that the plan's changed fields affect."""
    calls = defaultdict[tuple[str, Proxies], Calls](lambda: Calls.NONE)
    for edit in plan.edits:
        service = edit.name if KINDS[edit.kind].IS_OF_SERVICE else WILDCARD
        for setting in changed_settings(plan.old_entry(edit.key), stored_entry(plan.after, edit.key)):
            for role in setting.affects.proxies:
                calls[service, role] |= setting.affects.calls
        yield
    return calls


def _may_reconfigure(plan: Plan, compiler: ProxyCompiler, row: Service) -> bool:
    """Whether the plan touches what a proxy's configuration depends on, apart from a mesh gateway's exports.

    A mesh gateway's routes are slow to compile, and `_add_exports` finds their differences.
    """
    if row.kind == MESH_GATEWAY:
        keys = proxy_watch_keys(plan.before, row.instance_key, compiler).difference(export_watch_keys())
    elif not plan.touched.isdisjoint(intention_watch_keys(row.connects_to or row.name)):
        return True
    else:
        keys = compiler.watch_keys(plan.before, row.instance_key)
    return not plan.touched.isdisjoint(keys)


def _compile_differences(
    plan: Plan, old: ProxyCompiler, new: ProxyCompiler, key: str, declared: Calls
) -> Steps[tuple[Resources, Resources]]:
    """Compiles as much of a proxy's old and new resources as `Scope.add` needs.

    Once a sidecar's intentions differ, the rest matters only for its own calls. Those are settled if the plan
    cannot affect them, or if all upstreams differ.
    """
    before = old.sidecar(plan.before, key)
    after = new.sidecar(plan.after, key)
    was = old.intentions(before) if before else {}
    now = new.intentions(after) if after else {}
    if before and after and _differing(was, now):
        is_inbound = _unexplained_calls(declared) in Calls.INBOUND and not before.proxy.mode
        if is_inbound and plan.touched.isdisjoint(old.outbound_watch_keys(before)):
            return was, now
        yield
        was |= old.listeners(before)
        yield
        now |= new.listeners(after)
        if was.keys() - {"egress"} <= _differing(was, now):
            return was, now
    yield
    was = old.resources(plan.before, key)
    yield
    return was, new.resources(plan.after, key)


def _unexplained_calls(declared: Calls) -> Calls:
    """The calls that a difference affects if it belongs to no single edge."""
    return declared & Calls.ALL or Calls.ALL


def _differing(old: Resources, new: Resources) -> set[str]:
    names = {*old, *new}
    return {name for name in names if old.get(name, _ABSENT).version != new.get(name, _ABSENT).version}


def _shape(state: State, row: Service) -> object:
    """Returns a key that is equal for registrations which differ only in details such as id and address."""
    application = application_of(state, row)
    proxy = row.proxy
    ports = application and (application.default_port_name, *(port.name for port in application.ports))
    if proxy is None:
        return row.name, row.kind
    upstreams = tuple(
        (upstream.name, upstream.has_listener, upstream.config_json, upstream.rest_json)
        for upstream in proxy.upstreams
    )
    service = row.connects_to or row.name
    return service, row.kind, upstreams, ports, proxy.mode, proxy.config_json, proxy.rest_json


def _add_exports(scope: Scope, plan: Plan, is_crossing: bool) -> Steps[None]:
    """Adds to `scope` the services whose calls from peers the plan affects, and the exports that it ends.

    A peer's call is counted only where it arrives, so each export is resolved to the services behind it.
    `is_crossing` means that the plan reconfigures a mesh gateway, which affects every export.
    """
    may_all_differ = is_crossing or not plan.touched.isdisjoint(export_watch_keys())
    for peer in (peering.name for peering in established_peers(plan.before)):
        for name in exported_names(plan.before, peer).rows:
            if not (may_all_differ or name in scope.rerouted):
                continue
            was, now = (exported_targets(state, [peer], name).rows for state in (plan.before, plan.after))
            services = {target.leg.service for target in was}
            ends = not is_exported(plan.after, peer, name)
            if is_crossing or ends or was != now or name in scope.rerouted:
                scope.called_by_peers |= services
            if ends:
                for service in services:
                    scope.unexported.setdefault((peer, service), []).append(name)
            yield
        yield


def chain_of(state: State, service: str) -> Chain:
    name, peer = split_qualified(service)
    if peer:
        return peer_chain(name, peer, state.datacenter)
    return compile_chain(name, state.datacenter, partial(get_config, state))


def _listener_settings(upstream: pb.Upstream) -> object:
    reads_requests = any(route.HasField("match") for route in upstream.routes)
    return upstream.protocol or (reads_requests and "HTTP"), list(upstream.original_destinations)


def _targets(upstream: pb.Upstream, resources: Resources) -> Iterator[str]:
    """Yields the names of the resources that the upstream's calls can reach."""
    for first in {
        upstream.default_target,
        *(split.target for route in upstream.routes for split in route.splits),
    }:
        for target_id in first, *resources.get(f"target/{first}", _ABSENT).target.failover:
            yield from (
                f"target/{target_id}",
                f"endpoints/{target_id}",
                f"endpoints/{without_port(target_id)}",
            )


def _port_settings(ingress: pb.Ingress) -> dict[int, set[object]]:
    ports: dict[int, set[object]] = {}
    for port in ingress.ports:
        (bare := pb.Ingress.Port()).CopyFrom(port)
        bare.ClearField("listeners")
        held = (name for name in port.tls.certificates if name in ingress.certificates)
        chains = (ingress.certificates[name].chain_pem for name in held)
        ports.setdefault(port.port, set()).add((bare.SerializeToString(), *chains))
    return ports


class _Rule(NamedTuple):
    port: int
    selects: object  # which requests take the rule's edge
    sends: object  # all that shapes them on their way


def _rules_by_edge(gateway: str, resources: Resources) -> defaultdict[Pair, list[_Rule]]:
    rules = defaultdict[Pair, list[_Rule]](list)
    ingress = resources["ingress"].ingress
    shared = list(ingress.trusted_proxies), resources["proxy"].proxy.normalization
    for port in ingress.ports:
        for listener in port.listeners:
            for rule in listener.rules:
                (bare := pb.Ingress.Rule()).CopyFrom(rule)
                bare.route.ClearField("name")  # it holds the rule's position
                issuers = [
                    resources.get(f"jwt-provider/{provider.name}")
                    for jwt in rule.jwt
                    for provider in jwt.providers
                ]
                weights = [((gateway, service_of(split.target)), split.weight) for split in rule.route.splits]
                selects = listener.host, list(rule.hosts), rule.route.match, weights, rule.HasField("cors")
                answers = [(OUTSIDE, gateway)] if not weights or rule.HasField("cors") else []
                for edge in *dict(weights), *answers:
                    rules[edge].append(_Rule(port.port, selects, (bare, issuers, shared)))
    return rules
