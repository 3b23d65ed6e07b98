"""Converts the resource "ingress" to the snapshot's `Ingress`. Sans-IO."""

from dataclasses import replace
from ipaddress import ip_network

from weft.guards.ingress import IngressGuards
from weft.guards.kinds import ingress_port_guards, ingress_rule_guards
from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.filters import rules_of
from weft.proxy_rules.headers import CLIENT_CERT_FIELDS, CREDENTIALS, header_spellings
from weft.proxy_rules.usable import ByKind

from ..config.ingress import (
    TEMP_FILE_BYTES,
    Certificate,
    ClientTimeouts,
    Cors,
    DirectResponse,
    Ingress,
    IngressListener,
    IngressPort,
    IngressRule,
    Inherited,
    PortTls,
    Redirect,
)
from ..config.snapshot import Address, Snapshot
from ..config.traffic import Route
from .ingress_hiding import HIDDEN
from .routes import parse_route

_NOTHING_INHERITED = Inherited((), ())


def parse_ingress(kinds: ByKind, snapshot: Snapshot) -> Ingress:
    ingress = kinds["ingress"][""].ingress
    guards = IngressGuards(ingress, snapshot.source)
    inherited = {}
    for name in guards.published:
        own = _inherited_by(name, snapshot, guards)
        if own != _NOTHING_INHERITED:
            inherited[name] = own
    ports = _with_neighbours(
        ingress, [_parse_port(ingress, port, snapshot, guards) for port in ingress.ports]
    )
    https = tuple(port for port in ports if port.tls and not port.is_tcp)
    return Ingress(
        tuple(replace(port, https_ports=https) if _allows_tls_offload(port) else port for port in ports),
        inherited,
        ingress.temp_file_mb * 1024 * 1024 or TEMP_FILE_BYTES,
    )


def _inherited_by(name: str, snapshot: Snapshot, guards: IngressGuards) -> Inherited:
    routes = snapshot.upstreams[name].routes if name in snapshot.upstreams else ()
    bare = tuple(Route("", (), route.match, prefix_rewrite=route.prefix_rewrite) for route in routes)
    pairs = list(zip(bare, guards.http_routes(name), strict=False))
    tcp = guards.tcp_route(name)
    own = Inherited((), (*tcp.guards, HIDDEN) if tcp.hidden_by else tcp.guards)  # a stream may hold any path
    if any(guarded.guards for _, guarded in pairs):
        own = replace(own, routes=tuple((route.match, guarded.guards) for route, guarded in pairs))
    if any(route.prefix_rewrite for route in routes):
        own = replace(own, rewrites=bare)
    if any(guarded.hidden_by for _, guarded in pairs):
        own = replace(own, into_hidden=tuple((route, guarded.hidden_by) for route, guarded in pairs))
    return own


def _with_neighbours(ingress: mesh_pb2.Ingress, ports: list[IngressPort]) -> list[IngressPort]:
    sites = {
        at: (ingress_port_guards(message), port.listeners)
        for at, (message, port) in enumerate(zip(ingress.ports, ports, strict=True))
        if not port.is_tcp
    }
    return [
        port
        if port.is_tcp
        else replace(port, neighbours=tuple(site for other, site in sites.items() if other != at))
        for at, port in enumerate(ports)
    ]


def _allows_tls_offload(port: IngressPort) -> bool:
    answers = (rule.answer for listener in port.listeners for rule in listener.rules)
    redirects = any(isinstance(answer, Redirect) and answer.scheme == "https" for answer in answers)
    return redirects and port.tls is None and bool(port.trusted_proxies)


