"""`/v1/mesh/proxies`: the connected sidecars, and whether each has accepted its configuration."""

from weft.answers import traffic as answers
from weft.kernel.pacing import collect_in_slices
from weft.kernel.timestamps import rfc3339_ms
from weft.pb.mesh.v1.mesh_pb2 import DataPlane
from weft.protocol.machines import SIDECAR_SUFFIX

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.secrets import HIDDEN
from ...catalog.state import State
from ...catalog.tables.acl_tokens import get_token
from ...catalog.tables.checks import CRITICAL, checks_of, worst_status
from ...catalog.tables.credentials import CREDENTIALS
from ...catalog.tables.imported_acl import TOKEN, get_imported
from ...catalog.tables.leaves import LEAVES
from ...catalog.tables.registrants import owns_access
from ...catalog.tables.services import CONNECT_PROXY, SERVICES, SERVICES_BY_KIND, Service
from ...mesh.compile import ProxyCompiler, Settings
from ...mesh.endpoints import application_of
from ...observe.proxies import ConnectedProxy, ProxyStatus
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import Sees
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import diagnostic
from .common_parameters import MAY_READ_SOME, ONLY

ROUTES = Routes("traffic")
_STATE = parameters.text("state", "Only sidecars in this state.")
_UNREAD = parameters.flag("unread", "Also give each sidecar's `UnreadPorts`.")

ABSENT = "absent"


@ROUTES.add(
    "GET /v1/mesh/proxies",
    IN_HANDLER,
    answers.Proxies,
    MAY_READ_SOME,
    Sees(
        "those with `service:read` and `node:read`, and their `Gaps` and `UnreadPorts` with `intention:read`"
    ),
    ONLY,
    _STATE,
    _UNREAD,
    diagnostic,
)
async def list_all(call: Call) -> Reply:
    """List sidecars and gateways."""
    if not call.caller.may.allows_any("service", Access.READ):
        raise call.caller.denied_error("service:read")
    service = ONLY.of(call.query)
    state = _STATE.of(call.query)
    connected, silent = await call.parts.server.proxies.list_all(checks_state=True)
    rows = await collect_in_slices(
        _render_proxy(connection) for connection in connected if service in ("", connection.proxy.service)
    )
    # List absent sidecars only if all servers answered: a sidecar could be connected to a silent one.
    if not silent:
        rows += _disconnected_proxies(
            call.parts.log.view(), {connection.proxy.instance_key for connection in connected}
        )
    readable = call.read_filter.filter(rows, _is_readable)
    proxies = [row for row in readable if service in ("", row["Service"]) and state in ("", row["State"])]
    proxies.sort(key=lambda row: (row["Instance"], row["Server"]))
    may = call.caller.may
    kinds = {
        gateway.instance_key: gateway.kind for gateway in call.parts.log.view()[SERVICES_BY_KIND].values()
    }
    expiries = await collect_in_slices(
        _certificate_expiry(call.parts.log.view(), proxy["Instance"]) for proxy in proxies
    )
    for row, expiry in zip(proxies, expiries, strict=True):
        row["Server"] = _redact_server(may, row["Server"])
        if row["Instance"] in kinds:
            row["Kind"] = kinds[row["Instance"]]
        row["CertificateExpires"] = expiry
        # `Gaps` describes the settings that the proxy cannot apply, which may reveal intentions.
        if not may.allows_intention(row["Service"], Access.READ):
            row["Gaps"] = []
    if _UNREAD.of(call.query):
        compiler = ProxyCompiler(Settings(call.parts.default_allow))
        view = call.parts.log.view()
        judged = [proxy for proxy in proxies if may.allows_intention(proxy["Service"], Access.READ)]
        ports = await collect_in_slices(_unread_ports(compiler, view, proxy) for proxy in judged)
        for row, names in zip(judged, ports, strict=True):
            row["UnreadPorts"] = names
    answer = answers.Proxies(Proxies=proxies, Silent=[_redact_server(may, name) for name in silent])
    if _may_be_returning(call, [row["Instance"] for row in proxies if row["State"] == ABSENT]):
        answer["Returning"] = True
    return call.json(answer)


