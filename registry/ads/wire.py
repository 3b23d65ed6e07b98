"""Converts between Envoy's discovery messages and the types of `protocol`. Sans-IO."""

from typing import NamedTuple

from google.protobuf.any_pb2 import Any as Packed

from weft.pb.vendor.envoy.v3 import discovery_pb2 as pb
from weft.pb.vendor.envoy.v3.core_pb2 import Node
from weft.protocol.data_planes import Plane

from ..xds.contract import CERTIFICATE_WRITER, UnsupportedClient, check_envoy
from ..xds.planes import detect_plane
from .protocol import Request, Response, version_of

VERSION_CHARS_MAX = 64  # limits the client's software version, which is reported to the servers
RequestMessage = pb.DiscoveryRequest | pb.DeltaDiscoveryRequest


class Software(NamedTuple):
    plane: Plane | None  # None: the client gets only secrets
    version: str


def identify_client(node: Node) -> Software:
    if node.user_agent_name == CERTIFICATE_WRITER:
        return Software(None, "")
    plane = detect_plane(node.user_agent_name)
    if plane is None:
        raise UnsupportedClient(
            f"the xDS client {node.user_agent_name[:64]!r} is unknown: use Envoy, or gRPC in C-core, Go, "
            "Java or Node"
        )
    build = node.user_agent_build_version.version
    declared = node.user_agent_version[:VERSION_CHARS_MAX]
    version = declared or f"{build.major_number}.{build.minor_number}.{build.patch}"
    if plane is Plane.ENVOY:
        check_envoy(version)
    return Software(plane, version)


def decode(data: bytes, *, is_delta: bool) -> RequestMessage:
    """Parses a delta or state-of-the-world discovery request. Raises protobuf's DecodeError."""
    return pb.DeltaDiscoveryRequest.FromString(data) if is_delta else pb.DiscoveryRequest.FromString(data)


def to_request(message: RequestMessage) -> Request:
    error = message.error_detail.message if message.HasField("error_detail") else None
    head = message.type_url, message.response_nonce, error
    if isinstance(message, pb.DiscoveryRequest):
        return Request(*head, message.resource_names)
    names = message.resource_names_subscribe, message.resource_names_unsubscribe
    return Request(*head, *names, message.initial_resource_versions)


def encode(response: Response, *, is_delta: bool) -> bytes:
    type_url, nonce, resources, removed, version = response
    packed = {name: Packed(type_url=type_url, value=content) for name, content in sorted(resources.items())}
    if not is_delta:
        return pb.DiscoveryResponse(
            type_url=type_url, nonce=nonce, version_info=version, resources=packed.values()
        ).SerializeToString()
    named = (
        pb.Resource(name=name, version=version_of(resource.value), resource=resource)
        for name, resource in packed.items()
    )
    return pb.DeltaDiscoveryResponse(
        type_url=type_url,
        nonce=nonce,
        system_version_info=version,
        resources=named,
        removed_resources=removed,
    ).SerializeToString()
