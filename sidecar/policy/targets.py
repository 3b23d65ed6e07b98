"""Sans-IO. Converts a protobuf target and its endpoints to the snapshot's `Target`."""

from weft.kernel.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.targets import (
    PENDING_DEFAULT,
    RING_SIZE_DEFAULT,
    RING_SIZE_MAX,
    STAND_INS,
    gateway_replicas,
)

from ..config.traffic import (
    NOWHERE,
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


def target_of(said: mesh_pb2.Target, endpoints: mesh_pb2.Endpoints) -> Target:
    return Target(
        id=said.id,
        service=said.service,
        spiffe_id=SpiffeId.parse(said.spiffe_id),
        subset=said.subset,
        instances=_instances(endpoints),
        balance=_BALANCES[said.balance],
        hash=hash_policy(said.hash),
        ring_size_min=said.ring_size_min or RING_SIZE_DEFAULT,
        ring_size_max=said.ring_size_max or RING_SIZE_MAX,
        choice_count=max(2, said.choice_count),
        ejection=_ejection(said.ejection),
        connect_timeout_s=said.connect_timeout_ms / 1000 or _CONNECT_TIMEOUT_S,
        connections_max=said.max_connections,
        pending_max=said.max_pending_requests or PENDING_DEFAULT,
        requests_max=said.max_requests,
        failover=tuple(dict.fromkeys(it for it in said.failover if it != said.id)),
        by_locality=said.prioritize_by_locality,
        slow_start_s=said.slow_start_ms / 1000,
        panic_percent=said.panic_percent,
        health_check=health_check_of(said.health_check) if said.HasField("health_check") else None,
        peer=said.peer,
        gateways=_gateways(endpoints),
        replicas=gateway_replicas(endpoints),
        sni=endpoints.target_sni,
        is_stale=endpoints.is_stale,
        try_direct=endpoints.try_direct,
        proportional_failover=said.proportional_failover,
    )


def hash_policy(said: mesh_pb2.HashPolicy) -> HashPolicy:
    return tuple(
        HashInput(
            kind=HashKind(it.WhichOneof("kind")),
            name=it.header or it.cookie or it.query_parameter,
            terminal=it.terminal,
            cookie_generate=it.cookie_generate,
            cookie_ttl_s=it.cookie_ttl_s,
            cookie_path=it.cookie_path,
        )
        for it in said.inputs
    )


def _instances(said: mesh_pb2.Endpoints) -> tuple[Instance, ...]:
    """If a stale import has no healthy instance, stand-ins let the peer's gateways choose one."""
    if not said.is_stale or any(it.healthy for it in said.endpoints):
        return tuple(map(_instance, said.endpoints))
    return tuple(
        Instance(key=f"any/{number}", service_id="", address=Address("", 0), sni=said.target_sni)
        for number in range(STAND_INS)
    )


def _instance(said: mesh_pb2.Endpoint) -> Instance:
    return Instance(
        key=said.instance_key,
        service_id=said.service_id,
        address=Address(said.address, said.port),
        weight=said.weight or 1,
        healthy=said.healthy,
        locality=locality_of(said.locality),
        sni=said.sni,
    )


def _gateways(said: mesh_pb2.Endpoints) -> tuple[Gateway, ...]:
    """Replicas behind one address count once."""
    listed = [Gateway(Address(it.address, it.port), it.healthy, it.is_shared) for it in said.gateways]
    healthy = {it.address: it for it in listed if it.healthy}
    return tuple(({it.address: it for it in listed} | healthy).values())


def locality_of(said: mesh_pb2.Locality) -> Locality:
    return Locality(said.region, said.zone) if said.region or said.zone else NOWHERE


def _ejection(said: mesh_pb2.Ejection) -> EjectionPolicy:
    base_s = said.base_ejection_ms / 1000 or _DEFAULT.base_s
    return EjectionPolicy(
        consecutive_failures=said.consecutive_failures or _DEFAULT.consecutive_failures,
        base_s=base_s,
        max_s=max(base_s, said.max_ejection_ms / 1000 or _DEFAULT.max_s),
        max_percent=said.max_ejection_percent or _DEFAULT.max_percent,
        interval_s=said.interval_ms / 1000,
        consecutive_gateway_failures=said.consecutive_gateway_failures,
        success_rate_stdevs=said.success_rate_stdev_milli / 1000,
        success_rate_min_hosts=said.success_rate_min_hosts or _DEFAULT.success_rate_min_hosts,
        success_rate_min_requests=said.success_rate_min_requests or _DEFAULT.success_rate_min_requests,
        failure_percent=said.failure_percent,
        failure_percent_min_requests=(
            said.failure_percent_min_requests or _DEFAULT.failure_percent_min_requests
        ),
    )


def health_check_of(said: mesh_pb2.HealthCheck) -> HealthCheck:
    probe = HealthCheck(ProbeKind(str(said.WhichOneof("kind")).partition("_")[0]))
    return HealthCheck(
        kind=probe.kind,
        what=said.grpc_service or said.http_path,
        interval_s=said.interval_ms / 1000 or probe.interval_s,
        timeout_s=said.timeout_ms / 1000 or probe.timeout_s,
        unhealthy_threshold=said.unhealthy_threshold or probe.unhealthy_threshold,
        healthy_threshold=said.healthy_threshold or probe.healthy_threshold,
    )
