"""Catalog rows as JSON. The keys, their order and the use of null follow Consul."""

from collections.abc import Mapping
from typing import Any

import orjson

from weft.kernel.check_outputs import CODED_TYPES, code_of_output
from weft.kernel.codes import Code
from weft.kernel.durations import format_duration
from weft.kernel.timestamps import rfc3339_ms

from ...catalog.feature_level import SERVER_SERVICE
from ...catalog.health import ServiceEntry
from ...catalog.named_ports import ports_to_json
from ...catalog.state import State
from ...catalog.tables.checks import Check, CheckDefinition
from ...catalog.tables.intentions import Intention
from ...catalog.tables.nodes import Node
from ...catalog.tables.services import SERVICES, Proxy, Service, Upstream
from ...catalog.tables.virtual_addresses import VIRTUAL_TAG, virtual_address
from ...config_entries.schema import to_document
from ...intentions.precedence import precedence

Json = dict[str, Any]


def _peer_name(peer: str) -> Json:
    return {"PeerName": peer} if peer else {}


def render_node(row: Node, peer: str = "") -> Json:
    return {
        "ID": row.id,
        "Node": row.name,
        "Address": row.address,
        "Datacenter": row.datacenter,
        **_peer_name(peer),
        "TaggedAddresses": dict(row.tagged_addresses),
        "Meta": dict(row.meta),
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }


def _render_weights(row: Service) -> Json:
    return {"Passing": row.weight_passing, "Warning": row.weight_warning}


def _tagged_addresses(row: Service, virtual: str = "") -> Json:
    """Returns `TaggedAddresses`. For a mesh endpoint, adds `virtual`, the virtual IP of its service."""
    shown = {tag: {"Address": at.address, "Port": at.port} for tag, at in row.tagged_addresses.items()}
    return shown | {VIRTUAL_TAG: {"Address": virtual, "Port": row.port}} if virtual else shown


def _render_connect(row: Service) -> Json:
    return {"Native": True} if row.connect_native else {}


def _load_json(raw: bytes) -> Any:
    return orjson.loads(raw) if raw else {}


def render_service(row: Service, virtual: str = "", peer: str = "") -> Json:
    """Returns the `Service` object of /v1/health/service."""
    return {
        **_common_service_fields(row, virtual),
        "Weights": _render_weights(row),
        "EnableTagOverride": row.enable_tag_override,
        "Proxy": render_proxy(row.proxy),
        "Connect": _render_connect(row),
        "PeerName": peer,
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }


def render_agent_service(row: Service) -> Json:
    shown = {
        **_common_service_fields(row),
        "Weights": _render_weights(row),
        "EnableTagOverride": row.enable_tag_override,
        "Datacenter": row.datacenter,
    }
    if row.proxy is not None:
        shown["Proxy"] = render_proxy(row.proxy)
    if row.connect_native:
        shown["Connect"] = _render_connect(row)
    return shown


def _common_service_fields(row: Service, virtual: str = "") -> Json:
    head: Json = {"Kind": row.kind} if row.kind else {}
    head |= {"ID": row.id, "Service": row.name, "Tags": list(row.tags), "Address": row.address}
    if tagged := _tagged_addresses(row, virtual):
        head["TaggedAddresses"] = tagged
    head |= {"Meta": dict(row.meta), "Port": row.port}
    if row.ports:
        head["Ports"] = ports_to_json(row.ports, row.port)
    if row.socket_path:
        head["SocketPath"] = row.socket_path
    if row.locality_json:
        head["Locality"] = _load_json(row.locality_json)
    return head


def render_catalog_service(entry: ServiceEntry, virtual: str = "", peer: str = "") -> Json:
    """Returns a row of /v1/catalog/service. `ID` is the node's id."""
    on, row = entry.node, entry.service
    return {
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
        "ServiceTaggedAddresses": _tagged_addresses(row, virtual),
        "ServiceWeights": _render_weights(row),
        "ServiceMeta": dict(row.meta),
        "ServicePort": row.port,
        **({"ServicePorts": ports_to_json(row.ports, row.port)} if row.ports else {}),
        "ServiceSocketPath": row.socket_path,
        "ServiceEnableTagOverride": row.enable_tag_override,
        "ServiceProxy": render_proxy(row.proxy),
        "ServiceConnect": _render_connect(row),
        "ServiceLocality": _load_json(row.locality_json) if row.locality_json else None,
        **_peer_name(peer),
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }


def render_health_entry(entry: ServiceEntry, state: State, peer: str = "") -> Json:
    """Returns a row of /v1/health/service."""
    return {
        "Node": render_node(entry.node, peer),
        "Service": render_service(entry.service, virtual_address(state, entry.service.connects_to), peer),
        "Checks": [render_catalog_check(row, state, peer) for row in entry.checks],
    }