def _parse_port(
    ingress: mesh_pb2.Ingress, port: mesh_pb2.Ingress.Port, snapshot: Snapshot, guards: IngressGuards
) -> IngressPort:
    verifies_clients = any(other_port.tls.client_roots_pem for other_port in ingress.ports)
    own_cert_fields = CLIENT_CERT_FIELDS if verifies_clients else frozenset()
    return IngressPort(
        listen=Address(snapshot.inbound.listen.host, port.port),
        listeners=tuple(
            IngressListener(listener.host, tuple(_parse_rule(rule, guards) for rule in listener.rules))
            for listener in port.listeners
        ),
        is_tcp=port.tcp,
        tls=_parse_tls(ingress, port.tls) if port.HasField("tls") else None,
        header_list_max=port.max_request_headers_kb * 1024,
        trusted_proxies=tuple(map(ip_network, ingress.trusted_proxies)),
        client_timeouts=_client_timeouts(port.client_timeouts),
        proxy_protocol_from=tuple(map(ip_network, port.proxy_protocol_from)),
        server_name=port.server_name,
        passed_through=tuple(
            other_port.server_name
            for other_port in ingress.ports
            if other_port.port == port.port and other_port.server_name
        ),
        relayed=CLIENT_CERT_FIELDS - own_cert_fields,
        cleaned=_cleaned_headers(port, snapshot, guards, own_cert_fields) if port.tcp else frozenset(),
        acme_thumbprints=dict(ingress.acme_thumbprints),
    )


def _cleaned_headers(
    port: mesh_pb2.Ingress.Port, snapshot: Snapshot, guards: IngressGuards, own_cert_fields: frozenset[bytes]
) -> frozenset[bytes]:
    """Returns the names of the headers to remove from HTTP that clients send through a TCP port.

    They are the identity headers that the port's services get from the gateway's HTTP rules.
    """
    rules = list(filter(guards.may_carry_http, rules_of(port)))
    if not rules:
        return frozenset()
    names = {
        provider.forward_header
        for provider in snapshot.inbound.admission.providers.values()
        if provider.forward_header
    }
    vouched = {name.encode() for name in names.union(*map(guards.authorizer_headers, rules))} - CREDENTIALS
    return header_spellings(vouched | own_cert_fields)


def _client_timeouts(message: mesh_pb2.Ingress.ClientTimeouts) -> ClientTimeouts:
    return ClientTimeouts(
        **{f"{field.name.removesuffix('_ms')}_s": ms / 1000 for field, ms in message.ListFields()}
    )


def _parse_tls(ingress: mesh_pb2.Ingress, tls: mesh_pb2.Ingress.Tls) -> PortTls:
    names = *tls.certificates, *tls.spares
    named = {name: ingress.certificates.get(name) or ingress.Certificate() for name in names}
    certificates = (
        Certificate(name, certificate.chain_pem.encode(), certificate.key_pem.encode(), name in tls.spares)
        for name, certificate in named.items()
    )
    return PortTls(
        tuple(certificates),
        tls.allows_1_2,
        tls.allows_1_3,
        ":".join(tls.ciphers),
        tls.client_roots_pem.encode(),
        tls.client_optional,
    )


def _parse_rule(rule: mesh_pb2.Ingress.Rule, guards: IngressGuards) -> IngressRule:
    return IngressRule(
        tuple(rule.hosts),
        parse_route(rule.route),
        ingress_rule_guards(rule),
        keep_slashes=rule.keep_slashes,
        keep_path=rule.keep_path,
        answer=_parse_direct_response(rule),
        cors=_parse_cors(rule.cors) if rule.HasField("cors") else None,
        grpc_web=rule.grpc_web,
        vouched=frozenset(map(str.encode, guards.authorizer_headers(rule))) - CREDENTIALS,
        host_rewrite=rule.host_rewrite,
        path_rewrite=rule.path_rewrite,
        buffering=rule.buffering,
        request_bytes_max=rule.request_bytes_max,
        backends=guards.backends(rule),
    )


def _parse_direct_response(rule: mesh_pb2.Ingress.Rule) -> Redirect | DirectResponse | None:
    to = rule.redirect
    direct = rule.direct_response
    if to.status:
        return Redirect(
            to.status, to.scheme, to.host, to.port, to.path, to.prefix, to.only_replaces_port, to.query
        )
    return DirectResponse(direct.status, direct.content_type, direct.body) if direct.status else None


def _parse_cors(cors: mesh_pb2.Ingress.Cors) -> Cors:
    return Cors(
        tuple(cors.origins),
        tuple(cors.methods),
        tuple(cors.headers),
        tuple(cors.exposed_headers),
        cors.credentials,
        cors.max_age_s,
    )
