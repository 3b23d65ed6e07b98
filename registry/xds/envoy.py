"""Envoy's listeners. Between proxies, everything travels on HTTP/2, and a TCP connection is a CONNECT."""

from collections.abc import Iterator, Sequence

from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import UInt64Value

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3 import connection_limit_pb2, core_pb2, rbac_filter_pb2
from weft.pb.vendor.envoy.v3.http_pb2 import HttpConnectionManager, HttpFilter
from weft.pb.vendor.envoy.v3.listener_pb2 import FilterChain, Listener
from weft.pb.vendor.envoy.v3.route_pb2 import Route, RouteConfiguration, RouteMatch
from weft.pb.vendor.envoy.v3.tcp_proxy_pb2 import TcpProxy
from weft.protocol.instance_names import service_of
from weft.protocol.ports import port_to_alpn, with_port
from weft.proxy_rules.filters import has_l7_rules
from weft.proxy_rules.headers import CALLER, LOGIN_FIELDS, LOGIN_SCHEMES, REBASING, header_spellings

from . import tls
from .callers import certificate_rules
from .clusters import CONNECTION_MS_MAX, HEADERS_MAX, UNLIMITED, WINDOW_BYTES_MAX, application_clusters
from .context import Context
from .ext_authz import authorizer_configs, authorizer_filter, authorizer_settings
from .header_copies import BARE_PATH, COPIER, PATH_STRIPPER, PATH_STRIPPING, copier_config, temporary_headers
from .inbound_filters import IDLE_FILTERS, filter_configs
from .intentions import DENY_ALL, INTENTIONS, intention_rules, rbac_per_route
from .matching import header, path_matcher, regex
from .messages import (
    EVERY_REQUEST,
    FALSE,
    NO_TIMEOUT,
    address,
    connection_manager,
    duration,
    extension,
    http_filter,
    network_filter,
    route_configuration,
    uint,
)
from .names import APP_CLUSTER, APP_HTTP2_CLUSTER, APP_LOGIN_CLUSTER, PUBLIC_LISTENER
from .reserved_headers import exposed_paths_config, reserved_headers
from .routes import action_with_timeout, routes_name, upstream_routes
from .tokens import TOKEN_FILTER, jwt_filter_config, withheld_headers
from .tunnels import TUNNEL_FILTER, enable_cleaning, tunnel_filter_config

# Envoy sends HTTP/2 PINGs to detect vanished callers. TCP keep-alives would need socket options, which a
# running Envoy refuses to change. The time-out is long, so that a suspended caller keeps its connection.
PING_MS = 60_000
PING_TIMEOUT_MS = 3600_000
FRAMES_MAX = 1 << 20  # queued frames per connection; the default of 10,000 is too few for 10,000 streams
HANDSHAKE_MS_MAX = 10_000
# These two values are the same as in Weft's sidecar.
HEADERS_KB = 64
DETECT_MS = 1000  # a caller that is silent for this long counts as plain TCP

_REVOCATIONS = f"{INTENTIONS}/revocations"
# Envoy joins the values of a repeated header by commas.
_LOGINS = [
    header(name.decode(), regex(f"(?i)(.*,\\s*)?({LOGIN_SCHEMES.decode()}).*")) for name in LOGIN_FIELDS
]
_SLASHES = {
    pb.PathNormalization.ESCAPED_SLASHES_REJECT: HttpConnectionManager.REJECT_REQUEST,
    pb.PathNormalization.ESCAPED_SLASHES_UNESCAPE: HttpConnectionManager.UNESCAPE_AND_FORWARD,
}
_UNDERSCORES = {
    pb.PathNormalization.UNDERSCORED_HEADERS_REJECT: core_pb2.HttpProtocolOptions.REJECT_REQUEST,
    pb.PathNormalization.UNDERSCORED_HEADERS_DROP: core_pb2.HttpProtocolOptions.DROP_HEADER,
}


def envoy_resources(context: Context, faults: Sequence[pb.Fault]) -> Iterator[Message]:
    """Yields an Envoy sidecar's xDS resources, except the clusters and endpoints of upstream targets."""
    yield _public_listener(context)
    yield jwt_filter_config(context)
    yield tunnel_filter_config(context)
    yield exposed_paths_config(context)
    for port_context in context.port_contexts():
        yield _public_routes(port_context, faults)
        yield from authorizer_settings(port_context)
        if not port_context.proxy.ports:
            yield from application_clusters(port_context.proxy, port_context.port)
    for bundle in context.bundles.values():
        if bundle.leaf_age_max_s:
            gap = "accepts its certificates until they expire, whatever their age"
            context.add_gap(f"peer {bundle.peer}", gap)
    for name, upstream in context.upstreams.items():
        if not (upstream.bind_port or upstream.bind_socket_path):
            continue  # an authoriser
        yield _upstream_listener(context.proxy, name, upstream)
        if upstream.protocol != pb.PROTOCOL_TCP:
            yield upstream_routes(context, name)


