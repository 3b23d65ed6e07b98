"""`/v1/mesh/proxy/:service`: the configuration that a service's sidecar receives, and its origins."""

from collections.abc import Sequence

from google.protobuf.json_format import MessageToDict

from weft.answers import traffic as answers
from weft.pb.mesh.v1.mesh_pb2 import GatewayAddress

from ...acl.access import Access
from ...acl.caller import Caller
from ...catalog.tables.peer_health import WATCH_PEER_HEALTH, import_age_ms
from ...catalog.tables.services import watch_connect
from ...errors import NotFound
from ...intentions.match import allows_by_default
from ...mesh.compile import ProxyCompiler, Settings
from ...mesh.endpoints import EndpointHealth
from ...mesh.peer_reachability import ExportStatus, PeerTargetStatus
from ...mesh.view import View, build_view
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import ReadRequest, ReadResult, read_result
from ..http.operation import NOT_FOUND, Rights, Sees
from ..http.permission import IN_HANDLER
from .common_parameters import SERVICE
from .view_filter import filter_view

ROUTES = Routes("traffic")
MAY_SEE_PROXY = Rights("`service:write` on the service, or `operator:read` with `service:read`")
_INSTANCE = parameters.text("instance", "The instance. The default is one of the service's.")


@ROUTES.add(
    "GET /v1/mesh/proxy/{service}",
    IN_HANDLER,
    answers.ProxyConfiguration,
    MAY_SEE_PROXY,
    Sees("upstreams with `service:read`, and their instances also need `node:read`"),
    SERVICE,
    _INSTANCE,
    NOT_FOUND,
)
def get_proxy_config(reading: ReadRequest) -> ReadResult:
    """Read the configuration of a service's sidecar.

    The token must also be able to read the service's intentions.
    """
    service = reading.require_name("Missing service name")
    state = reading.state
    try:
        instance = _INSTANCE.of(reading.query)
        compiled = readable_view(reading, service, instance)
    except NotFound as error:
        nothing = state.read(None, watch_connect(service))
        return ReadResult(None, nothing.index, nothing.keys, missing=str(error))
    resources = [
        MessageToDict(resource, preserving_proto_field_name=True)
        for _, resource in sorted(compiled.resources.items())
    ]
    keys = compiled.keys | {WATCH_PEER_HEALTH} if compiled.peer_targets else compiled.keys
    read = state.read(None, *sorted(keys))
    metadata = render_metadata(reading, service, compiled)
    return read_result(read, answers.ProxyConfiguration(**metadata, Resources=resources))


def readable_view(reading: ReadRequest, service: str, instance: str) -> View:
    """The part of a proxy's configuration that the token may read. Raises PermissionDenied, NotFound."""
    _authorize(reading.caller, service)
    compiler = ProxyCompiler(Settings(reading.parts.default_allow))

    def may_read(node: str) -> bool:
        return bool(reading.read_filter.filter([node], can_read.node_name))

    compiled = build_view(reading.state, compiler, service, instance, may_read)
    # Check the proxy's own service too. It differs from `service` if the proxy is an egress gateway.
    _authorize(reading.caller, compiled.resources["proxy"].proxy.service)
    return filter_view(compiled, reading.read_filter)


def render_metadata(reading: ReadRequest, service: str, compiled: View) -> answers.ProxyMetadata:
    return {
        "Service": service,
        "Instance": compiled.instance_key,
        "Instances": list(compiled.others),
        "Index": reading.state.index,
        "DefaultAllow": allows_by_default(reading.state, service, reading.parts.default_allow),
        "Origins": compiled.origins,
        "Standings": {
            name: list(map(_render_health, rows)) for name, rows in compiled.endpoint_health.items()
        },
        "Crossings": {
            name: [_render_peer_route(reading, row) for row in rows]
            for name, rows in compiled.peer_targets.items()
        },
        "Exports": {export.peer: _render_export(export) for export in compiled.exports},
        "FilteredByACLs": reading.read_filter.has_filtered,
    }


def _authorize(caller: Caller, service: str) -> None:
    """Raises PermissionDenied unless the caller may see the configuration of this service's proxy. That
    includes its intentions: without them, the response would misreport who may call."""
    is_operator = caller.may.allows("operator", "", Access.READ)
    caller.require("service", service, Access.READ if is_operator else Access.WRITE)
    caller.require_intention(service, Access.READ)


def _render_peer_route(reading: ReadRequest, status: PeerTargetStatus) -> answers.Crossing:
    return {
        "Target": status.target,
        "Service": status.service,
        "Peer": status.peer,
        "Trouble": status.trouble,
        "AgeSeconds": import_age_ms(reading.state, status.peer, reading.parts.writer.now_ms()) / 1000,
        "Mode": status.path.mode,
        "TryDirect": status.path.try_direct,
        "Gateways": _render_gateways(status.path.gateways),
        "OnwardGateways": _render_gateways(status.path.onward),
    }


def _render_export(export: ExportStatus) -> answers.PeerExport:
    return {
        "Peer": export.peer,
        "Exported": export.is_exported,
        "Gateways": _render_gateways(export.gateways),
        "Trouble": export.trouble,
    }


def _render_gateways(rows: Sequence[GatewayAddress]) -> list[answers.GatewayAddress]:
    return [{"Address": row.address, "Port": row.port, "Healthy": row.healthy} for row in rows]


def _render_health(endpoint: EndpointHealth) -> answers.Standing:
    return {
        "Instance": endpoint.instance_key,
        "ServiceID": endpoint.service_id,
        "Node": endpoint.node,
        "Address": endpoint.address,
        "Status": endpoint.status,
        "Out": endpoint.out,
    }
