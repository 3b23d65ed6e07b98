"""The HTTP API's answers on what the sidecars measure and do, on canaries, and on fault injection."""

from collections.abc import Mapping
from typing import Annotated, Literal, NotRequired, TypedDict

from . import Duration, Json, Schema, Time
from .intentions import Coverage, Pair

HealthState = Annotated[str, Schema("HealthState")]


class Waits(TypedDict):
    """On TCP connections, the times from a client's latest bytes to the server's next ones."""

    Answered: Annotated[int, "The waits that ended with an answer in the window."]
    P50Ms: Annotated[float, "Of those waits."]
    P99Ms: Annotated[float, "Of those waits."]
    Open: Annotated[int, "The waits that have lasted a second or more at the end of the window."]
    LongestMs: Annotated[int, "The age of the oldest of them."]
    Unusual: Annotated[
        int,
        "The connections in long waits, if they are over three times as many as usual on their edge, or 0.",
    ]


class Figures(TypedDict):
    Requests: Annotated[int, "The calls that ended in the window."]
    RequestsPerSecond: Annotated[float, "Of those calls."]
    P50Ms: Annotated[float, "Of those calls."]
    P99Ms: Annotated[float, "Of those calls."]
    Errors: Annotated[int, "Those calls by outcome, without overlap."]
    GivenUp: Annotated[int, "Those calls by outcome, without overlap."]
    Refused: Annotated[int, "Those calls by outcome, without overlap."]
    ErrorRate: Annotated[float, "The same as shares of 1."]
    GivenUpRate: Annotated[float, "The same as shares of 1."]
    RefusedRate: Annotated[float, "The same as shares of 1."]
    Reasons: Annotated[Mapping[str, int], "The calls that a sidecar answered itself."]
    Retries: Annotated[int, "Events in the window."]
    FailedMirrors: Annotated[int, "Events in the window."]
    Ejections: Annotated[int, "Events in the window."]
    Open: Annotated[int, "The open calls at the end of the window."]
    Waiting: Annotated[int, "The open calls at the end of the window."]
    Queued: Annotated[
        int,
        "The calls that wait for a slot under `MaxInboundRequests` at the end of the window. Routes and "
        "methods have 0.",
    ]
    HandedBack: Annotated[
        int, "The attempts that a full instance gave back. They are no requests, errors or retries."
    ]
    Shed: Annotated[int, "The `Errors` with the reason `overloaded`."]
    RequestBytes: Annotated[int, "The payload of TCP connections, WebSockets and calls of a second or more."]
    ResponseBytes: Annotated[int, "The payload of TCP connections, WebSockets and calls of a second or more."]
    Waits: NotRequired[Annotated[Waits, "Only for edges and services that have some."]]


class Window(Coverage):
    Window: Duration
    Live: Annotated[bool, "The window ends now."]
    Measured: Annotated[bool, "The leader has most reports of the window, so what has no calls was idle."]
    Incomplete: Annotated[bool, "Reports of the window may be missing, as after a server stalled."]
    HistorySince: Annotated[Time | None, "The range for `at`."]
    HistoryUntil: Annotated[Time | None, "The range for `at`."]
    ReportSeconds: Annotated[float, "How often the sidecars report."]


class Census(TypedDict):
    Instances: Annotated[int, "The present instances that the token may read, also for a past window."]
    Passing: Annotated[int, "Those that pass their checks, and their sidecars'."]
    Healthy: Annotated[int, "Those that pass their checks, and are no `SickInstances`."]
    InstancesHidden: Annotated[bool, "There are further instances. `State` includes their checks."]


class SickInstance(TypedDict):
    """Instances that fail more calls than the others or are ejected; in a live window, only if they pass
    their checks."""

    Node: str
    ID: str
    State: HealthState


class Failures(TypedDict):
    Origin: Annotated[bool, "Failures begin at this service. It includes calls that the token cannot see."]
    FailingOperation: Annotated[
        str, "The operation that has most of the failures, such as `method shop.Shop/Pay`, or empty."
    ]
    FailingSince: Time | None
    Ejected: Annotated[int, "The number of ejected instances."]
    SickInstances: list[SickInstance]


class ServiceHealth(Failures):
    Name: str
    State: HealthState
    Why: Annotated[str, "The cause of the state."]


class DecidingRule(TypedDict):
    Kind: str
    Name: str
    Source: str
    Destination: str
    Action: str
    Change: NotRequired[Annotated[int, "For a past time, the change that had last written its entry."]]


class Verdict(TypedDict):
    State: HealthState
    Why: Annotated[str, "The cause of the state."]
    Rule: Annotated[DecidingRule | None, "The intention or policy that causes it."]


class Edge(Pair, Figures, Verdict):
    Forbidden: Annotated[
        int, "The calls that succeeded although the intentions forbid them. They are in no other metric."
    ]


class GraphService(ServiceHealth, Figures, Census):
    pass