def _http_manager(proxy: pb.Proxy, routes: str, *filters: HttpFilter) -> HttpConnectionManager:
    """Builds a connection manager without Envoy's default time-outs and headers, to match Weft's sidecar."""
    manager = connection_manager(routes, *filters)
    manager.stream_idle_timeout.CopyFrom(NO_TIMEOUT)
    manager.generate_request_id.value = False
    manager.server_header_transformation = manager.PASS_THROUGH
    manager.max_request_headers_kb.value = proxy.max_request_headers_kb or HEADERS_KB
    manager.common_http_protocol_options.max_headers_count.value = HEADERS_MAX
    http2 = manager.http2_protocol_options
    http2.allow_connect = True
    http2.max_concurrent_streams.value = UNLIMITED  # a gRPC channel would queue its calls beyond 1,024
    http2.initial_connection_window_size.value = WINDOW_BYTES_MAX
    http2.max_outbound_frames.value = FRAMES_MAX
    manager.upgrade_configs.add(upgrade_type="websocket")
    return manager


# Inbound


def _public_listener(context: Context) -> Listener:
    proxy = context.proxy
    listener = Listener(
        name=PUBLIC_LISTENER,
        address=address(proxy.public_address, proxy.public_port),
        traffic_direction=core_pb2.INBOUND,
        enable_reuse_port=FALSE,
        filter_chains=map(_public_chain, context.port_contexts()),
    )
    if proxy.ports:
        inspector = extension("filters.listener.tls_inspector.v3.TlsInspector")
        listener.listener_filters.add(name="envoy.filters.listener.tls_inspector", typed_config=inspector)
    if len(proxy.ports) > 1 and proxy.rate_limits:
        context.add_gap(f"service {proxy.service}", "counts rate limits separately for each port")
    return listener


def _public_chain(context: Context) -> FilterChain:
    """Builds the inbound mTLS listener's filter chain for one of the service's ports, selected by ALPN.

    Envoy as a caller accepts any ALPN, so the match must keep other ports' calls out.
    """
    proxy = context.proxy
    alpn = [port_to_alpn(context.port)]
    chain = FilterChain(
        transport_socket=tls.envoy_server(alpn), transport_socket_connect_timeout=duration(HANDSHAKE_MS_MAX)
    )
    if context.port or proxy.ports:
        chain.filter_chain_match.application_protocols.extend(alpn)
    if proxy.max_inbound_connections:
        maximum = UInt64Value(value=proxy.max_inbound_connections)
        limit = connection_limit_pb2.ConnectionLimit(stat_prefix=PUBLIC_LISTENER, max_connections=maximum)
        chain.filters.append(network_filter("connection_limit", limit))
    chain.filters.append(network_filter("http_connection_manager", _public_manager(context)))
    return chain


def _public_manager(context: Context) -> HttpConnectionManager:
    manager = _http_manager(
        context.proxy,
        with_port(PUBLIC_LISTENER, context.port),
        PATH_STRIPPER,
        COPIER,
        http_filter(_REVOCATIONS, rbac_filter_pb2.RBAC()),
        TOKEN_FILTER,
        DENY_ALL,
        *IDLE_FILTERS,
        authorizer_filter(context),
        TUNNEL_FILTER,
    )
    manager.codec_type = manager.HTTP2
    manager.forward_client_cert_details = manager.SANITIZE_SET
    manager.set_current_client_cert_details.uri = True
    paths = context.proxy.normalization
    common = manager.common_http_protocol_options
    common.max_connection_duration.FromMilliseconds(CONNECTION_MS_MAX)
    pings = core_pb2.KeepaliveSettings(interval=duration(PING_MS), timeout=duration(PING_TIMEOUT_MS))
    manager.http2_protocol_options.connection_keepalive.CopyFrom(pings)
    common.headers_with_underscores_action = _UNDERSCORES.get(paths.underscored_headers, common.ALLOW)
    if not paths.disabled:
        manager.normalize_path.value = not paths.keep_path
        manager.path_with_escaped_slashes_action = manager.KEEP_UNCHANGED
    if not (paths.disabled or paths.keep_slashes):
        manager.merge_slashes = paths.merge_slashes
        manager.path_with_escaped_slashes_action = _SLASHES.get(paths.escaped_slashes, manager.KEEP_UNCHANGED)
    return manager


