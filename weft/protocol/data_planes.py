"""The data planes other than Weft's sidecar, which speak xDS: Envoy and proxyless gRPC. Sans-IO."""

from enum import Enum
from typing import NamedTuple

ENVOY_VERSIONS = ("1.40.0", "1.39.3", "1.38.3", "1.37.0")  # newest first, as Nomad expects
REFUSAL_REMEDY = "change the registration or config entry, or remove the cause and restart the client"


class Plane(Enum):
    """An implementation of xDS."""

    ENVOY = "envoy"
    GRPC_CORE = "grpc-core"  # Python, C++, Ruby and PHP
    GRPC_GO = "grpc-go"
    GRPC_JAVA = "grpc-java"
    GRPC_NODE = "grpc-node"


class Gap(NamedTuple):
    """A setting that the data plane does not carry out as Weft's sidecar does."""

    subject: str
    text: str
    denies: bool = False  # true if the data plane refuses calls that Weft's sidecar allows
    limits: tuple[str, ...] = ()  # the limits on calls to the service that the data plane runs without

    def __str__(self) -> str:
        return f"{self.subject}: {self.text}"
