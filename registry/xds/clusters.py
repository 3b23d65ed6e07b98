"""Builds one cluster for each target. Envoy also gets two clusters for the local application."""

from collections.abc import Iterator, Sequence

from google.protobuf.any_pb2 import Any
from google.protobuf.wrappers_pb2 import UInt32Value, UInt64Value

from weft.kernel.addresses import is_ip
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3 import core_pb2, least_request_pb2, type_pb2, upstream_http_pb2, wrr_locality_pb2
from weft.pb.vendor.envoy.v3.cluster_pb2 import (
    CircuitBreakers,
    Cluster,
    LoadBalancingPolicy,
    OutlierDetection,
)
from weft.pb.vendor.envoy.v3.endpoint_pb2 import ClusterLoadAssignment, Endpoint
from weft.protocol.data_planes import Plane
from weft.protocol.ports import with_port
from weft.proxy_rules.inbound import KEEP_ALIVE_MS_DEFAULT
from weft.proxy_rules.targets import EJECTION_FAILURES, EJECTION_OFF, PENDING_DEFAULT, RING_POINTS_MAX

from ..discovery_chain.chain import CONNECT_TIMEOUT_MS
from . import keep_alives, tls
from .context import Context
from .endpoints import (
    ANYWHERE,
    HASHING,
    Host,
    cluster_hosts,
    has_dns_names,
    is_stale,
    load_assignment,
    with_failover,
)
from .messages import ADS, NO_TIMEOUT, address, duration, extension, pack_any, uint
from .names import APP_CLUSTER, APP_HTTP2_CLUSTER, APP_LOGIN_CLUSTER

CONNECTION_MS_MAX = 30 * 60_000  # limits a connection's age, since only the handshake checks certificates
HEADERS_MAX = 2048  # per message; Envoy's default is 100, but Weft's sidecar limits only their size
UNLIMITED = 2**31 - 1  # turns off a circuit breaker, which would otherwise default to 1,024
WINDOW_BYTES_MAX = 2**31 - 1  # HTTP/2 connection window; two paused streams would use up Envoy's default
# Timing of the TLS handshakes by which Envoy health-checks a peer's hosts while their imported endpoints may
# be out of date ("stale"). With these times, two failed checks take less than 10 s.
STALE_INTERVAL_MS = 4000
STALE_TIMEOUT_MS = 2000
STALE_RETRY_MS = 250
STALE_UNUSED_MS = 15_000
EJECTION_BASE_MS = 30_000  # Envoy's default; it tries no ejected host before that
# The base ejection time in a failover that involves a peer. It is short, because a brief outage ejects all
# hosts, and the agent's probes may miss that outage.
PEER_EJECTION_MS = 5000
# The defaults of Weft's sidecar. They are set explicitly, because xDS has other defaults.
EJECTED_PERCENT = 50
CHECK_INTERVAL_MS = 10_000
CHECK_TIMEOUT_MS = 5_000
CHECKS_TO_FAIL = 3
CHECKS_TO_PASS = 2

_ROUND_ROBIN = extension("load_balancing_policies.round_robin.v3.RoundRobin")
_KEEPALIVE = keep_alives.tcp_keepalive(60, 10, 9)  # TCP keep-alive on connections to the application
_POLICIES = {
    pb.Target.BALANCE_ROUND_ROBIN: Cluster.ROUND_ROBIN,
    pb.Target.BALANCE_RANDOM: Cluster.RANDOM,
    pb.Target.BALANCE_RING_HASH: Cluster.RING_HASH,
    pb.Target.BALANCE_MAGLEV: Cluster.MAGLEV,
}


def target_resources(context: Context) -> Iterator[Cluster | ClusterLoadAssignment]:
    retries = {
        split.target: route.retry
        for upstream in context.upstreams.values()
        for route in upstream.routes
        for split in route.splits
        if route.HasField("retry")
    }
    for target in context.targets.values():
        hosts = cluster_hosts(context, target)
        if context.is_envoy:
            cluster = _envoy_cluster(context, target, hosts, retries.get(target.id))
        else:
            cluster = _grpc_cluster(context, target, hosts)
        # Health-checked hosts with an SNI go into the cluster itself, not into EDS. Envoy checks a new
        # cluster's hosts before it uses the cluster, whereas hosts that arrive by EDS start out unhealthy.
        is_inline = has_dns_names(hosts) or bool(
            cluster.health_checks and any(host.endpoint.sni for host in hosts)
        )
        endpoints = load_assignment(context, target, hosts, is_inline=is_inline)
        if is_inline:
            cluster.load_assignment.CopyFrom(endpoints)
        else:
            cluster.type = Cluster.EDS
            cluster.eds_cluster_config.eds_config.CopyFrom(ADS)
            yield endpoints
        if has_dns_names(hosts):
            unchecked = [host for host in hosts if not context.endpoints[host.target.id].is_stale]
            _resolve_names(cluster, are_checked=not has_dns_names(unchecked))
        yield cluster


