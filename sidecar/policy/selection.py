"""Sorts the instances of a target into those that get requests and those that stand by. Sans-IO.

Requests go to the preferred instances, or to the avoided ones if there are none. With locality on, our zone
comes first, then our region. If too few instances are preferred and no fail-over can help, all instances get
requests ("panic"), because the few would be overloaded.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from weft.protocol.instance_states import Rank

from ..config.traffic import NO_LOCALITY, Locality, Target
from .instance_health import InstanceHealth

# During slow start, weights are multiplied by WEIGHT_SCALE to rise in steps of 1%. A new instance
# begins at the fraction SLOW_START_MIN of its weight, as in Envoy.
WEIGHT_SCALE = 100
SLOW_START_MIN = 0.1


class Host(Protocol):
    """An instance in a pool. `joined_at` is infinite for the pool's initial instances."""

    key: str
    share: int
    weight: int
    active: int
    health: InstanceHealth
    joined_at: float
    locality: Locality
    is_full: bool
    has_queue: bool

    @property
    def opened(self) -> int: ...

    @property
    def is_app_down(self) -> bool: ...

    @property
    def seems_reachable(self) -> bool: ...


class Selection[H: Host](NamedTuple):
    live: list[H]  # they get the requests
    standby: list[H]  # preferred, but further away
    reserve: list[H]  # avoided; they get a request that has nowhere else to go
    usable_weight: int  # the configured weight that need not fail over


def select[H: Host](hosts: Sequence[H], target: Target, here: Locality, can_fail_over: bool) -> Selection[H]:
    """Sorts `hosts` by their use, and keeps their order.

    `here` is our own locality. `can_fail_over` is True if a fail-over target has a preferred instance.
    """
    hosts = [host for host in hosts if host.health.is_reachable]  # probes try the others
    avoided = [host for host in hosts if host.health.rank is Rank.AVOIDED]
    preferred = [host for host in hosts if host.health.rank is Rank.PREFERRED]
    weight = sum(host.share for host in preferred)
    if len(preferred) * 100 < target.panic_percent * len(hosts):
        fails_over = can_fail_over and (target.proportional_failover or not preferred)
        if not fails_over:
            return Selection(list(hosts), [], [], weight)
    if not preferred and not can_fail_over:
        return Selection(avoided, [], [], 0)
    if not target.by_locality or here == NO_LOCALITY:
        return Selection(preferred, [], avoided, weight)
    live = _nearest(preferred, here)
    taken = set(map(id, live))
    return Selection(live, [host for host in preferred if id(host) not in taken], avoided, weight)


def _nearest[H: Host](hosts: list[H], here: Locality) -> list[H]:
    zone = [host for host in hosts if host.locality == here]
    return zone or [host for host in hosts if host.locality.region == here.region] or hosts


def apply_slow_start(hosts: Sequence[Host], slow_start_s: float, now: float) -> bool:
    """Sets each host's `weight` from its `share` and its age. Returns whether any is still in slow start."""
    if not (slow_start_s and any(0 <= now - host.joined_at < slow_start_s for host in hosts)):
        for host in hosts:
            host.weight = host.share
        return False
    for host in hosts:
        age_s = now - host.joined_at
        grown = max(SLOW_START_MIN, age_s / slow_start_s) if 0 <= age_s < slow_start_s else 1.0
        host.weight = max(1, int(host.share * WEIGHT_SCALE * grown))
    return True
