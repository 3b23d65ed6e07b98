"""The options of a Raft server."""

from dataclasses import dataclass, field
from pathlib import Path

from weft.kernel.clock import Clock, SystemClock

from . import limits
from .peer_tls import Material


@dataclass(frozen=True, slots=True)
class Options:
    """The options of a Raft server. Without `data_dir`, its log and its id live only in memory.

    `listen` is the `host:port` for other servers, and port 0 picks a free port. `advertise` defaults to the
    bound address. `tick_s` and `election_ticks` must be equal on all servers.
    """

    data_dir: Path | None
    listen: str
    tls: Material
    datacenter: str
    advertise: str = ""
    tick_s: float = limits.TICK_S
    election_ticks: int = limits.ELECTION_TICKS
    snapshot_after_bytes: int = limits.SNAPSHOT_AFTER_BYTES
    clock: Clock = field(default_factory=SystemClock)
