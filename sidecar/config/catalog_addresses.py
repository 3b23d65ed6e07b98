"""The instances' real addresses that a transparent proxy intercepts, and whose each one is. Sans-IO."""

from collections.abc import Mapping
from typing import NamedTuple

from weft.pb.mesh.v1 import mesh_pb2


class CaughtRow(NamedTuple):
    upstream: str
    instance_key: str
    likeness: int


class _List(NamedTuple):
    version: str
    rows: Mapping[str, CaughtRow]


class CatalogAddresses(NamedTuple):
    rows: Mapping[str, CaughtRow]  # by `IP:PORT`
    upstreams: dict[str, str]  # by `IP:PORT`
    lists: Mapping[str, _List]  # by upstream


NO_ADDRESSES = CatalogAddresses({}, {}, {})


def parse_addresses(resources: Mapping[str, mesh_pb2.Resource], last: CatalogAddresses) -> CatalogAddresses:
    """`resources` are by upstream. Returns `last` itself if none has changed."""
    lists = {name: _parse_list(name, resource, last.lists.get(name)) for name, resource in resources.items()}
    if lists == last.lists:
        return last
    rows = {address: row for listed in lists.values() for address, row in listed.rows.items()}
    return CatalogAddresses(rows, {address: row.upstream for address, row in rows.items()}, lists)


def _parse_list(upstream: str, resource: mesh_pb2.Resource, last: _List | None) -> _List:
    if last is not None and last.version == resource.version:
        return last
    rows = resource.addresses.rows
    return _List(
        resource.version, {row.address: CaughtRow(upstream, row.instance_key, row.likeness) for row in rows}
    )
