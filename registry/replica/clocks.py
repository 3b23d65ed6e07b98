"""The cluster's time: this machine's wall clock, corrected by the clocks of the other servers. Sans-IO.

The other clocks are stored as offsets from our monotonic clock. So a jump of our wall clock shows at the next
reading, before any write uses it.

A clock is outvoted if a majority of the voters agrees on another time. The cluster uses the leader's clock
unless that is outvoted. Two servers that disagree therefore keep their leader. So do servers of an older
version, which report no time.
"""

from collections.abc import Callable, Collection
from typing import NamedTuple

from weft.kernel.clock import Clock
from weft.kernel.limits import CLOCK_SKEW_S

OUTVOTED_FOR_S = 3.0
"""An outvoted leader waits this long before stepping down, in case all clocks are being set at once."""


class Servers(NamedTuple):
    """The ids of the cluster's servers. `present` lists the other servers that may be running."""

    own: str
    leader: str
    voters: Collection[str]
    present: Collection[str]


class ClusterClock:
    """A `Clock` that shows the `machine` clock's time, unless that differs too much from the cluster's."""

    def __init__(self, machine: Clock, servers: Callable[[], Servers]) -> None:
        self.machine = machine
        self.monotonic: Callable[[], float] = machine.monotonic
        self._servers = servers
        self._origins_s: dict[str, float] = {}  # per server: its wall clock minus our monotonic clock
        self._outvoted_since_s: float | None = None

    def local_time_ms(self) -> int:
        """Returns the uncorrected time, which this server reports to the others."""
        return int(self.machine.wall() * 1000)

    def record_reading(self, server_id: str, time_ms: int) -> None:
        """Records a fresh reading of another server's wall clock. A failed call gives 0."""
        if time_ms:
            self._origins_s[server_id] = time_ms / 1000 - self.monotonic()

    def has_reading(self, server_id: str) -> bool:
        return server_id in self._origins_s

    def retain_servers(self, server_ids: Collection[str]) -> None:
        self._origins_s = {key: origin_s for key, origin_s in self._origins_s.items() if key in server_ids}

    def wall(self) -> float:
        wall_s = self.machine.wall()
        return wall_s - self._skew_s(wall_s) if self._origins_s else wall_s

    def skew_s(self) -> float:
        """Returns how far this machine is ahead of the cluster, or 0 if within CLOCK_SKEW_S."""
        return self._skew_s(self.machine.wall())

    def preferred_leaders(self) -> list[str]:
        """Returns the servers that should lead instead of us, once a majority has disagreed with our clock
        for OUTVOTED_FOR_S. Call it often, because only a call starts or resets that timer."""
        servers = self._servers()
        right = _voters_in_sync(self._offsets_s(self.machine.wall(), servers), servers)
        if not right or servers.own in right:
            self._outvoted_since_s = None
            return []
        if self._outvoted_since_s is None:
            self._outvoted_since_s = self.monotonic()
        is_sure = self.monotonic() - self._outvoted_since_s >= OUTVOTED_FOR_S
        return [server_id for server_id in right if server_id in servers.present] if is_sure else []

    def _skew_s(self, wall_s: float) -> float:
        origin_s = wall_s - self.monotonic()
        if all(abs(other_origin_s - origin_s) <= CLOCK_SKEW_S for other_origin_s in self._origins_s.values()):
            return 0.0
        servers = self._servers()
        leads_s = self._offsets_s(wall_s, servers)
        trusted = _voters_in_sync(leads_s, servers) or list(leads_s)
        chosen = next(
            server_id for server_id in (servers.leader, servers.own, *trusted) if server_id in trusted
        )
        return -leads_s[chosen] if abs(leads_s[chosen]) > CLOCK_SKEW_S else 0.0

    def _offsets_s(self, wall_s: float, servers: Servers) -> dict[str, float]:
        """Returns how far each clock is ahead of ours. If all running servers agree with us, returns only our
        own clock, so that absent servers cannot outvote it."""
        origin_s = wall_s - self.monotonic()
        leads_s = {key: other_origin_s - origin_s for key, other_origin_s in self._origins_s.items()}
        is_disputed = any(abs(leads_s.get(server_id, 0.0)) > CLOCK_SKEW_S for server_id in servers.present)
        return (leads_s if is_disputed else {}) | {servers.own: 0.0}


def _voters_in_sync(leads_s: dict[str, float], servers: Servers) -> list[str]:
    """Returns the voters whose clocks are within CLOCK_SKEW_S of a majority of the voters' clocks."""
    votes = {key: lead_s for key, lead_s in leads_s.items() if key in servers.voters}
    return sorted(
        key
        for key, lead_s in votes.items()
        if 2 * sum(abs(other_lead_s - lead_s) <= CLOCK_SKEW_S for other_lead_s in votes.values())
        > len(servers.voters)
    )
