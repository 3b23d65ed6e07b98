"""Converts the proxy's resource and its intentions to the snapshot's `Inbound`. Sans-IO."""

from collections.abc import Mapping
from dataclasses import replace

from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.claims import claims_of
from weft.proxy_rules.filters import authorizer_headers
from weft.proxy_rules.headers import FOR_AUTHORIZERS
from weft.proxy_rules.ports import intentions_for_port, proxy_for_port

from ..config.admission import (
    BEARER,
    Admission,
    Claim,
    EscapedSlashes,
    ExtAuthz,
    JwtProvider,
    PathPolicy,
    PeerCheck,
    Permission,
    ProviderClaims,
    RemoteKeys,
    Requirement,
    TokenLocation,
    TokenSource,
    UnderscoreAction,
)
from ..config.snapshot import Address, AppPolicy, Inbound, Rule
from ..config.traffic import Protocol
from .faults import parse_fault
from .match import match_of
from .rate_limit import parse_limit
from .targets import parse_health_check

PROTOCOLS = dict(enumerate(Protocol))  # in the order of the protobuf enum
_SKEW_S = 30.0
_SLASHES = dict(enumerate(EscapedSlashes))  # in the order of the protobuf enum
_UNDERSCORED = dict(enumerate((UnderscoreAction.ALLOW, *UnderscoreAction)))


def parse_inbound(
    proxy: mesh_pb2.Proxy, intentions: mesh_pb2.Intentions, providers: Mapping[str, mesh_pb2.Resource]
) -> Inbound:
    """Builds the inbound listener's configuration from the proxy's resource, intentions and JWT providers.

    An application that takes no calls has port 0, so dials to it fail.
    """
    rules = tuple(map(_parse_rule, sorted(intentions.rules, key=lambda rule: rule.precedence, reverse=True)))
    admission = Admission(
        jwt=parse_requirement(intentions.jwt),
        providers={name: parse_provider(resource.jwt_provider) for name, resource in providers.items()},
        paths=_parse_path_policy(proxy.normalization),
        limits=tuple(map(parse_limit, proxy.rate_limits)),
        faults=tuple(map(parse_fault, proxy.faults)),
        ext_authz=parse_ext_authz(intentions.ext_authz),
        vouched=authorizer_headers(intentions),
    )
    socket = proxy.app_socket_path
    default_port = next((port for port in proxy.ports if port.is_default), mesh_pb2.AppPort())
    is_open = intentions.allow_plaintext and proxy.plaintext_address
    return Inbound(
        listen=Address(proxy.public_address, proxy.public_port),
        app=Address(path=socket) if socket else Address(proxy.app_address, proxy.app_port),
        rules=rules,
        default_allow=intentions.default_allow,
        admission=admission,
        app_protocol=PROTOCOLS[proxy.app_protocol],
        parsed_only=bool(admission.jwt or admission.ext_authz)
        or any(rule.permissions or rule.jwt for rule in rules),
        app_policy=AppPolicy(
            connect_timeout_s=proxy.local_connect_timeout_ms / 1000,
            request_timeout_s=proxy.local_request_timeout_ms / 1000,
            checks=tuple(map(parse_health_check, proxy.app_checks)),
            tcp_idle_s=proxy.tcp_idle_timeout_ms / 1000,
            keep_alive_s=proxy.local_keep_alive_ms / 1000,
            proxy_protocol=proxy.proxy_protocol,
            dialed_directly=proxy.dialed_directly,
        ),
        connections_max=proxy.max_inbound_connections,
        requests_max=proxy.max_inbound_requests,
        port_requests_max=default_port.max_inbound_requests,
        port=default_port.name,
        plaintext=Address(proxy.plaintext_address, proxy.plaintext_port) if is_open else None,
        other_ports={
            port.name: replace(
                parse_inbound(
                    proxy_for_port(proxy, port), intentions_for_port(intentions, port.name), providers
                ),
                port_requests_max=port.max_inbound_requests,
                port=port.name,
            )
            for port in proxy.ports
            if not port.is_default
        },
    )


def _parse_rule(rule: mesh_pb2.Intentions.Rule) -> Rule:
    return Rule(
        id=rule.id,
        name=rule.name,
        source=rule.source,
        trust_domain=rule.source_trust_domain,
        datacenter=rule.source_datacenter,
        allow=rule.allow,
        permissions=tuple(
            Permission(
                permission.allow,
                match_of(permission),
                parse_requirement(permission.jwt),
                tuple(permission.excepted),
                permission.is_implied,
                permission.is_variant,
            )
            for permission in rule.permissions
        ),
        jwt=parse_requirement(rule.jwt),
    )


def parse_peer_check(message: mesh_pb2.PeerCheck) -> PeerCheck:
    rule = _parse_rule(message.rule)
    paths = _parse_path_policy(message.normalization)
    return PeerCheck(tuple(message.targets), rule.name, rule.permissions, paths)


def parse_ext_authz(message: mesh_pb2.ExtAuthz) -> ExtAuthz | None:
    if not message.upstream:
        return None
    return ExtAuthz(
        upstream=message.upstream,
        is_grpc=message.grpc,
        path_prefix=message.path_prefix.encode(),
        sent=FOR_AUTHORIZERS.union(map(str.encode, message.allowed_headers)),
        vouched=frozenset(map(str.encode, message.vouched_headers)),
        timeout_s=message.timeout_ms / 1000,
        allows_on_failure=message.failure_mode_allow,
        status_on_error=message.status_on_error,
        context=tuple(sorted(message.context_extensions.items())),
    )


def parse_requirement(message: mesh_pb2.JwtRequirement) -> Requirement:
    return tuple(
        ProviderClaims(provider.name, tuple(map(_parse_claim, claims_of(provider))))
        for provider in message.providers
    )


def _parse_claim(message: mesh_pb2.JwtRequirement.Claim) -> Claim:
    value = message.boolean if message.HasField("boolean") else message.word or message.value
    return Claim(tuple(message.path), value, is_word=bool(message.word))


def _parse_path_policy(message: mesh_pb2.PathNormalization) -> PathPolicy:
    return PathPolicy(
        message.disabled,
        message.merge_slashes,
        _SLASHES[message.escaped_slashes],
        _UNDERSCORED[message.underscored_headers],
        message.keep_slashes,
        message.keep_path,
    )


def parse_provider(provider: mesh_pb2.JwtProvider) -> JwtProvider:
    return JwtProvider(
        name=provider.name,
        issuer=provider.issuer,
        audiences=tuple(provider.audiences),
        clock_skew_s=float(provider.clock_skew_s or _SKEW_S),
        jwks=provider.jwks,
        remote=_parse_remote_jwks(provider.remote) if provider.remote.uri else None,
        locations=tuple(map(_parse_location, provider.locations)) or (BEARER,),
        forward_header=provider.forward_header,
        pad_forward_header=provider.pad_forward_header,
    )


def _parse_remote_jwks(remote: mesh_pb2.JwtProvider.RemoteJwks) -> RemoteKeys:
    default = RemoteKeys("")
    return RemoteKeys(
        remote.uri,
        remote.request_timeout_ms / 1000 or default.timeout_s,
        remote.cache_ms / 1000 or default.cache_s,
        remote.retries,
    )


def _parse_location(location: mesh_pb2.JwtProvider.Location) -> TokenLocation:
    header = location.header
    name = header.name or location.query_parameter or location.cookie
    return TokenLocation(TokenSource(location.WhichOneof("kind")), name, header.value_prefix, header.forward)
