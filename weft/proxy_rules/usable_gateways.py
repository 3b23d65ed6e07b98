"""Repairs a gateway's configuration. A bad port, rule, service or peer does not affect the others."""

from collections.abc import Container, Sequence

from weft.pb.mesh.v1 import mesh_pb2 as pb

from . import gateways, targets
from .inbound import check_serving
from .report import LAST_GOOD, LEFT_OUT, Report, trouble
from .routes import check_match, check_route
from .usable_inbound import mend_filters, mend_intentions
from .usable_outbound import last_good, mend_endpoints
from .values import require

_Rule = pb.Ingress.Rule


def mend_ingress(report: Report, ingress: pb.Ingress, last: pb.Ingress, upstreams: Container[str]) -> None:
    taken: set[tuple[int, str]] = set()

    def check_port(port: pb.Ingress.Port) -> None:
        gateways.check_ingress_port(port)
        require((port.port, port.server_name) not in taken, f"has port {port.port} twice")
        taken.add((port.port, port.server_name))

    report.keep("ingress", ingress.ports, check_port)
    report.keep("ingress", ingress.trusted_proxies, gateways.check_trusted_proxy)
    old = {(port.port, port.server_name, it.host): it.rules for port in last.ports for it in port.listeners}
    for port in ingress.ports:
        for listener in port.listeners:
            before = old.get((port.port, port.server_name, listener.host), ())
            rules = [_rule(report, it, before, listener.rules, upstreams) for it in listener.rules]
            listener.ClearField("rules")
            listener.rules.extend(filter(None, rules))


def _rule(
    report: Report, rule: _Rule, old: Sequence[_Rule], new: Sequence[_Rule], upstreams: Container[str]
) -> _Rule | None:
    """Returns the ingress rule if it is valid. Otherwise returns a substitute, or None to drop it. If a bad
    rule guards or answers requests, its substitute refuses them all. Otherwise they could fall
    through to an unguarded rule."""
    why = trouble(gateways.check_ingress_rule, rule, upstreams)
    if not why:
        return rule
    where = f"ingress: route {rule.route.name[:80] or ' '.join(rule.hosts)[:80]!r}"
    if rule.jwt or rule.refuses or rule.HasField("ext_authz") or rule.HasField("answer"):
        report.add(where, why, "refuses what it matches")
        return _refusing(rule, upstreams)
    # The route is valid, so its service is missing. Refuse its calls, so that no other service gets them.
    if not trouble(check_route, rule.route):
        report.add(where, why, "refuses what it matches")
        return _refusing(rule, ())
    usable = [
        it for it in old if it.hosts == rule.hosts and not trouble(gateways.check_ingress_rule, it, upstreams)
    ]
    good = last_good(rule.route, [it.route for it in usable], [it.route for it in new])
    report.add(where, why, LAST_GOOD if good else LEFT_OUT)
    return next((it for it in usable if it.route == good), None)


def _refusing(rule: _Rule, upstreams: Container[str]) -> _Rule:
    """Returns an ingress rule that refuses all requests that `rule` matches, and guards the same services."""
    match = rule.route.match
    if trouble(check_match, match):
        path = match.path_prefix or match.path_exact
        match = pb.HttpMatch(path_prefix=path, case_insensitive=match.case_insensitive)
    splits = [pb.Split(target=it.target) for it in rule.route.splits if it.target in upstreams]
    route = pb.Route(match=None if trouble(check_match, match) else match, splits=splits)
    return _Rule(hosts=rule.hosts, route=route, refuses=True)


def mend_egress_gateway(report: Report, gateway: pb.TerminatingGateway, providers: Container[str]) -> None:
    report.keep("terminating-gateway", gateway.allow_list.rules, gateways.check_egress_rule)
    report.keep("terminating-gateway", gateway.services, _check_linked)
    for it in gateway.services:
        where, endpoints = f"terminating-gateway: {it.target.id}", pb.Endpoints(endpoints=it.endpoints)
        mend_intentions(report, where, it.intentions, providers)
        mend_filters(report, where, it.proxy, pb.Proxy())
        mend_endpoints(report, where, endpoints)
        it.ClearField("endpoints")
        it.endpoints.extend(endpoints.endpoints)


def _check_linked(service: pb.TerminatingGateway.Service) -> None:
    targets.check_identity(service.target.id, service.target, pb.Endpoints(endpoints=service.endpoints))
    targets.check_settings(service.target)
    check_serving(service.proxy)


def mend_mesh_gateway(report: Report, role: pb.MeshGateway, own_suffix: str, taken: Container[str]) -> None:
    outside = role.outside_address, role.outside_port
    if role.outside_port and not report.passes(
        "mesh-gateway: the wan address", LEFT_OUT, gateways.check_listener, *outside, taken
    ):
        role.outside_port = 0
    report.keep("mesh-gateway", role.peers, lambda it: gateways.check_mesh_peer(it, own_suffix))
    for peer in role.peers:
        report.keep(f"mesh-gateway: peer {peer.name[:80]}", peer.gateways, targets.check_address)
    report.keep("mesh-gateway: servers", role.servers.hops, targets.check_address)
    report.keep("mesh-gateway: tunnels", role.tunnels, gateways.check_hops)


def mend_sni_routes(report: Report, own_suffix: str, copy: pb.Resource) -> None:
    report.keep(copy.name, copy.sni_routes.routes, lambda it: gateways.check_sni_route(it, own_suffix))
    report.keep(copy.name, copy.sni_routes.targets, lambda it: gateways.check_sni_target(it, own_suffix))