def _may_be_returning(call: Call, absent: list[str]) -> bool:
    """Whether one of these instances had its credential before this server's recent start."""
    aggregator = call.parts.server.aggregator
    if not aggregator.is_awaiting_proxies():
        return False
    start_ms = call.parts.writer.now_ms() - (aggregator.now() - aggregator.collecting_since_s) * 1000
    credentials = call.parts.log.view()[CREDENTIALS]
    found = (credentials.get((key + suffix,)) for key in absent for suffix in ("", SIDECAR_SUFFIX))
    return any(credential and credential.minted_ms < start_ms for credential in found)


def _unread_ports(compiler: ProxyCompiler, state: State, row: answers.ProxyStatus) -> list[str]:
    """Returns the ports to which this proxy passes TCP streams without parsing them as HTTP.

    A proxyless gRPC server has no proxy, and so no such ports.
    """
    return [] if row["DataPlane"].startswith("grpc") else compiler.unread_ports(state, row["Instance"])


def _certificate_expiry(state: State, key: str) -> str:
    newest = max(state[LEAVES].prefix((key,)), key=lambda leaf: leaf.index, default=None)
    return rfc3339_ms(newest.not_after_ms) if newest else ""


def _is_readable(may: Authorizer, row: answers.ProxyStatus) -> bool:
    return can_read.service_name(may, row["Service"]) and can_read.instance_key(may, row["Instance"])


def _redact_server(may: Authorizer, name: str) -> str:
    return name if not name or can_read.node_name(may, name) else HIDDEN


def _is_serving_gateway(state: State, row: Service) -> bool:
    """Whether `row` is a gateway instance that has a health check of its own, and no critical check.

    A replica that is starting or has stopped has no passing check of its own.
    """
    checks = checks_of(state, row) if row.is_gateway else ()
    return any(check.service_id for check in checks) and worst_status(checks) != CRITICAL


def _disconnected_proxies(state: State, connected: set[str]) -> list[answers.ProxyStatus]:
    rows = []
    for row in state[SERVICES].values():
        if row.kind == CONNECT_PROXY and row.proxy:
            key = (application_of(state, row) or row).instance_key
            service = row.proxy.destination_service
        elif _is_serving_gateway(state, row):
            key = row.instance_key
            service = row.name
        else:
            continue
        if connected.isdisjoint((key, row.instance_key)):
            status = ProxyStatus(key, service, "", 0)
            shown = _render_proxy(ConnectedProxy("", status))
            rows.append(shown | {"State": ABSENT, "Since": "", "DataPlane": ""})
            credential = state[CREDENTIALS].get((row.instance_key,))
            accessor = credential.accessor_id if credential else ""
            has_token = get_token(state, accessor) or get_imported(state, TOKEN, accessor)
            if accessor and not (has_token or owns_access(state, row.node, row.id)):
                rows[-1]["TokenEnded"] = True
    return rows


def _render_proxy(connected: ConnectedProxy) -> answers.ProxyStatus:
    proxy = connected.proxy
    plane = proxy.data_plane or DataPlane(name="weft")
    return {
        "Instance": proxy.instance_key,
        "Service": proxy.service,
        "Server": connected.server,
        "Version": proxy.sidecar_version,
        "DataPlane": plane.name,
        "DataPlaneVersion": plane.version,
        "Gaps": list(plane.gaps),
        "Features": sorted(proxy.features),
        "State": proxy.state,
        "Index": proxy.index,
        "SentIndex": proxy.sent_index,
        "Refused": proxy.reason,
        "Since": rfc3339_ms(proxy.since_ms),
        "CertificateExpires": "",
    }
