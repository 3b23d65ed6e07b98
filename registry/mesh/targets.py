"""Compiles a target's settings: identity, balancing, limits, ejection and fail-over."""

from weft.identity.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.targets import EJECTION_FAILURES, EJECTION_OFF, RING_SIZE_DEFAULT

from ..catalog.state import Cluster
from ..config_entries.routing import (
    POLICIES,
    LoadBalancer,
    PrioritizeByLocality,
    RingHashConfig,
    ServiceResolver,
)
from ..config_entries.service_defaults import Limits, PassiveHealthCheck, ProxyDefaults, UpstreamConfig
from ..discovery_chain.chain import CONNECT_TIMEOUT_MS, Chain, ResolverNode, Side, Target
from .matching import hash_policy_to_pb, health_check_to_pb

_BALANCE = {
    "": pb.Target.BALANCE_UNSPECIFIED,
    **{name: pb.Target.Balance.Value(f"BALANCE_{name.upper()}") for name in POLICIES},
}
EJECTION_MAX_MS = 300_000
_NO_EJECTION = PassiveHealthCheck(enforcing_5xx=0)


def compile_target(
    cluster: Cluster, target: Target, chain: Chain, config: UpstreamConfig, shared: ProxyDefaults | None
) -> pb.Target:
    """Compiles a target's settings into the message for proxies.
    A target in another datacenter has no instances. It gets our trust domain, because its own is unknown."""
    leg = target.leg
    entry = target.entry
    datacenter = leg.datacenter or cluster.datacenter
    balancer = (entry and entry.balancer) or LoadBalancer()
    ring = balancer.ring_hash
    least_request = balancer.least_request
    limits = config.limits or Limits()
    node = chain.nodes.get(f"resolver:{leg.id}")
    passive = config.passive or PassiveHealthCheck()
    if target.side is Side.NEW:  # an ejection would send its calls to the old version, and hide its failures
        passive = _NO_EJECTION
    return pb.Target(
        id=leg.id,
        service=leg.service,
        subset=leg.subset,
        datacenter=datacenter,
        trust_domain=cluster.trust_domain,
        spiffe_id=SpiffeId(cluster.trust_domain, datacenter, leg.service).uri,
        balance=_BALANCE[config.balance or balancer.policy or ("least_request" if least_request else "")],
        hash=hash_policy_to_pb(balancer.hash_policies),
        ring_size_min=_ring_minimum(ring) if ring else 0,
        ring_size_max=ring.maximum if ring else 0,
        choice_count=least_request.choice_count if least_request else 0,
        connect_timeout_ms=config.connect_timeout_ms or _connect_timeout_ms(entry),
        ejection=_ejection_to_pb(passive),
        max_connections=limits.max_connections,
        max_pending_requests=limits.max_pending,
        max_requests=limits.max_requests,
        failover=node.failover if isinstance(node, ResolverNode) else (),
        prioritize_by_locality=_prefers_locality(entry, shared),
        slow_start_ms=balancer.slow_start_ms,
        panic_percent=passive.panic_percent,
        health_check=None if leg.instance_id else health_check_to_pb(config.active),
    )


def imported_target(
    cluster: Cluster, target: Target, chain: Chain, config: UpstreamConfig, export: pb.Target | None
) -> pb.Target:
    """Compiles a target in a peer. The peer's export supplies the settings that we leave unset. Limits,
    ejection and health checks are always ours."""
    merged = compile_target(cluster, target, chain, config, None)
    entry = target.entry
    if export is None:
        return merged
    merged.datacenter = export.datacenter
    merged.trust_domain = export.trust_domain
    merged.spiffe_id = export.spiffe_id
    merged.failover[:] = export.failover
    merged.prioritize_by_locality |= export.prioritize_by_locality
    if not (config.connect_timeout_ms or (entry and entry.connect_timeout_ms)):
        merged.connect_timeout_ms = export.connect_timeout_ms
    if not (entry and entry.balancer):
        merged.balance = merged.balance if config.balance else export.balance
        merged.hash.inputs.extend(export.hash.inputs)
        merged.ring_size_min = export.ring_size_min
        merged.ring_size_max = export.ring_size_max
        merged.choice_count = export.choice_count
        merged.slow_start_ms = export.slow_start_ms
    return merged


def _ring_minimum(ring: RingHashConfig) -> int:
    """Returns the minimum ring size, capped at the maximum: every data plane refuses a larger minimum."""
    return ring.maximum if 0 < ring.maximum < (ring.minimum or RING_SIZE_DEFAULT) else ring.minimum


def _connect_timeout_ms(entry: ServiceResolver | None) -> int:
    return (entry and entry.connect_timeout_ms) or CONNECT_TIMEOUT_MS


def _prefers_locality(entry: ServiceResolver | None, shared: ProxyDefaults | None) -> bool:
    own = entry.locality if entry else None
    locality = own if own and own.mode else (shared and shared.locality) or PrioritizeByLocality()
    return locality.mode == "failover"


def _ejection_to_pb(check: PassiveHealthCheck) -> pb.Ejection:
    in_a_row = check.consecutive_5xx or check.max_failures
    return pb.Ejection(
        consecutive_failures=EJECTION_OFF if check.enforcing_5xx == 0 else in_a_row or EJECTION_FAILURES,
        base_ejection_ms=check.base_ejection_ms,
        max_ejection_ms=check.max_ejection_ms or max(check.base_ejection_ms, EJECTION_MAX_MS),
        max_ejection_percent=check.max_ejection_percent,
        interval_ms=check.interval_ms,
        consecutive_gateway_failures=0 if check.enforcing_gateway == 0 else check.consecutive_gateway,
        success_rate_stdev_milli=round(check.success_rate_stdev * 1000),
        success_rate_min_hosts=check.success_rate_min_hosts,
        success_rate_min_requests=check.success_rate_min_requests,
        failure_percent=check.failure_percent,
        failure_percent_min_requests=check.failure_percent_min_requests,
    )
