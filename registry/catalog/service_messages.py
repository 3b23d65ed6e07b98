"""Converts service instances to and from their messages in commands and exports."""

from collections.abc import Mapping

from weft.pb.catalog.v1 import state_pb2

from . import sharing
from .named_ports import NamedPort
from .rows import indexes_to_pb
from .tables.services import Proxy, Service, TaggedAddress, Upstream

_UPSTREAM_FIELDS = tuple(Upstream.__dataclass_fields__)
_NO_ADDRESSES: Mapping[str, TaggedAddress] = {}


def service_to_pb(row: Service) -> state_pb2.Service:
    return state_pb2.Service(
        node=row.node,
        id=row.id,
        name=row.name,
        kind=row.kind,
        tags=row.tags,
        address=row.address,
        port=row.port,
        socket_path=row.socket_path,
        tagged_addresses={
            name: state_pb2.TaggedAddress(address=tagged.address, port=tagged.port)
            for name, tagged in row.tagged_addresses.items()
        },
        meta=row.meta,
        weight_passing=row.weight_passing,
        weight_warning=row.weight_warning,
        enable_tag_override=row.enable_tag_override,
        connect_native=row.connect_native,
        proxy=_proxy_to_pb(row.proxy) if row.proxy else None,
        datacenter=row.datacenter,
        locality_json=row.locality_json,
        indexes=indexes_to_pb(row.indexes),
        ports=[state_pb2.NamedPort(name=it.name, port=it.port) for it in row.ports],
    )


def service_from_pb(row: state_pb2.Service) -> Service:
    text = sharing.text
    return Service(
        node=text(row.node),
        id=text(row.id),
        name=text(row.name),
        datacenter=text(row.datacenter),
        kind=text(row.kind),
        tags=sharing.texts(tuple(row.tags)),
        address=text(row.address),
        port=row.port,
        socket_path=row.socket_path,
        tagged_addresses=_tagged_from_pb(row) if row.tagged_addresses else _NO_ADDRESSES,
        meta=sharing.pairs(row.meta),
        weight_passing=row.weight_passing,
        weight_warning=row.weight_warning,
        enable_tag_override=row.enable_tag_override,
        connect_native=row.connect_native,
        proxy=_proxy_from_pb(row.proxy) if row.HasField("proxy") else None,
        locality_json=row.locality_json,
        indexes=sharing.indexes(row.indexes.create, row.indexes.modify),
        ports=tuple(NamedPort(text(it.name), it.port) for it in row.ports),
    )


def _tagged_from_pb(row: state_pb2.Service) -> dict[str, TaggedAddress]:
    return {
        name: TaggedAddress(tagged.address, tagged.port)
        for name, tagged in sorted(row.tagged_addresses.items())
    }


def _proxy_to_pb(row: Proxy) -> state_pb2.Proxy:
    return state_pb2.Proxy(
        destination_service=row.destination_service,
        destination_service_id=row.destination_service_id,
        local_address=row.local_address,
        local_port=row.local_port,
        local_socket_path=row.local_socket_path,
        mode=row.mode,
        config_json=row.config_json,
        upstreams=[
            state_pb2.Upstream(**{name: getattr(upstream, name) for name in _UPSTREAM_FIELDS})
            for upstream in row.upstreams
        ],
        rest_json=row.rest_json,
    )


def _proxy_from_pb(row: state_pb2.Proxy) -> Proxy:
    return Proxy(
        destination_service=row.destination_service,
        destination_service_id=row.destination_service_id,
        local_address=row.local_address,
        local_port=row.local_port,
        local_socket_path=row.local_socket_path,
        mode=row.mode,
        config_json=row.config_json,
        upstreams=tuple(
            Upstream(**{name: getattr(upstream, name) for name in _UPSTREAM_FIELDS})
            for upstream in row.upstreams
        ),
        rest_json=row.rest_json,
    )
