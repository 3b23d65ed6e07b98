"""Peerings with other clusters. Deleting a peering also deletes its imported rows."""

from dataclasses import dataclass

from ..columns import Layout
from ..rows import NO_INDEXES, Indexes
from ..state import State, WatchKey
from ..table import Table


@dataclass(frozen=True, slots=True)
class Peering:
    """A peer cluster, under our name for it. `trust_domain` and `datacenter` are empty until it connects."""

    name: str
    id: str = ""
    trust_domain: str = ""
    datacenter: str = ""
    round_trip_ms: int = 0  # orders the failover targets, and is rounded so that it seldom changes
    indexes: Indexes = NO_INDEXES


WATCH_PEERINGS: WatchKey = ("peerings",)
PEERINGS = Table(Layout("peering", Peering), place=32, key=("name",), watches=lambda _: (WATCH_PEERINGS,))


def established_peers(state: State) -> list[Peering]:
    """Returns the established peerings, sorted by name, even those whose peering stream is down."""
    return [row for row in state[PEERINGS].values() if row.trust_domain]


def established_peer(state: State, name: str) -> Peering | None:
    row = state[PEERINGS].get((name,))
    return row if row and row.trust_domain else None
