"""The frozen configuration that a sidecar serves from.

`policy.compile` builds a snapshot, which replaces the previous one as a whole. The frame switch reads no
other configuration. Caches compare snapshots by identity, so a new snapshot invalidates them.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from weft.identity.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2
from weft.protocol.rows import LISTENER_HOST, NO_ROWS, Rows
from weft.proxy_rules.inbound import SILENCE_MS_DEFAULT

from ..h2.settings import HEADER_LIST_BYTES_MAX
from .admission import Admission, Permission, Requirement
from .catalog_addresses import NO_ADDRESSES, CatalogAddresses
from .traffic import (
    NO_LOCALITY,
    Address,
    EjectionPolicy,
    HealthCheck,
    Instance,
    Locality,
    PeerDomain,
    Protocol,
    Route,
    Split,
    Target,
    Upstream,
)

__all__ = [
    "Address",
    "AppPolicy",
    "EjectionPolicy",
    "Inbound",
    "Instance",
    "Protocol",
    "Route",
    "Rule",
    "Snapshot",
    "Split",
    "Target",
    "Upstream",
]

KEEP_ALIVE_TIMEOUT_S = SILENCE_MS_DEFAULT / 1000


@dataclass(frozen=True, slots=True)
class Rule:
    """One intention for calls to this service. Rules are sorted by precedence, highest first."""

    id: str
    source: str  # a service name, or "*"
    trust_domain: str
    datacenter: str  # "" is any datacenter of the trust domain
    allow: bool  # ignored if the rule has permissions
    permissions: tuple[Permission, ...] = ()  # the first match decides; without a match the request is denied
    jwt: Requirement = ()  # the JWT that every request under this intention must carry
    name: str = ""  # as users know it: "web => orders"


@dataclass(frozen=True, slots=True)
class AppPolicy:
    """The settings for calls to the local application. Times are seconds."""

    connect_timeout_s: float = 0.0  # 0: the default, which a busy application may exceed
    request_timeout_s: float = 0.0  # for the whole response; 0: no limit
    checks: tuple[HealthCheck, ...] = ()  # while a check fails, callers are sent to other instances
    tcp_idle_s: float = 0.0  # closes a TCP connection that is idle in both directions; 0: no limit
    keep_alive_s: float = 0.0  # how long an idle HTTP/1.1 connection is kept; 0: the default
    proxy_protocol: int = 0  # the version of the PROXY header that begins each connection; 0: none
    dialed_directly: bool = False  # callers address single instances, also unhealthy ones


@dataclass(frozen=True, slots=True)
class Inbound:
    """The inbound side: the mTLS listener that other sidecars call, and the local application."""

    listen: Address
    app: Address
    rules: tuple[Rule, ...] = ()
    default_allow: bool = False
    app_protocol: Protocol = Protocol.HTTP2
    parsed_only: bool = False  # refuse non-HTTP connections, because intentions must inspect each request
    admission: Admission = field(default_factory=Admission)
    app_policy: AppPolicy = AppPolicy()
    connections_max: int = 0  # the limit on open inbound connections or requests; 0: the default
    # Requests that the application works on at once; 0: no limit. Each worker enforces the whole number.
    requests_max: int = 0  # the service's slots, which the ports without slots of their own share
    port_requests_max: int = 0  # this port's own slots
    port: str = ""  # the name of the application's port, if it has one
    plaintext: Address | None = None  # where callers without a certificate get in; None: nowhere
    other_ports: Mapping[str, Inbound] = field(default_factory=dict)  # of the default port, by name

    @property
    def limits_requests(self) -> bool:
        """Whether the service or one of its ports has MaxInboundRequests."""
        return any(
            inbound.requests_max or inbound.port_requests_max
            for inbound in (self, *self.other_ports.values())
        )

    def for_port(self, port: str) -> Inbound | None:
        return self if port in ("", self.port) else self.other_ports.get(port)


@dataclass(frozen=True, slots=True)
class TelemetryPolicy:
    """The sampling of traces and of the access log, in parts per million."""

    trace_ppm: int = 0  # the sampling rate for requests that arrive without a trace context
    otlp_endpoint: str = ""  # http, https, grpc or grpcs URL; "" exports nothing
    access_log_ppm: int = 0
    access_log_errors: bool = False  # log failed requests even if they are not sampled
    access_log_grpc_message: bool = False
    access_log_path: str = ""  # "": standard output
    method_metrics: bool = False  # /metrics has inbound gRPC calls by caller and method

    @property
    def has_tracing(self) -> bool:
        """Whether tracing is on. If it is off, trace headers pass through unchanged."""
        return self.trace_ppm > 0 or self.otlp_endpoint != ""

    @property
    def has_access_log(self) -> bool:
        return self.access_log_ppm > 0 or self.access_log_errors


@dataclass(frozen=True, slots=True)
class EgressRule:
    """Destinations outside the mesh. `host` is a name, a `*.suffix` pattern, or a CIDR block."""

    name: str
    host: str
    ports: frozenset[int] = frozenset()  # empty: any


@dataclass(frozen=True, slots=True)
class Egress:
    """The forward proxy's listener, and what may be reached through it."""

    listen: Address
    rules: tuple[EgressRule, ...] = ()
    default_allow: bool = False


class Role:
    """The base class for the configuration of a gateway."""

    __slots__ = ()

    def per_worker(self, workers: int) -> Role:
        return self


@dataclass(frozen=True, slots=True)
class Snapshot:
    index: int  # the catalog index that it was compiled at
    identity: SpiffeId
    instance_key: str
    inbound: Inbound
    upstreams: Mapping[str, Upstream]
    targets: Mapping[str, Target]  # by id; includes fail-over targets
    bundles: Mapping[str, tuple[bytes, ...]]  # trust domain -> roots, DER
    revoked: frozenset[tuple[str, int]] = frozenset()  # (trust domain, serial)
    peers: Mapping[str, PeerDomain] = field(default_factory=dict)  # the foreign trust domains in `bundles`
    telemetry: TelemetryPolicy = TelemetryPolicy()
    signing_key_id: bytes = b""  # identifies the CA root that now signs certificates; empty if unknown
    locality: Locality = NO_LOCALITY  # of this instance
    header_list_max: int = HEADER_LIST_BYTES_MAX  # the size limit of a request's headers, as in RFC 9113
    keep_alive_timeout_s: float = KEEP_ALIVE_TIMEOUT_S  # how long a mesh connection may stay silent
    held_bytes_max: int = 0  # the buffer budget of all workers together; 0: the default
    egress: Egress | None = None  # None: there is no forward proxy
    transparent: Address | None = None  # the listener for redirected connections
    role: Role | None = None  # None: the sidecar of an application
    # describes each invalid piece of configuration
    problems: tuple[str, ...] = field(default=(), compare=False)
    # The registry's resources that this snapshot was compiled from, by name.
    source: Mapping[str, mesh_pb2.Resource] = field(default_factory=dict, compare=False, repr=False)
    draining: bool = False  # if set, the sidecar reports its open requests to the registry
    rows: Rows = NO_ROWS  # from the supervisor's mesh discovery
    upstream_users: frozenset[int] = frozenset()  # from the sidecar's options
    addresses: CatalogAddresses = NO_ADDRESSES  # the real ones that the redirect catches

    @property
    def has_rows(self) -> bool:
        return bool(self.rows.by_host or self.addresses.rows)

    @property
    def row_listeners(self) -> list[Address]:
        return [Address(LISTENER_HOST, port, is_loopback_only=True) for port in self.rows.listener_ports]
