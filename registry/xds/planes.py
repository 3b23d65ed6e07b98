"""The data planes that speak xDS. This module loads none of Envoy's messages."""

from enum import Enum

from weft.kernel.errors import UsageError


class UnsupportedProxy(UsageError):
    """Expected. The proxy is a gateway, which only Weft itself can run, not an xDS client."""


class Plane(Enum):
    """An implementation of xDS."""

    ENVOY = "envoy"
    GRPC_CORE = "grpc-core"  # Python, C++, Ruby and PHP
    GRPC_GO = "grpc-go"
    GRPC_JAVA = "grpc-java"
    GRPC_NODE = "grpc-node"


_USER_AGENTS = {
    "envoy": Plane.ENVOY,
    "gRPC C-core": Plane.GRPC_CORE,
    "gRPC Go": Plane.GRPC_GO,
    "gRPC Java": Plane.GRPC_JAVA,
    "gRPC Node": Plane.GRPC_NODE,
}


def detect_plane(user_agent_name: str) -> Plane | None:
    return next((plane for start, plane in _USER_AGENTS.items() if user_agent_name.startswith(start)), None)
