"""Instances that pass their checks, but to which a caller's sidecar cannot connect."""

from weft.answers import traffic as answers
from weft.kernel.steps import Steps

from ...catalog.health import read_connect_nodes
from ...catalog.tables.checks import CRITICAL
from ...catalog.tables.services import SERVICES, split_instance_key
from ...measurements.tally import UNREACHABLE
from ..http import can_read
from .traffic_view import TrafficView

ROWS_MAX = 100


def list_unreachable(view: TrafficView, only: str) -> Steps[list[answers.Unreachable]]:
    """Lists the instances that are not critical, but to which a caller's sidecar cannot connect.

    Omits what the token may not read. With `only`, that service is the caller or the destination.
    """
    reports = view.traffic.reports
    rows = list[answers.Unreachable]()
    callers: dict[str, dict[tuple[str, str], list[str]]] = {}
    open_parts = reports.open_parts if reports else ()
    for _, caller, key, _ in sorted(part for part in open_parts if part.kind == UNREACHABLE):
        row = view.state[SERVICES].get(split_instance_key(key)[1:])
        if row and only in ("", caller, row.name) and view.may_read(caller) and view.may_read(row.name):
            callers.setdefault(row.name, {}).setdefault((row.node, row.id), []).append(caller)
        yield
    for name, by_instance in callers.items():
        for entry in read_connect_nodes(view.state, name).rows:
            node = entry.node
            proxy = entry.service
            instance = proxy.proxy.destination_service_id if proxy.proxy else proxy.id
            sources = by_instance.get((node.name, instance))
            if sources and entry.status != CRITICAL and can_read.node_name(view.call.caller.may, node.name):
                address = proxy.address or node.address
                rows.append(
                    answers.Unreachable(
                        Sources=sources,
                        Destination=name,
                        Node=node.name,
                        ID=instance,
                        Address=address,
                        Port=proxy.port,
                    )
                )
        yield
    return rows[:ROWS_MAX]