def _public_routes(context: Context, faults: Sequence[pb.Fault]) -> RouteConfiguration:
    proxy = context.proxy
    port = next((app_port.name for app_port in proxy.ports if app_port.is_default), context.port)

    def to(cluster: str, match: RouteMatch, timeout_ms: int = proxy.local_request_timeout_ms) -> Route:
        route = Route(match=match, route=action_with_timeout(timeout_ms))
        route.route.cluster = with_port(cluster, port)
        return route

    tunnel = to(APP_CLUSTER, RouteMatch(connect_matcher=RouteMatch.ConnectMatcher()), 0)
    may_be_tcp = proxy.app_protocol in (pb.PROTOCOL_UNSPECIFIED, pb.PROTOCOL_TCP)
    if may_be_tcp and not has_l7_rules(context.intentions):
        tunnel.route.upgrade_configs.add(upgrade_type="CONNECT").connect_config.SetInParent()
        if proxy.app_protocol != pb.PROTOCOL_TCP:  # only this side's declaration lets bytes pass unread
            enable_cleaning(tunnel)
        if proxy.tcp_idle_timeout_ms:
            tunnel.route.idle_timeout.FromMilliseconds(proxy.tcp_idle_timeout_ms)
    else:  # refuse CONNECT, because a tunnel would bypass the per-request (L7) rules
        tunnel.direct_response.status = 403
    speaks_http2 = proxy.app_protocol in (pb.PROTOCOL_HTTP2, pb.PROTOCOL_GRPC)
    upgrade = header("upgrade")
    in_http1 = [upgrade] if speaks_http2 else []
    routes = [
        tunnel,
        to(APP_HTTP2_CLUSTER, RouteMatch(prefix="", grpc=RouteMatch.GrpcRouteMatchOptions())),
        *(to(APP_LOGIN_CLUSTER, RouteMatch(prefix="", headers=[*in_http1, login])) for login in _LOGINS),
        to(APP_CLUSTER, RouteMatch(prefix="", headers=[upgrade])),
        to(APP_HTTP2_CLUSTER if speaks_http2 else APP_CLUSTER, EVERY_REQUEST),
    ]
    filters = filter_configs(context, faults)
    copied = temporary_headers(context.intentions, proxy.rate_limits)
    check = context.intentions.ext_authz
    vouched = sorted(spelling.decode() for spelling in header_spellings(reserved_headers(context)))
    permissions = (permission for rule in context.intentions.rules for permission in rule.permissions)
    if check.upstream or any(path_matcher(context.plane, permission.match) for permission in permissions):
        vouched += sorted(header_name.decode() for header_name in REBASING)
    # Keep x-forwarded-client-cert: Envoy has replaced the client's value before any filter runs.
    filters[COPIER.name] = copier_config(
        copied, (header_name for header_name in vouched if header_name != CALLER.decode()), vouched
    )
    if BARE_PATH in copied:
        filters[PATH_STRIPPER.name] = PATH_STRIPPING
    filters |= authorizer_configs(context)
    filters[INTENTIONS] = rbac_per_route(intention_rules(context))
    filters[_REVOCATIONS] = rbac_per_route(certificate_rules(context))
    config = route_configuration(with_port(PUBLIC_LISTENER, context.port), routes, filters)
    config.virtual_hosts[0].request_headers_to_remove.extend([*copied, *withheld_headers(context)])
    return config


# Outbound


def _upstream_listener(proxy: pb.Proxy, name: str, upstream: pb.Upstream) -> Listener:
    listener = Listener(
        name=routes_name(name),
        address=address(
            upstream.bind_address, upstream.bind_port, upstream.bind_socket_path, upstream.bind_socket_mode
        ),
        traffic_direction=core_pb2.OUTBOUND,
        enable_reuse_port=FALSE,  # otherwise two services could share a port and mix up identities
    )
    if upstream.protocol != pb.PROTOCOL_TCP:
        manager = _http_manager(proxy, listener.name)
        # Turn this timeout off. With it, Envoy drops the end of a connection's last response if the client
        # stops reading for a second.
        manager.delayed_close_timeout.CopyFrom(NO_TIMEOUT)
        http1 = core_pb2.Http1ProtocolOptions(
            accept_http_10=True, default_host_for_http_10=upstream.name, enable_trailers=True
        )
        manager.http_protocol_options.CopyFrom(http1)
        listener.filter_chains.add(name="http", filters=[network_filter("http_connection_manager", manager)])
    if upstream.protocol in (pb.PROTOCOL_TCP, pb.PROTOCOL_UNSPECIFIED):
        tunnel = TcpProxy(
            stat_prefix=listener.name,
            cluster=upstream.default_target,
            tunneling_config=TcpProxy.TunnelingConfig(hostname=service_of(upstream.name)),
            max_connect_attempts=uint(2),
            # Envoy's default is an hour. The destination's proxy enforces TCPIdleTimeout instead.
            idle_timeout=NO_TIMEOUT,
        )
        splits = [split for route in upstream.routes[-1:] for split in route.splits]
        for split in splits if len(splits) > 1 else ():
            tunnel.weighted_clusters.clusters.add(name=split.target, weight=split.weight)
        listener.filter_chains.add(name="tcp", filters=[network_filter("tcp_proxy", tunnel)])
    if upstream.protocol == pb.PROTOCOL_UNSPECIFIED:
        protocols = "http/1.0", "http/1.1", "h2c"
        listener.filter_chains[0].filter_chain_match.application_protocols.extend(protocols)
        inspector = extension("filters.listener.http_inspector.v3.HttpInspector")
        listener.listener_filters.add(name="envoy.filters.listener.http_inspector", typed_config=inspector)
        listener.listener_filters_timeout.FromMilliseconds(DETECT_MS)
        listener.continue_on_listener_filters_timeout = True
    return listener
