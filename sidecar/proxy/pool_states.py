"""Shows the states of a pool's instances in the log and the counters."""

import math

import structlog

from weft.protocol.instance_states import Rank, State

from ..policy.score import HALF_LIFE_MIN_S
from .endpoint import Endpoint
from .pool import Pool

log = structlog.get_logger(__name__)


def report_changes(pool: Pool, before: dict[str, State]) -> dict[str, State]:
    """Returns the states of the avoided instances by key. `before` is the last such result."""
    states = [endpoint.health.state for endpoint in pool.endpoints.values()]
    pool.series.instances = len(states)
    pool.series.ejected = states.count(State.EJECTED)
    pool.series.unreachable = states.count(State.UNREACHABLE)
    avoided = {}
    for key, endpoint in pool.endpoints.items():
        health = endpoint.health
        if health.state.rank is Rank.AVOIDED:
            avoided[key] = health.state
        if avoided.get(key) is not before.get(key):
            _report_change(pool, endpoint, before.get(key))
    return avoided


def _report_change(pool: Pool, endpoint: Endpoint, before: State | None) -> None:
    health = endpoint.health
    target = pool.series.target
    where = {"destination": pool.name, "target": target, "instance": endpoint.key}
    if State.UNREACHABLE in (health.state, before):
        return  # `PeerPool` logs one line for all instances behind a link
    if health.state is State.EJECTED:
        pool.series.ejections += 1
        if target:  # an egress gateway's pools have no target
            pool.telemetry.recent.count_ejection((target, endpoint.key))
        breaker = health.breaker
        seconds = min(breaker.ends_at - breaker.began_at, breaker.half_lives * HALF_LIFE_MIN_S)
        log.warning("instance ejected", **where, cause=breaker.cause, seconds=math.ceil(round(seconds, 3)))
    elif health.state.rank is Rank.AVOIDED:
        log.warning("instance avoided", **where, cause=health.reason)
    elif health.rank is Rank.PREFERRED:
        log.info("instance returned", **where, was=before)
