"""Sans-IO. Converts the resource "ingress" to the snapshot's `Ingress`."""

from ipaddress import ip_network

from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.filters import rules_of
from weft.proxy_rules.headers import CLIENT_CERT_FIELDS, CREDENTIALS, spellings
from weft.proxy_rules.usable import ByKind

from ..config.ingress import (
    Certificate,
    ClientTimeouts,
    Cors,
    DirectResponse,
    Ingress,
    IngressListener,
    IngressPort,
    IngressRule,
    PortTls,
    Redirect,
)
from ..config.snapshot import Address, Snapshot
from .inbound import ext_authz_of, requirement_of
from .routes import route_of


def ingress_of(kinds: ByKind, snapshot: Snapshot) -> Ingress:
    ingress = kinds["ingress"][""].ingress
    vouched = _vouched(ingress)
    return Ingress(tuple(_port(ingress, it, snapshot, vouched) for it in ingress.ports))


def _vouched(ingress: mesh_pb2.Ingress) -> frozenset[bytes]:
    """An unguarded rule may lead to the same application as a guarded one, so this holds for all rules."""
    names = {
        name.encode()
        for it in ingress.ports
        for rule in rules_of(it)
        for name in rule.ext_authz.vouched_headers
    }
    if any(it.tls.client_roots_pem for it in ingress.ports):
        names |= CLIENT_CERT_FIELDS
    return spellings(names - CREDENTIALS)


def _port(
    ingress: mesh_pb2.Ingress, port: mesh_pb2.Ingress.Port, snapshot: Snapshot, vouched: frozenset[bytes]
) -> IngressPort:
    return IngressPort(
        listen=Address(snapshot.inbound.listen.host, port.port),
        listeners=tuple(
            IngressListener(it.host, tuple(_rule(rule, snapshot) for rule in it.rules))
            for it in port.listeners
        ),
        is_tcp=port.tcp,
        tls=_tls(ingress, port.tls) if port.HasField("tls") else None,
        header_list_max=port.max_request_headers_kb * 1024,
        trusted_proxies=tuple(map(ip_network, ingress.trusted_proxies)),
        client_timeouts=_client_timeouts(port.client_timeouts),
        proxy_protocol_from=tuple(map(ip_network, port.proxy_protocol_from)),
        server_name=port.server_name,
        passed_through=tuple(
            it.server_name for it in ingress.ports if it.port == port.port and it.server_name
        ),
        vouched=vouched,
        acme_thumbprints=dict(ingress.acme_thumbprints),
    )


def _client_timeouts(message: mesh_pb2.Ingress.ClientTimeouts) -> ClientTimeouts:
    return ClientTimeouts(
        **{f"{it.name.removesuffix('_ms')}_s": ms / 1000 for it, ms in message.ListFields()}
    )


def _tls(ingress: mesh_pb2.Ingress, tls: mesh_pb2.Ingress.Tls) -> PortTls:
    named = {name: ingress.certificates.get(name) or ingress.Certificate() for name in tls.certificates}
    certificates = (
        Certificate(name, it.chain_pem.encode(), it.key_pem.encode()) for name, it in named.items()
    )
    return PortTls(
        tuple(certificates),
        tls.allows_1_2,
        tls.allows_1_3,
        ":".join(tls.ciphers),
        tls.client_roots_pem.encode(),
        tls.client_optional,
    )


def _rule(rule: mesh_pb2.Ingress.Rule, snapshot: Snapshot) -> IngressRule:
    hosts, route = tuple(rule.hosts), route_of(rule.route)
    if rule.refuses:
        return IngressRule(hosts, route, refusal="the route is invalid; see `weft proxies`")
    requirements = []
    for required in map(requirement_of, rule.jwt):
        available = tuple(it for it in required if it.provider in snapshot.inbound.admission.providers)
        if not available:
            return IngressRule(hosts, route, refusal=f"provider {required[0].provider} is missing")
        requirements.append(available)
    return IngressRule(
        hosts,
        route,
        tuple(requirements),
        keep_slashes=rule.keep_slashes,
        answer=_answer(rule),
        cors=_cors(rule.cors) if rule.HasField("cors") else None,
        grpc_web=rule.grpc_web,
        ext_authz=ext_authz_of(rule.ext_authz),
    )


def _answer(rule: mesh_pb2.Ingress.Rule) -> Redirect | DirectResponse | None:
    to, direct = rule.redirect, rule.direct_response
    if to.status:
        return Redirect(to.status, to.scheme, to.host, to.port, to.path, to.prefix, to.only_replaces_port)
    return DirectResponse(direct.status, direct.content_type, direct.body) if direct.status else None


def _cors(it: mesh_pb2.Ingress.Cors) -> Cors:
    return Cors(
        tuple(it.origins),
        tuple(it.methods),
        tuple(it.headers),
        tuple(it.exposed_headers),
        it.credentials,
        it.max_age_s,
    )
