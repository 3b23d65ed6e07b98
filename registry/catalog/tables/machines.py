"""The list of each machine: the services and gateways that its agent or server may run without a token.

`cross_table/machine_lists.py` has the command that changes a list.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from weft.protocol.machines import GATEWAY_KINDS, split_entry

from .. import rules
from ..columns import Layout
from ..draft import Draft
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..servers import SERVER_SERVICE
from ..state import State, WatchKey
from ..table import Expiry, Table

ENTRIES_MAX = 1024  # one for each instance of a machine that is full
AWAY_MS = 30 * 24 * 60 * 60 * 1000  # a machine that is off or suspended may stay away for weeks


@dataclass(frozen=True, slots=True)
class Machine:
    """`left_ms` is when the node's membership ended without a removal. The list waits for its return.

    `added_by` has the accessor id of the token that added an entry, unless the join token granted it.
    """

    node: str
    entries: tuple[str, ...]
    left_ms: int = 0
    added_by: Mapping[str, str] = field(default_factory=dict)
    indexes: Indexes = NO_INDEXES


WATCH_MACHINES: WatchKey = ("machines",)
MACHINES = Table(
    Layout("machine", Machine, unshared=("node",)),
    place=121,
    key=("node",),
    watches=lambda _: (WATCH_MACHINES,),
)
_EXPIRY = Expiry(MACHINES, MACHINES.index("left_ms", "node", where="left_ms"), AWAY_MS)


def entries_of(state: State, node: str) -> tuple[str, ...]:
    row = state[MACHINES].get((node,))
    return row.entries if row else ()


def machine_accessor(node: str, entry: str) -> str:
    """Stands for a local secret wherever the accessor id of a token would."""
    return f"machine:{node}/{entry}"


def check_entries(where: str, entries: Collection[str]) -> None:
    """Raises InvalidCommand, naming `where`, unless these make a list."""
    refuse_unless(len(entries) <= ENTRIES_MAX, f"{where}: more than {ENTRIES_MAX}")
    for entry in entries:
        name = split_entry(entry)[1]
        refuse_unless("/" not in name, f"{where}: a gateway's kind is one of {', '.join(GATEWAY_KINDS)}")
        rules.check_name(where, name)
        refuse_unless(name != SERVER_SERVICE, f"{where}: {name} stands for the servers")


def set_entries(draft: Draft, node: str, entries: Iterable[str], added_by: Mapping[str, str]) -> None:
    listed = tuple(sorted(set(entries)))
    adders = {entry: added_by[entry] for entry in listed if entry in added_by}
    draft.put(MACHINES, Machine(node, listed, added_by=adders))


def adders_of(state: State, node: str) -> dict[str, str]:
    row = state[MACHINES].get((node,))
    return dict(row.added_by) if row else {}


def give_list(draft: Draft, node: str, granted: Collection[str], *, keeps_own: bool) -> None:
    """Gives a machine that joins the entries that its join token grants, unless it keeps the list it had."""
    if keeps_own and (own := draft.state[MACHINES].get((node,))):
        set_entries(draft, node, own.entries, own.added_by)
    elif granted:
        set_entries(draft, node, granted, {})
    else:
        draft.delete_key(MACHINES, node)
