"""The HTTP API's answers on the nodes, service instances and checks of the catalog, and on prepared queries.

Each field of `ServiceEntry` and its parts is a selector of subsets, unless it is `NOT_SELECTABLE`. Servers
validate subsets when they apply the log, so a new selector needs a feature level.
"""

from typing import Annotated, Any, NotRequired, TypedDict

from ..kernel.limits import TAGS_MAX
from . import NOT_SELECTABLE, Duration, Json, Selectors, Time
from .marks import AS_SENT, MAY_BE_TINY, UNLISTED, Default, Limit, Reading

_AsInConsul = Annotated[Any, "As in Consul, and stored as they are sent."]
_OfNode = Annotated[str, "Of the node."]
_HostPort = Annotated[str, "`HOST:PORT`."]
_Alias = Annotated[str, "Mirror the health of this instance or node."]
_Compared = Annotated[int, AS_SENT]  # only a transaction reads it
_Tag = Annotated[str, Limit(None)]


class Node(TypedDict):
    ID: Annotated[str, "A UUID."]
    Node: Annotated[str, "The node's name."]
    Address: str
    Datacenter: str
    PeerName: NotRequired[Annotated[str, "The peer that it is imported from."]]
    TaggedAddresses: dict[str, str]
    Meta: dict[str, str]
    CreateIndex: int
    ModifyIndex: _Compared


# Services


class TaggedAddress(TypedDict):
    Address: str
    Port: int


class Weights(TypedDict):
    """The instance's share of calls and DNS answers, by its health."""

    Passing: Annotated[int, Default(1)]
    Warning: Annotated[int, Default(1)]


class NamedPort(TypedDict):
    Name: str
    Port: int
    Default: bool


@Reading(ignores=("CentrallyConfigured",))
class ProxyUpstream(TypedDict, total=False):
    DestinationName: Annotated[str, "The service to call."]
    DestinationType: Annotated[str, "Only `service`."]
    DestinationNamespace: Annotated[str, "Answers omit it, because Weft has no namespaces."]
    DestinationPartition: Annotated[str, NOT_SELECTABLE, UNLISTED]
    DestinationPeer: str
    Datacenter: str
    DestinationPort: Annotated[str, NOT_SELECTABLE, "The name of a port."]
    DestinationInstance: Annotated[str, NOT_SELECTABLE, "Call only this instance."]
    LocalBindAddress: Annotated[str, "A loopback address."]
    LocalBindPort: int
    LocalBindSocketPath: Annotated[str, "A Unix socket in place of the port, and its octal mode."]
    LocalBindSocketMode: Annotated[str, "A Unix socket in place of the port, and its octal mode."]
    Config: Annotated[Json, "Stored as it is sent."]
    MeshGateway: Annotated[Json, Selectors(("Mode",)), AS_SENT, "Stored as it is sent."]


class Proxy(TypedDict, total=False):
    DestinationServiceName: Annotated[str, "The application behind the proxy."]
    DestinationServiceID: Annotated[str, "The application behind the proxy."]
    LocalServiceAddress: str
    LocalServiceSocketPath: str
    LocalServicePort: int
    Mode: Annotated[str, "Empty, `direct` or `transparent`."]
    Upstreams: list[ProxyUpstream]
    Config: Annotated[Json, "Stored as it is sent."]
    MeshGateway: Annotated[_AsInConsul, Selectors(("Mode",))]
    Expose: _AsInConsul
    TransparentProxy: _AsInConsul
    MutualTLSMode: _AsInConsul
    EnvoyExtensions: _AsInConsul
    AccessLogs: _AsInConsul


class ServiceConnect(TypedDict, total=False):
    Native: Annotated[bool, "The application speaks the mesh's TLS itself."]
    SidecarService: Annotated[Any, NOT_SELECTABLE, UNLISTED]  # only an agent takes one


