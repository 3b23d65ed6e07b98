"""Compiles a proxy's inbound settings: intentions, limits, faults, path normalisation and telemetry."""

from collections.abc import Sequence
from functools import partial

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.audiences import required_audiences
from weft.protocol.peers import qualified, split_qualified
from weft.protocol.ports import ANY_PORT

from ..catalog.proxy_config import (
    LOCAL_TIMEOUTS,
    METHOD_METRICS,
    local_timeouts,
    metrics_settings,
    parse_object,
)
from ..catalog.state import Cluster, State
from ..catalog.tables.config_entries import CONFIG_ENTRIES, get_config
from ..catalog.tables.experiments import decode_fault, running_experiments
from ..catalog.tables.intentions import INTENTION_DEFAULTS, WILDCARD, Intention
from ..catalog.tables.services import Service
from ..config_entries.inbound import FaultRule, RateLimitRule, ServiceFaults, ServiceRateLimits
from ..config_entries.matching import JwtRequirement
from ..config_entries.mesh_wide import Egress, JwtProvider, Mesh, decode_jwks
from ..config_entries.service_defaults import PortDefaults, ProxyDefaults, RateLimits, ServiceDefaults
from ..config_entries.service_intentions import Permission, jwt_provider_names
from ..intentions.groups import display_name, expand_groups
from ..intentions.match import allows_by_default, intentions_to
from ..intentions.precedence import precedence
from .doubtful_ports import authorizers_at, permissions_at
from .exports import is_exported
from .guards import all_authorizers, defaults_of, ext_authz_to_pb, port_authorizer, proxy_protocol_for
from .health_access import add_health_permissions
from .matching import PROTOCOLS, health_check_to_pb, jwt_to_pb, match_to_pb, permissions_to_pb, to_ppm
from .peer_trust import Peers
from .ports import Ports, declared_ports, default_port_of, protocol_of
from .spellings import cover_spellings

_SLASHES = {
    "KEEP_UNCHANGED": pb.PathNormalization.ESCAPED_SLASHES_KEEP,
    "REJECT_REQUEST": pb.PathNormalization.ESCAPED_SLASHES_REJECT,
    "UNESCAPE_AND_FORWARD": pb.PathNormalization.ESCAPED_SLASHES_UNESCAPE,
}
_UNDERSCORES = {
    "ALLOW": pb.PathNormalization.UNDERSCORED_HEADERS_ALLOW,
    "REJECT_REQUEST": pb.PathNormalization.UNDERSCORED_HEADERS_REJECT,
    "DROP_HEADER": pb.PathNormalization.UNDERSCORED_HEADERS_DROP,
}
_UNSET_SLASHES = pb.PathNormalization.ESCAPED_SLASHES_UNSPECIFIED
_UNSET_UNDERSCORES = pb.PathNormalization.UNDERSCORED_HEADERS_UNSPECIFIED
_DISTRIBUTIONS = {
    "uniform": pb.Fault.DISTRIBUTION_UNIFORM,
    "normal": pb.Fault.DISTRIBUTION_NORMAL,
    "exponential": pb.Fault.DISTRIBUTION_EXPONENTIAL,
}
# Ids of the two generated deny rules for peers: an exported service's default, and an unexported service's.
PEER_DEFAULT = "peer-default"
UNEXPORTED = "not-exported"
EGRESS_ADDRESS = "127.0.0.1"


def inbound_entry_keys(service: str) -> list[tuple[str, str]]:
    return [
        (ServiceDefaults.KIND, service),
        (ServiceRateLimits.KIND, service),
        (ServiceFaults.KIND, service),
        (ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME),
        (Mesh.KIND, Mesh.ONLY_NAME),
        (Egress.KIND, Egress.ONLY_NAME),
    ]


