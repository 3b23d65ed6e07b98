"""The frozen configuration for outbound traffic: upstreams, routes, targets and instances.

`policy` builds it from the registry's validated resources, as part of `snapshot.Snapshot`. Times are seconds.
"""

from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING

from weft.identity.spiffe import SpiffeId
from weft.protocol.instance_names import service_of
from weft.protocol.peers import qualified
from weft.protocol.ports import split_port, with_port
from weft.proxy_rules.matches import TextKind
from weft.proxy_rules.targets import EJECTION_FAILURES, EJECTION_OFF, PENDING_DEFAULT

if TYPE_CHECKING:
    from .admission import PeerCheck


class Protocol(Enum):
    UNKNOWN = ""  # not declared: detected from the first bytes
    TCP = "tcp"
    HTTP = "http"  # HTTP/1.1, or HTTP/2 if the caller sends the preface
    HTTP2 = "http2"
    GRPC = "grpc"


@dataclass(frozen=True, slots=True)
class Address:
    """TCP host and port, or a Unix socket when `path` is set."""

    host: str = ""
    port: int = 0
    path: str = ""
    mode: int = 0o600  # the permissions of a Unix socket that we bind
    is_loopback_only: bool = False  # we bind it to the loopback device

    def __str__(self) -> str:
        return f"unix:{self.path}" if self.path else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class Locality:
    """A region and a zone. Both are empty if the locality is unknown."""

    region: str = ""
    zone: str = ""


NO_LOCALITY = Locality()


@dataclass(frozen=True, slots=True)
class EjectionPolicy:
    """The settings of outlier detection.

    An instance's n-th recent ejection lasts for `min(base_s * n, max_s)`. At most `max_percent` of the
    passing instances are ejected at once, but one of two or more always may be.
    """

    consecutive_failures: int = EJECTION_FAILURES
    base_s: float = 0.0  # 0: the short waits of `policy.ejection`
    max_s: float = 300.0
    max_percent: int = 50
    interval_s: float = 0.0  # how often failure rates are evaluated; 0: never
    consecutive_gateway_failures: int = 0  # counts 502, 503, 504 and missing responses; 0: off
    # Ejects an instance whose success rate is this many standard deviations below the mean; 0: off.
    success_rate_stdevs: float = 0.0
    success_rate_min_hosts: int = 5
    success_rate_min_requests: int = 100
    failure_percent: int = 0  # ejects above this failure rate in one interval; 0: off
    failure_percent_min_requests: int = 50

    @property
    def is_default(self) -> bool:
        """Whether the user has left open after how many failures an instance is ejected, and for how long."""
        has_other_settings = self.consecutive_gateway_failures or self.base_s
        return self.consecutive_failures == EJECTION_FAILURES and not has_other_settings

    @property
    def is_scored(self) -> bool:
        """Whether errors lower weights. They do not if the user has turned ejection off, or has set rates."""
        has_rates = self.interval_s and (self.success_rate_stdevs or self.failure_percent)
        return self.consecutive_failures < EJECTION_OFF and not has_rates


class ProbeKind(Enum):
    GRPC = "grpc"  # grpc.health.v1; `what` names the service, "" the server as a whole
    HTTP = "http"  # GET of the path `what`; 2xx and 3xx are healthy
    TCP = "tcp"  # healthy if the connection succeeds


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """An active health check, which this sidecar runs against each instance."""

    kind: ProbeKind
    what: str = ""
    interval_s: float = 10.0
    timeout_s: float = 5.0
    unhealthy_threshold: int = 3
    healthy_threshold: int = 2


class HashKind(Enum):
    HEADER = "header"
    COOKIE = "cookie"
    QUERY = "query_parameter"
    SOURCE = "source_address"


@dataclass(frozen=True, slots=True)
class HashInput:
    kind: HashKind
    name: str = ""
    terminal: bool = False  # if the request has this input, later inputs are skipped
    cookie_generate: bool = False  # a cookie is made for callers that have none
    cookie_ttl_s: int = 0  # 0: a session cookie
    cookie_path: str = ""


