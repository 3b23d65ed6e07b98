"""Renders this node's services and checks as API JSON, and builds the requests that register them."""

from typing import Any

from ..api.http.views import check, health_service, node
from ..catalog.state import State
from ..catalog.tables.checks import CHECKS
from ..catalog.tables.nodes import Node
from ..catalog.tables.services import SERVICES
from .plan import Json, NodeState

_OF_THE_CATALOG = ("CreateIndex", "ModifyIndex", "ServiceTags", "ServiceName", "PeerName")


def node_state(state: State, row: Node) -> NodeState:
    """Returns the node with its services and checks as API JSON, for comparison with the catalog."""
    key = (row.name,)
    return NodeState(
        node(row),
        {each.id: health_service(each) for each in state[SERVICES].prefix(key)},
        {each.id: check(each) for each in state[CHECKS].prefix(key)},
    )


def body(row: Node, service: Json | None = None, checks: tuple[Json, ...] = ()) -> dict[str, Any]:
    """Builds the body of `PUT /v1/catalog/register`. Of a health check's definition, it sends only the
    interval and timeout, because the check's HTTP headers may be secret."""
    document: dict[str, Any] = {
        "Node": row.name,
        "ID": row.id,
        "Address": row.address,
        "Datacenter": row.datacenter,
        "TaggedAddresses": dict(row.tagged_addresses),
        "NodeMeta": dict(row.meta),
    }
    if service:
        document["Service"] = _own(service)
    if checks:
        document["Checks"] = [_own(each) | {"Definition": _timing(each)} for each in checks]
    return document


def _own(row: Json) -> Json:
    return {key: value for key, value in row.items() if key not in _OF_THE_CATALOG}


def _timing(row: Json) -> Json:
    return {key: row[key] for key in ("Interval", "Timeout") if row.get(key)}
