"""Sans-IO. How servers learn each other's time through their keys in etcd.

A time is of use only to who sees it being written. So a server writes its time again when another one
appears, when its clock has jumped, and now and then against drift.
"""

import math
from collections.abc import Iterable

from weft.kernel.clock import Clock
from weft.pb.etcd.v1.log_pb2 import Server

from ..clocks import ClusterClock, Servers

JUMP_S = 10.0  # above the time that a write may take, well below the skew that counts
TELL_EVERY_S = 600.0
ABSENT_KEPT_S = 600.0  # for so long, the clock of a server that went still settles a dispute


class ToldClocks:
    """Feeds `cluster` with what the keys say."""

    def __init__(self, own_id: str, machine: Clock) -> None:
        self._machine = machine
        self._servers = Servers(own_id, "", (own_id,), ())
        self.cluster = ClusterClock(machine, lambda: self._servers)
        self._seen: dict[str, tuple[int, int]] | None = None  # lease and time, by server
        self._seen_at_s: dict[str, float] = {}
        self._told_at_s = -math.inf
        self._told_origin_s = 0.0

    def forget(self) -> None:
        """This server has been away, and does not know how old the times in the keys are."""
        self._seen, self._seen_at_s = None, {}
        self.cluster.keep_only(())

    def saw(self, leader_id: str, servers: Iterable[tuple[Server, int]]) -> None:
        """The keys of all servers, each with its lease."""
        own_id, now_s, before = self._servers.own, self._machine.monotonic(), self._seen
        self._seen = {it.id: (lease, it.time_ms) for it, lease in servers if it.id != own_id}
        for server_id, (lease, time_ms) in self._seen.items():
            known_lease, known_ms = (before or {}).get(server_id, (0, 0))
            if lease != known_lease:
                self._told_at_s = -math.inf
            if before is not None and (lease, time_ms) != (known_lease, known_ms):
                self.cluster.heard(server_id, time_ms)
        recent = {key: at for key, at in self._seen_at_s.items() if now_s - at < ABSENT_KEPT_S}
        self._seen_at_s = recent | dict.fromkeys(self._seen, now_s)
        self.cluster.keep_only(self._seen_at_s)
        self._servers = Servers(own_id, leader_id, (own_id, *self._seen_at_s), tuple(self._seen))

    def awaits_others(self) -> bool:
        """Whether a server that tells its time has not done so since this one appeared."""
        return any(ms and not self.cluster.has_heard(key) for key, (_, ms) in (self._seen or {}).items())

    def must_tell(self) -> bool:
        now_s = self._machine.monotonic()
        has_jumped = abs(self._machine.wall() - now_s - self._told_origin_s) > JUMP_S
        return bool(self._seen) and (has_jumped or now_s - self._told_at_s >= TELL_EVERY_S)

    def told(self, time_ms: int) -> None:
        """The reading is in this server's key."""
        self._told_at_s = self._machine.monotonic()
        self._told_origin_s = time_ms / 1000 - self._told_at_s
