"""The services behind each gateway, and the special handling of gateways' config entries."""

from collections.abc import Iterable

from msgspec.structs import replace

from weft.answers import Json, omit_empty
from weft.answers import config as answers
from weft.answers.catalog import ServiceEntry
from weft.answers.summaries import GatewayService
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.peers import qualified, split_qualified

from ...acl.secrets import HIDDEN
from ...catalog.state import Read, State
from ...catalog.tables.acme_orders import AcmeOrder, get_order
from ...catalog.tables.services import API_GATEWAY, INGRESS_GATEWAY, TERMINATING_GATEWAY
from ...config_entries.acme_certificate import AcmeCertificate
from ...config_entries.entry import Entry
from ...config_entries.ingress_gateways import InlineCertificate
from ...config_entries.terminating_gateway import LinkedService
from ...filter.rows import HEALTH_ENTRY
from ...mesh.gateways.egress_links import linked_services
from ...mesh.gateways.ingress_bindings import (
    ExposedService,
    Route,
    check_capacity,
    exposed_services,
    read_ingress_nodes,
)
from ...mesh.gateways.ingress_status import backend_watch_keys, conditions, status_watch_keys
from ..catalog import health
from ..catalog.common_parameters import (
    OF_SERVICE,
    ONLY_PASSING,
)
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.operation import Sees
from ..http.permission import PER_ROW

ROUTES = Routes("catalog")
_GATEWAY = parameters.text("gateway", "The gateway's service name.")
_SEES_LINKED = Sees("services with `service:read` on them and on the gateway")
_Entries = list[ServiceEntry]


@ROUTES.add(
    "GET /v1/health/ingress/{service}", PER_ROW, _Entries, ONLY_PASSING, *OF_SERVICE, filters=HEALTH_ENTRY
)
def list_ingress_gateways(reading: ReadRequest) -> ReadResult:
    """List a service's ingress gateways with their checks."""
    name = reading.require_name("Missing service name")
    read = read_ingress_nodes(reading.state, name)
    may_read = can_read.mesh_service(reading.caller.may, name)
    return health.render_entries(reading, read if may_read else replace(read, rows=()))


@ROUTES.add(
    "GET /v1/catalog/gateway-services/{gateway}", PER_ROW, list[GatewayService], _SEES_LINKED, _GATEWAY
)
def list_services(reading: ReadRequest) -> ReadResult:
    """List the services behind a gateway."""
    name = reading.require_name("Missing gateway name")
    state = reading.state
    linked = linked_services(state, name)
    rows = [_terminating_row(name, service, link) for service, link in linked.rows.items()]
    keys = linked.keys
    for kind in (INGRESS_GATEWAY, API_GATEWAY):
        read = exposed_services(state, kind, name)
        keys += read.keys
        rows += (_ingress_row(kind, name, row) for row in read.rows)
    readable = reading.read_filter.filter(
        rows,
        lambda may, row: (
            can_read.service_name(may, name) and can_read.mesh_service(may, _qualified_name(row))
        ),
    )
    return read_result(state.read(None, *keys), readable)


def _qualified_name(row: GatewayService) -> str:
    return qualified(row["Service"]["Name"], row.get("Peer", ""))


def _terminating_row(gateway: str, service: str, linked: LinkedService) -> GatewayService:
    row: GatewayService = {
        "Gateway": {"Name": gateway},
        "Service": {"Name": service},
        "GatewayKind": TERMINATING_GATEWAY,
        "CAFile": linked.ca_file,
        "CertFile": linked.cert_file,
        "KeyFile": linked.key_file,
        "SNI": linked.sni,
        "FromWildcard": linked.name == "*",
    }
    return omit_empty(row, "CAFile", "CertFile", "KeyFile", "SNI", "FromWildcard")


def _ingress_row(kind: str, gateway: str, exposed: ExposedService) -> GatewayService:
    service, peer = split_qualified(exposed.service)
    row: GatewayService = {
        "Gateway": {"Name": gateway},
        "Service": {"Name": service},
        "GatewayKind": kind,
        "Port": exposed.port,
        "Protocol": exposed.protocol,
        "Hosts": list(exposed.hosts),
        "FromWildcard": exposed.from_wildcard,
        "Peer": peer,
    }
    return omit_empty(row, "Port", "Protocol", "Hosts", "FromWildcard", "Peer")


def prepare_for_storage(call: Call, entry: Entry) -> Entry:
    """Prepares a config entry for storage. Encrypts an inline certificate's private key, and checks a gateway
    route against the capacity limits. Raises InvalidEntry."""
    if not isinstance(entry, InlineCertificate | Route):
        return entry
    state = call.parts.log.view()
    if isinstance(entry, InlineCertificate):
        return call.parts.server.certificate_keys.seal_entry(state, entry)
    check_capacity(state, entry)
    return entry


def extra_fields(state: State, entry: Entry, now: float) -> Json:
    if isinstance(entry, InlineCertificate):
        return {"PrivateKey": HIDDEN}
    rows = list(conditions(state, entry, now))
    if isinstance(entry, AcmeCertificate):
        return {"Status": {"Conditions": rows, **_render_acme_order(get_order(state, entry.name))}}
    return {"Status": {"Conditions": rows}} if rows else {}


def _render_acme_order(row: AcmeOrder) -> answers.AcmeStatus:
    due_ms = row.tried_ms if row.is_leaked else row.renew_ms
    retry_ms = row.aside_ms + row.aside_pause_ms
    next_ms = min(due_ms or retry_ms, retry_ms) if row.aside else due_ms
    shown: answers.AcmeStatus = {
        "NotAfter": _format_time(row.not_after_ms),
        "NextOrder": _format_time(row.tried_ms + row.pause_ms if row.attempts else next_ms),
        "SuggestedWindowStart": _format_time(row.window_start_ms),
        "SuggestedWindowEnd": _format_time(row.window_end_ms),
        "FailingHosts": list(row.aside),
        "ForcedRenewal": "failed" if row.error and not row.is_running else "pending",
        "IssuedIndex": row.issued_index,
        "Ordering": row.is_running,
        "Attempts": row.attempts or row.aside_attempts,
        "Error": row.problem,
    }
    if not row.is_leaked:
        del shown["ForcedRenewal"]
    times = "NotAfter", "NextOrder", "SuggestedWindowStart", "SuggestedWindowEnd"
    return omit_empty(shown, *times, "FailingHosts", "IssuedIndex")


def _format_time(unix_ms: int) -> str:
    return rfc3339_ms(unix_ms) if unix_ms else ""


def add_status_watches[T](state: State, kind: str, read: Read[T], entries: Iterable[Entry]) -> Read[T]:
    """Adds watch keys to `read`, so that a blocking query also wakes if a config entry's `Status` changes."""
    return state.read(read.rows, *read.keys, *status_watch_keys(kind), *sorted(backend_watch_keys(entries)))
