# Hot path: bench/telemetry.py
"""Least request and round robin, which pick the instance for a request. Both respect weights. Sans-IO."""

from collections.abc import Callable, Sequence
from math import gcd
from typing import Protocol

from .instance_health import InstanceHealth

# The longest round-robin schedule. It has one turn per unit of weight, so larger weights are scaled down.
TURNS_MAX = 4096
FURTHER_CHOICES = 3


class EndpointLike(Protocol):
    """`active` counts our open requests. `weight` is at least 1."""

    active: int
    health: InstanceHealth
    weight: int


def least_request[E: EndpointLike](endpoints: Sequence[E], random: Callable[[], float]) -> E:
    """The less loaded of two instances chosen at random ("power of two choices", Mitzenmacher 2001).

    If the score has lowered the winner's weight, both may be bad, so it is compared with a few more.
    `random` gives floats in [0, 1). `endpoints` must not be empty.
    """
    count = len(endpoints)
    if count == 1:
        return endpoints[0]
    first = int(random() * count)
    second = int(random() * (count - 1))
    if second >= first:  # makes the two distinct, with every pair equally likely
        second += 1
    best = less_loaded(endpoints[first], endpoints[second], random)
    if best.health.weight < 1 and count > 2:
        for offset in range(1, FURTHER_CHOICES + 1):
            best = less_loaded(best, endpoints[(second + offset) % count], random)
    return best


def less_loaded[E: EndpointLike](one: E, other: E, random: Callable[[], float]) -> E:
    """Returns the instance with fewer open requests for its weight, as configured and as scored."""
    health = one.health
    other_health = other.health
    load = one.active - health.idle_streams + health.short_connections
    other_load = other.active - other_health.idle_streams + other_health.short_connections
    # The +1 counts the new request.
    cost = (load + 1 if load > 0 else 1) * other.weight * other_health.weight
    other_cost = (other_load + 1 if other_load > 0 else 1) * one.weight * health.weight
    winner, loser = (one, other) if cost <= other_cost else (other, one)
    if loser.weight < winner.weight and (load if loser is one else other_load) <= 0:
        # The lighter instance is idle. It would lose every time under light load, so draw lots.
        return one if random() * (cost + other_cost) < other_cost else other
    return winner


class RoundRobin:
    """Weighted round robin. Pass the same `endpoints` object each time, or the schedule is rebuilt."""

    __slots__ = ("_next", "_planned_for", "_turns")

    def __init__(self) -> None:
        self._planned_for: Sequence[EndpointLike] | None = None
        self._turns: list[int] = []
        self._next = 0

    def pick[E: EndpointLike](self, endpoints: Sequence[E]) -> E:
        """The endpoint whose turn it is. `endpoints` must not be empty."""
        turns = self._turns
        if self._planned_for is not endpoints:
            turns = self._turns = build_schedule([endpoint.weight for endpoint in endpoints])
            self._planned_for = endpoints
        self._next = turn = (self._next + 1) % len(turns)
        return endpoints[turns[turn]]


def build_schedule(weights: Sequence[int]) -> list[int]:
    """Returns a round-robin schedule: indexes into `weights`, each repeated by its weight and evenly spread.
    Equal weights give 0, 1, 2, ...; {5, 1, 1} gives 0, 0, 1, 0, 2, 0, 0 (smooth weighted round robin)."""
    common = gcd(*weights)
    shares = [weight // common for weight in weights]
    total = sum(shares)
    if total > TURNS_MAX:
        shares = [max(1, share * TURNS_MAX // total) for share in shares]
        total = sum(shares)
    if total == len(shares):
        return list(range(total))
    return _interleave(shares, total)


def _interleave(shares: Sequence[int], total: int) -> list[int]:
    credit = [0] * len(shares)
    turns = []
    for _ in range(total):
        credit = [have + share for have, share in zip(credit, shares, strict=True)]
        chosen = max(range(len(credit)), key=credit.__getitem__)
        credit[chosen] -= total
        turns.append(chosen)
    return turns