class EdgeTarget(Figures):
    Target: str
    Subset: str
    Service: NotRequired[str]
    Peer: NotRequired[str]


class GraphEdge(Edge):
    Targets: list[EdgeTarget]


class RefusedHost(TypedDict):
    Source: str
    Host: str
    Requests: int


class Unreachable(TypedDict):
    """In a graph of up to the last minute, at most 100 instances that pass their checks, but whose `Sources`
    failed at their last attempt to connect, within 5 minutes."""

    Sources: list[str]
    Destination: str
    Node: str
    ID: str
    Address: str
    Port: int


class Unserved(TypedDict):
    """In a graph of the present, at most 100 services that have no instance, only critical ones, or only ones
    whose application is down, and to which `Errors` calls of `Sources` have failed for that reason."""

    Sources: list[str]
    Destination: str
    Errors: int


class Graph(Window):
    Services: list[GraphService]
    Edges: list[GraphEdge]
    RefusedHosts: list[RefusedHost]
    Unreachable: list[Unreachable]
    Unserved: list[Unserved]


class Totals(TypedDict):
    Services: int
    Edges: int
    Folded: int
    Idle: int
    EdgesNotDrawn: int
    States: dict[str, int]


class Box(ServiceHealth, Census):
    """At most 80."""

    ID: str
    Kind: Literal["service", "folded", "hidden"]
    X: float
    Y: float
    Width: float
    Height: float
    RequestsPerSecond: float
    Column: int
    Count: int
    Match: Annotated[bool, "It matches `focus` or `search`."]
    Members: Annotated[list[str], "Up to 20 services of a folded box."]


class Arrow(Edge):
    """At most 240."""

    Path: Annotated[str, "An SVG path."]
    LabelX: float
    LabelY: float
    Count: int


class Picture(Window):
    Width: float
    Height: float
    Direction: str
    Small: bool
    Layout: Annotated[str, "It changes when a box moves."]
    Empty: Annotated[str, "Why there is no box."]
    Totals: Totals
    Boxes: list[Box]
    Edges: list[Arrow]


class InstanceTraffic(Figures):
    Node: str
    ID: str
    Status: str
    Why: str
    State: HealthState
    FailingSince: Time | None
    EjectedBy: Annotated[int, "The number of callers that eject it."]
    CallerStates: Annotated[
        dict[str, int],
        "The number of callers' sidecars that now see it as `ejected`, `not_responding`, `check_failed`, "
        "`unreachable`, `busy` or `unchecked` (its agent is lost, but it answers).",
    ]


class RouteTraffic(Figures):
    Source: str
    Route: str
    Target: str
    Why: str
    State: HealthState


class MethodTraffic(Figures):
    Method: str
    State: HealthState


class ServiceTraffic(Window, ServiceHealth, Figures):
    """Each list has the worst first."""

    Known: Annotated[bool, "The name has an instance, a config entry, or calls in the last hour."]
    Similar: Annotated[str, "For an unknown name, the service that may be meant, or empty."]
    Instances: list[InstanceTraffic]
    Routes: list[RouteTraffic]
    Methods: list[MethodTraffic]


class Point(TypedDict):
    """The observed steps. Each covers `StepSeconds` from its `Time`."""

    Time: Time
    Incomplete: Annotated[bool, "Reports of this step may be missing."]
    Requests: int
    Errors: int
    GivenUp: int
    Refused: int
    Ejections: int
    Open: int
    Waiting: int
    P50Ms: float
    P99Ms: float


class Mark(TypedDict):
    """The hour's events."""

    Time: Time
    Kind: Annotated[str, Schema("enum(change,canary,experiment)")]
    Text: str
    Service: NotRequired[str]
    Number: NotRequired[Annotated[int, "Of a change."]]


class TrafficHistory(Coverage):
    StepSeconds: float
    Points: list[Point]
    Marks: list[Mark]


class ProxyStatus(TypedDict):
    Instance: str
    Service: str
    Server: str
    Version: str
    DataPlane: str
    DataPlaneVersion: str
    State: str
    Since: str
    CertificateExpires: str
    Kind: NotRequired[Annotated[str, "Of a gateway."]]
    Features: list[str]
    Gaps: Annotated[list[str], "The settings that its data plane cannot apply."]
    Index: Annotated[int, "The configuration that it has accepted, and the last that was sent."]
    SentIndex: Annotated[int, "The configuration that it has accepted, and the last that was sent."]
    Refused: Annotated[str, "Why it refuses its configuration."]
    TokenEnded: NotRequired[Annotated[bool, "It needs the token that registered it, which is gone."]]
    UnreadPorts: NotRequired[
        Annotated[
            list[str],
            "The ports at which a caller can write `x-forwarded-client-cert`, as `db` or `db:admin`.",
        ]
    ]