HashPolicy = tuple[HashInput, ...]


@dataclass(frozen=True, slots=True)
class Instance:
    """One instance of a destination service, reached by its sidecar."""

    key: str  # "<datacenter>/<node>/<service id>"
    service_id: str
    address: Address
    weight: int = 1
    healthy: bool = True
    locality: Locality = NO_LOCALITY
    sni: str = ""  # gateways route to the instance by this name
    is_unknown: bool = False  # it is not `healthy` only because its agent is lost
    likenesses: tuple[int, ...] = ()  # of its rows in the catalog; only if the application calls rows


@dataclass(frozen=True, slots=True)
class Gateway:
    address: Address
    healthy: bool = True
    is_shared: bool = False  # whether the address belongs to a load balancer


@dataclass(frozen=True, slots=True)
class PeerDomain:
    peer: str  # our name for that cluster
    leaf_age_max_s: int = 0  # certificates older than this are refused; 0: no limit


@dataclass(frozen=True, slots=True)
class Target:
    """A set of instances and its traffic settings. `id` is "[<subset>.]<service>.<ns>.<partition>.<dc>"."""

    id: str
    service: str
    spiffe_id: SpiffeId  # the identity that every instance must present
    subset: str = ""
    instances: tuple[Instance, ...] = ()
    balance: str = "least_request"  # a name in `policy.balancers.POLICIES`
    hash: HashPolicy = ()
    ring_size_min: int = 1024
    ring_size_max: int = 8 * 1024 * 1024
    weighs_latency: bool = True  # the default, if no entry names a policy
    choice_count: int = 2  # how many instances least_request compares
    ejection: EjectionPolicy = field(default_factory=EjectionPolicy)
    connect_timeout_s: float = 5.0
    connections_max: int = 0  # this and the next two fields are circuit breakers; 0: no limit
    pending_max: int = PENDING_DEFAULT
    requests_max: int = 0
    failover: tuple[str, ...] = ()  # the ids of the fail-over targets, in order
    by_locality: bool = False  # instances of our zone first, then of our region, then the others
    slow_start_s: float = 0.0  # the time over which a new instance's weight ramps up; 0: off
    panic_percent: int = 0  # below this percentage of usable instances, all instances get requests; 0: off
    health_check: HealthCheck | None = None
    peer: str = ""  # the cluster of the instances; "" is our own
    gateways: tuple[Gateway, ...] = ()  # if empty, instances are dialled directly
    replicas: frozenset[tuple[str, int, int]] = frozenset()  # healthy gateways, ours and the peer's
    sni: str = ""  # the SNI that asks a mesh gateway to pick any healthy instance
    is_stale: bool = False  # the peering stream is down, so `instances` may be outdated
    try_direct: bool = False  # bypass the gateways once a direct handshake has verified the instance
    proportional_failover: bool = False  # fail over in proportion to the unhealthy weight
    has_stand_ins: bool = False  # an instance may take the calls to a row with its likeness
    filter_digest: int = 0  # changes with the subset's filter; 0: none, or unknown

    @property
    def is_remote(self) -> bool:
        """Whether the instances are in a peer cluster or behind a mesh gateway."""
        return bool(self.peer or self.gateways)

    @property
    def destination(self) -> str:
        """The service's name in metric labels."""
        return qualified(self.service, self.peer)

    @property
    def name(self) -> str:
        """The target's name in error messages to callers."""
        return with_port(f"{self.subset}.{self.destination}" if self.subset else self.destination, self.port)

    @property
    def port(self) -> str:
        """The name of the instances' port; "" for the default port."""
        return split_port(self.id)[1]


@dataclass(frozen=True, slots=True)
class HeaderMatch:
    name: str
    kind: TextKind = TextKind.PRESENT
    text: str = ""
    invert: bool = False
    ignore_case: bool = False


@dataclass(frozen=True, slots=True)
class QueryMatch:
    name: str
    kind: TextKind = TextKind.PRESENT
    text: str = ""


