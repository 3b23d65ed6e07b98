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


def ingress_of(found: ByKind, snapshot: Snapshot) -> Ingress:
    said = found["ingress"][""].ingress
    return Ingress(tuple(_port(said, it, snapshot) for it in said.ports))


def _port(ingress: mesh_pb2.Ingress, said: mesh_pb2.Ingress.Port, snapshot: Snapshot) -> IngressPort:
    return IngressPort(
        listen=Address(snapshot.inbound.listen.host, said.port),
        listeners=tuple(
            IngressListener(it.host, tuple(_rule(rule, snapshot) for rule in it.rules))
            for it in said.listeners
        ),
        is_tcp=said.tcp,
        tls=_tls(ingress, said.tls) if said.HasField("tls") else None,
        header_list_max=said.max_request_headers_kb * 1024,
        trusted_proxies=tuple(map(ip_network, ingress.trusted_proxies)),
        client_timeouts=_client_timeouts(said.client_timeouts),
    )


def _client_timeouts(said: mesh_pb2.Ingress.ClientTimeouts) -> ClientTimeouts:
    return ClientTimeouts(**{f"{it.name.removesuffix('_ms')}_s": ms / 1000 for it, ms in said.ListFields()})


def _tls(ingress: mesh_pb2.Ingress, said: mesh_pb2.Ingress.Tls) -> PortTls:
    named = {name: ingress.certificates.get(name) or ingress.Certificate() for name in said.certificates}
    certificates = (
        Certificate(name, it.chain_pem.encode(), it.key_pem.encode()) for name, it in named.items()
    )
    return PortTls(tuple(certificates), said.allows_1_2, said.allows_1_3, ":".join(said.ciphers))


def _rule(said: mesh_pb2.Ingress.Rule, snapshot: Snapshot) -> IngressRule:
    hosts, route = tuple(said.hosts), route_of(said.route)
    if said.refuses:
        return IngressRule(hosts, route, refusal="the route is invalid; see `weft proxies`")
    requirements = []
    for asked in map(requirement_of, said.jwt):
        known = tuple(it for it in asked if it.provider in snapshot.inbound.admission.providers)
        if not known:
            return IngressRule(hosts, route, refusal=f"provider {asked[0].provider} is missing")
        requirements.append(known)
    return IngressRule(hosts, route, tuple(requirements), keep_slashes=said.keep_slashes)
