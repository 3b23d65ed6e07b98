"""Sans-IO. One upstream, and the targets that it leads to."""

from collections.abc import Iterator

from weft.pb.mesh.v1 import mesh_pb2

from ..config.traffic import Address, Protocol, Upstream
from .routes import route_of

PROTOCOLS = dict(enumerate(Protocol))  # in the order of the protobuf enum


def upstream_of(name: str, said: mesh_pb2.Upstream) -> Upstream:
    return Upstream(
        name=name,
        listen=_listen(said),
        routes=tuple(map(route_of, said.routes)),
        default_target=said.default_target,
        protocol=PROTOCOLS[said.protocol],
        original_destinations=tuple(said.original_destinations),
    )


def named_targets(upstream: Upstream) -> Iterator[str]:
    """Yields the upstream's target ids, without fail-overs. Ids may repeat."""
    yield upstream.default_target
    for route in upstream.routes:
        yield from (split.target for split in route.splits)
        yield from (mirror.target for mirror in route.mirrors)


def _listen(said: mesh_pb2.Upstream) -> Address:
    """The upstreams of a gateway have no listener, and those of a transparent proxy need none."""
    if said.bind_socket_path:
        return Address(path=said.bind_socket_path, mode=said.bind_socket_mode or Address().mode)
    return Address(said.bind_address, said.bind_port) if said.bind_port else Address()