def application_clusters(proxy: pb.Proxy, port: str) -> Iterator[Cluster]:
    at = Endpoint(address=address(proxy.app_address, proxy.app_port, proxy.app_socket_path))
    for name, idle_ms, maximum in (
        (APP_CLUSTER, proxy.local_keep_alive_ms or KEEP_ALIVE_MS_DEFAULT, proxy.max_inbound_connections),
        (APP_HTTP2_CLUSTER, 0, 0),
        (APP_LOGIN_CLUSTER, 0, proxy.max_inbound_connections),
    ):
        # Limit requests, because beyond `max_connections` Envoy would queue them instead of refusing.
        limits = pb.Target(max_requests=maximum, max_pending_requests=UNLIMITED)
        cluster = Cluster(
            name=with_port(name, port),
            connect_timeout=duration(proxy.local_connect_timeout_ms),
            load_assignment=ClusterLoadAssignment(cluster_name=with_port(name, port)),
            circuit_breakers=_circuit_breakers(limits),
            typed_extension_protocol_options=_protocol_options(
                http2=name == APP_HTTP2_CLUSTER,
                in_mesh=False,
                idle_ms=idle_ms,
                reuses=name != APP_LOGIN_CLUSTER,
            ),
            upstream_connection_options=None if proxy.app_socket_path else _KEEPALIVE,
        )
        if proxy.app_port or proxy.app_socket_path:
            cluster.load_assignment.endpoints.add().lb_endpoints.add(endpoint=at)
        if not (proxy.app_socket_path or is_ip(proxy.app_address)):
            _resolve_names(cluster)
        yield cluster


def _resolve_names(cluster: Cluster, *, are_checked: bool = False) -> None:
    """Makes Envoy resolve host names, with one host per address. It uses both IP families only if health
    checks can find out which family works."""
    cluster.type = Cluster.STRICT_DNS
    cluster.dns_lookup_family = Cluster.ALL if are_checked else Cluster.V4_PREFERRED


# Envoy


