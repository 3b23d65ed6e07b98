"""Sans-IO. The load-balancing policies. `balance` holds the hot functions.

A new policy needs a row in `POLICIES` here and a value of `Target.Balance` in mesh.proto. The value
BALANCE_SOME_NAME is the policy "some_name". The registry allows HashPolicies for names that end in "_hash".
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import NamedTuple, Protocol, TypeVar

from weft.proxy_rules.targets import RING_POINTS_MAX

from ..config.traffic import Target
from .balance import RoundRobin
from .hashing import hash64
from .instance_health import InstanceHealth

# Maglev's table sizes. It uses the smallest that gives 100 slots per instance (Eisenbud et al. 2016, 5.3).
MAGLEV_SIZES = (1009, 4099, 16411, 65537)
_PLACES = 100


class BalancedHost(Protocol):
    key: str
    active: int
    health: InstanceHealth
    weight: int


E = TypeVar("E", bound=BalancedHost)


class Balancer(Protocol):
    """Picks the instance for a request.
    The pool calls `rebuild` when its live instances change, and passes the same non-empty list to `pick`."""

    def rebuild(self, live: Sequence[BalancedHost]) -> None: ...

    def pick(self, live: Sequence[E], key: int | None) -> E: ...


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
    if balancer is None:
        return None
    return old if type(old) is type(balancer) and old is not None and is_same(old, balancer) else balancer


def is_same(one: Balancer, other: Balancer) -> bool:
    settings = getattr(one, "settings", None)
    return settings == getattr(other, "settings", None)


class RoundRobinBalancer:
    def __init__(self) -> None:
        self._turns = RoundRobin()

    def rebuild(self, live: Sequence[BalancedHost]) -> None:
        pass  # RoundRobin builds its schedule on the first pick

    def pick(self, live: Sequence[E], key: int | None) -> E:
        return self._turns.pick(live)


class RandomBalancer:
    def __init__(self, random: Callable[[], float]) -> None:
        self._random = random
        self._bounds: list[int] = []

    def rebuild(self, live: Sequence[BalancedHost]) -> None:
        self._bounds = list(accumulate(it.weight for it in live))

    def pick(self, live: Sequence[E], key: int | None) -> E:
        point = self._random() * self._bounds[-1]
        return live[min(bisect_left(self._bounds, point), len(live) - 1)]


class LeastRequestBalancer:
    """Draws `choices` instances at random, and picks the least loaded."""

    def __init__(self, choices: int, random: Callable[[], float]) -> None:
        self.settings = choices
        self._random = random

    def rebuild(self, live: Sequence[BalancedHost]) -> None:
        pass

    def pick(self, live: Sequence[E], key: int | None) -> E:
        count = len(live)
        first = int(self._random() * count)  # a random start, because the first candidate wins a tie
        if count <= self.settings:
            drawn = [*live[first:], *live[:first]]
        else:
            drawn = [live[first], *(live[int(self._random() * count)] for _ in range(self.settings - 1))]
        return min(drawn, key=lambda it: (max(it.active + it.health.extra_load, 0) + 1) / it.weight)


class RingHashBalancer:
    """Consistent hashing. Each instance gets points on the ring in proportion to its weight.

    Adding or removing an instance moves only that instance's share of the keys.
    """

    def __init__(self, random: Callable[[], float], size_min: int, size_max: int) -> None:
        self.settings = (size_min, size_max)
        self._random = random
        self._cache: dict[tuple[str, int], list[int]] = {}  # caches points, since hashing is costly
        self._points: list[int] = []
        self._owners: list[int] = []

    def rebuild(self, live: Sequence[BalancedHost]) -> None:
        if not live:
            return
        unit = self._points_per_weight(sum(it.weight for it in live))
        cache: dict[tuple[str, int], list[int]] = {}
        placed: list[tuple[int, int]] = []
        for number, it in enumerate(live):
            of = it.key, max(1, round(unit * it.weight))
            points = cache[of] = self._cache.get(of) or _ring_points(*of)
            placed += [(point, number) for point in points]
        placed.sort()
        self._cache = cache
        self._points = [point for point, _ in placed]
        self._owners = [number for _, number in placed]

    def _points_per_weight(self, total: int) -> float:
        """Returns the ring points per unit of weight: usually a power of two, so that it seldom changes."""
        size_min, size_max = self.settings
        unit = 1 << max(0, (-(-size_min // total) - 1).bit_length())
        return unit if unit * total <= size_max else size_max / total

    def pick(self, live: Sequence[E], key: int | None) -> E:
        if key is None:
            return live[int(self._random() * len(live))]
        at = bisect_left(self._points, key)
        return live[self._owners[at if at < len(self._points) else 0]]


def _ring_points(key: str, count: int) -> list[int]:
    return [hash64(f"{key}_{number}".encode()) for number in range(count)]


class MaglevBalancer:
    """Consistent hashing by a lookup table, which the instances fill in proportion to their weights."""

    def __init__(self, random: Callable[[], float]) -> None:
        self._random = random
        self._table: list[int] = []

    def rebuild(self, live: Sequence[BalancedHost]) -> None:
        if live:
            self._table = _maglev_table([(it.key, it.weight) for it in live])

    def pick(self, live: Sequence[E], key: int | None) -> E:
        if key is None:
            return live[int(self._random() * len(live))]
        return live[self._table[key % len(self._table)]]


def _maglev_table(entries: Sequence[tuple[str, int]]) -> list[int]:
    """Builds the lookup table from (key, weight) pairs (Eisenbud et al. 2016, section 3.4). As in Envoy, the
    heaviest instance gets a slot in every round, and the others proportionally less often."""
    wanted = len(entries) * _PLACES
    size = next((it for it in MAGLEV_SIZES if it >= wanted), MAGLEV_SIZES[-1])
    heaviest = max(weight for _, weight in entries)
    # Sort by key, so that all sidecars build the same table.
    order = sorted(range(len(entries)), key=lambda number: entries[number][0])
    at = [hash64(key.encode(), b"offset") % size for key, _ in entries]
    skip = [hash64(key.encode(), b"skip") % (size - 1) + 1 for key, _ in entries]
    due = [0] * len(entries)
    table = [-1] * size
    left = size
    while True:
        for number in order:
            due[number] += entries[number][1]
            if due[number] < heaviest:
                continue
            due[number] -= heaviest
            place = at[number]
            while table[place] >= 0:
                place = (place + skip[number]) % size
            table[place] = number
            at[number] = (place + skip[number]) % size
            left -= 1
            if not left:
                return table
