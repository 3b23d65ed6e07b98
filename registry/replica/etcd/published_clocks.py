"""Servers learn each other's time through their keys in etcd. Sans-IO.

A stored clock reading has an unknown age, unless the reader saw it change. So a server publishes its time
again when another server appears, when its clock has jumped, and periodically against drift.
"""

import math
from collections.abc import Iterable

from weft.kernel.clock import Clock
from weft.pb.etcd.v1.log_pb2 import Server

from ..clocks import ClusterClock, Servers

# A server republishes its time if its wall clock shifts by more than this. The value is longer than a write
# takes, and well below CLOCK_SKEW_S.
JUMP_S = 10.0
PUBLISH_EVERY_S = 600.0
ABSENT_KEPT_S = 600.0  # how long a departed server's clock still counts in the vote on the time


class PublishedClocks:
    """Passes the clock readings that the servers publish in etcd to a `ClusterClock`."""

    def __init__(self, own_id: str, machine: Clock) -> None:
        self._machine = machine
        self._servers = Servers(own_id, "", (own_id,), ())
        self.cluster = ClusterClock(machine, lambda: self._servers)
        self._seen: dict[str, tuple[int, int]] | None = None  # lease and time, by server
        self._seen_at_s: dict[str, float] = {}
        self._published_at_s = -math.inf
        self._published_origin_s = 0.0

    def reset(self) -> None:
        """Drops the other servers' clock readings, whose age is unknown after this server's absence."""
        self._seen = None
        self._seen_at_s = {}
        self.cluster.retain_servers(())

    def update_servers(self, leader_id: str, servers: Iterable[tuple[Server, int]]) -> None:
        """Records the servers that etcd lists now, each with its lease id, and any new clock readings."""
        own_id = self._servers.own
        now_s = self._machine.monotonic()
        before = self._seen
        self._seen = {server.id: (lease, server.time_ms) for server, lease in servers if server.id != own_id}
        for server_id, (lease, time_ms) in self._seen.items():
            known_lease, known_ms = (before or {}).get(server_id, (0, 0))
            if lease != known_lease:
                self._published_at_s = -math.inf
            if before is not None and (lease, time_ms) != (known_lease, known_ms):
                self.cluster.record_reading(server_id, time_ms)
        recent = {key: at for key, at in self._seen_at_s.items() if now_s - at < ABSENT_KEPT_S}
        self._seen_at_s = recent | dict.fromkeys(self._seen, now_s)
        self.cluster.retain_servers(self._seen_at_s)
        self._servers = Servers(own_id, leader_id, (own_id, *self._seen_at_s), tuple(self._seen))

    def is_missing_readings(self) -> bool:
        return any(ms and not self.cluster.has_reading(key) for key, (_, ms) in (self._seen or {}).items())

    def must_publish(self) -> bool:
        now_s = self._machine.monotonic()
        has_jumped = abs(self._machine.wall() - now_s - self._published_origin_s) > JUMP_S
        return bool(self._seen) and (has_jumped or now_s - self._published_at_s >= PUBLISH_EVERY_S)

    def mark_published(self, time_ms: int) -> None:
        self._published_at_s = self._machine.monotonic()
        self._published_origin_s = time_ms / 1000 - self._published_at_s
