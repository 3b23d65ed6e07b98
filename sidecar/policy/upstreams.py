"""Converts a protobuf upstream to the snapshot's `Upstream`, and lists its targets. Sans-IO."""

from collections.abc import Iterator

from weft.pb.mesh.v1 import mesh_pb2

from ..config.traffic import Address, Upstream
from .inbound import PROTOCOLS, parse_peer_check
from .routes import parse_route


def parse_upstream(name: str, upstream: mesh_pb2.Upstream) -> Upstream:
    return Upstream(
        name=name,
        listen=_listen_address(upstream),
        routes=tuple(map(parse_route, upstream.routes)),
        default_target=upstream.default_target,
        protocol=PROTOCOLS[upstream.protocol],
        original_destinations=tuple(upstream.original_destinations),
        peer_checks=tuple(map(parse_peer_check, upstream.peer_checks)),
        peer_denial=upstream.peer_denial,
    )


def target_ids(upstream: Upstream) -> Iterator[str]:
    """Yields the upstream's target ids, without fail-overs. Ids may repeat."""
    yield upstream.default_target
    for route in upstream.routes:
        yield from (split.target for split in route.splits)
        yield from (mirror.target for mirror in route.mirrors)


def _listen_address(upstream: mesh_pb2.Upstream) -> Address:
    """Returns the local TCP address or Unix socket on which the sidecar listens for an upstream.

    The address is empty for a gateway, and may be empty for a transparent proxy.
    """
    if upstream.bind_socket_path:
        return Address(path=upstream.bind_socket_path, mode=upstream.bind_socket_mode or Address().mode)
    return Address(upstream.bind_address, upstream.bind_port) if upstream.bind_port else Address()
