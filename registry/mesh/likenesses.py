"""Tells a proxy that follows rows which endpoints may take each other's calls."""

import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.rows import likeness_of

from ..catalog.tables.services import Service
from ..config_entries.routing import Subset


def filter_digest_of(subset: Subset) -> int:
    return zlib.crc32(subset.filter.encode())


def with_likenesses(
    endpoints: pb.Endpoints,
    rows: Iterable[Service],
    is_critical: Callable[[Service], bool],
    *,
    has_stand_ins: bool,
    filter_digest: int,
) -> pb.Resource:
    """Returns a copy of `endpoints`. `rows` are the service's instances and their sidecars.

    An endpoint has the health of its instance's own row. So a further row that is critical lends no likeness.
    """
    copy = pb.Resource(endpoints=endpoints)
    copy.endpoints.has_stand_ins = has_stand_ins
    copy.endpoints.filter_digest = filter_digest
    by_node = defaultdict[str, list[Service]](list)
    for row in rows:
        if not row.kind:
            by_node[row.node].append(row)
    for endpoint in copy.endpoints.endpoints:
        node = endpoint.instance_key.split("/", 2)[1]
        own = _rows_of_instance(by_node[node], endpoint.service_id)
        offered = (row for row in own if row.id == endpoint.service_id or not is_critical(row))
        endpoint.likenesses[:] = sorted(set(map(likeness_of_row, offered)))
    return copy


def likeness_of_row(row: Service) -> int:
    return likeness_of(row.tags, row.meta, {port.port: port.name for port in row.ports} | {row.port: ""})


def _rows_of_instance(of_node: list[Service], instance_id: str) -> list[Service]:
    """Returns the instance's own row, and those that name one of its ports."""
    instance = next((row for row in of_node if row.id == instance_id), None)
    if instance is None:
        return []
    ports = {instance.port, *(port.port for port in instance.ports)} - {0}
    return [
        row for row in of_node if row is instance or (row.address == instance.address and row.port in ports)
    ]
