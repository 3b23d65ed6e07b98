"""Peerings with other clusters. The tables of imported rows follow this one."""

from dataclasses import dataclass

from ..columns import Layout
from ..command import Level
from ..rows import NO_INDEXES, Indexes
from ..state import State, WatchKey
from ..table import Table

PEERING_LEVEL = Level(20)
SITES_LEVEL = Level(28)  # sameness groups in intentions, peering through mesh gateways
"""Every command that names a peer or a gateway (trap 37)."""


@dataclass(frozen=True, slots=True)
class Peering:
    """Another cluster, under the name that we gave it. Its identity is empty until it has connected."""

    name: str
    id: str = ""
    trust_domain: str = ""
    datacenter: str = ""
    round_trip_ms: int = 0  # coarse, so that it seldom changes; orders fail-over targets
    indexes: Indexes = NO_INDEXES


WATCH_PEERINGS: WatchKey = ("peerings",)
PEERINGS = Table(Layout("peering", Peering), place=32, key=("name",), watches=lambda _: (WATCH_PEERINGS,))


def established(state: State) -> list[Peering]:
    """The peers whose calls may cross, by name. A broken link does not end that."""
    return [row for row in state[PEERINGS].values() if row.trust_domain]


def established_peer(state: State, name: str) -> Peering | None:
    row = state[PEERINGS].get((name,))
    return row if row and row.trust_domain else None