def apply_entries(proxy: pb.Proxy, state: State, service: str, config_json: bytes = b"") -> None:
    """Fills in `proxy` from config entries: inbound timeouts, limits, health checks, faults and telemetry.

    `config_json` is the Proxy.Config of the registration, which overrides the entries.
    """
    own = get_config(state, ServiceDefaults.KIND, service)
    shared = get_config(state, ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME)
    defaults = shared.config if isinstance(shared, ProxyDefaults) else {}
    config = parse_object(config_json, "Proxy.Config")
    timeouts = local_timeouts(defaults)
    timeouts |= {name: ms for name in LOCAL_TIMEOUTS if (ms := getattr(own, name, 0))}
    for name, ms in (timeouts | local_timeouts(config)).items():
        setattr(proxy, name, ms)
    if isinstance(own, ServiceDefaults):
        proxy.max_inbound_connections = own.max_inbound_connections
        proxy.max_inbound_requests = own.max_inbound_requests
        proxy.max_request_headers_kb = own.max_request_headers_kb
        proxy.local_keep_alive_ms = own.local_keep_alive_ms
        proxy.tcp_idle_timeout_ms = own.tcp_idle_timeout_ms
        proxy.keep_alive_timeout_ms = own.keep_alive_timeout_ms
        proxy.max_buffered_mb = own.max_buffered_mb
        proxy.proxy_protocol = proxy_protocol_for(own, "")
        proxy.dialed_directly = own.is_dialed_directly
        proxy.app_checks.extend(filter(None, map(health_check_to_pb, own.health_checks)))
        proxy.rate_limits.extend(_instance_rate_limits(own.rate_limits))
    limits = get_config(state, ServiceRateLimits.KIND, service)
    faults = get_config(state, ServiceFaults.KIND, service)
    if isinstance(limits, ServiceRateLimits):
        proxy.rate_limits.extend(map(limit_to_pb, limits.limits))
    if isinstance(faults, ServiceFaults):
        proxy.faults.extend(map(fault_to_pb, faults.faults))
    proxy.faults.extend(fault_to_pb(decode_fault(row.fault)) for row in running_experiments(state, service))
    if (normalization := normalization_of(state, service)) is not None:
        proxy.normalization.MergeFrom(normalization)
    if isinstance(shared, ProxyDefaults) and (shared.access_logs or shared.tracing):
        proxy.telemetry.CopyFrom(telemetry_to_pb(shared))
    if (metrics_settings(defaults) | metrics_settings(config)).get(METHOD_METRICS):
        proxy.telemetry.method_metrics = True


def apply_ports(proxy: pb.Proxy, state: State, application: Service) -> None:
    declared = declared_ports(state, application.name)
    for name, number in application.ports:
        if number == proxy.app_port:  # LocalServicePort must not put a port under the default's rules
            proxy.app_port = application.port
        usual = proxy.app_protocol if number == application.port else pb.PROTOCOL_UNSPECIFIED
        settings = declared.get(name, PortDefaults())
        protocol = PROTOCOLS[settings.protocol] or usual
        port = proxy.ports.add(name=name, port=number, protocol=protocol)
        port.max_inbound_requests = settings.max_inbound_requests
        port.proxy_protocol = proxy_protocol_for(defaults_of(state, application.name), name)
        if number == application.port:
            port.is_default = True
            proxy.app_protocol = protocol
            proxy.proxy_protocol = port.proxy_protocol


def normalization_of(state: State, service: str) -> pb.PathNormalization | None:
    """Returns how the service's proxies read a path, or None if no config entry says anything."""
    mesh = get_config(state, Mesh.KIND, Mesh.ONLY_NAME)
    own = defaults_of(state, service)
    message = None
    if isinstance(mesh, Mesh) and mesh.http and mesh.http.incoming and mesh.http.incoming.normalization:
        settings = mesh.http.incoming.normalization
        message = pb.PathNormalization(
            disabled=settings.disabled,
            merge_slashes=settings.merge_slashes,
            escaped_slashes=_SLASHES.get(settings.escaped_slashes, _UNSET_SLASHES),
            underscored_headers=_UNDERSCORES.get(settings.underscores, _UNSET_UNDERSCORES),
        )
    if own.keep_slashes or own.keep_path:
        message = message or pb.PathNormalization()
        message.keep_slashes = True
        message.keep_path = own.keep_path
    return message


def telemetry_to_pb(shared: ProxyDefaults) -> pb.Telemetry:
    logs = shared.access_logs
    tracing = shared.tracing
    telemetry = pb.Telemetry()
    if tracing:
        telemetry.trace_ppm = to_ppm(tracing.sample_percent)
        telemetry.otlp_endpoint = tracing.endpoint
    if logs:
        telemetry.access_log_ppm = to_ppm(logs.sample_percent) if logs.enabled else 0
        telemetry.access_log_errors = logs.errors
        telemetry.access_log_path = logs.path
        telemetry.access_log_grpc_message = logs.grpc_message
    return telemetry


def limit_to_pb(rule: RateLimitRule) -> pb.RateLimit:
    return pb.RateLimit(
        name=rule.name,
        match=match_to_pb(rule.match),
        requests_per_second=rule.requests_per_second,
        burst=rule.burst or _default_burst(rule.requests_per_second),
        per_caller=rule.per_caller,
    )


def _default_burst(per_second: float) -> int:
    return max(1, round(per_second))