class Instance(TypedDict):
    ID: Annotated[str, "Unique on its node. The default is the service's name."]
    Kind: NotRequired[Annotated[str, "Empty, `connect-proxy`, or the kind of a gateway."]]
    Tags: Annotated[list[_Tag], Limit(TAGS_MAX)]
    Address: str
    SocketPath: NotRequired[str]
    Port: int
    Ports: NotRequired[Annotated[list[NamedPort], NOT_SELECTABLE]]
    TaggedAddresses: NotRequired[dict[str, TaggedAddress]]
    Meta: dict[str, str]
    Weights: Weights
    EnableTagOverride: Annotated[bool, "Keep tags that others write to the catalog."]
    Locality: NotRequired[Annotated[Any, Selectors(("Region", "Zone")), "`Region` and `Zone`."]]
    Proxy: NotRequired[Proxy]


class Service(Instance):
    Service: Annotated[str, "The service's name."]
    Connect: NotRequired[ServiceConnect]
    Datacenter: NotRequired[str]  # only in the agent's view
    PeerName: NotRequired[str]  # this and the indexes only in the catalog's
    CreateIndex: NotRequired[int]
    ModifyIndex: NotRequired[_Compared]


class Credential(TypedDict):
    """What a sidecar needs to prove that it is this instance."""

    InstanceKey: Annotated[str, "`DATACENTER/NODE/ID`."]
    Secret: str
    RegistryCAPEM: str
    TrustDomain: str
    RegistryAddresses: list[str]


class CatalogService(TypedDict):
    ID: _OfNode
    Node: _OfNode
    Address: _OfNode
    Datacenter: _OfNode
    TaggedAddresses: dict[str, str]
    NodeMeta: dict[str, str]
    ServiceMeta: dict[str, str]
    ServiceID: str
    ServiceName: str
    ServiceKind: str
    ServiceAddress: str
    ServiceSocketPath: str
    PeerName: NotRequired[str]
    ServiceTags: list[str]
    ServicePort: int
    CreateIndex: int
    ModifyIndex: int
    ServicePorts: NotRequired[Annotated[list[NamedPort], NOT_SELECTABLE]]
    ServiceTaggedAddresses: dict[str, TaggedAddress]
    ServiceWeights: Weights
    ServiceEnableTagOverride: bool
    ServiceProxy: Proxy
    ServiceConnect: ServiceConnect
    ServiceLocality: Annotated[Any | None, Selectors(("Region", "Zone"))]


# Checks


_OLD_NAMES = ("IntervalDuration", "TimeoutDuration", "DeregisterCriticalServiceAfterDuration")
# A script in the catalog would bypass the agent's permission to run scripts.
_SCRIPTS = dict.fromkeys(("ScriptArgs", "Args"), "script checks must be registered with their agent")


@Reading(ignores=(*_OLD_NAMES, "SessionName"), refuses=_SCRIPTS)
class Probe(TypedDict, total=False):
    """A check has one of `HTTP`, `TCP`, `UDP`, `GRPC`, `H2PING`, `OSService` and `TTL`."""

    HTTP: Annotated[str, "A URL."]
    Method: str
    Body: str
    Header: Annotated[dict[str, list[str]], AS_SENT]
    TCP: _HostPort
    UDP: _HostPort
    H2PING: _HostPort
    GRPC: Annotated[str, "`HOST:PORT`, or `HOST:PORT/SERVICE`."]
    OSService: Annotated[str, "A systemd unit."]
    TTL: Annotated[
        Duration | int, "The check turns critical without a report in this time. Answers give nanoseconds."
    ]
    Interval: Annotated[Duration, MAY_BE_TINY]  # py-consul users send a bare 10, and Consul accepts it
    Timeout: Duration
    DeregisterCriticalServiceAfter: Annotated[Duration, "At least 1m."]
    TLSServerName: str
    TLSSkipVerify: bool
    TCPUseTLS: bool
    GRPCUseTLS: bool
    H2PingUseTLS: bool
    DisableRedirects: bool
    AliasService: _Alias
    AliasNode: _Alias
    SuccessBeforePassing: int
    FailuresBeforeWarning: int
    FailuresBeforeCritical: int
    OutputMaxSize: int


