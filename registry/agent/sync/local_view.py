"""Renders this node's services and checks as API JSON, and builds the requests that register them."""

from collections.abc import Callable, Iterable

from weft.answers import Json
from weft.answers import catalog as answers

from ...catalog.render import render_check, render_node, render_service
from ...catalog.state import State
from ...catalog.tables.checks import CHECKS, Check
from ...catalog.tables.nodes import Node
from ...catalog.tables.services import SERVICES, Service
from .plan import NodeState

type _Rendered[R: (Service, Check), A] = dict[str, tuple[R, A]]  # by id
_CATALOG_FIELDS = ("CreateIndex", "ModifyIndex", "ServiceTags", "ServiceName", "PeerName", "Code", "Facts")


class NodeView:
    """Renders a node for comparison with the catalog. An unchanged row keeps its JSON object."""

    def __init__(self) -> None:
        self._services: _Rendered[Service, answers.Service] = {}
        self._checks: _Rendered[Check, answers.HealthCheck] = {}

    def render(self, state: State, row: Node) -> NodeState:
        self._services = _render_cached(state[SERVICES].prefix((row.name,)), render_service, self._services)
        self._checks = _render_cached(state[CHECKS].prefix((row.name,)), render_check, self._checks)
        return NodeState(
            render_node(row),
            {key: shown for key, (_, shown) in self._services.items()},
            {key: shown for key, (_, shown) in self._checks.items()},
        )


def _render_cached[R: (Service, Check), A](
    rows: Iterable[R], render: Callable[[R], A], before: _Rendered[R, A]
) -> _Rendered[R, A]:
    return {
        row.id: old if (old := before.get(row.id)) and old[0] is row else (row, render(row)) for row in rows
    }


def register_body(
    row: Node, service: answers.Service | None = None, checks: tuple[answers.HealthCheck, ...] = ()
) -> Json:
    """Builds the body of `PUT /v1/catalog/register`. Of a health check's definition, it sends only the
    interval and timeout, because the check's HTTP headers may be secret."""
    document: Json = {
        "Node": row.name,
        "ID": row.id,
        "Address": row.address,
        "Datacenter": row.datacenter,
        "TaggedAddresses": dict(row.tagged_addresses),
        "NodeMeta": dict(row.meta),
    }
    if service:
        document["Service"] = _strip_catalog_fields(service)
    if checks:
        document["Checks"] = [
            _strip_catalog_fields(check) | {"Definition": _timing_fields(check)} for check in checks
        ]
    return document


def _strip_catalog_fields(row: answers.Service | answers.HealthCheck) -> Json:
    return {key: value for key, value in row.items() if key not in _CATALOG_FIELDS}


def _timing_fields(row: answers.HealthCheck) -> Json:
    return {key: value for key, value in row.items() if key in ("Interval", "Timeout") and value}
