"""Divides the configured limits evenly among workers, since the kernel spreads the connections. Sans-IO."""

from dataclasses import replace

from ..config.admission import RateLimit
from ..config.snapshot import Inbound, Snapshot
from ..config.traffic import Route, Target, Upstream


def divide_limits(snapshot: Snapshot, workers: int) -> Snapshot:
    if workers == 1:
        return snapshot
    return replace(
        snapshot,
        inbound=_divide_inbound(snapshot.inbound, workers),
        targets={name: _divide_target(target, workers) for name, target in snapshot.targets.items()},
        upstreams={
            name: _divide_upstream(upstream, workers) for name, upstream in snapshot.upstreams.items()
        },
    )


def _divide_inbound(inbound: Inbound, workers: int) -> Inbound:
    limits = tuple(_divide_rate_limit(limit, workers) for limit in inbound.admission.limits)
    return replace(
        inbound,
        connections_max=_ceil_div(inbound.connections_max, workers),
        admission=replace(inbound.admission, limits=limits),
        other_ports={
            name: _divide_inbound(port_inbound, workers) for name, port_inbound in inbound.other_ports.items()
        },
    )


def _divide_rate_limit(limit: RateLimit, workers: int) -> RateLimit:
    return replace(limit, per_second=limit.per_second / workers, burst=max(1.0, limit.burst / workers))


def _divide_target(target: Target, workers: int) -> Target:
    return replace(
        target,
        connections_max=_ceil_div(target.connections_max, workers),
        pending_max=_ceil_div(target.pending_max, workers),
        requests_max=_ceil_div(target.requests_max, workers),
    )


def _divide_upstream(upstream: Upstream, workers: int) -> Upstream:
    return replace(upstream, routes=tuple(_divide_route(route, workers) for route in upstream.routes))


def _divide_route(route: Route, workers: int) -> Route:
    if route.retry is None:
        return route
    return replace(route, retry=replace(route.retry, budget_min=_ceil_div(route.retry.budget_min, workers)))


def _ceil_div(bound: int, workers: int) -> int:
    """Returns one worker's share of a limit, rounded up. A limit of 0 (unlimited) stays 0."""
    return -(-bound // workers)