@dataclass(frozen=True, slots=True)
class HttpMatch:
    """Conditions on an HTTP or gRPC request. A request matches if it meets every condition that is set."""

    path_kind: TextKind | None = None
    path: str = ""
    case_insensitive: bool = False
    headers: tuple[HeaderMatch, ...] = ()
    query: tuple[QueryMatch, ...] = ()
    methods: tuple[str, ...] = ()
    grpc_service: str | None = None  # None matches any path, including non-gRPC paths
    grpc_method: str | None = None
    sources: tuple[str, ...] = ()  # the names of authenticated calling services


Fields = tuple[tuple[str, str], ...]  # lower-case names and values


@dataclass(frozen=True, slots=True)
class HeaderEdits:
    """Changes to the headers of a request or response, applied in the order `remove`, `set`, `add`."""

    set: Fields = ()
    add: Fields = ()
    remove: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.set or self.add or self.remove)


NO_EDITS = HeaderEdits()


class RetryOn(Enum):
    """Retry conditions, named as in Envoy and gRPC."""

    CONNECT_FAILURE = "connect-failure"
    REFUSED_STREAM = "refused-stream"
    RESET = "reset"
    SERVER_ERROR = "5xx"
    GATEWAY_ERROR = "gateway-error"
    RETRIABLE_4XX = "retriable-4xx"
    CANCELLED = "cancelled"
    DEADLINE_EXCEEDED = "deadline-exceeded"
    INTERNAL = "internal"
    RESOURCE_EXHAUSTED = "resource-exhausted"
    UNAVAILABLE = "unavailable"


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    attempts_max: int = 2  # including the first attempt
    on: frozenset[RetryOn] = frozenset()
    status_codes: frozenset[int] = frozenset()  # the HTTP statuses to retry
    per_try_s: float = 0.0  # the time-out of each attempt; 0: none
    backoff_base_s: float = 0.025
    backoff_max_s: float = 0.25
    # Concurrent retries may reach this percentage of the route's other active requests, or `budget_min` if
    # that is more. `policy.retry` also limits their total.
    budget_percent: int = 20
    budget_min: int = 3
    body_bytes_max: int = 64 * 1024  # a longer request body is not buffered for a retry
    repeats_idempotent: bool = False  # for a request with an idempotent method, `on` also has UNAVAILABLE


@dataclass(frozen=True, slots=True)
class Mirror:
    target: str  # target id
    ppm: int  # the share of requests, in parts per million


@dataclass(frozen=True, slots=True)
class Split:
    weight: int  # out of 10,000
    target: str  # target id
    request_headers: HeaderEdits = NO_EDITS
    response_headers: HeaderEdits = NO_EDITS


@dataclass(frozen=True, slots=True)
class Route:
    """One routing rule of an upstream. A time-out of 0 means no limit."""

    name: str
    splits: tuple[Split, ...]
    match: HttpMatch | None = None  # None: every request
    sticky: HashPolicy = ()
    prefix_rewrite: str = ""
    request_headers: HeaderEdits = NO_EDITS
    response_headers: HeaderEdits = NO_EDITS
    timeout_s: float = 0.0  # for the whole request, including retries
    idle_s: float = 0.0
    retry: RetryPolicy | None = None
    mirrors: tuple[Mirror, ...] = ()


@dataclass(frozen=True, slots=True)
class Upstream:
    """A destination that the application reaches on a local listener, or through a redirect."""

    name: str  # "orders", "orders@west" in a peer, "orders/orders-1" for one instance, or "orders:grpc"
    listen: Address
    routes: tuple[Route, ...]  # the first match wins
    default_target: str  # the id of the main target, which gets plain TCP unless the last route splits
    protocol: Protocol = Protocol.HTTP2
    original_destinations: tuple[str, ...] = ()  # redirected connections to these addresses use this upstream
    peer_checks: tuple[PeerCheck, ...] = ()
    peer_denial: str = ""  # why our intentions keep some targets in peers from this caller

    @property
    def destination(self) -> str:
        """The service's name in metric labels."""
        return service_of(self.name)

    @property
    def has_listener(self) -> bool:
        return self.listen != Address()
