"""Adds to each endpoint its "likenesses": hashes of its instance's tags and metadata.

Only a proxy with the feature `rows` gets them: its application picks instances from the catalog itself.
Endpoints with the same likeness may take each other's calls. See docs/design/rows.md.
"""

import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.rows import likeness_of

from ..catalog.tables.services import Service
from ..config_entries.routing import Subset

_RowsByPort = defaultdict[tuple[str, str, int], list[Service]]  # by node, address and port


def filter_digest_of(subset: Subset) -> int:
    return zlib.crc32(subset.expression.encode())


def with_likenesses(
    endpoints: pb.Endpoints,
    rows: Iterable[Service],
    is_critical: Callable[[Service], bool],
    *,
    has_stand_ins: bool,
    filter_digest: int,
) -> pb.Resource:
    """Returns a copy of `endpoints`. `rows` are the service's instances and their sidecars.

    An endpoint has the health of its instance's own row. So a further row that has failed lends no likeness.
    """
    copy = pb.Resource(endpoints=endpoints)
    copy.endpoints.has_stand_ins = has_stand_ins
    copy.endpoints.filter_digest = filter_digest
    by_id = {(row.node, row.id): row for row in rows if not row.kind}
    by_port: _RowsByPort = defaultdict(list)
    for row in by_id.values():
        by_port[row.node, row.address, row.port].append(row)
    for endpoint in copy.endpoints.endpoints:
        node = endpoint.instance_key.split("/", 2)[1]
        instance = by_id.get((node, endpoint.service_id))
        own = _rows_of_instance(instance, by_port) if instance else []
        offered = (row for row in own if row.id == endpoint.service_id or not is_critical(row))
        endpoint.likenesses[:] = sorted(set(map(likeness_of_row, offered)))
    return copy


def likeness_of_row(row: Service) -> int:
    return likeness_of(row.tags, row.meta, {port.port: port.name for port in row.ports} | {row.port: ""})


def _rows_of_instance(instance: Service, by_port: _RowsByPort) -> list[Service]:
    """Returns the instance's own row, and those that name one of its ports."""
    ports = {instance.port, *(port.port for port in instance.ports)} - {0}
    return [instance, *(row for port in ports for row in by_port[instance.node, instance.address, port])]
