"""Tells whether the sidecar can serve the addresses that `--mesh-discovery` gives its application."""

from collections.abc import Callable, Collection
from functools import cache, partial
from typing import Any, NamedTuple

from weft.protocol.ports import with_port
from weft.protocol.rows import Readiness, Row

from ..config.snapshot import Snapshot
from ..policy.upstreams import target_ids


def readiness_of(snapshot: Snapshot, status: dict[str, Any], hosts: Collection[str]) -> Readiness:
    """`status` is the switch's. Its workers may lag behind `snapshot`."""
    workers = status.get("workers", [status])
    versions = {(worker.get("index"), worker.get("rows_version")) for worker in workers}
    if versions != {(snapshot.index, snapshot.rows.version)}:
        return Readiness(unrouted=list(hosts))
    bound = [set(worker["listeners"].values()) for worker in workers]
    unbound = {address for worker in workers for address in worker["unbound_listeners"].values()}
    rows = {host: snapshot.rows.by_host.get(host) for host in hosts}
    reach_of = cache(partial(_reach_of, snapshot))
    return Readiness(
        bound=[at.port for at in snapshot.row_listeners if all(str(at) in its for its in bound)],
        taken=[at.port for at in snapshot.row_listeners if str(at) in unbound],
        unrouted=[host for host, row in rows.items() if not row or row.service not in snapshot.upstreams],
        unknown=[host for host, row in rows.items() if row and not _is_known(row, reach_of)],
    )


class _Reach(NamedTuple):
    """Where the calls to one port of a service can go."""

    healthy: set[str]  # the keys of the instances
    has_all: bool  # a route leads to the whole service

    def covers(self, row: Row) -> bool:
        """Whether it has the row's instance as healthy, or any one if its routes leave that out."""
        return row.instance_key in self.healthy if self.has_all else bool(self.healthy)


def _is_known(row: Row, reach_of: Callable[[str, str], _Reach]) -> bool:
    return all(reach_of(row.service, port).covers(row) for port in row.ports)


def _reach_of(snapshot: Snapshot, service: str, port: str) -> _Reach:
    upstream = snapshot.upstreams.get(with_port(service, port))
    routed = [snapshot.targets[target_id] for target_id in set(target_ids(upstream))] if upstream else []
    targets = [*routed, *(snapshot.targets[other] for target in routed for other in target.failover)]
    healthy = {instance.key for target in targets for instance in target.instances if instance.healthy}
    has_all = any(target.destination == service and not target.subset for target in routed)
    return _Reach(healthy, has_all)
