"""The HTTP API's answers on an agent's own service instances, its process and its machine."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from . import Json, Schema
from .catalog import HealthCheck, Service
from .operator import Trouble

AggregatedStatus = Literal["passing", "warning", "critical", "maintenance"]


class LocalServiceXDS(TypedDict):
    Node: str
    Port: int


class LocalService(Service):
    ContentHash: str
    xDS: NotRequired[LocalServiceXDS]


class LocalHealth(TypedDict):
    AggregatedStatus: AggregatedStatus
    Service: Service | None
    Checks: list[HealthCheck]


class LocalMachine(TypedDict):
    Node: str
    KeyFile: Annotated[str, "Whoever can read this file can make local secrets. Empty without a disk."]
    Instances: NotRequired[
        Annotated[dict[str, str], "Only with a local secret. Each local instance's allowlist entry, by id."]
    ]
    Generations: NotRequired[
        Annotated[dict[str, int], "Only with a local secret. The newest that was used here, by entry."]
    ]


# The process

_Port = Annotated[int, "-1 is off. `GRPCPort` is the xDS port."]
_Protocol = Annotated[int, "Always 2."]


class AgentMember(TypedDict):
    Name: str
    Addr: str
    Port: int
    Tags: dict[str, str]
    Status: Annotated[int, "1 is alive, and 4 is failed."]
    ProtocolMin: _Protocol
    ProtocolMax: _Protocol
    ProtocolCur: _Protocol
    DelegateMin: _Protocol
    DelegateMax: _Protocol
    DelegateCur: _Protocol


class AgentConfig(TypedDict):
    Datacenter: str
    PrimaryDatacenter: str
    NodeName: str
    NodeID: str
    Revision: str
    BuildDate: str
    WeftVersion: str
    Version: Annotated[str, "The version of Consul whose API is served."]
    Server: bool


class DebugConfig(TypedDict):
    AdvertiseAddrLAN: str
    Datacenter: str
    PrimaryDatacenter: str
    NodeID: str
    NodeName: str
    DefaultIntentionPolicy: str
    Version: str
    ConnectEnabled: bool
    DisableCoordinates: bool
    DisableRemoteExec: bool
    ServerMode: bool
    DNSAddrs: list[str]
    GRPCAddrs: list[str]
    GRPCTLSAddrs: list[str]
    HTTPAddrs: list[str]
    HTTPSAddrs: list[str]
    DNSPort: _Port
    GRPCPort: _Port
    GRPCTLSPort: _Port
    HTTPPort: _Port
    HTTPSPort: _Port


class XdsPorts(TypedDict):
    Plaintext: int
    TLS: int


class Xds(TypedDict):
    Port: int
    Ports: XdsPorts
    SupportedProxies: dict[str, list[str]]


class AgentSelf(TypedDict):
    Config: AgentConfig
    DebugConfig: DebugConfig
    Coord: Annotated[Any, Schema("Coordinate")]
    Member: Annotated[Any, Schema("AgentMember")]
    Stats: dict[str, dict[str, str]]
    Meta: dict[str, str]
    xDS: Xds


class AgentVersion(TypedDict):
    HumanVersion: str
    SHA: str
    BuildDate: str
    FIPS: str


class KnownAddresses(TypedDict):
    Configured: list[str]
    HTTPS: list[str]
    GRPC: list[str]
    Agent: list[str]
    Foreign: list[str]


class Membership(TypedDict):
    State: Annotated[
        str,
        "`joined`, `joining`, `no server`, `expired`, `removed`, `clone`, `foreign cluster`, `wrong clock` "
        "or `no lease`.",
    ]
    Reason: str
    Remedy: str
    Node: str
    Datacenter: str
    TrustDomain: str
    Address: str
    CertificateEnds: str
    LeaseAt: Annotated[str, "The server that holds its lease."]
    ClockAheadSeconds: int
    Ephemeral: Annotated[bool, "The agent runs with `--ephemeral`, and all servers support that."]
    Troubles: Annotated[list[Trouble], "Those of this agent."]
    Servers: KnownAddresses


# The machine


class Memory(TypedDict):
    total: int
    available: int
    used: int
    free: int
    usedPercent: float


class Cpu(TypedDict):
    cpu: int
    modelName: str


class System(TypedDict):
    hostname: str
    os: str
    kernelVersion: str
    kernelArch: str
    uptime: int
    bootTime: int


class RootDisk(TypedDict):
    path: str
    total: int
    free: int
    used: int


class Host(TypedDict):
    """Sizes are in bytes, and times in seconds."""

    Memory: Memory
    CPU: list[Cpu]
    Host: System
    Disk: RootDisk
    CollectionTime: Annotated[int, "In Unix nanoseconds."]
    Errors: list[str] | None


# Metrics


class Gauge(TypedDict):
    Name: str
    Value: float
    Labels: dict[str, str]


class Counter(TypedDict):
    Name: str
    Count: float
    Sum: float
    Labels: dict[str, str]


class Metrics(TypedDict):
    Timestamp: str
    Gauges: list[Gauge]
    Counters: list[Counter]
    Points: Annotated[list[Json], "Always empty."]
    Samples: Annotated[list[Json], "Always empty."]


class ScrapeTarget(TypedDict):
    targets: list[str]
    labels: dict[str, str]


INLINE = (
    AgentConfig,
    DebugConfig,
    XdsPorts,
    Xds,
    KnownAddresses,
    Memory,
    Cpu,
    System,
    RootDisk,
    Gauge,
    Counter,
)
