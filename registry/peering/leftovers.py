"""Finds what was written for a deleted peer, and would apply to a new peering of the same name. Sans-IO."""

from collections.abc import Iterator

from ..catalog.state import State
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.intentions import INTENTIONS
from ..catalog.tables.peer_links import DELETED_LINKS, FORMER_PEERS, PEER_LINKS
from ..catalog.tables.peerings import PEERINGS
from ..config_entries.schema import to_document


def find_leftovers(state: State, peer: str) -> Iterator[str]:
    """Yields each intention and config entry that names `peer`, and is older than its peering's deletion.

    A deny gives the new peer nothing, so it does not count.
    """
    if not (deleted_at := deletion_index(state, peer)):
        return
    for row in state[INTENTIONS].values():
        if row.source_peer == peer and row.action != "deny" and row.indexes.create < deleted_at:
            yield f"the intention {row.source} => {row.destination}"
    for stored in state[CONFIG_ENTRIES].values():
        may_name_it = stored.indexes.create < deleted_at and peer.encode() in stored.body
        if may_name_it and _names_peer(to_document(stored.entry), peer):
            yield f"{stored.kind}/{stored.name}"


def deletion_index(state: State, peer: str) -> int:
    """Returns when either side last deleted the peering of this name, or 0 if there is nothing to inherit."""
    if link := state[PEER_LINKS].get((peer,)):
        emptied = state[PEERINGS].get((peer,))  # the peer's deletion leaves a new row
        return emptied.indexes.create if emptied and link.is_terminated else 0
    if former := state[FORMER_PEERS].get((peer,)):
        return former.indexes.modify
    links = state[DELETED_LINKS].values()  # all that 0.5.0 has kept
    return max((link.indexes.modify for link in links if link.name == peer), default=0)


def _names_peer(value: object, peer: str) -> bool:
    if isinstance(value, dict):
        return value.get("Peer") == peer or _names_peer(list(value.values()), peer)
    return isinstance(value, list) and any(_names_peer(item, peer) for item in value)
