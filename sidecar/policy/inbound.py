"""Sans-IO. Converts the proxy's resource and its intentions to the snapshot's `Inbound`."""

from collections.abc import Mapping

from weft.pb.mesh.v1 import mesh_pb2

from ..config.admission import (
    BEARER,
    Admission,
    Claim,
    EscapedSlashes,
    JwtProvider,
    PathPolicy,
    Permission,
    ProviderClaims,
    RemoteKeys,
    Requirement,
    TokenLocation,
    TokenSource,
    UnderscoreAction,
)
from ..config.snapshot import Address, AppPolicy, Inbound, Rule
from .faults import fault_of
from .match import http_match
from .rate_limit import limit_of
from .targets import health_check_of
from .upstreams import PROTOCOLS

_SKEW_S = 30.0
_SLASHES = dict(enumerate(EscapedSlashes))  # in the order of the protobuf enum
_UNDERSCORED = dict(enumerate((UnderscoreAction.ALLOW, *UnderscoreAction)))


def inbound_of(
    proxy: mesh_pb2.Proxy, intentions: mesh_pb2.Intentions, providers: Mapping[str, mesh_pb2.Resource]
) -> Inbound:
    """An application that takes no calls has port 0, so every connection to it fails."""
    rules = tuple(map(_rule, sorted(intentions.rules, key=lambda it: it.precedence, reverse=True)))
    admission = Admission(
        jwt=requirement_of(intentions.jwt),
        providers={name: provider_of(it.jwt_provider) for name, it in providers.items()},
        paths=_path_policy(proxy.normalization),
        limits=tuple(map(limit_of, proxy.rate_limits)),
        faults=tuple(map(fault_of, proxy.faults)),
    )
    socket = proxy.app_socket_path
    return Inbound(
        listen=Address(proxy.public_address, proxy.public_port),
        app=Address(path=socket) if socket else Address(proxy.app_address, proxy.app_port),
        rules=rules,
        default_allow=intentions.default_allow,
        admission=admission,
        app_protocol=PROTOCOLS[proxy.app_protocol],
        parsed_only=bool(admission.jwt) or any(it.permissions or it.jwt for it in rules),
        app_policy=AppPolicy(
            connect_timeout_s=proxy.local_connect_timeout_ms / 1000 or AppPolicy().connect_timeout_s,
            request_timeout_s=proxy.local_request_timeout_ms / 1000,
            checks=tuple(map(health_check_of, proxy.app_checks)),
            tcp_idle_s=proxy.tcp_idle_timeout_ms / 1000,
            keep_alive_s=proxy.local_keep_alive_ms / 1000,
        ),
        connections_max=proxy.max_inbound_connections,
    )


def _rule(said: mesh_pb2.Intentions.Rule) -> Rule:
    return Rule(
        id=said.id,
        source=said.source,
        trust_domain=said.source_trust_domain,
        datacenter=said.source_datacenter,
        allow=said.allow,
        permissions=tuple(
            Permission(
                it.allow, http_match(it.match) if it.HasField("match") else None, requirement_of(it.jwt)
            )
            for it in said.permissions
        ),
        jwt=requirement_of(said.jwt),
    )


def requirement_of(said: mesh_pb2.JwtRequirement) -> Requirement:
    return tuple(
        ProviderClaims(it.name, tuple(Claim(tuple(claim.path), claim.value) for claim in it.claims))
        for it in said.providers
    )


def _path_policy(said: mesh_pb2.PathNormalization) -> PathPolicy:
    return PathPolicy(
        said.disabled,
        said.merge_slashes,
        _SLASHES[said.escaped_slashes],
        _UNDERSCORED[said.underscored_headers],
        said.keep_slashes,
    )


def provider_of(said: mesh_pb2.JwtProvider) -> JwtProvider:
    return JwtProvider(
        name=said.name,
        issuer=said.issuer,
        audiences=tuple(said.audiences),
        clock_skew_s=float(said.clock_skew_s or _SKEW_S),
        jwks=said.jwks,
        remote=_remote(said.remote) if said.remote.uri else None,
        locations=tuple(map(_location, said.locations)) or (BEARER,),
        forward_header=said.forward_header,
        pad_forward_header=said.pad_forward_header,
    )


def _remote(said: mesh_pb2.JwtProvider.RemoteJwks) -> RemoteKeys:
    default = RemoteKeys("")
    return RemoteKeys(
        said.uri,
        said.request_timeout_ms / 1000 or default.timeout_s,
        said.cache_ms / 1000 or default.cache_s,
        said.retries,
    )


def _location(said: mesh_pb2.JwtProvider.Location) -> TokenLocation:
    header = said.header
    name = header.name or said.query_parameter or said.cookie
    return TokenLocation(TokenSource(said.WhichOneof("kind")), name, header.value_prefix, header.forward)
