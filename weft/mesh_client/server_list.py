"""The order in which an agent or a proxy tries the servers. Times are seconds on a monotonic clock. Sans-IO.

A client stays with one server until it fails, so connections stay warm and responses stay in order. The list
is shuffled at the start, and periodically by `candidates`, so that clients spread over servers.
"""

from collections.abc import Callable, Iterable

DEMOTION_S = 5.0  # a server that failed is asked last for this long
# The time between two shuffles of the list. Consul takes 2 to 3 minutes, but here a move costs a handshake.
REBALANCE_INTERVAL_S = 300.0
SERVERS_MAX = 64  # at most seven servers vote; the rest is room for servers that come and go


class ServerList:
    """Holds the `seeds`, and the addresses learned from servers. `random` returns a number in [0, 1)."""

    def __init__(self, seeds: Iterable[str], random: Callable[[], float], now: float) -> None:
        self._seeds = tuple(dict.fromkeys(seeds))
        self._random = random
        self._order: list[str] = []
        self._failed_at: dict[str, float] = {}
        self._shuffle(list(self._seeds), now)

    @property
    def addresses(self) -> tuple[str, ...]:
        return tuple(self._order)

    def candidates(self, now: float) -> tuple[str, ...]:
        if now - self._shuffled_at >= REBALANCE_INTERVAL_S:
            self._shuffle(self._order, now)
        if not self._failed_at:
            return tuple(self._order)
        demoted = {address for address, at in self._failed_at.items() if now - at < DEMOTION_S}
        return tuple(sorted(self._order, key=lambda address: address in demoted))

    def mark_failed(self, address: str, now: float) -> None:
        """Puts a server last, because it did not answer or has no leader."""
        self._failed_at[address] = now
        if address in self._order:
            self._order.remove(address)
            self._order.append(address)

    def mark_healthy(self, address: str) -> None:
        self._failed_at.pop(address, None)

    def prefer(self, address: str) -> None:
        self.mark_healthy(address)
        self._order.sort(key=lambda other: other != address)

    def update(self, addresses: Iterable[str], now: float) -> None:
        """Replaces the learned addresses. The seeds stay as a fallback."""
        wanted = list(dict.fromkeys((*addresses, *self._seeds)))[:SERVERS_MAX]
        if set(wanted) == set(self._order):
            return
        remaining = [address for address in self._order if address in wanted]
        new = [address for address in wanted if address not in remaining]
        self._failed_at = {address: at for address, at in self._failed_at.items() if address in wanted}
        if remaining:
            self._order = remaining + new
        else:
            self._shuffle(new, now)

    def _shuffle(self, addresses: list[str], now: float) -> None:
        self._order = sorted(addresses, key=lambda _: self._random())
        self._shuffled_at = now
