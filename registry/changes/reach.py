"""Finds the measured calls that a plan touches, and those that it would deny."""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from weft.kernel.peers import split_qualified

from ..catalog.state import State
from ..catalog.tables.config_entries import get_config, routing_entries
from ..catalog.tables.intentions import WILDCARD
from ..catalog.tables.seen_calls import SEEN_CALLS, SeenCall
from ..config_entries.acme_certificate import AcmeCertificate
from ..config_entries.entry import Entry
from ..config_entries.ingress_gateways import ApiGateway, IngressGateway, InlineCertificate
from ..config_entries.ingress_routes import HttpRoute, TcpRoute
from ..config_entries.mesh_wide import Egress, ExportedServices
from ..config_entries.service_defaults import ServiceDefaults
from ..config_entries.service_intentions import INTENTION_KINDS
from ..config_entries.terminating_gateway import TerminatingGateway
from ..discovery_chain.chain import Chain, EntryKey
from ..discovery_chain.compile import compile_chain, peer_chain
from ..discovery_chain.validate import leading_to
from ..intentions.match import action_for
from ..measurements.flows import Flow, Pair, Steps, Traffic
from ..measurements.history import Totals
from ..measurements.preview import Effect, effects
from ..measurements.reporter import EGRESS, NO_SERVICES, is_in_mesh
from ..measurements.verdict import is_ruled
from ..mesh.dead_ends import reached
from .plan import Plan


@dataclass(slots=True)
class Scope:
    """A plan touches the calls to the `called` services, which may hold "*", and those from `callers`."""

    called: set[str] = field(default_factory=set)
    callers: set[str] = field(default_factory=set)
    gateways: set[str] = field(default_factory=set)  # the ingress gateways among `callers`
    closed: dict[EntryKey, list[int]] = field(default_factory=dict)  # the ports that each entry closes

    def touches(self, source: str, destination: str) -> bool:
        if destination in NO_SERVICES or source in NO_SERVICES:
            return destination == EGRESS and EGRESS in self.called
        return destination in self.called or source in self.callers or WILDCARD in self.called

    def closing(self, source: str, destination: str) -> list[EntryKey]:
        """The entries that close a port by which the edge's calls may come."""
        keys = [(IngressGateway.KIND, source), (ApiGateway.KIND, source)]
        return [
            it
            for it in ([(Egress.KIND, Egress.ONLY_NAME)] if destination == EGRESS else keys)
            if it in self.closed
        ]

    def add(self, entry: Entry) -> None:
        match entry:
            case IngressGateway() | ApiGateway():
                self.gateways.add(entry.name)
            case HttpRoute() | TcpRoute():
                self.gateways.update(it.name for it in entry.parents)
            case TerminatingGateway() | ExportedServices():
                self.called.update(it.name for it in entry.services)
            case Egress():
                self.called.add(EGRESS)
            case InlineCertificate() | AcmeCertificate():
                pass  # a failed handshake is no call
            case _:
                self.called.add(entry.name if entry.kind.startswith("service-") else WILDCARD)
        if isinstance(entry, ServiceDefaults) and entry.upstreams:
            self.callers.add(entry.name)


class Reach(NamedTuple):
    """`flows` are the touched edges, the busiest first. `effects` name the service whose sidecar decides."""

    scope: Scope
    flows: list[Flow]
    effects: list[Effect]
    rare: list[SeenCall]  # calls of the last month that the plan would deny, but that the last hour lacks


def reach_of(plan: Plan, hour: Traffic, open_calls: Mapping[Pair, int], default_allow: bool) -> Steps[Reach]:
    scope = yield from _scope(plan)
    flows = [it for it in hour.flows if scope.touches(it.source, it.destination)]
    flows.sort(key=lambda it: (-it.figures.requests, -it.figures.open))
    totals: Totals = {}
    rerouted = Counter[Pair]()
    for flow in flows:
        old, new = (served_by(it, flow.destination) for it in (plan.before, plan.after))
        for service, requests, denied in flow.arrivals:
            if service in new or service not in old or not flow.by_caller:
                had = totals.get((flow.source, service), (0, 0))
                totals[flow.source, service] = had[0] + requests, had[1] + denied
        for service in _denying(plan.after, flow, new - old, default_allow):
            rerouted[flow.source, service] += flow.figures.requests - flow.figures.refused
        yield
    found = yield from effects(plan.before, plan.after, totals, open_calls, default_allow)
    changed = [
        it for it in found if _rule(plan.before, it, default_allow) != _rule(plan.after, it, default_allow)
    ]
    known = {it[:2] for it in changed}
    changed += (Effect(*pair, calls, "deny", 0) for pair, calls in (+rerouted).items() if pair not in known)
    rare = yield from _rare(plan, scope.called, {it[:2] for it in changed}, default_allow)
    return Reach(scope, flows, changed, rare)


def _rare(plan: Plan, called: set[str], known: set[Pair], default_allow: bool) -> Steps[list[SeenCall]]:
    rare, rows = [], plan.before[SEEN_CALLS]
    touched = (row for service in sorted(called) for row in rows.prefix((service,)))
    for row in rows.values() if WILDCARD in called else touched:
        pair = row.source, row.destination
        was, now = (action_for(it, *pair, default_allow)[0] for it in (plan.before, plan.after))
        if now == "deny" != was and pair not in known:
            rare.append(row)
        yield
    return rare


def _rule(state: State, effect: Effect, default_allow: bool) -> tuple[str, bytes]:
    action, row = action_for(state, effect.source, effect.destination, default_allow)
    return action, row.permissions_json if row else b""


def _denying(state: State, flow: Flow, services: set[str], default_allow: bool) -> Iterator[str]:
    for it in sorted(services):
        decides = is_ruled(flow.source, it) and is_in_mesh(state, it)
        if decides and action_for(state, flow.source, it, default_allow)[0] == "deny":
            yield it


def _scope(plan: Plan) -> Steps[Scope]:
    scope = Scope()
    for it in plan.edits:
        if it.kind in INTENTION_KINDS:
            scope.called.add(it.name)
        else:
            old, new = (get_config(state, *it.key) for state in (plan.before, plan.after))
            for entry in filter(None, (old, new)):
                scope.add(entry)
            if ports := _ports(old) - _ports(new):
                scope.closed[it.key] = sorted(ports)
        yield
    for state in plan.before, plan.after:
        scope.called = leading_to(scope.called, routing_entries(state))
        yield
    scope.callers |= scope.gateways
    return scope


def _ports(entry: Entry | None) -> set[int]:
    if isinstance(entry, IngressGateway | ApiGateway):
        return {it.port for it in entry.listeners}
    return {entry.bind_port} - {0} if isinstance(entry, Egress) else set()


def chain_of(state: State, service: str) -> Chain:
    name, peer = split_qualified(service)
    if peer:
        return peer_chain(name, peer, state.datacenter)
    return compile_chain(name, state.datacenter, partial(get_config, state))


def served_by(state: State, service: str) -> set[str]:
    """This cluster's services that answer calls to `service`, without mirrors and fail-overs."""
    chain = chain_of(state, service)
    needed = reached(chain, dict.fromkeys(chain.targets, True))
    return {it.leg.service for key, it in chain.targets.items() if needed.get(key) and not it.leg.peer}
