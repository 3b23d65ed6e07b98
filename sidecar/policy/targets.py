"""Converts a protobuf target and its endpoints to the snapshot's `Target`. Sans-IO."""

from functools import lru_cache

from weft.identity.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.targets import (
    ENDPOINTS_MAX,
    FALLBACK_ENDPOINTS,
    PENDING_DEFAULT,
    RING_SIZE_DEFAULT,
    RING_SIZE_MAX,
    gateway_replicas,
)

from ..config.traffic import (
    NO_LOCALITY,
    Address,
    EjectionPolicy,
    Gateway,
    HashInput,
    HashKind,
    HashPolicy,
    HealthCheck,
    Instance,
    Locality,
    ProbeKind,
    Target,
)
from .balancers import POLICIES

_BALANCES: dict[int, str] = {
    mesh_pb2.Target.BALANCE_UNSPECIFIED: "least_request",
    **{mesh_pb2.Target.Balance.Value(f"BALANCE_{name.upper()}"): name for name in POLICIES},
}
_DEFAULT = EjectionPolicy()
_CONNECT_TIMEOUT_S = 5.0
_RATE_EJECTION_S = 30.0  # longer than usual, since one good call says little about a failure rate


def parse_target(target: mesh_pb2.Target, endpoints: mesh_pb2.Endpoints) -> Target:
    return Target(
        id=target.id,
        service=target.service,
        spiffe_id=SpiffeId.parse(target.spiffe_id),
        subset=target.subset,
        instances=_parse_instances(endpoints),
        balance=_BALANCES[target.balance],
        weighs_latency=target.balance == mesh_pb2.Target.BALANCE_UNSPECIFIED,
        hash=parse_hash_policy(target.hash),
        ring_size_min=target.ring_size_min or RING_SIZE_DEFAULT,
        ring_size_max=target.ring_size_max or RING_SIZE_MAX,
        choice_count=max(2, target.choice_count),
        ejection=_parse_ejection(target.ejection),
        connect_timeout_s=target.connect_timeout_ms / 1000 or _CONNECT_TIMEOUT_S,
        connections_max=target.max_connections,
        pending_max=target.max_pending_requests or PENDING_DEFAULT,
        requests_max=target.max_requests,
        failover=tuple(dict.fromkeys(target_id for target_id in target.failover if target_id != target.id)),
        by_locality=target.prioritize_by_locality,
        slow_start_s=target.slow_start_ms / 1000,
        panic_percent=target.panic_percent,
        health_check=parse_health_check(target.health_check) if target.HasField("health_check") else None,
        peer=target.peer,
        gateways=_parse_gateways(endpoints),
        replicas=gateway_replicas(endpoints),
        sni=endpoints.target_sni,
        is_stale=endpoints.is_stale,
        try_direct=endpoints.try_direct,
        proportional_failover=target.proportional_failover,
        has_stand_ins=endpoints.has_stand_ins,
        filter_digest=endpoints.filter_digest,
    )


def parse_hash_policy(message: mesh_pb2.HashPolicy) -> HashPolicy:
    return tuple(
        HashInput(
            kind=HashKind(hash_input.WhichOneof("kind")),
            name=hash_input.header or hash_input.cookie or hash_input.query_parameter,
            terminal=hash_input.terminal,
            cookie_generate=hash_input.cookie_generate,
            cookie_ttl_s=hash_input.cookie_ttl_s,
            cookie_path=hash_input.cookie_path,
        )
        for hash_input in message.inputs
    )


def _parse_instances(message: mesh_pb2.Endpoints) -> tuple[Instance, ...]:
    """Converts the endpoints to instances. If a peer's list is stale and has no healthy instance, returns
    placeholders that let the peer's gateway pick one."""
    if not message.is_stale or any(endpoint.healthy for endpoint in message.endpoints):
        return tuple(_parse_instance(endpoint.SerializeToString()) for endpoint in message.endpoints)
    return tuple(
        Instance(key=f"any/{number}", service_id="", address=Address("", 0), sni=message.target_sni)
        for number in range(FALLBACK_ENDPOINTS)
    )


@lru_cache(ENDPOINTS_MAX)
def _parse_instance(encoded: bytes) -> Instance:
    endpoint = mesh_pb2.Endpoint.FromString(encoded)
    return Instance(
        key=endpoint.instance_key,
        service_id=endpoint.service_id,
        address=Address(endpoint.address, endpoint.port),
        weight=endpoint.weight or 1,
        healthy=endpoint.healthy,
        locality=parse_locality(endpoint.locality),
        sni=endpoint.sni,
        is_unknown=endpoint.is_unknown,
        likenesses=tuple(endpoint.likenesses),
    )


def _parse_gateways(message: mesh_pb2.Endpoints) -> tuple[Gateway, ...]:
    """Returns one gateway per address, which is healthy if any replica behind that address is."""
    listed = [
        Gateway(Address(gateway.address, gateway.port), gateway.healthy, gateway.is_shared)
        for gateway in message.gateways
    ]
    healthy = {gateway.address: gateway for gateway in listed if gateway.healthy}
    return tuple(({gateway.address: gateway for gateway in listed} | healthy).values())


def parse_locality(locality: mesh_pb2.Locality) -> Locality:
    return Locality(locality.region, locality.zone) if locality.region or locality.zone else NO_LOCALITY


def _parse_ejection(ejection: mesh_pb2.Ejection) -> EjectionPolicy:
    judges_rates = ejection.interval_ms and (ejection.success_rate_stdev_milli or ejection.failure_percent)
    base_s = ejection.base_ejection_ms / 1000 or (_RATE_EJECTION_S if judges_rates else _DEFAULT.base_s)
    return EjectionPolicy(
        consecutive_failures=ejection.consecutive_failures or _DEFAULT.consecutive_failures,
        base_s=base_s,
        max_s=max(base_s, ejection.max_ejection_ms / 1000 or _DEFAULT.max_s),
        max_percent=ejection.max_ejection_percent or _DEFAULT.max_percent,
        interval_s=ejection.interval_ms / 1000,
        consecutive_gateway_failures=ejection.consecutive_gateway_failures,
        success_rate_stdevs=ejection.success_rate_stdev_milli / 1000,
        success_rate_min_hosts=ejection.success_rate_min_hosts or _DEFAULT.success_rate_min_hosts,
        success_rate_min_requests=ejection.success_rate_min_requests or _DEFAULT.success_rate_min_requests,
        failure_percent=ejection.failure_percent,
        failure_percent_min_requests=(
            ejection.failure_percent_min_requests or _DEFAULT.failure_percent_min_requests
        ),
    )


def parse_health_check(check: mesh_pb2.HealthCheck) -> HealthCheck:
    probe = HealthCheck(ProbeKind(str(check.WhichOneof("kind")).partition("_")[0]))
    return HealthCheck(
        kind=probe.kind,
        what=check.grpc_service or check.http_path,
        interval_s=check.interval_ms / 1000 or probe.interval_s,
        timeout_s=check.timeout_ms / 1000 or probe.timeout_s,
        unhealthy_threshold=check.unhealthy_threshold or probe.unhealthy_threshold,
        healthy_threshold=check.healthy_threshold or probe.healthy_threshold,
    )
