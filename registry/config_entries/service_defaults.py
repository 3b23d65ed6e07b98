"""service-defaults and proxy-defaults: default settings for one service, and for every proxy."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, ClassVar

from weft.protocol.peers import qualified
from weft.protocol.ports import PORTS_MAX
from weft.proxy_rules.inbound import BUFFERED_MB_MAX, BUFFERED_MB_MIN, INBOUND_REQUESTS_MAX, SILENCE_MS_MIN
from weft.proxy_rules.targets import CONNECT_TIMEOUT_MS_MAX

from . import checks
from .affects import (
    AT_BOTH_SIDES,
    AT_ENTRANCE,
    AT_SERVICE,
    AT_SIDECAR,
    CALLING,
    CONNECTIONS,
    ENDPOINTS,
    NO_PROXY,
    ROUTES,
    SERVING,
    UPSTREAMS,
    Affects,
    Calls,
    Guards,
    Proxies,
)
from .entry import Entry
from .errors import InvalidEntry
from .ext_authz import ExtAuthz, ext_authz
from .fields import (
    DAY_MS,
    absent_if_empty,
    duration,
    flag,
    integer,
    nested,
    number,
    objects,
    only_in_entries,
    opaque,
    optional_integer,
    pattern,
    port_name,
    tenancy,
    text,
    unsupported,
)
from .peer_name import check_peer_name
from .routing import POLICIES, FailoverPolicy, PrioritizeByLocality
from .schema import refuse_unless

PROXY_PROTOCOLS = ("off", "v1", "v2")  # by version
PROTOCOLS = ("tcp", "http", "http2", "grpc")
PERMISSIVE = "permissive"
OVERRIDES_MAX = 256
_ENVOY = "Weft does not pass this setting to Envoy, and its own sidecar lacks it"
_TRANSPARENT = "set `Proxy.Mode` in each service's registration"
_EXPOSE = "health checks from other machines use the sidecar's own port"
_MODES = ("none", "local", "remote")
NEEDS_INTERVAL = 'needs an Interval beside it, such as "10s"'
_EVERY_LISTENER = Affects(ENDPOINTS | Proxies.LINKED | Proxies.MESH_GATEWAY, Calls.INBOUND)
_TCP_STREAMS = Affects(SERVING, Calls.ALL)
_MUTUAL_TLS = Affects(Proxies.SIDECAR, Calls.FROM_CLUSTER, Guards.PLAINTEXT)
_DIALING = Affects(Proxies.SIDECAR | Proxies.CALLERS, Calls.INBOUND)
_CONFIG = Affects(SERVING | CALLING, Calls.INBOUND | Calls.TO_SOME, Guards.ROUTE | Guards.STREAM)
_PROTOCOL = Affects(SERVING | Proxies.CALLERS, Calls.INBOUND, Guards.STREAM)
_PROXY_HEADER = Affects(Proxies.SIDECAR, Calls.INBOUND, refused_by=Proxies.LINKED)
_AUTHORIZER = Affects(CALLING, Calls.INBOUND, Guards.PORT, refused_by=Proxies.LINKED | Proxies.EGRESS_GATEWAY)


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshGateway:
    mode: str = text(
        "Mode",
        "`local` dials our mesh gateways, `remote` the peer's, and `none` the instances. By default, "
        "sidecars use the gateways that exist, and dial directly once a handshake has proved the peer.",
        choices=_MODES,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Circuit breakers. A request above a limit fails at once, and is counted."""

    max_connections: int = integer(
        "MaxConnections",
        "Connections to all instances together; no limit by default. Requests and TCP streams share a "
        "connection, so this does not limit them.",
        0,
        1_000_000,
    )
    max_pending: int = integer(
        "MaxPendingRequests", "Requests waiting for a connection; 16384 by default.", 0, 65_536
    )
    max_requests: int = integer(
        "MaxConcurrentRequests", "Requests active at once; no limit by default.", 0, 1_000_000
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class PassiveHealthCheck:
    """Outlier detection: sidecars eject an instance that fails calls which others serve."""

    interval_ms: int = duration(
        "Interval",
        "Time between evaluations of SuccessRateStdev and FailurePercent, which need it beside them.",
    )
    max_failures: int = integer(
        "MaxFailures", "Consecutive failures that eject an instance; 5 by default.", 0, 10_000
    )
    consecutive_5xx: int = integer("Consecutive5xx", "Envoy's name for MaxFailures.", 0, 10_000)
    consecutive_gateway: int = integer(
        "ConsecutiveGatewayFailure",
        "Consecutive 502, 503 and 504 responses that eject an instance.",
        0,
        10_000,
    )
    enforcing_5xx: int | None = optional_integer(
        "EnforcingConsecutive5xx", "0 disables ejection for consecutive failures, and the score.", 0, 100
    )
    enforcing_gateway: int | None = optional_integer(
        "EnforcingConsecutiveGatewayFailure", "0 disables ejection for consecutive gateway failures.", 0, 100
    )
    max_ejection_percent: int = integer(
        "MaxEjectionPercent", "Largest share of passing instances ejected at once; 50 by default.", 0, 100
    )
    base_ejection_ms: int = duration(
        "BaseEjectionTime",
        "How long an ejection lasts, times the number of recent ones; by default 2s to 30s.",
    )
    max_ejection_ms: int = duration("MaxEjectionTime", "The longest ejection; 5m by default.")
    success_rate_stdev: float = number(
        "SuccessRateStdev",
        "Ejects an instance whose success rate is this many standard deviations below the mean.",
        0,
        100,
    )
    success_rate_min_hosts: int = integer(
        "SuccessRateMinHosts",
        "SuccessRateStdev needs this many instances with enough requests; 5 by default.",
        0,
        10_000,
    )
    success_rate_min_requests: int = integer(
        "SuccessRateMinRequests",
        "Requests per interval that an instance needs for SuccessRateStdev; 100 by default.",
        0,
        1_000_000,
    )
    failure_percent: int = integer(
        "FailurePercent", "Ejects an instance whose share of failures in an interval is higher.", 0, 100
    )
    failure_percent_min_requests: int = integer(
        "FailurePercentMinRequests",
        "Requests per interval that an instance needs for FailurePercent; 50 by default.",
        0,
        1_000_000,
    )
    panic_percent: int = integer(
        "PanicPercent",
        "If a smaller share of instances is healthy, the sidecar also uses the unhealthy ones.",
        0,
        100,
    )

    @property
    def rates_without_interval(self) -> list[str]:
        rates = {"FailurePercent": self.failure_percent, "SuccessRateStdev": self.success_rate_stdev}
        return [name for name, rate in rates.items() if rate and not self.interval_ms]


@dataclass(frozen=True, slots=True, kw_only=True)
class GrpcCheck:
    service: str = text("Service", "The service name for grpc.health.v1. Empty checks the whole server.")


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpCheck:
    path: str = text(
        "Path", "The path to request. 2xx and 3xx responses are healthy.", check=checks.http_path
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.path, path, "Path", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class ActiveHealthCheck:
    """A sidecar runs this check. Give exactly one of GRPC, HTTP and TCP."""

    interval_ms: int = duration("Interval", "Time between checks; 10s by default.")
    timeout_ms: int = duration("Timeout", "Time limit for one check; 5s by default.")
    unhealthy: int = integer(
        "UnhealthyThreshold", "Consecutive failures that make an instance unhealthy; 3 by default.", 0, 100
    )
    healthy: int = integer(
        "HealthyThreshold", "Consecutive successes that make an instance healthy; 2 by default.", 0, 100
    )
    grpc: GrpcCheck | None = nested("GRPC", GrpcCheck, "Checks with grpc.health.v1.")
    http: HttpCheck | None = nested("HTTP", HttpCheck, "Checks with an HTTP GET.")
    tcp: bool = flag("TCP", "Checks that a TCP connection opens.")

    def validate(self, path: str) -> None:
        choices = (self.grpc is not None, self.http is not None, self.tcp)
        refuse_unless(sum(choices) == 1, path, "", "give one of GRPC, HTTP, TCP")


@dataclass(frozen=True, slots=True, kw_only=True)
class UpstreamConfig:
    """Sets how callers use an upstream. A field that is 0 or absent inherits the more general setting."""

    name: str = text("Name", "The upstream's name. Only allowed in Overrides.", check=checks.service_name)
    protocol: str = text("Protocol", "Sidecars detect the protocol if none is set.", choices=PROTOCOLS)
    connect_timeout_ms: int = integer(
        "ConnectTimeoutMs", "Time limit for connecting; 5000 by default.", 0, CONNECT_TIMEOUT_MS_MAX
    )
    balance: str = text("Balance", "Overrides the resolver's LoadBalancer.Policy.", choices=POLICIES)
    limits: Limits | None = nested("Limits", Limits, "Circuit breakers.")
    passive: PassiveHealthCheck | None = nested("PassiveHealthCheck", PassiveHealthCheck, "Ejection.")
    active: ActiveHealthCheck | None = nested(
        "HealthCheck", ActiveHealthCheck, "An active check that the callers' sidecars run."
    )
    mesh_gateway: MeshGateway | None = nested(
        "MeshGateway", MeshGateway, "How calls reach the services of peers."
    )
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")
    peer: str = only_in_entries(
        absent_if_empty(
            text("Peer", "The upstream's peer. Only allowed in Overrides.", check=check_peer_name)
        )
    )
    envoy_listener: None = unsupported("EnvoyListenerJSON", _ENVOY)
    envoy_cluster: None = unsupported("EnvoyClusterJSON", _ENVOY)
    balance_outbound: None = unsupported("BalanceOutboundConnections", _ENVOY)


@dataclass(frozen=True, slots=True, kw_only=True)
class Upstreams:
    defaults: UpstreamConfig | None = nested(
        "Defaults", UpstreamConfig, "Settings for all upstreams of this service."
    )
    overrides: tuple[UpstreamConfig, ...] = objects(
        "Overrides", UpstreamConfig, "Settings for single upstreams, by Name.", maximum=OVERRIDES_MAX
    )

    def validate(self, path: str) -> None:
        refuse_unless(not self.defaults or not self.defaults.name, path, "Defaults.Name", "only in Overrides")
        refuse_unless(not self.defaults or not self.defaults.peer, path, "Defaults.Peer", "only in Overrides")
        names = [override.name and qualified(override.name, override.peer) for override in self.overrides]
        for at, name in enumerate(names):
            refuse_unless(name, path, f"Overrides[{at}].Name", "is missing")
            refuse_unless(name not in names[:at], path, f"Overrides[{at}].Name", f"{name!r} is a duplicate")


@dataclass(frozen=True, slots=True, kw_only=True)
class RateLimitRoute:
    path_exact: str = text("PathExact", "The path equals this text.", check=checks.http_path)
    path_prefix: str = text("PathPrefix", "The path begins with this text.", check=checks.http_path)
    path_regex: str = pattern("PathRegex", "The whole path matches this pattern.")
    requests_per_second: float = number("RequestsPerSecond", "The rate allowed on this route.", 0, 1_000_000)
    burst: int = integer(
        "RequestsMaxBurst", "Requests accepted in one burst; 0 means RequestsPerSecond.", 0, 1_000_000
    )

    def validate(self, path: str) -> None:
        choices = (self.path_exact, self.path_prefix, self.path_regex)
        refuse_unless(sum(map(bool, choices)) == 1, path, "", "give one of PathExact, PathPrefix, PathRegex")
        refuse_unless(self.requests_per_second, path, "RequestsPerSecond", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceLevel:
    requests_per_second: float = number(
        "RequestsPerSecond", "The rate allowed for all requests together.", 0, 1_000_000
    )
    burst: int = integer(
        "RequestsMaxBurst", "Requests accepted in one burst; 0 means RequestsPerSecond.", 0, 1_000_000
    )
    routes: tuple[RateLimitRoute, ...] = objects(
        "Routes", RateLimitRoute, "Limits per route. The overall limit applies too."
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RateLimits:
    instance_level: InstanceLevel | None = nested("InstanceLevel", InstanceLevel, "Limits for each instance.")


@dataclass(frozen=True, slots=True, kw_only=True)
class PortDefaults:
    name: str = port_name("The port's name in the registration.", name="Name")
    protocol: Annotated[str, _PROTOCOL] = text(
        "Protocol", "The port's protocol. The service's covers only its default port.", choices=PROTOCOLS
    )
    virtual_port: int = integer(
        "VirtualPort", "The port's number at the virtual address; the registered one by default.", 0, 65_535
    )
    proxy_protocol: Annotated[str, _PROXY_HEADER] = text(
        "ProxyProtocol", "Overrides the service's setting.", choices=PROXY_PROTOCOLS
    )
    ext_authz: Annotated[ExtAuthz | None, _AUTHORIZER] = ext_authz("Replaces the service's authorizer.")
    max_inbound_requests: Annotated[int, AT_SIDECAR] = integer(
        "MaxInboundRequests",
        "Requests that each instance works on at once at this port. They do not count towards the "
        "service's number.",
        0,
        INBOUND_REQUESTS_MAX,
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.name, path, "Name", "is missing")


@dataclass(frozen=True, slots=True, kw_only=True)
class Dialing:
    directly: bool = flag(
        "DialedDirectly",
        "Callers address single instances, as in a clustered database. Each gets a virtual address, and "
        "takes calls even while it fails HealthChecks.",
    )
    port: None = unsupported("OutboundListenerPort", "set it in each service's registration")


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceDefaults(Entry):
    """Sets defaults for all instances of a service and for its calls to upstreams."""

    KIND: ClassVar[str] = "service-defaults"
    IS_OF_SERVICE: ClassVar[bool] = True

    protocol: Annotated[str, _PROTOCOL] = text(
        "Protocol", "If empty, sidecars detect the protocol from the first bytes.", choices=PROTOCOLS
    )
    max_inbound_connections: Annotated[int, _EVERY_LISTENER] = integer(
        "MaxInboundConnections",
        "Open TCP connections, WebSockets and HTTP/1.1 requests that each instance takes; 16384 by default. "
        "A full instance refuses more at once. It also limits the connections from other sidecars, "
        "and the clients of each port of an ingress gateway.",
        0,
        1_000_000,
    )
    max_inbound_requests: Annotated[int, AT_SIDECAR] = integer(
        "MaxInboundRequests",
        "Requests that each instance works on at once, for all callers together; no limit by default. "
        "Further requests go to another instance, wait briefly, or get 503.",
        0,
        INBOUND_REQUESTS_MAX,
    )
    local_connect_timeout_ms: Annotated[int, AT_SERVICE] = integer(
        "LocalConnectTimeoutMs",
        "Time limit for connecting to the application; by default 5000, or longer while it is busy.",
        0,
        60_000,
    )
    local_request_timeout_ms: Annotated[int, AT_SERVICE] = integer(
        "LocalRequestTimeoutMs", "Time limit for the application's whole response; 0 is no limit."
    )
    max_request_headers_kb: Annotated[int, CONNECTIONS] = integer(
        "MaxRequestHeadersKB",
        "Size limit for request headers in KiB; 64 by default. Larger requests get 431.",
        0,
        1024,
    )
    local_keep_alive_ms: Annotated[int, AT_SERVICE] = integer(
        "LocalKeepAliveMs",
        "How long the sidecar keeps an idle HTTP/1.1 connection to the application. By default, it "
        "obeys `Keep-Alive: timeout`, or else waits 1000. With both, the shorter one applies.",
        0,
        DAY_MS,
    )
    tcp_idle_timeout_ms: Annotated[int, _TCP_STREAMS] = duration(
        "TCPIdleTimeout",
        "Closes a TCP connection to this service that has no data in either direction for so long; "
        "no limit by default.",
    )
    keep_alive_timeout_ms: Annotated[int, CONNECTIONS] = duration(
        "KeepAliveTimeout",
        "How long this service's sidecars or gateways keep a connection to a sidecar that answers "
        f"nothing; 30s by default, and at least {SILENCE_MS_MIN // 1000}s. Streams to an HTTP/2 "
        "application that answers no probe close after two thirds of it.",
    )
    max_buffered_mb: Annotated[int, CONNECTIONS] = integer(
        "MaxBufferedMB",
        "MiB that each sidecar or gateway of this service buffers for slow readers; "
        f"256 by default, and at least {BUFFERED_MB_MIN}.",
        0,
        BUFFERED_MB_MAX,
    )
    keep_slashes: Annotated[bool, AT_ENTRANCE] = flag(
        "KeepSlashes",
        "Passes `%2F`, `%5C` and `//` in paths to this service, also where rules read the path. "
        "Overrides the `mesh` entry.",
    )
    keep_path: Annotated[bool, AT_ENTRANCE] = absent_if_empty(
        flag(
            "KeepPath",
            "Passes paths to this service byte for byte, as signatures need. Where a rule reads the path, "
            "one that normalising would change gets 400. Implies KeepSlashes.",
        )
    )
    virtual_port: Annotated[int, AT_BOTH_SIDES] = integer(
        "VirtualPort",
        "The only port of this service's virtual address; any port by default. A transparent proxy "
        "resets connections to other ports.",
        0,
        65_535,
    )
    proxy_protocol: Annotated[str, _PROXY_HEADER] = text(
        "ProxyProtocol",
        "The sidecar's connections to the application begin with a PROXY header.",
        choices=PROXY_PROTOCOLS,
    )
    ext_authz: Annotated[ExtAuthz | None, _AUTHORIZER] = ext_authz(
        "An external authorizer for the requests that the intentions allow."
    )
    ports: Annotated[tuple[PortDefaults, ...], AT_BOTH_SIDES] = objects(
        "Ports", PortDefaults, "Settings of the service's named ports.", maximum=PORTS_MAX
    )
    upstreams: Annotated[Upstreams | None, UPSTREAMS] = nested(
        "UpstreamConfig", Upstreams, "Settings for this service's upstreams."
    )
    rate_limits: Annotated[RateLimits | None, AT_ENTRANCE] = nested(
        "RateLimits", RateLimits, "Rate limits for inbound requests."
    )
    health_checks: Annotated[tuple[ActiveHealthCheck, ...], AT_SIDECAR] = objects(
        "HealthChecks", ActiveHealthCheck, "Checks that each sidecar runs on its own application.", maximum=4
    )
    mesh_gateway: Annotated[MeshGateway | None, UPSTREAMS] = nested(
        "MeshGateway", MeshGateway, "How calls reach the services of peers.", is_shown_empty=True
    )
    mode: None = unsupported("Mode", _TRANSPARENT)
    transparent_proxy: Annotated[Dialing | None, _DIALING] = absent_if_empty(
        nested("TransparentProxy", Dialing, "How callers address this service.")
    )
    mutual_tls: Annotated[str, _MUTUAL_TLS] = text(
        "MutualTLSMode",
        "`permissive` also admits [plaintext calls](../guides/intentions.md#permissive-mode), "
        "which bypass intentions.",
        choices=("strict", PERMISSIVE),
    )
    expose: None = unsupported("Expose", _EXPOSE)
    external_sni: None = unsupported("ExternalSNI", "set SNI in a terminating-gateway entry")
    destination: None = unsupported("Destination", "use a terminating-gateway or egress entry")
    balance_inbound: None = unsupported("BalanceInboundConnections", _ENVOY)
    envoy_extensions: None = unsupported("EnvoyExtensions", _ENVOY)

    @property
    def limits_requests(self) -> bool:
        return bool(self.max_inbound_requests) or any(port.max_inbound_requests for port in self.ports)

    @property
    def is_permissive(self) -> bool:
        return self.mutual_tls == PERMISSIVE

    @property
    def is_dialed_directly(self) -> bool:
        return self.transparent_proxy is not None and self.transparent_proxy.directly

    def validate(self, path: str) -> None:
        numbers = [port.virtual_port for port in self.ports if port.virtual_port]
        for field, values in ("Name", [port.name for port in self.ports]), ("VirtualPort", numbers):
            refuse_unless(len({*values}) == len(values), path, "Ports", f"has a duplicate {field}")
        for name, value, minimum, shown in (
            ("KeepAliveTimeout", self.keep_alive_timeout_ms, SILENCE_MS_MIN, f"{SILENCE_MS_MIN // 1000}s"),
            ("MaxBufferedMB", self.max_buffered_mb, BUFFERED_MB_MIN, BUFFERED_MB_MIN),
        ):
            refuse_unless(
                not 0 < value < minimum, path, name, f"must be at least {shown}, or 0 for the default"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessLogs:
    enabled: bool = flag("Enabled", "Logs requests as JSON lines.")
    type: str = text("Type", "The log's destination; `stdout` by default.", choices=("file", "stdout"))
    path: str = text("Path", "The log file, for Type `file`.")
    sample_percent: float = number("SamplePercent", "Share of requests to log.", 0, 100, default=100.0)
    errors: bool = flag("Errors", "Logs every failed or given-up request, even if Enabled is false.")
    grpc_message: bool = flag(
        "GRPCMessage", "Adds the message of each gRPC error, which may hold private data."
    )
    listener_logs: None = unsupported("DisableListenerLogs", _ENVOY)
    json_format: None = unsupported("JSONFormat", "the access log has a fixed format")
    text_format: None = unsupported("TextFormat", "the access log has a fixed format")

    def validate(self, path: str) -> None:
        refuse_unless(bool(self.path) == (self.type == "file"), path, "Path", "set it with Type file")
        absolute = not self.path or (self.path.startswith("/") and "\0" not in self.path)
        refuse_unless(absolute and len(self.path.encode()) <= 1024, path, "Path", "must be an absolute path")


@dataclass(frozen=True, slots=True, kw_only=True)
class Tracing:
    sample_percent: float = number("SamplePercent", "Share of requests that begin a sampled trace.", 0, 100)
    endpoint: str = text("OTLPEndpoint", "`http://host:4318` or `grpc://host:4317`.", check=checks.url)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxyDefaults(Entry):
    """Sets defaults for every proxy in the mesh."""

    KIND: ClassVar[str] = "proxy-defaults"
    ONLY_NAME: ClassVar[str] = "global"

    config: Annotated[Mapping[str, object], _CONFIG] = opaque(
        "Config",
        "Defaults for the Config of every proxy and upstream. `protocol` applies to services that set none. "
        "So do `local_request_timeout_ms`, `local_connect_timeout_ms` and `method_metrics`.",
    )
    access_logs: Annotated[AccessLogs | None, CONNECTIONS] = nested(
        "AccessLogs", AccessLogs, "Access logs of all sidecars."
    )
    tracing: Annotated[Tracing | None, CONNECTIONS] = nested("Tracing", Tracing, "Tracing in all sidecars.")
    locality: Annotated[PrioritizeByLocality | None, UPSTREAMS] = nested(
        "PrioritizeByLocality",
        PrioritizeByLocality,
        "The default for services whose resolver does not set it.",
    )
    mesh_gateway: Annotated[MeshGateway | None, UPSTREAMS] = nested(
        "MeshGateway", MeshGateway, "How calls reach the services of peers.", is_shown_empty=True
    )
    mode: None = unsupported("Mode", _TRANSPARENT)
    transparent_proxy: None = unsupported("TransparentProxy", _TRANSPARENT)
    mutual_tls: Annotated[str, NO_PROXY] = text(
        "MutualTLSMode", "Only a service's own service-defaults can make it permissive.", choices=("strict",)
    )
    expose: None = unsupported("Expose", _EXPOSE)
    envoy_extensions: None = unsupported("EnvoyExtensions", _ENVOY)
    failover_policy: Annotated[FailoverPolicy | None, ROUTES] = absent_if_empty(
        nested("FailoverPolicy", FailoverPolicy, "The default for a Failover with no Policy.")
    )

    def validate(self, path: str) -> None:
        protocol = self.default_protocol
        refuse_unless(
            not protocol or protocol in PROTOCOLS,
            path,
            "Config.protocol",
            f"{protocol[:40]!r} must be one of {', '.join(PROTOCOLS)}",
        )

    @property
    def default_protocol(self) -> str:
        protocol = self.config.get("protocol") or self.config.get("Protocol") or ""
        if not isinstance(protocol, str):
            raise InvalidEntry("Config.protocol", "must be a string")
        return protocol.lower()
