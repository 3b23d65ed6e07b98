"""Sans-IO. The balancers that pick an instance by the request's hash: the ring and Maglev."""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from .hashing import hash64

# Maglev's table sizes. It uses the smallest that gives 100 slots per instance (Eisenbud et al. 2016, 5.3).
MAGLEV_SIZES = (1009, 4099, 16411, 65537)
_PLACES = 100


class HashedHost(Protocol):
    key: str
    weight: int


E = TypeVar("E", bound=HashedHost)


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

    def rebuild(self, live: Sequence[HashedHost]) -> None:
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

    def rebuild(self, live: Sequence[HashedHost]) -> None:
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
