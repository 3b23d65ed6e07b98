"""Tells which data plane an xDS client is. This module loads none of Envoy's messages."""

from weft.kernel.errors import UsageError
from weft.protocol.data_planes import Plane


class UnsupportedProxy(UsageError):
    """Expected. The proxy is a gateway, which only Weft itself can run, not an xDS client."""


_USER_AGENTS = {
    "envoy": Plane.ENVOY,
    "gRPC C-core": Plane.GRPC_CORE,
    "gRPC Go": Plane.GRPC_GO,
    "gRPC Java": Plane.GRPC_JAVA,
    "gRPC Node": Plane.GRPC_NODE,
}


def detect_plane(user_agent_name: str) -> Plane | None:
    return next((plane for start, plane in _USER_AGENTS.items() if user_agent_name.startswith(start)), None)