class HealthCheck(TypedDict):
    Node: str
    CheckID: str
    Name: str
    Status: Annotated[str, "`passing`, `warning` or `critical`."]
    Notes: str
    Output: str
    Code: NotRequired[Annotated[str, NOT_SELECTABLE, "The code of `Output`, if it has one."]]
    Facts: NotRequired[Annotated[Json, "The names and numbers that go with `Code`."]]
    Type: str
    ServiceID: Annotated[str, "Empty for a check of the node."]
    ServiceName: Annotated[str, "Empty for a check of the node."]
    ServiceTags: list[str]
    Interval: str
    Timeout: str
    ExposedPort: int
    Definition: Annotated[Probe, NOT_SELECTABLE, "Empty unless an external monitor runs the check."]
    PeerName: NotRequired[str]
    LastPassing: NotRequired[
        Annotated[Time, NOT_SELECTABLE, "When a failing check last passed. Only `/v1/agent/checks` has it."]
    ]
    CreateIndex: int
    ModifyIndex: _Compared


# Nodes with their services and checks


class ServiceEntry(TypedDict):
    Node: Node
    Service: Service
    Checks: Annotated[list[HealthCheck], "Those of the instance and of its node."]


class NodeServices(TypedDict):
    Node: Node
    Services: dict[str, Service]


class NodeServiceList(TypedDict):
    Node: Node
    Services: list[Service]


class NodeInfo(Node):
    Services: list[Service]
    Checks: list[HealthCheck]
    ServiceStatuses: Annotated[
        dict[str, str], "By id, the worst check of an instance, its sidecar and its node."
    ]


class Summary(TypedDict):
    Name: str
    Datacenter: str
    Tags: list[str]
    Nodes: list[str]
    ExternalSources: list[str]
    InstanceCount: int
    ChecksPassing: int
    ChecksWarning: int
    ChecksCritical: int
    ConnectNative: bool
    ConnectedWithProxy: bool


# Prepared queries


class QueryTarget(TypedDict):
    Peer: str
    Datacenter: str


class PreparedQueryServiceFailover(TypedDict):
    NearestN: int
    Datacenters: list[str] | None
    Targets: list[QueryTarget] | None


class PreparedQueryService(TypedDict):
    Service: str
    OnlyPassing: Annotated[bool, "Leave out instances with a warning."]
    Connect: bool
    Near: str
    Tags: list[str] | None
    IgnoreCheckIDs: list[str] | None
    NodeMeta: dict[str, str] | None
    ServiceMeta: dict[str, str] | None
    Failover: PreparedQueryServiceFailover


class PreparedQueryTemplate(TypedDict):
    Type: Annotated[str, "Empty, or `name_prefix_match`."]
    Regexp: str
    RemoveEmptyTags: bool


class PreparedQueryDNS(TypedDict):
    TTL: str


class PreparedQuery(TypedDict):
    ID: str
    Name: str
    Session: Annotated[str, "The query is deleted with this session."]
    Token: Annotated[str, "The secret of the token that runs the query. Answers hide it."]
    Template: PreparedQueryTemplate
    Service: PreparedQueryService
    DNS: PreparedQueryDNS
    CreateIndex: int
    ModifyIndex: int


class ExplainedQuery(TypedDict):
    Query: PreparedQuery


class QueryResult(TypedDict):
    Service: str
    Datacenter: str
    PeerName: NotRequired[str]
    Nodes: Annotated[list[ServiceEntry], "The healthy instances, shuffled or by distance."]
    DNS: PreparedQueryDNS
    Failovers: Annotated[int, "The number of other clusters that were tried."]
