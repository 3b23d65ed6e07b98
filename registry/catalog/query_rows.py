"""Selects the instances of a prepared query, for both HTTP and DNS."""

from collections.abc import Mapping
from functools import partial

from weft.answers.catalog import PreparedQueryService

from . import case_insensitive
from .health import ServiceEntry, is_job, read_connect_nodes, read_service_nodes
from .state import State
from .tables.checks import CRITICAL, PASSING


def matching_instances(state: State, query: PreparedQueryService) -> list[ServiceEntry]:
    """Returns the healthy instances that match `query`, the `Service` object of a rendered query."""
    name = query["Service"]
    if query["Connect"]:
        read = read_connect_nodes(state, name)
    else:
        read = case_insensitive.lookup_service(state, name, partial(read_service_nodes, state))
    return [row for row in read.rows if matches(row, query)]


def matches(row: ServiceEntry, query: PreparedQueryService) -> bool:
    ignored = set(query["IgnoreCheckIDs"] or ())
    statuses = {check.status for check in row.checks if check.id not in ignored}
    if (
        CRITICAL in statuses
        or (query["OnlyPassing"] and statuses - {PASSING})
        or is_job(row.service, row.checks)
    ):
        return False
    tags = {tag.lower() for tag in row.service.tags}
    return (
        all(_has_tag(tags, wanted.lower()) for wanted in query["Tags"] or ())
        and _has_meta(row.node.meta, query["NodeMeta"])
        and _has_meta(row.service.meta, query["ServiceMeta"])
    )


def _has_tag(tags: set[str], wanted: str) -> bool:
    """Whether `tags` satisfy one tag filter. The filter `!x` requires that the tag x is absent."""
    return wanted[1:] not in tags if wanted.startswith("!") else wanted in tags


def _has_meta(meta: Mapping[str, str], wanted: dict[str, str] | None) -> bool:
    return not wanted or all(meta.get(key) == value for key, value in wanted.items())


def count_failovers(query: PreparedQueryService, datacenter: str) -> int:
    """Counts the failover targets that name this datacenter. As in Consul, unknown targets do not count."""
    targets = query["Failover"]["Targets"] or []
    return sum(not target["Peer"] and target["Datacenter"] == datacenter for target in targets)
