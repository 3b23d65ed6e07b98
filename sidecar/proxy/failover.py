"""Chooses among the pools of a target with proportional fail-over. `policy.failover` has the rules."""

from typing import TYPE_CHECKING

from ..policy.failover import can_retry_same_target, pick_target
from ..policy.hashing import hash64, to_fraction

if TYPE_CHECKING:
    from .endpoint import Endpoint
    from .exchange import Exchange
    from .pool import Pool


def should_fail_over(pool: "Pool", key: int | None) -> bool:
    """Whether this request fails over from `pool` to another target. `key` is the request's hash."""
    return bool(pick_target([it.health for it in (pool, *pool.failover)], _pick_point(pool, key, b"leave")))


def pick_endpoint(pool: "Pool", key: int | None) -> "Endpoint | None":
    index = pick_target([it.health for it in pool.failover], _pick_point(pool, key, b"away"))
    return None if index is None else pool.failover[index].pick(key, here=True)


def _pick_point(pool: "Pool", key: int | None, salt: bytes) -> float:
    """A number in [0, 1) that selects the target. It is random, unless the request has a hash."""
    return pool.random() if key is None else to_fraction(hash64(b"%d" % key, salt))


def pick_for_retry(
    pool: "Pool", exchange: "Exchange", failed: "Endpoint | None", number: int
) -> "Endpoint | None":
    """An untried instance for attempt `number`. Prefers instances that are not failing, then near targets."""
    tried = (failed, *(exchange.request_state.tried if exchange.request_state is not None else ()))
    pools = [pool, *pool.failover]
    if not can_retry_same_target(number, exchange.plan.retry):
        doubted = {it.pool for it in tried if it is not None and it.is_failing}
        pools.sort(key=lambda it: it in doubted)
    untried = [[it for it in candidate.live if it not in tried] for candidate in pools]
    well = [[it for it in endpoints if not it.is_failing] for endpoints in untried]
    choice = next(filter(None, well + untried), None)
    key = exchange.request_state.hash_key if exchange.request_state is not None else None
    return choice[0].pool.pick_among(choice, key) if choice else None


def has_healthy_failover(pool: "Pool", failed: "Pool | None") -> bool:
    """Whether the route includes another cluster, and a pool other than `failed` has a working instance."""
    pools = (pool, *pool.failover)
    return any(it.is_remote for it in pools) and any(
        not endpoint.is_failing for it in pools if it is not failed for endpoint in it.live
    )
