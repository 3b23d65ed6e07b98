"""Sans-IO. Converts the resource "ingress" to the snapshot's `Ingress`."""

from ipaddress import ip_network

from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.usable import ByKind

from ..config.ingress import (
    Certificate,
    ClientTimeouts,
    Ingress,
    IngressListener,
    IngressPort,
    IngressRule,
    PortTls,
)
from ..config.snapshot import Address, Snapshot
from .inbound import requirement_of
from .routes import route_of


def ingress_of(kinds: ByKind, snapshot: Snapshot) -> Ingress:
    ingress = kinds["ingress"][""].ingress
    return Ingress(tuple(_port(ingress, it, snapshot) for it in ingress.ports))


def _port(ingress: mesh_pb2.Ingress, port: mesh_pb2.Ingress.Port, snapshot: Snapshot) -> IngressPort:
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
    return PortTls(tuple(certificates), tls.allows_1_2, tls.allows_1_3, ":".join(tls.ciphers))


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
    return IngressRule(hosts, route, tuple(requirements), keep_slashes=rule.keep_slashes)
