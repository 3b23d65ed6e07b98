"""The balancers that pick an instance by the request's hash: the ring and Maglev. Sans-IO.

A pick depends only on the hash and on the live instances' keys and weights, so all callers agree. Only the
ratios of the weights count, because slow start scales them all.
"""

from array import array
from bisect import bisect_left, insort
from collections.abc import Callable, Sequence
from functools import lru_cache
from math import ceil, inf
from typing import NamedTuple, Protocol

from .hashing import HASH_BITS, hash64, hash_series

# A ring has its configured size with this many instances. Changing any of these numbers remaps keys.
NOMINAL_INSTANCES = 4
INSTANCE_POINTS_MAX = 256  # each point costs a hash and 8 bytes
PROBES_MAX = 8  # each probe costs a request a search of the ring
_NEXT_PROBE = 0x9E3779B97F4A7C15  # Knuth's multiplicative hash
_HASH_MASK = (1 << HASH_BITS) - 1

# A point is one 64-bit number: its position on the ring, followed by the number of its owning instance.
_OWNER_BITS = 16  # enough for ENDPOINTS_MAX
_OWNER_MASK = (1 << _OWNER_BITS) - 1
_PLACE_MASK = _HASH_MASK ^ _OWNER_MASK
_CIRCLE = 1 << (HASH_BITS - _OWNER_BITS)
# The points are kept in a sorted array for each sector of the ring, so that an insertion shifts few of them.
_SECTOR_BITS = 8
_SECTORS = 1 << _SECTOR_BITS
_SECTOR_SHIFT = HASH_BITS - _SECTOR_BITS
_UPDATED_SHARE_MAX = 0.25  # if more of the instances change, sorting a new ring is faster

RING_INSTANCES = 256  # a larger pool would take too long to build its ring, and so begins to use a sparse one
SPARSE_POINTS = 16
HAND_OVER_STEPS = 250

MAGLEV_SLOTS = 1009
# Up to this many instances have 100 slots each, as Eisenbud et al. 2016 advise in section 5.3.
MAGLEV_INSTANCES = 10
MAGLEV_RING_SIZE = 4096


class HashedHost(Protocol):
    key: str
    weight: int


class RingShape(NamedTuple):
    points: int  # of each instance
    probes: int  # the number of ring positions at which a key is looked up


