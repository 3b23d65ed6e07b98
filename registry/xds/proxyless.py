"""The listeners that gRPC asks for by name: one for each channel's target, and one for each server."""

import re
from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import unquote

from google.protobuf.message import Message

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3 import core_pb2
from weft.pb.vendor.envoy.v3.listener_pb2 import ApiListener, FilterChain, Listener
from weft.pb.vendor.envoy.v3.route_pb2 import NonForwardingAction, Route, RouteConfiguration
from weft.protocol.data_planes import Plane
from weft.protocol.ports import without_port

from . import tls
from .context import Context
from .intentions import DENY_ALL, INTENTIONS, intention_rules, rbac_filter, rbac_per_route
from .messages import (
    EVERY_REQUEST,
    address,
    connection_manager,
    network_filter,
    pack_any,
    route_configuration,
)
from .names import PUBLIC_LISTENER, SERVER_LISTENER_PREFIX
from .routes import routes_name, upstream_routes

_SERVER = re.compile(re.escape(SERVER_LISTENER_PREFIX) + r"\[?(?P<host>[^\[\]]+)\]?:(?P<port>[0-9]{1,5})")


def grpc_resources(
    context: Context, faults: Sequence[pb.Fault], listeners: Iterable[str]
) -> Iterator[Message]:
    """Yields the listeners that a proxyless gRPC application asks for by name, and its routes.

    The clusters and endpoints of upstream targets are built elsewhere.
    """
    serves = False
    for name in listeners:
        if match := _SERVER.fullmatch(name):
            serves = True
            yield _server_listener(context, name, match["host"], int(match["port"]))
        else:
            yield _client_listener(context, name)
    if serves:
        yield _server_routes(context, faults)
    for name in context.upstreams:
        yield upstream_routes(context, name)


def _client_listener(context: Context, name: str) -> Listener:
    """Builds the listener for a gRPC channel's target. An unknown upstream gets a listener without routes,
    because with no listener each call would wait 15 s."""
    upstream = unquote(name) if unquote(name) in context.upstreams else without_port(unquote(name))
    manager = connection_manager(routes_name(upstream))
    if upstream not in context.upstreams:
        gap = f"fails its calls; add the service to Proxy.Upstreams of {context.proxy.service_id}"
        context.add_gap(f"channel {name[:128]!r}", gap)
        manager.route_config.CopyFrom(route_configuration(name, []))
        if context.plane is Plane.GRPC_JAVA:  # Java reports an empty virtual host as INTERNAL
            manager.route_config.ClearField("virtual_hosts")
    return Listener(name=name, api_listener=ApiListener(api_listener=pack_any(manager)))


def _server_listener(context: Context, name: str, host: str, port: int) -> Listener:
    if port != context.proxy.public_port:
        gap = f"gets no calls there; listen on port {context.proxy.public_port}, which callers dial"
        context.add_gap(f"server on port {port}", gap)
    rbac = DENY_ALL if _has_rules_in_route(context) else rbac_filter(intention_rules(context))
    manager = network_filter("http_connection_manager", connection_manager(PUBLIC_LISTENER, rbac))
    return Listener(
        name=name,
        address=address(host, port),
        traffic_direction=core_pb2.INBOUND,
        filter_chains=[
            FilterChain(name=PUBLIC_LISTENER, filters=[manager], transport_socket=tls.grpc_server())
        ],
    )


def _server_routes(context: Context, faults: Sequence[pb.Fault]) -> RouteConfiguration:
    proxy = context.proxy
    context.warn_ignored(
        f"service {proxy.service}",
        MaxInboundConnections=proxy.max_inbound_connections,
        LocalRequestTimeoutMs=proxy.local_request_timeout_ms,
        LocalConnectTimeoutMs=proxy.local_connect_timeout_ms,
        LocalKeepAliveMs=proxy.local_keep_alive_ms,
        TCPIdleTimeout=proxy.tcp_idle_timeout_ms,
        RequestNormalization=proxy.normalization.ListFields(),
        MaxRequestHeadersKB=proxy.max_request_headers_kb,
        RateLimits=proxy.rate_limits,
        Faults=faults,
        Ports=proxy.ports,
    )
    if context.revocations.leaves:
        gap = "accepts a revoked certificate until it expires; deny its service by intention"
        context.add_gap("revocations", gap)
    route = Route(match=EVERY_REQUEST, non_forwarding_action=NonForwardingAction())
    if not _has_rules_in_route(context):
        return route_configuration(PUBLIC_LISTENER, [route])
    rbac = rbac_per_route(intention_rules(context))
    return route_configuration(PUBLIC_LISTENER, [route], {INTENTIONS: rbac})


def _has_rules_in_route(context: Context) -> bool:
    """Whether the RBAC rules go in the route, and not in the listener, where a change drains connections.
    False for gRPC for Node, which refuses `RBACPerRoute`."""
    return context.plane is not Plane.GRPC_NODE
