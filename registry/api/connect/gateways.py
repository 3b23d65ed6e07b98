"""The services behind each gateway, and the special handling of gateways' config entries."""

from collections.abc import Iterable
from typing import TypeVar

from msgspec.structs import replace

from weft.answers import Json, omit_empty
from weft.answers import config as answers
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
from ..http import can_read
from ..http.handling import Call, ReadRequest, ReadResult, read_result

T = TypeVar("T")


def list_ingress_gateways(reading: ReadRequest) -> ReadResult:
    name = reading.require_name("Missing service name")
    read = read_ingress_nodes(reading.state, name)
    may_read = can_read.mesh_service(reading.caller.may, name)
    return health.render_entries(reading, read if may_read else replace(read, rows=()))


def list_services(reading: ReadRequest) -> ReadResult:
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


def _qualified_name(row: Json) -> str:
    return qualified(row["Service"]["Name"], row.get("Peer", ""))


def _terminating_row(gateway: str, service: str, linked: LinkedService) -> Json:
    files = {"CAFile": linked.ca_file, "CertFile": linked.cert_file, "KeyFile": linked.key_file}
    optional = {**files, "SNI": linked.sni, "FromWildcard": linked.name == "*"}
    return _service_row(TERMINATING_GATEWAY, gateway, service, optional)


def _ingress_row(kind: str, gateway: str, exposed: ExposedService) -> Json:
    service, peer = split_qualified(exposed.service)
    optional = {"Hosts": list(exposed.hosts), "FromWildcard": exposed.from_wildcard, "Peer": peer}
    return _service_row(
        kind, gateway, service, {"Port": exposed.port, "Protocol": exposed.protocol, **optional}
    )


def _service_row(kind: str, gateway: str, service: str, optional: Json) -> Json:
    return {
        "Gateway": {"Name": gateway},
        "Service": {"Name": service},
        "GatewayKind": kind,
        **{key: value for key, value in optional.items() if value},
    }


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


def add_status_watches(state: State, kind: str, read: Read[T], entries: Iterable[Entry]) -> Read[T]:
    """Adds watch keys to `read`, so that a blocking query also wakes if a config entry's `Status` changes."""
    return state.read(read.rows, *read.keys, *status_watch_keys(kind), *sorted(backend_watch_keys(entries)))
