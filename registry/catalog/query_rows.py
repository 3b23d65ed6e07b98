"""Selects the instances of a prepared query, for both HTTP and DNS."""

from functools import partial
from typing import Any

from . import any_case
from .health import ServiceEntry, read_connect_nodes, read_service_nodes
from .state import State
from .tables.checks import CRITICAL, PASSING

Json = dict[str, Any]


def instances(state: State, wish: Json) -> list[ServiceEntry]:
    """Returns the healthy instances that match `wish`, the `Service` object of a rendered query."""
    name = wish["Service"]
    if wish["Connect"]:
        found = read_connect_nodes(state, name)
    else:
        found = any_case.of_service(state, name, partial(read_service_nodes, state))
    return [row for row in found.rows if matches(row, wish)]


def matches(row: ServiceEntry, wish: Json) -> bool:
    """Whether an instance is healthy and matches the query."""
    ignored = set(wish["IgnoreCheckIDs"])
    statuses = {check.status for check in row.checks if check.id not in ignored}
    if CRITICAL in statuses or (wish["OnlyPassing"] and statuses - {PASSING}):
        return False
    tags = {tag.lower() for tag in row.service.tags}
    return (
        all(_has_tag(tags, wanted.lower()) for wanted in wish["Tags"])
        and _has(row.node.meta, wish["NodeMeta"])
        and _has(row.service.meta, wish["ServiceMeta"])
    )


def _has_tag(tags: set[str], wanted: str) -> bool:
    """`!x` matches if the tag x is absent."""
    return wanted[1:] not in tags if wanted.startswith("!") else wanted in tags


def _has(meta: Any, wanted: dict[str, str]) -> bool:
    return all(meta.get(key) == value for key, value in wanted.items())


def failovers(wish: Json, datacenter: str) -> int:
    """Counts the failover targets that name this datacenter. As in Consul, unknown targets do not count."""
    targets = wish["Failover"]["Targets"] or []
    return sum(not target["Peer"] and target["Datacenter"] == datacenter for target in targets)
