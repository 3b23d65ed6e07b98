"""The load-balancing policies. `balance` holds the hot functions. Sans-IO.

A new policy needs a row in `POLICIES` here and a value of `Target.Balance` in mesh.proto. The value
BALANCE_SOME_NAME is the policy "some_name". The registry allows HashPolicies for names that end in "_hash".
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import partial, reduce
from itertools import accumulate
from typing import NamedTuple, Protocol

from weft.proxy_rules.targets import RING_POINTS_MAX

from ..config.traffic import HashPolicy, Target
from .balance import RoundRobin, less_loaded
from .hash_balancers import HashedHost, MaglevBalancer, RingHashBalancer
from .instance_health import InstanceHealth


class BalancedHost(HashedHost, Protocol):
    active: int
    health: InstanceHealth
    weight: int


class Balancer(Protocol):
    """Picks the instance for a request.
    The pool calls `rebuild` when its live instances change, and passes the same non-empty list to `pick`."""

    def rebuild(self, live: Sequence[BalancedHost]) -> None: ...

    def pick[E: BalancedHost](self, live: Sequence[E], key: int | None) -> E: ...


class Policy(NamedTuple):
    """A load-balancing policy. `make` builds its balancer. `hashed` is True if it uses the request's hash."""

    make: Callable[[Target, Callable[[], float]], Balancer | None]
    hashed: bool = False


def _least_request(target: Target, random: Callable[[], float]) -> Balancer | None:
    return LeastRequestBalancer(target.choice_count, random) if target.choice_count > 2 else None


def _ring_hash(target: Target, random: Callable[[], float]) -> Balancer:
    return RingHashBalancer(random, target.ring_size_min, min(target.ring_size_max, RING_POINTS_MAX))


POLICIES = {
    "least_request": Policy(_least_request),
    "round_robin": Policy(lambda target, random: RoundRobinBalancer()),
    "random": Policy(lambda target, random: RandomBalancer(random)),
    "ring_hash": Policy(_ring_hash, hashed=True),
    "maglev": Policy(lambda target, random: MaglevBalancer(random), hashed=True),
}
HASHED = frozenset(name for name, policy in POLICIES.items() if policy.hashed)


def balancer_for(target: Target, old: Balancer | None, random: Callable[[], float]) -> Balancer | None:
    """Returns the target's balancer, reusing `old` if it is equivalent.
    Returns None for the default policy (least request with two choices), which needs no balancer object."""
    balancer = POLICIES[target.balance].make(target, random)
    return old if type(old) is type(balancer) and _has_same_settings(old, balancer) else balancer


def hash_policy_of(target: Target) -> HashPolicy:
    return target.hash if target.balance in HASHED else ()


def _has_same_settings(one: Balancer | None, other: Balancer | None) -> bool:
    settings = getattr(one, "settings", None)
    return settings == getattr(other, "settings", None)


class RoundRobinBalancer:
    def __init__(self) -> None:
        self._turns = RoundRobin()

    def rebuild(self, live: Sequence[BalancedHost]) -> None:
        pass  # RoundRobin builds its schedule on the first pick

    def pick[E: BalancedHost](self, live: Sequence[E], key: int | None) -> E:
        return self._turns.pick(live)


class RandomBalancer:
    def __init__(self, random: Callable[[], float]) -> None:
        self._random = random
        self._bounds: list[int] = []

    def rebuild(self, live: Sequence[BalancedHost]) -> None:
        self._bounds = list(accumulate(host.weight for host in live))

    def pick[E: BalancedHost](self, live: Sequence[E], key: int | None) -> E:
        point = self._random() * self._bounds[-1]
        return live[min(bisect_left(self._bounds, point), len(live) - 1)]


class LeastRequestBalancer:
    """Draws `choices` instances at random, and picks the least loaded."""

    def __init__(self, choices: int, random: Callable[[], float]) -> None:
        self.settings = choices
        self._random = random

    def rebuild(self, live: Sequence[BalancedHost]) -> None:
        pass

    def pick[E: BalancedHost](self, live: Sequence[E], key: int | None) -> E:
        count = len(live)
        first = int(self._random() * count)  # a random start, because the first candidate wins a tie
        if count <= self.settings:
            drawn = [*live[first:], *live[:first]]
        else:
            drawn = [live[first], *(live[int(self._random() * count)] for _ in range(self.settings - 1))]
        return reduce(partial(less_loaded, random=self._random), drawn)
