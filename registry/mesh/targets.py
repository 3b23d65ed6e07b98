"""Compiles a target's settings: identity, balancing, limits, ejection and fail-over."""

from weft.kernel.spiffe import SpiffeId
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.targets import RING_SIZE_DEFAULT

from ..catalog.state import Cluster
from ..config_entries.routing import (
    POLICIES,
    LoadBalancer,
    PrioritizeByLocality,
    RingHashConfig,
    ServiceResolver,
)
from ..config_entries.service_defaults import Limits, PassiveHealthCheck, ProxyDefaults, UpstreamConfig
from ..discovery_chain.chain import CONNECT_TIMEOUT_MS, Chain, ResolverNode, Target
from .matching import hash_policy, health_check

_BALANCE = {
    "": pb.Target.BALANCE_LEAST_REQUEST,
    **{name: pb.Target.Balance.Value(f"BALANCE_{name.upper()}") for name in POLICIES},
}
NEVER = 10_000  # a threshold of consecutive failures so high that it switches ejection off
EJECTION_FAILURES = 5
EJECTION_BASE_MS, EJECTION_MAX_MS = 30_000, 300_000


def target_of(
    cluster: Cluster, target: Target, chain: Chain, told: UpstreamConfig, shared: ProxyDefaults | None
) -> pb.Target:
    """A target in another datacenter gets our trust domain, as its own is unknown. It has no instances."""
    leg, entry = target.leg, target.entry
    datacenter = leg.datacenter or cluster.datacenter
    balancer = (entry and entry.balancer) or LoadBalancer()
    ring, least, limits = balancer.ring_hash, balancer.least_request, told.limits or Limits()
    node = chain.nodes.get(f"resolver:{leg.id}")
    passive = told.passive or PassiveHealthCheck()
    return pb.Target(
        id=leg.id,
        service=leg.service,
        subset=leg.subset,
        datacenter=datacenter,
        trust_domain=cluster.trust_domain,
        spiffe_id=SpiffeId(cluster.trust_domain, datacenter, leg.service).uri,
        balance=_BALANCE[told.balance or balancer.policy],
        hash=hash_policy(balancer.hash_policies),
        ring_size_min=_ring_minimum(ring) if ring else 0,
        ring_size_max=ring.maximum if ring else 0,
        choice_count=least.choice_count if least else 0,
        connect_timeout_ms=told.connect_timeout_ms or _connect_timeout_ms(entry),
        ejection=_ejection(passive),
        max_connections=limits.max_connections,
        max_pending_requests=limits.max_pending,
        max_requests=limits.max_requests,
        failover=node.failover if isinstance(node, ResolverNode) else (),
        prioritize_by_locality=_by_locality(entry, shared),
        slow_start_ms=balancer.slow_start_ms,
        panic_percent=passive.panic_percent,
        health_check=health_check(told.active),
    )


def imported_target(
    cluster: Cluster, target: Target, chain: Chain, told: UpstreamConfig, said: pb.Target | None
) -> pb.Target:
    """The owner's resolver fills in our unset settings, except limits, ejection and health checks."""
    made, entry = target_of(cluster, target, chain, told, None), target.entry
    if said is None:
        return made
    made.datacenter, made.trust_domain, made.spiffe_id = said.datacenter, said.trust_domain, said.spiffe_id
    made.failover[:] = said.failover
    made.prioritize_by_locality |= said.prioritize_by_locality
    if not (told.connect_timeout_ms or (entry and entry.connect_timeout_ms)):
        made.connect_timeout_ms = said.connect_timeout_ms
    if not (entry and entry.balancer):
        made.balance = made.balance if told.balance else said.balance
        made.hash.inputs.extend(said.hash.inputs)
        made.ring_size_min, made.ring_size_max = said.ring_size_min, said.ring_size_max
        made.choice_count, made.slow_start_ms = said.choice_count, said.slow_start_ms
    return made


def _ring_minimum(ring: RingHashConfig) -> int:
    """The maximum wins, because every data plane refuses a minimum above it."""
    return ring.maximum if 0 < ring.maximum < (ring.minimum or RING_SIZE_DEFAULT) else ring.minimum


def _connect_timeout_ms(entry: ServiceResolver | None) -> int:
    return (entry and entry.connect_timeout_ms) or CONNECT_TIMEOUT_MS


def _by_locality(entry: ServiceResolver | None, shared: ProxyDefaults | None) -> bool:
    """The resolver's setting overrides that of proxy-defaults."""
    own = entry.locality if entry else None
    said = own if own and own.mode else (shared and shared.locality) or PrioritizeByLocality()
    return said.mode == "failover"


def _ejection(said: PassiveHealthCheck) -> pb.Ejection:
    base_ms = said.base_ejection_ms or EJECTION_BASE_MS
    in_a_row = said.consecutive_5xx or said.max_failures
    return pb.Ejection(
        consecutive_failures=NEVER if said.enforcing_5xx == 0 else in_a_row or EJECTION_FAILURES,
        base_ejection_ms=base_ms,
        max_ejection_ms=said.max_ejection_ms or max(base_ms, EJECTION_MAX_MS),
        max_ejection_percent=said.max_ejection_percent,
        interval_ms=said.interval_ms,
        consecutive_gateway_failures=0 if said.enforcing_gateway == 0 else said.consecutive_gateway,
        success_rate_stdev_milli=round(said.success_rate_stdev * 1000),
        success_rate_min_hosts=said.success_rate_min_hosts,
        success_rate_min_requests=said.success_rate_min_requests,
        failure_percent=said.failure_percent,
        failure_percent_min_requests=said.failure_percent_min_requests,
    )