def _instance_rate_limits(settings: RateLimits | None) -> list[pb.RateLimit]:
    level = settings.instance_level if settings else None
    if level is None:
        return []
    limits = []
    if level.requests_per_second:
        rate = level.requests_per_second
        limits.append(
            pb.RateLimit(name="instance", requests_per_second=rate, burst=level.burst or _default_burst(rate))
        )
    for at, route in enumerate(level.routes):
        match = pb.HttpMatch()
        for name in ("path_exact", "path_prefix", "path_regex"):
            if value := getattr(route, name):
                setattr(match, name, value)
        rate = route.requests_per_second
        name = f"instance/{at}"
        burst = route.burst or _default_burst(rate)
        limits.append(pb.RateLimit(name=name, match=match, requests_per_second=rate, burst=burst))
    return limits


def fault_to_pb(rule: FaultRule) -> pb.Fault:
    fault = pb.Fault(
        name=rule.name,
        match=match_to_pb(rule.match),
        ppm=to_ppm(rule.percent),
        bytes_per_second=rule.bytes_per_second,
        reset=rule.reset,
        ends_unix_ms=rule.ends_unix_ms,
    )
    if rule.abort:
        fault.abort.http_status = rule.abort.http_status
        fault.abort.grpc_status = rule.abort.grpc_status
    if delay := rule.delay:
        fault.delay.CopyFrom(
            pb.Fault.Delay(
                fixed_ms=delay.fixed_ms,
                distribution=_DISTRIBUTIONS.get(delay.distribution, pb.Fault.DISTRIBUTION_UNSPECIFIED),
                mean_ms=delay.mean_ms,
                deviation_ms=delay.deviation_ms,
                least_ms=delay.least_ms,
                most_ms=delay.most_ms,
            )
        )
    return fault


# Intentions


def intentions_by_port(
    state: State, cluster: Cluster, service: str, default_allow: bool, peers: Peers, ports: Ports
) -> pb.Intentions:
    """Compiles the intentions for the service's default port, and for each named port where they differ."""
    at = partial(compile_intentions, state, cluster, service, default_allow, peers, ports)
    message = at(default_port_of(ports))
    others = {port.name: own for port in ports if not port.is_default and (own := at(port.name)) != message}
    message.MergeFrom(pb.Intentions(ports=others))
    return message


def compile_intentions(
    state: State, cluster: Cluster, service: str, default_allow: bool, peers: Peers, ports: Ports, port: str
) -> pb.Intentions:
    """Compiles the intentions for calls to `service` into the rules that its sidecars enforce.
    Each rule gets the JWT requirement of its service-intentions entry. Intentions for a peer's callers apply
    only while the service is exported to that peer. Each of `peers` also gets a final deny rule: sidecars
    trust its certificates, so default-allow would otherwise admit it."""
    names = [own.name for own in ports]
    authorizers = authorizers_at(defaults_of(state, service), port, names)
    if authorizers[1:]:  # the port is in doubt, and a proxy asks only one
        return pb.Intentions()
    consumers = {
        name: trusted_peer.peering.trust_domain
        for name, trusted_peer in peers.items()
        if is_exported(state, name, service)
    }
    domains = {"": cluster.trust_domain, **consumers}
    is_grpc = protocol_of(state, service, port, ports) == "grpc"
    rules = []
    for source, row in expand_groups(state, intentions_to(state, service)):
        if (peer := split_qualified(source)[1]) not in domains:
            continue
        rule = rule_at_port(state, row, port, names, is_grpc=is_grpc)
        rule.source_trust_domain = domains[peer]
        rules.append(rule)
    for name, trusted_peer in peers.items():
        why = PEER_DEFAULT if name in consumers else UNEXPORTED
        rules.append(
            pb.Intentions.Rule(
                id=qualified(why, name),
                source=WILDCARD,
                source_trust_domain=trusted_peer.peering.trust_domain,
            )
        )
    message = port_rules(state, service, port)
    for authorizer in filter(None, map(ext_authz_to_pb, authorizers)):
        message.ext_authz.CopyFrom(authorizer)
    message.default_allow = allows_by_default(state, service, default_allow)
    message.rules.extend(rules)
    return message


def port_rules(state: State, service: str, port: str) -> pb.Intentions:
    """Compiles the JWT requirement and the external authorisers that apply to every caller of a port."""
    own = defaults_of(state, service)
    return pb.Intentions(
        jwt=jwt_to_pb(_service_jwt(state, service)),
        ext_authz=ext_authz_to_pb(port_authorizer(own, port)),
        all_ext_authz=filter(None, map(ext_authz_to_pb, all_authorizers(own))) if own.ports else None,
        allow_plaintext=own.is_permissive,
    )