def ring_shape(size_min: int, size_max: int) -> RingShape:
    """Returns the points per instance and the probes per key for a configured range of ring sizes.

    A size that needs more than INSTANCE_POINTS_MAX points gets more probes instead: k probes spread the keys
    as evenly as 2k - 1 times the points do.
    """
    power_of_two = 1 << ((max(size_min, 1) - 1) // NOMINAL_INSTANCES).bit_length()
    wanted = max(1, min(power_of_two, size_max // NOMINAL_INSTANCES))
    points = min(wanted, INSTANCE_POINTS_MAX)
    return RingShape(points, min(ceil((wanted / points + 1) / 2), PROBES_MAX))


class _Ring:
    """A consistent-hash ring with weighted instances.

    A key goes to the instance with the smallest distance from the key to its next point, divided by its
    weight. Every instance has the same number of points, whatever its weight and the size of the pool. So its
    distance from a key never depends on the others, and a change moves keys only from or to the instance that
    changed.
    """

    def __init__(self, shape: RingShape) -> None:
        self._shape = shape
        self._sectors: list[array[int]] = []
        self._owners: dict[str, int] = {}  # each instance's number in the points, by its key
        self._positions: dict[int, int] = {}  # each owner's position among the live instances
        self._heaviest = 1

    def rebuild(self, live: Sequence[HashedHost]) -> None:
        """Updates the ring to hold the `live` instances.

        It hashes only the points of the instances that have come or gone, unless those are many.
        """
        keys = {host.key for host in live}
        if len(keys ^ self._owners.keys()) > len(keys) * _UPDATED_SHARE_MAX:
            self._build(keys)
        else:
            self._update(keys)
        self._positions = self._positions_in(live)
        self._heaviest = max(host.weight for host in live)

    def _build(self, keys: set[str]) -> None:
        self._owners = {key: owner for owner, key in enumerate(keys)}
        sectors = self._sectors = [array("Q") for _ in range(_SECTORS)]
        for key, owner in self._owners.items():
            for point in self._points(key, owner):
                sectors[point >> _SECTOR_SHIFT].append(point)
        for number, sector in enumerate(sectors):
            sectors[number] = array("Q", sorted(sector))

    def _update(self, keys: set[str]) -> None:
        for key in self._owners.keys() - keys:
            for point in self._points(key, self._owners.pop(key)):
                sector = self._sectors[point >> _SECTOR_SHIFT]
                del sector[bisect_left(sector, point)]
        unused = set(range(len(keys))).difference(self._owners.values())
        for key in keys - self._owners.keys():
            owner = self._owners[key] = unused.pop()
            for point in self._points(key, owner):
                insort(self._sectors[point >> _SECTOR_SHIFT], point)

    def _points(self, key: str, owner: int) -> list[int]:
        return [point & _PLACE_MASK | owner for point in hash_series(f"{key}_".encode(), self._shape.points)]

    def _positions_in(self, hosts: Sequence[HashedHost]) -> dict[int, int]:
        return {self._owners[host.key]: position for position, host in enumerate(hosts)}

    def pick[E: HashedHost](self, live: Sequence[E], key: int) -> E:
        return self._nearest(live, self._positions, key)

    def pick_among[E: HashedHost](self, some: Sequence[E], key: int) -> E:
        return self._nearest(some, self._positions_in(some), key)

    def _nearest[E: HashedHost](self, hosts: Sequence[E], positions: dict[int, int], key: int) -> E:
        """Returns the host with the smallest weighted distance from any of the key's probes.

        It walks the ring from each probe until not even the heaviest instance could be nearer. The number of
        steps is about the highest weight divided by the mean one.
        """
        best = hosts[0]
        best_distance = inf
        for _ in range(self._shape.probes):
            start = key >> _OWNER_BITS
            number = key >> _SECTOR_SHIFT
            sector = self._sectors[number]
            at = bisect_left(sector, key & _PLACE_MASK)
            while True:
                while at == len(sector):
                    number += 1
                    if number == _SECTORS:
                        number = 0
                        start = start - _CIRCLE
                    sector = self._sectors[number]
                    at = 0
                point = sector[at]
                way = (point >> _OWNER_BITS) - start
                if way / self._heaviest > best_distance or way >= _CIRCLE:
                    break
                position = positions.get(point & _OWNER_MASK)
                if position is not None:
                    host = hosts[position]
                    distance = way / host.weight
                    # A tie goes by key, since the owners' numbers depend on the pool's history.
                    if distance < best_distance or (distance == best_distance and host.key < best.key):
                        best = host
                        best_distance = distance
                at += 1
            key = key * _NEXT_PROBE & _HASH_MASK
        return best


class _Table:
    """Maglev's lookup table, which the instances fill in proportion to their weights. That is more even than
    a ring, but a change also moves a few keys between the other instances."""

    def __init__(self) -> None:
        self._table: Sequence[int] = ()

    def rebuild(self, live: Sequence[HashedHost]) -> None:
        self._table = _maglev_table(_weights_by_key(live))

    def pick[E: HashedHost](self, live: Sequence[E], key: int) -> E:
        return live[self._table[key % MAGLEV_SLOTS]]

    def pick_among[E: HashedHost](self, some: Sequence[E], key: int) -> E:
        return some[_maglev_table(_weights_by_key(some))[key % MAGLEV_SLOTS]]


class HashBalancer:
    """Picks an instance by hash, from the ring or table `small` or, in larger pools, from `large`.

    `small` serves pools of up to `instances` instances. Resizing it would move nearly every key. So in a pool
    that outgrows it, each further instance moves 1/HAND_OVER_STEPS of the keys to `large`.
    """

    def __init__(
        self,
        random: Callable[[], float],
        small: _Ring | _Table,
        large: _Ring | HashBalancer,
        instances: int,
    ) -> None:
        self._random = random
        self._small = small
        self._large = large
        self._instances = instances
        self._uses_small = True

    def rebuild(self, live: Sequence[HashedHost]) -> None:
        self._uses_small = len(live) < self._instances + HAND_OVER_STEPS
        if len(live) > self._instances:
            self._large.rebuild(live)
        if live and self._uses_small:
            self._small.rebuild(live)

    def pick[E: HashedHost](self, live: Sequence[E], key: int | None) -> E:
        if key is None:
            return live[int(self._random() * len(live))]
        return self._owner_of(key, len(live)).pick(live, key)

    def pick_among[E: HashedHost](self, some: Sequence[E], key: int) -> E:
        """The instance that would get the key if only `some` of the live ones were left."""
        return self._owner_of(key, len(some)).pick_among(some, key)

    def _owner_of(self, key: int, instances: int) -> _Ring | _Table | HashBalancer:
        stays = self._uses_small and key % HAND_OVER_STEPS >= instances - self._instances
        return self._small if stays else self._large


class RingHashBalancer(HashBalancer):
    def __init__(self, random: Callable[[], float], size_min: int, size_max: int) -> None:
        self.settings = ring_shape(size_min, size_max)
        super().__init__(
            random, _Ring(self.settings), _Ring(RingShape(SPARSE_POINTS, PROBES_MAX)), RING_INSTANCES
        )


class MaglevBalancer(HashBalancer):
    def __init__(self, random: Callable[[], float]) -> None:
        ring = RingHashBalancer(random, MAGLEV_RING_SIZE, MAGLEV_RING_SIZE)
        super().__init__(random, _Table(), ring, MAGLEV_INSTANCES)


def _weights_by_key(hosts: Sequence[HashedHost]) -> tuple[tuple[str, int], ...]:
    return tuple((host.key, host.weight) for host in hosts)


@lru_cache(32)  # retries and moved users ask for the same few tables again and again
def _maglev_table(entries: tuple[tuple[str, int], ...]) -> Sequence[int]:
    """Builds the lookup table from (key, weight) pairs (Eisenbud et al. 2016, section 3.4). As in Envoy, the
    heaviest instance gets a slot in every round, and the others proportionally less often."""
    size = MAGLEV_SLOTS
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