def render_proxy(row: Proxy | None) -> Json:
    """Returns the `Proxy` object, including fields that Weft stores but does not use."""
    shown: Json = {"Mode": "", "MeshGateway": {}, "Expose": {}}
    if row is None:
        return shown
    named = {
        "DestinationServiceName": row.destination_service,
        "DestinationServiceID": row.destination_service_id,
        "LocalServiceAddress": row.local_address,
        "LocalServicePort": row.local_port,
        "LocalServiceSocketPath": row.local_socket_path,
        "Mode": row.mode,
        "Config": _load_json(row.config_json),
        "Upstreams": [render_upstream(each) for each in row.upstreams],
    }
    present = {key: value for key, value in named.items() if value}
    return shown | present | _load_json(row.rest_json)  # type: ignore[no-any-return]


def render_upstream(row: Upstream) -> Json:
    named = {
        "DestinationType": "service",
        "DestinationName": row.destination_name,
        "DestinationPeer": row.destination_peer,
        "DestinationPort": row.destination_port,
        "DestinationInstance": row.destination_instance,
        "Datacenter": row.datacenter,
        "LocalBindAddress": row.local_bind_address,
        "LocalBindPort": row.local_bind_port,
        "LocalBindSocketPath": row.local_bind_socket_path,
        "LocalBindSocketMode": row.local_bind_socket_mode,
        "Config": _load_json(row.config_json),
    }
    present = {key: value for key, value in named.items() if value}
    return present | {"MeshGateway": {}} | _load_json(row.rest_json)  # type: ignore[no-any-return]


def render_check(row: Check) -> Json:
    shown: Json = {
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
    if row.type in CODED_TYPES and (coded := code_of_output(row.output)).code is not Code.OTHER:
        shown["Code"], shown["Facts"] = coded.code.value, dict(coded.facts)
    return shown


def render_catalog_check(row: Check, state: State, peer: str = "") -> Json:
    """Returns a check as JSON. `Definition` is filled only for checks that an external monitor runs. The
    definition of a check that Weft runs stays hidden, because its headers may be secret. Agents never upload
    their definitions, but the catalog does hold the definitions of the servers' checks."""
    shown, it = render_check(row), row.definition
    if peer:
        return shown | _peer_name(peer)
    has_target = it.http or it.tcp or it.udp or it.grpc or it.h2ping or it.os_service or it.ttl_ms
    if has_target and not (row.type and (row.node, SERVER_SERVICE) in state[SERVICES]):
        shown["Definition"] = _render_definition(it)
        shown["Type"] = row.type or _infer_check_type(it)
    return shown


def _infer_check_type(it: CheckDefinition) -> str:
    """Infers the check's type from its definition, as Consul does."""
    kinds = {"http": it.http, "tcp": it.tcp, "udp": it.udp, "grpc": it.grpc, "h2ping": it.h2ping}
    return next((name for name, target in kinds.items() if target), "os_service" if it.os_service else "ttl")


def _render_definition(it: CheckDefinition) -> Json:
    named = {
        "HTTP": it.http,
        "Header": _load_json(it.header_json),
        "Method": it.method,
        "Body": it.body,
        "DisableRedirects": it.disable_redirects,
        "TLSServerName": it.tls_server_name,
        "TLSSkipVerify": it.tls_skip_verify,
        "TCP": it.tcp,
        "TCPUseTLS": it.tcp_use_tls,
        "UDP": it.udp,
        "GRPC": it.grpc,
        "GRPCUseTLS": it.grpc_use_tls,
        "H2PING": it.h2ping,
        "OSService": it.os_service,
        "TTL": it.ttl_ms * 10**6,
        "Interval": _format_ms(it.interval_ms),
        "Timeout": _format_ms(it.timeout_ms),
        "DeregisterCriticalServiceAfter": _format_ms(it.deregister_critical_after_ms),
    }
    return {key: value for key, value in named.items() if value}


def _format_ms(ms: int) -> str:
    return format_duration(ms / 1000) if ms else ""


def render_intention(row: Intention) -> Json:
    permissions = {"Permissions": [to_document(it) for it in row.permissions]} if row.permissions_json else {}
    return {
        **permissions,
        "ID": row.id,
        "Description": row.description,
        "SourceNS": "default",
        "SourceName": row.source_name,
        **({"SourcePeer": row.source_peer} if row.source_peer else {}),
        **({"SourceSamenessGroup": row.source_group} if row.source_group else {}),
        "SourcePartition": "default",
        "DestinationNS": "default",
        "DestinationName": row.destination,
        "DestinationPartition": "default",
        "SourceType": "consul",
        "Action": row.action,
        "Meta": _sort_by_key(row.meta) or None,
        "Precedence": precedence(row),
        "CreatedAt": rfc3339_ms(row.created_ms),
        "UpdatedAt": rfc3339_ms(row.updated_ms),
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }


def _sort_by_key(pairs: Mapping[str, str]) -> dict[str, str]:
    return dict(sorted(pairs.items()))
