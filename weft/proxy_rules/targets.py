"""Validation of upstreams, targets, their endpoints and health checks. Each check raises Unusable."""

from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..protocol.peers import qualified
from ..protocol.ports import is_port_name, split_port, with_port
from . import values
from .routes import check_hash
from .values import DAY_MS, NAME_BYTES_MAX, PERCENT_MAX, check_count, check_max, require

ENDPOINTS_MAX = 10_000  # per target; each endpoint in use holds a connection
# While a peer's list of instances is stale, a proxy adds this many fallback endpoints. The peer's gateway
# routes each of them to a live instance.
FALLBACK_ENDPOINTS = 4
GATEWAYS_MAX = 1024  # per target; each dial sorts all gateways
FAILOVER_MAX = 128  # targets in one list
WEIGHT_MAX = 65_535  # as in Consul
CONNECTIONS_MAX = 1_000_000  # a higher circuit breaker would limit nothing
PENDING_MAX = 65_536  # requests in one queue
PENDING_DEFAULT = 16_384  # default queue size; an instance's full load may arrive before it has a connection
EJECTION_FAILURES = 5  # so many consecutive failures eject an instance by default
EJECTION_OFF = 10_000  # a threshold of consecutive failures so high that it switches ejection off
FAILURES_MAX = 10_000
REQUESTS_MAX = 1_000_000  # caps the minimum request volume of outlier detection
RING_SIZE_DEFAULT = 1024  # as in Envoy
RING_SIZE_MAX = 8 * 1024 * 1024  # as in Envoy
RING_POINTS_MAX = 65_536  # a hash ring's real maximum, whatever size is configured; each point costs a hash
CHOICES_MAX = 100  # instances that least-request balancing compares
PROBE_THRESHOLD_MAX = 1000
GRPC_SERVICE_BYTES_MAX = 127  # the service name in a gRPC health check, whose length must fit in one octet
SOCKET_MODE_MAX = 0o777

CONNECT_TIMEOUT_MS_MAX = 60_000
"""The largest connect timeout, longer than any useful SYN retry. Servers validate Raft log entries with this
limit, so a change needs a new feature level."""


def check_upstream(name: str, upstream: pb.Upstream, *, must_listen: bool) -> None:
    """Checks an upstream's name, protocol and listening address, but not its routes."""
    values.check_peer_name(upstream.peer)
    destination = with_port(qualified(upstream.name, upstream.peer), upstream.port)
    require(destination == name, f"name does not match destination {destination[:80]!r}")
    values.check_protocol(upstream.protocol)
    if upstream.bind_socket_path:
        values.check_socket_path(upstream.bind_socket_path)
        check_max(upstream, bind_socket_mode=SOCKET_MODE_MAX)
    elif upstream.bind_port or must_listen:
        values.check_listen_host(upstream.bind_address)
        values.check_port_number(upstream.bind_port)


def check_identity(name: str, target: pb.Target, endpoints: pb.Endpoints) -> None:
    """Checks that the target's SPIFFE id matches its service, datacenter and trust domain. The service may
    differ if all endpoints have an SNI: an egress gateway presents its own certificate."""
    require(target.id == name, f"name does not match target {target.id[:80]!r}")
    port = split_port(name)[1]
    require(not port or is_port_name(port), "has an invalid port name")
    values.check_peer_name(target.peer)
    proven = values.parse_spiffe_id(target.spiffe_id)
    named = (target.service, target.datacenter, target.trust_domain)
    service = target.service if all(endpoint.sni for endpoint in endpoints.endpoints) else proven.service
    matches = (service, proven.datacenter, proven.trust_domain) == named
    require(matches, f"SPIFFE id {proven} does not match {'/'.join(named)[:200]!r}")


def check_settings(target: pb.Target) -> None:
    """Checks everything except the target's identity."""
    values.check_enum("balance", target.balance, pb.Target.Balance.values())
    check_count("failover targets", target.failover, FAILOVER_MAX)
    check_hash(target.hash)
    check_max(target, ring_size_max=RING_SIZE_MAX, choice_count=CHOICES_MAX, panic_percent=PERCENT_MAX)
    minimum = target.ring_size_min or RING_SIZE_DEFAULT
    maximum = target.ring_size_max or RING_SIZE_MAX
    require(minimum <= maximum, f"ring_size_min {minimum} is over ring_size_max {maximum}")
    check_max(target, connect_timeout_ms=CONNECT_TIMEOUT_MS_MAX, slow_start_ms=DAY_MS)
    check_max(target, max_connections=CONNECTIONS_MAX, max_requests=CONNECTIONS_MAX)
    check_max(target, max_pending_requests=PENDING_MAX)
    _check_ejection(target.ejection)
    if target.HasField("health_check"):
        check_health_check(target.health_check)


def _check_ejection(ejection: pb.Ejection) -> None:
    check_max(ejection, base_ejection_ms=DAY_MS, max_ejection_ms=DAY_MS, interval_ms=DAY_MS)
    check_max(ejection, consecutive_failures=FAILURES_MAX, consecutive_gateway_failures=FAILURES_MAX)
    check_max(ejection, max_ejection_percent=PERCENT_MAX, failure_percent=PERCENT_MAX)
    check_max(ejection, success_rate_stdev_milli=1_000_000, success_rate_min_hosts=ENDPOINTS_MAX)
    check_max(ejection, success_rate_min_requests=REQUESTS_MAX, failure_percent_min_requests=REQUESTS_MAX)


def check_health_check(check: pb.HealthCheck) -> None:
    require(check.WhichOneof("kind"), "a health check must be HTTP, gRPC or TCP")
    if check.HasField("http_path"):
        require(check.http_path.startswith("/"), "a health check's path is not an absolute path")
        values.check_ascii("a health check's path", check.http_path)
    values.check_length("a health check's service", check.grpc_service, GRPC_SERVICE_BYTES_MAX)
    check_max(check, interval_ms=DAY_MS, timeout_ms=DAY_MS)
    check_max(check, unhealthy_threshold=PROBE_THRESHOLD_MAX, healthy_threshold=PROBE_THRESHOLD_MAX)


def check_endpoint(endpoint: pb.Endpoint, *, behind_gateways: bool = False) -> None:
    values.check_instance_key(endpoint.instance_key)
    check_address(endpoint)
    check_max(endpoint, weight=WEIGHT_MAX)
    if endpoint.HasField("locality"):
        check_locality(endpoint.locality)
    if endpoint.sni or behind_gateways:
        values.check_sni(endpoint.sni)


def gateway_replicas(endpoints: pb.Endpoints) -> frozenset[tuple[str, int, int]]:
    """Returns (address, port, replica number) of each healthy gateway on the path to the endpoints. A peer on
    Weft 0.2.0 sends no replica numbers, so its gateways get 0."""
    healthy = (gateway for gateway in (*endpoints.gateways, *endpoints.onward_gateways) if gateway.healthy)
    return frozenset(
        (gateway.address, gateway.port, number) for gateway in healthy for number in gateway.replicas or (0,)
    )


def check_locality(locality: pb.Locality) -> None:
    values.check_length("a locality", locality.region + locality.zone, NAME_BYTES_MAX)


def check_address(hop: pb.Endpoint | pb.GatewayAddress | pb.SniRoutes.Route) -> None:
    values.check_dial_host(hop.address)
    values.check_port_number(hop.port)