class Proxies(TypedDict):
    Proxies: list[ProxyStatus]
    Silent: Annotated[list[str], "The servers that did not answer."]
    Returning: NotRequired[
        Annotated[bool, "The server has just started or begun to lead, so an absent proxy may be on its way."]
    ]


class GatewayAddress(TypedDict):
    Address: str
    Port: int
    Healthy: bool


class Crossing(TypedDict):
    """The way to a target at a peer."""

    Target: str
    Service: str
    Peer: str
    Trouble: str
    Mode: str
    AgeSeconds: float
    TryDirect: bool
    Gateways: list[GatewayAddress]
    OnwardGateways: list[GatewayAddress]


class PeerExport(TypedDict):
    Peer: str
    Trouble: str
    Exported: bool
    Gateways: list[GatewayAddress]


class Standing(TypedDict):
    Instance: str
    ServiceID: str
    Node: str
    Address: str
    Status: str
    Out: Annotated[str, "Why the instance gets no calls."]


class ProxyMetadata(TypedDict):
    Service: str
    Instance: str
    Instances: Annotated[list[str], "The service's other instances."]
    Index: int
    DefaultAllow: bool
    FilteredByACLs: bool
    Origins: Annotated[Json, Schema("map<any>"), "The config entry that each part comes from."]
    Standings: Annotated[dict[str, list[Standing]], "By target."]
    Crossings: Annotated[dict[str, list[Crossing]], "By upstream."]
    Exports: Annotated[dict[str, PeerExport], "By peer."]


class ProxyConfiguration(ProxyMetadata):
    Resources: Annotated[
        list[Json], "Messages of the type `weft.mesh.v1.Resource`, with the field names of the proto file."
    ]


class CanaryFigures(TypedDict):
    Requests: int
    Errors: int
    ErrorRate: float
    P99Ms: float


class LiveCanary(CanaryFigures):
    """The new version's metrics in the current step."""

    Waiting: int
    Old: NotRequired[CanaryFigures]
    WatchedSeconds: float
    Next: Annotated[str, "What the canary does next, and why."]


class Canary(TypedDict):
    Weight: Annotated[float, "The new version's percentage at this step. If it has ended, `MostWeight`."]
    LeastWeight: NotRequired[Annotated[float, "If routes give it other percentages: the lowest."]]
    MostWeight: NotRequired[Annotated[float, "If routes give it other percentages: the highest."]]
    Stuck: NotRequired[Annotated[bool, "It does harm, but the leader cannot roll it back."]]
    Commands: NotRequired[Annotated[list[str], "The commands that apply now, such as `pause`."]]
    Live: NotRequired[LiveCanary]
    Checking: NotRequired[Annotated[bool, "The rollback is not yet known to leave callers no worse off."]]


class CanaryEvent(TypedDict):
    Time: Time
    Event: str
    Weight: NotRequired[float]
    Reason: NotRequired[str]


class CanaryStatus(TypedDict, total=False):
    Phase: str
    Step: int
    History: list[CanaryEvent]
    Losers: list[str]


class CanaryEntry(TypedDict):
    """What the command line reads of a service-canary. An entry omits its empty fields."""

    Name: str
    Version: NotRequired[str]
    ServiceSubset: NotRequired[str]
    Steps: list[float]
    Sticky: NotRequired[list[Json]]
    Status: NotRequired[CanaryStatus]


class ListedCanary(CanaryEntry, Canary):
    pass


class Observation(TypedDict):
    Condition: str
    Service: str
    Told: str
    Requests: int
    WindowS: float
    Value: Annotated[float | None, "Null if there are too few calls."]


class Experiment(TypedDict):
    Name: str
    Service: str
    Status: Literal["running", "ended"]
    Reason: Annotated[str, "Why it ended."]
    StartedAt: Time
    EndsAt: Time
    EndedAt: Annotated[str, "Empty while it runs."]
    Owner: Annotated[str, "The `AccessorID` of the token that started it."]
    StopIf: list[str]
    Observed: list[Observation]
    Fault: Annotated[Json, Schema("FaultRule")]
    Injected: NotRequired[
        Annotated[
            int | None,
            "The requests that got the fault, as sidecars have reported them. Null if that is unknown.",
        ]
    ]
    Effect: NotRequired[
        Annotated[str, "The same as a sentence, which also names a path that matches no gRPC method."]
    ]


class Stopped(TypedDict):
    Stopped: list[str]
    Denied: Annotated[list[str], "Those that the token may read, but not stop."]


EXTENDS = {Canary: "ServiceCanary"}
INLINE = (
    SickInstance, GraphService, EdgeTarget, GraphEdge, RefusedHost, Unreachable, Unserved, Totals, Box,
    Arrow, InstanceTraffic, RouteTraffic, MethodTraffic, Point, Mark, ProxyStatus, LiveCanary, Observation,
    Census, Failures, Verdict, ProxyMetadata, CanaryEvent, CanaryStatus, CanaryEntry, ListedCanary,
)  # fmt: skip
