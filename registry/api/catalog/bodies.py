"""Parses nodes, services and checks in the bodies of `/v1/catalog/register` and `/v1/txn`."""

from dataclasses import replace

from weft.protocol.check_outputs import CODED_TYPES, code_to_store

from ...catalog.tables.checks import CRITICAL, NO_DEFINITION, Check, CheckDefinition
from ...catalog.tables.nodes import Node
from ...catalog.tables.services import Proxy, Service
from ...local_services.check_definition import read_definition
from ...local_services.errors import Undecodable
from ...local_services.fields import Fields
from ...local_services.service_definition import NodeRef, read_service
from ..http.errors import NoSuchDatacenter

_READ_ONLY = (
    "CreateIndex",
    "ModifyIndex",
    "Namespace",
    "Partition",
    "PeerName",
    "LocallyRegisteredAsSidecar",
    "Locality",
)
"""Clients send these fields back from an earlier read. The parser ignores them."""


def parse_node(fields: Fields, datacenter: str, *, meta: str = "Meta") -> Node:
    """Parses a node. Raises Undecodable, NoSuchDatacenter."""
    for name in _READ_ONLY:
        fields.raw(name)
    if fields.text("Datacenter") not in ("", datacenter):
        raise NoSuchDatacenter
    return Node(
        name=fields.text("Node"),
        address=fields.text("Address"),
        datacenter=datacenter,
        id=fields.text("ID").lower(),
        tagged_addresses=fields.text_mapping("TaggedAddresses"),
        meta=fields.text_mapping(meta),
    )


def parse_service(fields: Fields, home: NodeRef) -> Service:
    """Parses a service instance on the node `home`. Raises Undecodable, InvalidDefinition."""
    for name in ("CreateIndex", "ModifyIndex", "PeerName", "LocallyRegisteredAsSidecar", "Datacenter"):
        fields.raw(name)
    spec = read_service(fields, home)
    if spec.sidecar or spec.checks:
        raise Undecodable(
            "a catalog Service cannot contain Check or SidecarService; register them separately"
        )
    row = spec.service
    # Treat an empty Proxy as absent: reads show one for an ordinary service, and clients send it back.
    return replace(row, proxy=None) if row.proxy == Proxy("") else row


def parse_check(fields: Fields, node_name: str) -> Check:
    """Parses a health check. Raises Undecodable, InvalidDefinition."""
    for name in (*_READ_ONLY, "ServiceName", "ServiceTags", "Interval", "Timeout", "Code", "Facts"):
        fields.raw(name)
    name = fields.text("Name")
    output = fields.text("Output")
    kind = fields.text("Type")
    return Check(
        node=fields.text("Node") or node_name,
        id=fields.text("CheckID") or fields.text("ID") or name,
        name=name,
        status=fields.text("Status") or CRITICAL,
        notes=fields.text("Notes"),
        output=output,
        code="" if kind in CODED_TYPES else code_to_store(output),  # `?codes` may replace it
        service_id=fields.text("ServiceID"),
        type=kind,
        exposed_port=fields.integer("ExposedPort"),
        definition=fields.child("Definition", _parse_definition) or NO_DEFINITION,
    )


def _parse_definition(fields: Fields) -> CheckDefinition:
    for name in ("IntervalDuration", "TimeoutDuration", "DeregisterCriticalServiceAfterDuration"):
        fields.raw(name)  # old clients repeat each duration under these names
    fields.raw("SessionName")  # ignored: in Weft, sessions do not set the status of checks
    for name in ("ScriptArgs", "Args"):
        if fields.raw(name):  # a script in the catalog would bypass the agent's permission to run scripts
            raise Undecodable(f"{fields.path(name)}: script checks must be registered with their agent")
    return read_definition(fields)
