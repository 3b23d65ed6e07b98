"""Nodes, services and checks in the bodies of `/v1/catalog/register` and `/v1/txn`, and their rows."""

from dataclasses import replace
from typing import Annotated, NotRequired, TypedDict

from weft.answers import catalog as answers
from weft.answers.marks import UNLISTED, Reading
from weft.formats.json_body import Undecodable
from weft.formats.reader import either
from weft.protocol.check_outputs import CODED_TYPES, code_to_store

from ...catalog.rules import check_port
from ...catalog.tables.checks import CRITICAL, NO_DEFINITION, Check
from ...catalog.tables.nodes import Node
from ...catalog.tables.services import Proxy, Service
from ...local_services import service_definition
from ...local_services.check_definition import CheckDefinitionBody, to_check_spec, to_definition
from ...local_services.service_definition import DefaultTenancy, NodeRef, listed_checks
from ..http.errors import NoSuchDatacenter

_OF_ANY_ROW = ("CreateIndex", "PeerName", "LocallyRegisteredAsSidecar")
READ_ONLY = (*_OF_ANY_ROW, "Namespace", "Partition", "Locality")
"""Clients send these fields back from an earlier read. A transaction compares their `ModifyIndex`."""


class NodeFields(TypedDict):
    Node: str
    ID: str
    Address: str
    Datacenter: str
    TaggedAddresses: dict[str, str]


@Reading(ignores=READ_ONLY)
class NodeBody(answers.Node):
    pass


@Reading(ignores=(*_OF_ANY_ROW, "Datacenter", "Token"))
class ServiceBody(answers.Service, DefaultTenancy):
    Name: Annotated[str, "In a request, the same as `Service`."]
    Check: NotRequired[Annotated[CheckDefinitionBody, UNLISTED]]
    Checks: NotRequired[Annotated[list[CheckDefinitionBody], UNLISTED]]


@Reading(
    ignores=(*READ_ONLY, "ServiceName", "ServiceTags", "Interval", "Timeout", "Code", "Facts"),
    lacks=("LastPassing",),
)
class HealthCheckBody(answers.HealthCheck):
    ID: Annotated[str, "In a request, the same as `CheckID`."]


def to_node(body: NodeFields, meta: dict[str, str], datacenter: str) -> Node:
    """Raises NoSuchDatacenter."""
    if body["Datacenter"] not in ("", datacenter):
        raise NoSuchDatacenter
    return Node(
        name=body["Node"],
        address=body["Address"],
        datacenter=datacenter,
        id=body["ID"].lower(),
        tagged_addresses=body["TaggedAddresses"],
        meta=meta,
    )


def to_service(body: ServiceBody, home: NodeRef, prefix: str) -> Service:
    """Returns an instance on the node `home`. Raises Undecodable, InvalidDefinition."""
    connect = body.get("Connect", {})
    name = either(body, "Name", "Service", prefix)
    row = service_definition.to_service(body, name, home, prefix, is_native=connect.get("Native", False))
    checks = listed_checks(body, prefix)
    if "SidecarService" in connect or any(to_check_spec(check, path) for path, check in checks):
        raise Undecodable(
            "a catalog Service cannot contain Check or SidecarService; register them separately"
        )
    # Treat an empty Proxy as absent: reads show one for an ordinary service, and clients send it back.
    return replace(row, proxy=None) if row.proxy == Proxy("") else row


def to_check(body: HealthCheckBody, node_name: str, prefix: str) -> Check:
    """Raises Undecodable, InvalidDefinition, InvalidCommand."""
    check_port("ExposedPort", body["ExposedPort"])  # a command cannot hold every integer
    probe = body["Definition"]
    return Check(
        node=body["Node"] or node_name,
        id=either(body, "CheckID", "ID", prefix) or body["Name"],
        name=body["Name"],
        status=body["Status"] or CRITICAL,
        notes=body["Notes"],
        output=body["Output"],
        code="" if body["Type"] in CODED_TYPES else code_to_store(body["Output"]),  # `?codes` may replace it
        service_id=body["ServiceID"],
        type=body["Type"],
        exposed_port=body["ExposedPort"],
        definition=to_definition(probe, f"{prefix}Definition.") if probe else NO_DEFINITION,
    )
