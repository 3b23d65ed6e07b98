"""The HTTP API's answers on the services behind gateways, on coordinates, and with summaries for UIs."""

from typing import Annotated, NotRequired, TypedDict

from .catalog import Summary
from .marks import NEEDED, Reading


class Named(TypedDict):
    Name: str


class GatewayService(TypedDict):
    Gateway: Named
    Service: Named
    GatewayKind: str
    Peer: NotRequired[str]
    Protocol: NotRequired[str]
    SNI: NotRequired[str]
    CAFile: NotRequired[str]
    CertFile: NotRequired[str]
    KeyFile: NotRequired[str]
    Port: NotRequired[int]
    Hosts: NotRequired[list[str]]
    FromWildcard: NotRequired[bool]


class Coordinate(TypedDict):
    Vec: Annotated[list[float], NEEDED, "Eight numbers."]
    Error: float
    Adjustment: float
    Height: float


@Reading(ignores=("Datacenter", "Partition"))
class NodeCoordinate(TypedDict):
    Node: Annotated[str, NEEDED]
    Segment: str
    Coord: Coordinate


class DatacenterCoordinates(TypedDict):
    Datacenter: str
    AreaID: str
    Coordinates: list[NodeCoordinate]


class GatewayConfig(TypedDict):
    AssociatedServiceCount: NotRequired[int]


class ServiceSummary(Summary):
    Kind: NotRequired[str]
    GatewayConfig: GatewayConfig
    ConnectedWithGateway: bool


class HealthCounts(TypedDict):
    Name: NotRequired[str]
    Total: int
    Passing: int
    Warning: int
    Critical: int


class CatalogOverview(TypedDict):
    Nodes: list[HealthCounts]
    Services: list[HealthCounts]
    Checks: list[HealthCounts]


class Decision(TypedDict):
    DefaultAllow: bool
    Allowed: bool
    HasPermissions: bool
    HasExact: bool
    ExternalSource: str


class Neighbour(Summary):
    TransparentProxy: bool
    Source: str
    PeerName: NotRequired[str]
    Intention: NotRequired[Decision]


class Topology(TypedDict):
    Protocol: str
    TransparentProxy: bool
    FilteredByACLs: bool
    Upstreams: list[Neighbour]
    Downstreams: list[Neighbour]


INLINE = (Named, GatewayConfig, Decision, Neighbour)