def _envoy_cluster(
    context: Context, target: pb.Target, hosts: Sequence[Host], retry: pb.RetryPolicy | None
) -> Cluster:
    members = with_failover(context, target)
    silence_ms = keep_alives.keepalive_timeout_ms(context, members)
    third_s = min(silence_ms // 3000, 3600)
    cluster = Cluster(
        name=target.id,
        connect_timeout=duration(target.connect_timeout_ms),
        lb_policy=_POLICIES.get(target.balance, Cluster.LEAST_REQUEST),
        common_lb_config=Cluster.CommonLbConfig(
            healthy_panic_threshold=type_pb2.Percent(value=target.panic_percent),
            update_merge_window=NO_TIMEOUT,  # by default, a change of health waits for a second
        ),
        circuit_breakers=_circuit_breakers(target, retry),
        outlier_detection=_outlier_detection(target, len(hosts)),
        typed_extension_protocol_options=_protocol_options(
            http2=True, in_mesh=True, pings=keep_alives.http2_keepalive(context, members)
        ),
        upstream_connection_options=keep_alives.tcp_keepalive(third_s, max(1, third_s // 5), 10),
        upstream_bind_config=keep_alives.tcp_user_timeout(silence_ms),
        transport_socket=tls.envoy_client(target, context.leaf_secret),
        health_checks=[_health_check(target)] if target.HasField("health_check") else [],
        ignore_health_on_host_removal=True,
    )
    if is_stale(context, target):
        cluster.health_checks.extend(() if cluster.health_checks else [_tls_health_check(target)])
    if any(host.rank[1] == ANYWHERE for host in hosts):
        # Envoy may eject every specific instance. Calls then let the mesh gateway pick an instance.
        cluster.outlier_detection.max_ejection_percent.value = 100
    fails_over_with_peer = target.failover and any(member.peer for member in members)
    if fails_over_with_peer and target.ejection.base_ejection_ms in (0, EJECTION_BASE_MS):
        cluster.outlier_detection.base_ejection_time.FromMilliseconds(PEER_EJECTION_MS)
    others = {host.tls_match_name: host for host in hosts if host.tls_match_name != target.spiffe_id}
    for name, host in sorted(others.items()):
        socket = tls.envoy_client(host.target, context.leaf_secret, names_host=bool(host.endpoint.sni))
        cluster.transport_socket_matches.add(name=name, match=host.tls_match, transport_socket=socket)
    slow_start = Cluster.SlowStartConfig(slow_start_window=duration(target.slow_start_ms))
    if cluster.lb_policy == Cluster.LEAST_REQUEST:
        cluster.least_request_lb_config.choice_count.value = max(2, target.choice_count)
        cluster.least_request_lb_config.slow_start_config.CopyFrom(slow_start)
    elif cluster.lb_policy == Cluster.ROUND_ROBIN:
        cluster.round_robin_lb_config.slow_start_config.CopyFrom(slow_start)
    else:
        context.warn_ignored(f"target {target.id}", SlowStart=target.slow_start_ms)
    if cluster.lb_policy == Cluster.RING_HASH:
        cluster.ring_hash_lb_config.CopyFrom(_ring_hash_config(target))
    return cluster


def _protocol_options(
    *,
    http2: bool,
    in_mesh: bool,
    idle_ms: int = 0,
    reuses: bool = True,
    pings: core_pb2.KeepaliveSettings | None = None,
) -> dict[str, Any]:
    """Returns a cluster's HTTP options. `idle_ms` is the idle timeout; 0 keeps Envoy's default of 1 hour."""
    options = upstream_http_pb2.HttpProtocolOptions()
    common = options.common_http_protocol_options
    version = options.explicit_http_config
    common.max_headers_count.value = HEADERS_MAX
    if idle_ms:
        common.idle_timeout.FromMilliseconds(idle_ms)
    if not reuses:
        common.max_requests_per_connection.value = 1
    if pings:
        version.http2_protocol_options.connection_keepalive.CopyFrom(pings)
    if http2:
        version.http2_protocol_options.allow_connect = in_mesh
        version.http2_protocol_options.initial_connection_window_size.value = WINDOW_BYTES_MAX
    else:
        version.http_protocol_options.enable_trailers = True
    if in_mesh:
        common.max_connection_duration.FromMilliseconds(CONNECTION_MS_MAX)
    return {options.DESCRIPTOR.full_name: pack_any(options)}


def handshake_timeout_ms(target: pb.Target) -> int:
    """Returns the time-out of a handshake check. A user's own connect time-out takes precedence."""
    is_default = target.connect_timeout_ms in (0, CONNECT_TIMEOUT_MS)
    return STALE_TIMEOUT_MS if is_default else target.connect_timeout_ms


def _tls_health_check(target: pb.Target) -> core_pb2.HealthCheck:
    """Returns a health check that only does a TLS handshake, for a peer's possibly outdated endpoints. The
    check distinguishes a lost site from a broken peering stream, and finds removed instances."""
    return core_pb2.HealthCheck(
        interval=duration(STALE_INTERVAL_MS),
        no_traffic_interval=duration(STALE_UNUSED_MS),
        unhealthy_edge_interval=duration(STALE_RETRY_MS),
        timeout=duration(handshake_timeout_ms(target)),
        unhealthy_threshold=uint(2),
        healthy_threshold=uint(1),
        tcp_health_check=core_pb2.HealthCheck.TcpHealthCheck(),
    )


def _health_check(target: pb.Target) -> core_pb2.HealthCheck:
    settings = target.health_check
    interval = duration(settings.interval_ms or CHECK_INTERVAL_MS)
    check = core_pb2.HealthCheck(
        interval=interval,
        no_traffic_interval=interval,
        timeout=duration(settings.timeout_ms or CHECK_TIMEOUT_MS),
        unhealthy_threshold=uint(settings.unhealthy_threshold or CHECKS_TO_FAIL),
        healthy_threshold=uint(settings.healthy_threshold or CHECKS_TO_PASS),
    )
    if settings.http_path:
        http = check.http_health_check
        http.host = target.service
        http.path = settings.http_path
        http.codec_client_type = type_pb2.HTTP2
        http.expected_statuses.add(start=200, end=400)
    elif settings.tcp:
        check.tcp_health_check.SetInParent()
    else:
        check.grpc_health_check.authority = target.service
        check.grpc_health_check.service_name = settings.grpc_service
    return check


# gRPC


def _grpc_cluster(context: Context, target: pb.Target, hosts: Sequence[Host]) -> Cluster:
    subject = f"target {target.id}"
    ejection = target.ejection
    context.warn_ignored(
        subject,
        ConnectTimeout=target.connect_timeout_ms not in (0, CONNECT_TIMEOUT_MS),
        MaxConnections=target.max_connections,
        MaxPendingRequests=target.max_pending_requests,
        SlowStart=target.slow_start_ms,
        PanicPercent=target.panic_percent,
        HealthCheck=target.HasField("health_check"),
    )
    has_own_threshold = ejection.consecutive_failures not in (EJECTION_FAILURES, EJECTION_OFF)
    if has_own_threshold or ejection.consecutive_gateway_failures:
        context.add_gap(subject, "does not count consecutive failures; set FailurePercent and Interval")
    if target.proportional_failover and target.failover:
        context.add_gap(subject, "fails over only when no instance is left")
    by_rates = ejection.interval_ms and (ejection.success_rate_stdev_milli or ejection.failure_percent)
    cluster = Cluster(
        name=target.id,
        circuit_breakers=_circuit_breakers(target),
        outlier_detection=_outlier_detection(target, 0) if by_rates else None,
        transport_socket=tls.grpc_client(with_failover(context, target)),
    )
    if target.balance in HASHING:
        cluster.lb_policy = Cluster.RING_HASH
        cluster.ring_hash_lb_config.CopyFrom(_ring_hash_config(target))
    elif not hosts and context.plane is Plane.GRPC_GO:
        # Use plain round robin. With a locality policy, grpc-go 1.63 holds each call until its deadline.
        cluster.load_balancing_policy.CopyFrom(_lb_policy_list(_ROUND_ROBIN))
    elif target.balance not in _POLICIES and context.plane in (Plane.GRPC_GO, Plane.GRPC_JAVA):
        policy = least_request_pb2.LeastRequest(choice_count=uint(max(2, target.choice_count)))
        picking = _lb_policy_list(pack_any(policy), _ROUND_ROBIN)
        by_locality = wrr_locality_pb2.WrrLocality(endpoint_picking_policy=picking)
        cluster.load_balancing_policy.CopyFrom(_lb_policy_list(pack_any(by_locality)))
    return cluster


def _lb_policy_list(*policies: Any) -> LoadBalancingPolicy:
    configs = (
        core_pb2.TypedExtensionConfig(name=policy.TypeName(), typed_config=policy) for policy in policies
    )
    entries = [LoadBalancingPolicy.Policy(typed_extension_config=config) for config in configs]
    return LoadBalancingPolicy(policies=entries)


# Envoy and gRPC


def _ring_hash_config(target: pb.Target) -> Cluster.RingHashLbConfig:
    sizes = min(target.ring_size_min, RING_POINTS_MAX), target.ring_size_max
    minimum, maximum = (UInt64Value(value=size) if size else None for size in sizes)
    return Cluster.RingHashLbConfig(minimum_ring_size=minimum, maximum_ring_size=maximum)


def _circuit_breakers(target: pb.Target, retry: pb.RetryPolicy | None = None) -> CircuitBreakers:
    """Returns a cluster's circuit breakers. They hold the retry budget, since Envoy has none per route."""
    limits = CircuitBreakers.Thresholds(
        max_connections=uint(target.max_connections or UNLIMITED),
        max_pending_requests=uint(target.max_pending_requests or PENDING_DEFAULT),
        max_requests=uint(target.max_requests or UNLIMITED),
        max_retries=uint(UNLIMITED),
    )
    if retry:
        percent = type_pb2.Percent(value=retry.budget_percent) if retry.budget_percent else None
        minimum = uint(retry.budget_min)
        limits.retry_budget.CopyFrom(
            limits.RetryBudget(budget_percent=percent, min_retry_concurrency=minimum)
        )
    return CircuitBreakers(thresholds=[limits])


def _outlier_detection(target: pb.Target, hosts: int) -> OutlierDetection:
    ejection = target.ejection
    percent = 100 if target.failover else ejection.max_ejection_percent or EJECTED_PERCENT
    base_ms = ejection.base_ejection_ms or EJECTION_BASE_MS
    detection = OutlierDetection(
        interval=duration(ejection.interval_ms or 1000),  # ejected hosts also return at this interval
        base_ejection_time=duration(base_ms),
        max_ejection_time=duration(max(base_ms, ejection.max_ejection_ms)),
        max_ejection_percent=uint(percent),
        consecutive_5xx=uint(ejection.consecutive_failures),
        consecutive_gateway_failure=uint(ejection.consecutive_gateway_failures),
        enforcing_consecutive_gateway_failure=_enforcing_percent(ejection.consecutive_gateway_failures),
        enforcing_success_rate=_enforcing_percent(ejection.interval_ms and ejection.success_rate_stdev_milli),
        success_rate_stdev_factor=uint(ejection.success_rate_stdev_milli),
        success_rate_minimum_hosts=uint(ejection.success_rate_min_hosts),
        success_rate_request_volume=uint(ejection.success_rate_min_requests),
        enforcing_failure_percentage=_enforcing_percent(ejection.interval_ms and ejection.failure_percent),
        failure_percentage_threshold=uint(ejection.failure_percent),
        failure_percentage_minimum_hosts=uint(1 if target.failover else 2),
        failure_percentage_request_volume=uint(ejection.failure_percent_min_requests),
    )
    if hosts > 1 and percent < 50:  # as in the sidecar, one of several hosts may always be ejected
        detection.always_eject_one_host.value = True
    return detection


def _enforcing_percent(setting: int) -> UInt32Value:
    return UInt32Value(value=100 if setting else 0)
