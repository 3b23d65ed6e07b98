"""Nodes, services and checks as the API shows them, and as filters see them.

The keys, their order and the use of null follow Consul.
"""

from collections.abc import Callable, Container
from functools import lru_cache, partial
from typing import Any, cast

import orjson

from weft.answers import Json, omit_empty
from weft.answers import catalog as answers
from weft.kernel.codes import Code
from weft.kernel.durations import format_duration
from weft.protocol.check_kinds import ALIAS, PROBED, SCRIPT
from weft.protocol.check_outputs import CODED_TYPES, code_of_output

from ..filter.expression import compile_filter
from ..filter.rows import HEALTH_ENTRY
from .health import ServiceEntry
from .servers import SERVER_SERVICE
from .state import State
from .tables.checks import Check, CheckDefinition
from .tables.nodes import Node
from .tables.services import SERVICES, Proxy, Service, Upstream
from .tables.virtual_addresses import VIRTUAL_TAG, virtual_address


def render_health_entry(entry: ServiceEntry, state: State, peer: str = "") -> answers.ServiceEntry:
    """Returns a row of /v1/health/service."""
    return {
        "Node": render_node(entry.node, peer),
        "Service": render_service(entry.service, virtual_address(state, entry.service.connects_to), peer),
        "Checks": [render_catalog_check(row, state, peer) for row in entry.checks],
    }


def entry_filter(state: State, expression: str) -> Callable[[ServiceEntry], bool]:
    """Compiles a `?filter=` expression of /v1/health/service into a predicate. Raises InvalidFilter.

    A resolver's subset tests all instances whenever one changes. So the predicate renders only the parts of
    an entry that the filter refers to.
    """
    keeps = compile_filter(expression, HEALTH_ENTRY)
    names = keeps.names
    unread = {"Proxy", "Upstreams"} - keeps.names
    # Of the selectors, the catalog's view of a check changes only `Type`.
    render = partial(render_catalog_check, state=state) if "Type" in names else render_check

    def matches(entry: ServiceEntry) -> bool:
        shown: Json = {}
        if "Node" in names:
            shown["Node"] = render_node(entry.node)
        if "Service" in names:
            virtual = virtual_address(state, entry.service.connects_to) if "TaggedAddresses" in names else ""
            shown["Service"] = render_service(entry.service, virtual, unread=unread)
        if "Checks" in names:
            shown["Checks"] = list(map(render, entry.checks))
        return keeps.test(shown)

    return matches


