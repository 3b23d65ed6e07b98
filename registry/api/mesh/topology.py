"""`/v1/internal/ui/service-topology/:service`: a service's registered upstreams and downstreams."""

from collections.abc import Iterator
from functools import partial

from weft.answers.summaries import Decision, Neighbour, Topology
from weft.protocol.peers import split_qualified

from ...catalog.health import ServiceEntry, read_service_nodes
from ...catalog.imported import read_imported
from ...catalog.state import State, WatchKey
from ...catalog.tables.checks import WATCH_CHECKS
from ...catalog.tables.config_entries import get_config
from ...catalog.tables.imported_services import watch_imported
from ...catalog.tables.intentions import WATCH_INTENTIONS
from ...catalog.tables.services import (
    CONNECT_PROXY,
    SERVICES,
    SERVICES_BY_CONNECT,
    WATCH_SERVICES,
    sidecars_of,
    watch_connect,
)
from ...discovery_chain.compile import declared_protocol
from ...intentions.groups import WATCH_GROUPS
from ...intentions.match import WATCH_DEFAULTS, allows_by_default, decide
from ..catalog.common_parameters import (
    SEES_INSTANCES,
    SERVICE,
)
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import ReadRequest, ReadResult, read_result
from ..http.permission import SERVICE_READ
from ..ui.catalog import service_summary

REGISTRATION = "proxy-registration"  # Consul's `Source` for an upstream that a proxy declares

ROUTES = Routes("catalog")
_KIND = parameters.text("kind", "The service's kind. It is empty for an ordinary service.", is_needed=True)


@ROUTES.add(
    "GET /v1/internal/ui/service-topology/{service}", SERVICE_READ, Topology, SEES_INSTANCES, SERVICE, _KIND
)
def get(reading: ReadRequest) -> ReadResult:
    """List a service's registered upstreams and downstreams."""
    service = reading.require_name("Missing service name")
    state = reading.state
    if not _KIND.is_in(reading.query):
        raise BadRequest("Missing service kind")
    called = reading.read_filter.filter(_upstreams(state, service), can_read.mesh_service)
    callers = reading.read_filter.filter(_downstreams(state, service), can_read.service_name)
    shown: Topology = {
        "Protocol": declared_protocol(service, partial(get_config, state)),
        "TransparentProxy": _is_transparent(state, service),
        "Upstreams": [_render_summary(reading, name, service, name) for name in called],
        "Downstreams": [_render_summary(reading, name, name, service) for name in callers],
        "FilteredByACLs": reading.read_filter.has_filtered,  # read last, after all rows have been filtered
    }
    keys = (WATCH_SERVICES, WATCH_CHECKS, WATCH_INTENTIONS, WATCH_GROUPS, WATCH_DEFAULTS)
    imports = (watch_imported(peer, name) for name, peer in map(split_qualified, called) if peer)
    return read_result(state.read(None, *keys, *imports, *_proxy_watch_keys(state)), shown)


def _proxy_watch_keys(state: State) -> Iterator[WatchKey]:
    """Returns the watch keys of all proxies, because any proxy may add this service as an upstream."""
    names = dict.fromkeys(row.connects_to for row in state[SERVICES].values() if row.proxy)
    return map(watch_connect, names)


def _is_transparent(state: State, service: str) -> bool:
    """As in Consul, a service is transparent if all of its proxies are."""
    return {row.is_transparent for row in state[SERVICES_BY_CONNECT].prefix((service,))} == {True}


def _upstreams(state: State, service: str) -> list[str]:
    rows = state[SERVICES_BY_CONNECT].prefix((service,))
    return sorted({upstream.destination for row in rows if row.proxy for upstream in row.proxy.upstreams})


def _downstreams(state: State, service: str) -> list[str]:
    proxies = (row.proxy for row in state[SERVICES].values() if row.kind == CONNECT_PROXY and row.proxy)
    callers = (
        proxy for proxy in proxies if any(upstream.destination == service for upstream in proxy.upstreams)
    )
    return sorted({proxy.destination_service for proxy in callers})


def _render_summary(reading: ReadRequest, name: str, source: str, destination: str) -> Neighbour:
    state = reading.state
    keep = reading.read_filter.filter
    name, peer = split_qualified(name)
    if peer:
        entries = keep(read_imported(state, peer, name).rows, can_read.imported_entry)
        endpoints = keep(read_imported(state, peer, name, in_mesh=True).rows, can_read.imported_entry)
        has_proxy = any(endpoint.service.proxy for endpoint in endpoints)
    else:
        entries = keep(read_service_nodes(state, name).rows, can_read.entry)
        has_proxy = _has_proxy(state, entries)
    checks = (entry_check for entry in entries for entry_check in entry.checks)
    summary = service_summary(name, reading.parts.datacenter, entries, checks, has_proxy=has_proxy)
    shown: Neighbour = {
        **summary,  # type: ignore[typeddict-item]  # it has neither of the optional keys
        "TransparentProxy": not peer and _is_transparent(state, name),
        "Source": REGISTRATION,
    }
    if peer:  # only the peer knows its intentions
        shown["PeerName"] = peer
    else:
        shown["Intention"] = _render_decision(reading, source, destination)
    return shown


def _has_proxy(state: State, entries: list[ServiceEntry]) -> bool:
    return any(True for entry in entries for _ in sidecars_of(state, entry.service))


def _render_decision(reading: ReadRequest, source: str, destination: str) -> Decision:
    default = reading.parts.default_allow
    decision = decide(reading.state, source, destination, default_allow=default)
    row = decision.intention
    return {
        "DefaultAllow": allows_by_default(reading.state, destination, default),
        "Allowed": decision.allowed,
        "HasPermissions": bool(row and row.permissions_json),
        "ExternalSource": row.meta.get("external-source", "") if row else "",
        "HasExact": bool(row and row.is_exact_match(source, destination)),
    }
