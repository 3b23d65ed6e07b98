"""Closes the public port of an xDS client whose token is no longer valid. Sans-IO.

Such a client would keep enforcing outdated intentions. These responses reveal nothing of the mesh, so they
need no token. A valid token brings the whole configuration back.
"""

from weft.pb.vendor.envoy.v3.discovery_pb2 import DiscoveryRequest
from weft.pb.vendor.envoy.v3.route_pb2 import RouteConfiguration
from weft.protocol.ports import PORTS_MAX, without_port

from ..xds.names import LISTENER, PUBLIC_LISTENER, ROUTE
from . import wire
from .protocol import WILDCARD, Response

_CLOSED = "closed"


def _is_configured(message: wire.RequestMessage) -> bool:
    """Whether the client holds resources from an earlier stream."""
    return bool(
        message.version_info if isinstance(message, DiscoveryRequest) else message.initial_resource_versions
    )


def closing_response(message: wire.RequestMessage, is_envoy: bool) -> Response | None:
    """Returns the xDS response that closes a client's inbound port, or None if the request needs none.

    A listener request gets the public listener removed, so that Envoy fails its health check too. A route
    request gets routes that refuse every call, which covers connections that are already open.
    """
    request = wire.to_request(message)
    if request.nonce == _CLOSED:
        return None
    if request.type_url == LISTENER and set(request.subscribe) <= {WILDCARD} and _is_configured(message):
        return Response(LISTENER, _CLOSED, {}, (PUBLIC_LISTENER,), _CLOSED)
    names = [name for name in request.subscribe if without_port(name) == PUBLIC_LISTENER][: PORTS_MAX + 1]
    if request.type_url == ROUTE and names:
        return Response(
            ROUTE, _CLOSED, {name: _deny_all_routes(name, is_envoy) for name in names}, (), _CLOSED
        )
    return None


def _deny_all_routes(name: str, is_envoy: bool) -> bytes:
    """Returns a serialised route configuration that refuses every request.

    Envoy gets a direct response of 503. A gRPC server supports no direct response, so it gets no routes: it
    answers UNAVAILABLE where no route matches.
    """
    config = RouteConfiguration(name=name)
    routes = config.virtual_hosts.add(name=name, domains=["*"]).routes
    if is_envoy:
        routes.add(match={"prefix": ""}, direct_response={"status": 503})
    return config.SerializeToString()
