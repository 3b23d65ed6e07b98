"""Finds the settings that Envoy or proxyless gRPC would not carry out, for the warnings of a write."""

from collections.abc import Mapping

from weft.pb.mesh.v1.mesh_pb2 import Resource
from weft.protocol.data_planes import Gap, Plane

from .names import SERVER_LISTENER_PREFIX


def find_xds_gaps(resources: Mapping[str, Resource], plane: Plane, now_unix_ms: int) -> tuple[Gap, ...]:
    """`resources` are the configuration of one proxy."""
    from .compile import compile_xds  # a server loads Envoy's messages only if it has such a proxy

    server = f"{SERVER_LISTENER_PREFIX}0.0.0.0:{resources['proxy'].proxy.public_port}"
    return compile_xds(resources.values(), plane, now_unix_ms=now_unix_ms, listeners=[server]).gaps