def rule_at_port(
    state: State, row: Intention, port: str, names: Sequence[str], *, is_grpc: bool
) -> pb.Intentions.Rule:
    """Compiles an intention as a proxy enforces it at `port`, for an instance with the port `names`."""
    written = permissions_at(row.permissions, port, names)
    rule = _compile_rule(state, row, written)
    if rule.permissions:
        add_health_permissions(rule, written, is_grpc=is_grpc)
        cover_spellings(rule)
    return rule


def compile_rule(state: State, row: Intention, port: str) -> pb.Intentions.Rule:
    """Compiles an intention as it is written for one port, whichever ports an instance has."""
    written = [permission for permission in row.permissions if permission.port in ("", ANY_PORT, port)]
    return _compile_rule(state, row, written)


def _compile_rule(state: State, row: Intention, written: Sequence[Permission]) -> pb.Intentions.Rule:
    defaults = state[INTENTION_DEFAULTS].get((row.destination,))
    allows, permissions = _permissions_for_port(row, written)
    return pb.Intentions.Rule(
        id=row.id,
        name=display_name(row),
        source=row.source_name,
        allow=allows,
        precedence=precedence(row),
        permissions=permissions,
        jwt=jwt_to_pb(defaults.jwt) if defaults else None,
    )


def _permissions_for_port(row: Intention, own: Sequence[Permission]) -> tuple[bool, list[pb.Permission]]:
    """Returns (allow, permissions) of an intention at a port for which it has the permissions `own`.

    If the port alone decides, with no HTTP or gRPC condition, the permissions are empty. The action then also
    holds for TCP.
    """
    if row.permissions and not (own and own[0].is_layer7):
        return bool(own) and own[0].action == "allow", []
    return row.allow, permissions_to_pb(own)


def _service_jwt(state: State, service: str) -> JwtRequirement | None:
    """Returns the JWT requirement for all calls to the service, even those admitted by default-allow.
    Falls back to the service-intentions entry of `*`."""
    rows = (state[INTENTION_DEFAULTS].get((name,)) for name in (service, WILDCARD))
    return next((row.jwt for row in rows if row and row.jwt_json), None)


def required_jwt_providers(state: State, service: str) -> list[str]:
    if not state[CONFIG_ENTRIES].has_prefix((JwtProvider.KIND,)):
        return []  # a shortcut: no provider exists, so no intention can name one
    names: set[str] = set()
    for row in intentions_to(state, service):
        defaults = state[INTENTION_DEFAULTS].get((row.destination,))
        names |= jwt_provider_names(row.permissions, defaults.jwt if defaults else None)
    names |= jwt_provider_names((), _service_jwt(state, service))
    return sorted(names)


def jwt_provider_to_pb(entry: JwtProvider) -> pb.JwtProvider:
    provider = pb.JwtProvider(
        name=entry.name,
        issuer=entry.issuer,
        audiences=required_audiences(entry.audiences),
        clock_skew_s=entry.clock_skew_s,
    )
    if entry.forwarding:
        provider.forward_header = entry.forwarding.header.lower()
        provider.pad_forward_header = entry.forwarding.pad
    if entry.keys and entry.keys.local:
        provider.jwks = decode_jwks(entry.keys.local.jwks)
    if entry.keys and (remote := entry.keys.remote):
        provider.remote.CopyFrom(
            pb.JwtProvider.RemoteJwks(
                uri=remote.uri,
                request_timeout_ms=remote.request_timeout_ms,
                cache_ms=remote.cache_ms,
                retries=remote.retry.retries if remote.retry else 0,
            )
        )
    for written in entry.locations:
        location = provider.locations.add()
        if written.header:
            location.header.name = written.header.name.lower()
            location.header.value_prefix = written.header.value_prefix
            location.header.forward = written.header.forward
        elif written.query:
            location.query_parameter = written.query.name
        elif written.cookie:
            location.cookie = written.cookie.name
    return provider


def egress_to_pb(entry: Egress, service: str, bind_address: str = "", bind_port: int = 0) -> pb.Egress:
    """Returns the forward proxy's listener, and the egress rules that `service` may use. `bind_address` and
    `bind_port` override the config entry, since each proxy on a machine needs its own port."""
    egress = pb.Egress(
        bind_address=bind_address or entry.bind_address or EGRESS_ADDRESS,
        bind_port=bind_port or entry.bind_port,
        default_allow=entry.default_allow,
    )
    for rule in entry.rules:
        if not rule.sources or service in rule.sources:
            for host in rule.hosts:
                egress.rules.add(name=rule.name, host=host, ports=rule.ports)
    return egress