def render_node(row: Node, peer: str = "") -> answers.Node:
    shown: answers.Node = {
        "ID": row.id,
        "Node": row.name,
        "Address": row.address,
        "Datacenter": row.datacenter,
        "PeerName": peer,
        "TaggedAddresses": dict(row.tagged_addresses),
        "Meta": dict(row.meta),
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    if not peer:
        del shown["PeerName"]
    return shown


# Services


def render_service(
    row: Service, virtual: str = "", peer: str = "", *, unread: Container[str] = ()
) -> answers.Service:
    """Returns the `Service` object of /v1/health/service.

    `Proxy` or its `Upstreams` stay empty if `unread` contains that name.
    """
    shown = _common_service_fields(row, virtual)
    shown["Proxy"] = _render_proxy(None if "Proxy" in unread else row.proxy, unread)
    shown["Connect"] = _render_connect(row)
    shown["PeerName"] = peer
    shown["CreateIndex"] = row.indexes.create
    shown["ModifyIndex"] = row.indexes.modify
    return shown


def render_agent_service(row: Service) -> answers.Service:
    shown = _common_service_fields(row)
    shown["Datacenter"] = row.datacenter
    if row.proxy is not None:
        shown["Proxy"] = _render_proxy(row.proxy)
    if row.connect_native:
        shown["Connect"] = _render_connect(row)
    return shown


def _common_service_fields(row: Service, virtual: str = "") -> answers.Service:
    shown: answers.Service = {
        "Kind": row.kind,
        "ID": row.id,
        "Service": row.name,
        "Tags": list(row.tags),
        "Address": row.address,
        "TaggedAddresses": _render_addresses(row, virtual) if virtual or row.tagged_addresses else {},
        "Meta": dict(row.meta),
        "Port": row.port,
        "Ports": _render_ports(row) if row.ports else [],
        "SocketPath": row.socket_path,
        "Locality": orjson.loads(row.locality_json) if row.locality_json else None,
        "Weights": _render_weights(row),
        "EnableTagOverride": row.enable_tag_override,
    }
    # `omit_empty` would be too slow, because this runs for each instance of each read.
    if not row.kind:
        del shown["Kind"]
    if not shown["TaggedAddresses"]:
        del shown["TaggedAddresses"]
    if not row.ports:
        del shown["Ports"]
    if not row.socket_path:
        del shown["SocketPath"]
    if not row.locality_json:
        del shown["Locality"]
    return shown


def render_catalog_service(entry: ServiceEntry, virtual: str = "", peer: str = "") -> answers.CatalogService:
    """Returns a row of /v1/catalog/service. `ID` is the node's id."""
    on = entry.node
    row = entry.service
    shown: answers.CatalogService = {
        "ID": on.id,
        "Node": on.name,
        "Address": on.address,
        "Datacenter": on.datacenter,
        "TaggedAddresses": dict(on.tagged_addresses),
        "NodeMeta": dict(on.meta),
        "ServiceKind": row.kind,
        "ServiceID": row.id,
        "ServiceName": row.name,
        "ServiceTags": list(row.tags),
        "ServiceAddress": row.address,
        "ServiceTaggedAddresses": _render_addresses(row, virtual) if virtual or row.tagged_addresses else {},
        "ServiceWeights": _render_weights(row),
        "ServiceMeta": dict(row.meta),
        "ServicePort": row.port,
        "ServicePorts": _render_ports(row) if row.ports else [],
        "ServiceSocketPath": row.socket_path,
        "ServiceEnableTagOverride": row.enable_tag_override,
        "ServiceProxy": _render_proxy(row.proxy),
        "ServiceConnect": _render_connect(row),
        "ServiceLocality": _load_json(row.locality_json) if row.locality_json else None,
        "PeerName": peer,
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    if not row.ports:
        del shown["ServicePorts"]
    if not peer:
        del shown["PeerName"]
    return shown


def _render_addresses(row: Service, virtual: str) -> dict[str, answers.TaggedAddress]:
    """Returns `TaggedAddresses`. For a mesh endpoint, adds `virtual`, the virtual IP of its service."""
    shown: dict[str, answers.TaggedAddress] = {}
    for tag, at in row.tagged_addresses.items():
        shown[tag] = {"Address": at.address, "Port": at.port}
    if virtual:
        shown[VIRTUAL_TAG] = {"Address": virtual, "Port": row.port}
    return shown


def _render_ports(row: Service) -> list[answers.NamedPort]:
    return [{"Name": port.name, "Port": port.port, "Default": port.port == row.port} for port in row.ports]


def _render_weights(row: Service) -> answers.Weights:
    return {"Passing": row.weight_passing, "Warning": row.weight_warning}


def _render_connect(row: Service) -> answers.ServiceConnect:
    return {"Native": True} if row.connect_native else {}


def _render_proxy(row: Proxy | None, unread: Container[str] = ()) -> answers.Proxy:
    """Returns the `Proxy` object, including fields that Weft stores but does not use."""
    shown: answers.Proxy = {"Mode": row.mode if row else "", "MeshGateway": {}, "Expose": {}}
    if row is None:
        return shown
    if row.destination_service:
        shown["DestinationServiceName"] = row.destination_service
    if row.destination_service_id:
        shown["DestinationServiceID"] = row.destination_service_id
    if row.local_address:
        shown["LocalServiceAddress"] = row.local_address
    if row.local_port:
        shown["LocalServicePort"] = row.local_port
    if row.local_socket_path:
        shown["LocalServiceSocketPath"] = row.local_socket_path
    if config := _load_json(row.config_json):
        shown["Config"] = config
    if row.upstreams and "Upstreams" not in unread:
        shown["Upstreams"] = [_render_upstream(upstream) for upstream in row.upstreams]
    if row.rest_json:
        shown.update(orjson.loads(row.rest_json))
    return shown


def _render_upstream(row: Upstream) -> answers.ProxyUpstream:
    shown: answers.ProxyUpstream = {"DestinationType": "service"}
    if row.destination_name:
        shown["DestinationName"] = row.destination_name
    if row.destination_peer:
        shown["DestinationPeer"] = row.destination_peer
    if row.destination_port:
        shown["DestinationPort"] = row.destination_port
    if row.destination_instance:
        shown["DestinationInstance"] = row.destination_instance
    if row.datacenter:
        shown["Datacenter"] = row.datacenter
    if row.local_bind_address:
        shown["LocalBindAddress"] = row.local_bind_address
    if row.local_bind_port:
        shown["LocalBindPort"] = row.local_bind_port
    if row.local_bind_socket_path:
        shown["LocalBindSocketPath"] = row.local_bind_socket_path
    if row.local_bind_socket_mode:
        shown["LocalBindSocketMode"] = row.local_bind_socket_mode
    if config := _load_json(row.config_json):
        shown["Config"] = config
    shown["MeshGateway"] = {}
    if row.rest_json:
        shown.update(orjson.loads(row.rest_json))
    return shown


# Checks


def render_check(row: Check) -> answers.HealthCheck:
    shown: answers.HealthCheck = {
        "Node": row.node,
        "CheckID": row.id,
        "Name": row.name,
        "Status": row.status,
        "Notes": row.notes,
        "Output": row.output,
        "ServiceID": row.service_id,
        "ServiceName": row.service_name,
        "ServiceTags": list(row.service_tags),
        "Type": row.type,
        "Interval": _format_ms(row.definition.interval_ms),
        "Timeout": _format_ms(row.definition.timeout_ms),
        "ExposedPort": row.exposed_port,
        "Definition": {},
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    if row.code or (row.type in CODED_TYPES and code_of_output(row.output).code is not Code.OTHER):
        coded = code_of_output(row.output, row.code)
        shown["Code"] = coded.code.value
        shown["Facts"] = dict(coded.facts)
    return shown


def render_catalog_check(row: Check, state: State, peer: str = "") -> answers.HealthCheck:
    """Returns a check as JSON. `Definition` is filled only for checks that an external monitor runs. The
    definition of a check that Weft runs stays hidden, because its headers may be secret. Agents never upload
    their definitions, but the catalog does hold the definitions of the servers' checks."""
    shown = render_check(row)
    definition = row.definition
    if peer:
        shown["PeerName"] = peer
        return shown
    monitored = [name for name in definition.types if name not in (SCRIPT, ALIAS)]
    if monitored and not (row.type and (row.node, SERVER_SERVICE) in state[SERVICES]):
        shown["Definition"] = _render_definition(definition)
        shown["Type"] = row.type or monitored[0]
    return shown


def _render_definition(definition: CheckDefinition) -> answers.Probe:
    targets = cast(answers.Probe, {kind.key: definition.target(kind) for kind in PROBED})
    shown: answers.Probe = {
        **targets,
        "Header": _load_json(definition.header_json),
        "Method": definition.method,
        "Body": definition.body,
        "DisableRedirects": definition.disable_redirects,
        "TLSServerName": definition.tls_server_name,
        "TLSSkipVerify": definition.tls_skip_verify,
        "TCPUseTLS": definition.tcp_use_tls,
        "GRPCUseTLS": definition.grpc_use_tls,
        "TTL": definition.ttl_ms * 10**6,
        "Interval": _format_ms(definition.interval_ms),
        "Timeout": _format_ms(definition.timeout_ms),
        "DeregisterCriticalServiceAfter": _format_ms(definition.deregister_critical_after_ms),
    }
    return omit_empty(shown, *shown)


@lru_cache(256)  # a catalog has few distinct intervals
def _format_ms(ms: int) -> str:
    return format_duration(ms / 1000) if ms else ""


def _load_json(raw: bytes) -> Any:
    return orjson.loads(raw) if raw else {}
