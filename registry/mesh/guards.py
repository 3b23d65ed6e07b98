"""Compiles a service's external authorizer (ext_authz) and PROXY protocol settings for its proxies."""

from collections.abc import Iterator

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.paths import encode_path

from ..catalog.state import State
from ..catalog.tables.config_entries import get_config
from ..config_entries.entry import Entry
from ..config_entries.ext_authz import GRPC, ExtAuthz, effective_authorizer
from ..config_entries.ingress_gateways import ApiGateway
from ..config_entries.ingress_routes import HttpRoute
from ..config_entries.service_defaults import PROXY_PROTOCOLS, PortDefaults, ServiceDefaults
from ..intentions.match import intentions_to

TIMEOUT_MS = 2000  # leaves time for the first handshake, and for an authoriser that refreshes a session
STATUS_ON_ERROR = 503  # not Envoy's 403, so that alerts and watched changes see an outage
_NO_DEFAULTS = ServiceDefaults()
_NO_PORT = PortDefaults()


def defaults_of(state: State, service: str) -> ServiceDefaults:
    own = get_config(state, ServiceDefaults.KIND, service)
    return own if isinstance(own, ServiceDefaults) else _NO_DEFAULTS


def _port_defaults(entry: ServiceDefaults, name: str) -> PortDefaults:
    return next((port for port in entry.ports if port.name == name), _NO_PORT)


def port_authorizer(entry: ServiceDefaults, port: str) -> ExtAuthz | None:
    return effective_authorizer(_port_defaults(entry, port).ext_authz, entry.ext_authz)


def all_authorizers(entry: ServiceDefaults) -> list[ExtAuthz]:
    return [
        authorizer
        for authorizer in (entry.ext_authz, *(port.ext_authz for port in entry.ports))
        if authorizer and not authorizer.disabled
    ]


def proxy_protocol_for(entry: ServiceDefaults, port: str) -> int:
    return PROXY_PROTOCOLS.index(_port_defaults(entry, port).proxy_protocol or entry.proxy_protocol or "off")


def has_port_guards(state: State, service: str) -> bool:
    """Whether an intention, authoriser or PROXY protocol setting of the service applies to one named port.

    A proxy must then know which port it serves.
    """
    permissions = (permission for row in intentions_to(state, service) for permission in row.permissions)
    has_own = any(port.ext_authz or port.proxy_protocol for port in defaults_of(state, service).ports)
    return has_own or any(permission.port for permission in permissions)


def authorizer_callers(entry: Entry | None) -> Iterator[tuple[str, str]]:
    """Yields (calling service, upstream) for each external authoriser that the entry configures."""
    pairs: list[tuple[str, ExtAuthz | None]] = []
    if isinstance(entry, ApiGateway | ServiceDefaults):
        pairs.append((entry.name, entry.ext_authz))
    if isinstance(entry, ServiceDefaults):
        pairs += ((entry.name, port.ext_authz) for port in entry.ports)
    if isinstance(entry, HttpRoute):
        pairs += (
            (to.name, rule.filters.ext_authz) for rule in entry.rules if rule.filters for to in entry.parents
        )
    return (
        (asker, authorizer.upstream) for asker, authorizer in pairs if authorizer and not authorizer.disabled
    )


def ext_authz_to_pb(authorizer: ExtAuthz | None) -> pb.ExtAuthz | None:
    if authorizer is None or authorizer.disabled:
        return None
    return pb.ExtAuthz(
        upstream=authorizer.upstream,
        grpc=authorizer.protocol == GRPC,
        path_prefix=encode_path(authorizer.path_prefix).removesuffix("/"),
        allowed_headers=[name.lower() for name in authorizer.allowed_headers if name.lower() != "host"],
        vouched_headers=map(str.lower, authorizer.vouched_headers),
        timeout_ms=authorizer.timeout_ms or TIMEOUT_MS,
        failure_mode_allow=authorizer.failure_mode_allow,
        status_on_error=authorizer.status_on_error or STATUS_ON_ERROR,
        context_extensions=authorizer.context,
    )
