"""Config entries. Their commands also write intentions, so they are in `cross_table/entries.py`."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from ...config_entries.entry import Entry
from ...config_entries.errors import InvalidEntry
from ...config_entries.kinds import decode_entry
from ...discovery_chain.validate import ROUTING
from ...errors import LogCorrupt
from ..columns import Layout
from ..rows import NO_INDEXES, Indexes
from ..state import Read, State, WatchKey
from ..table import Table, Watch


@dataclass(frozen=True, slots=True)
class ConfigEntry:
    """A stored config entry. The kind service-intentions is stored as Intention rows instead."""

    kind: str
    name: str
    body: bytes  # canonical JSON
    entry: Entry  # the parsed `body`
    indexes: Indexes = NO_INDEXES


class _StoredEntry(NamedTuple):
    """A config entry in a snapshot. The loader parses `body` again."""

    kind: str
    name: str
    body: bytes
    indexes: Indexes = NO_INDEXES


def _from_stored(kind: str, name: str, body: bytes, indexes: Indexes) -> ConfigEntry:
    try:
        return ConfigEntry(kind, name, body, decode_entry(body), indexes)
    except InvalidEntry as error:
        raise LogCorrupt(
            f"the snapshot's entry {kind}/{name} does not read ({error}); start a Weft as new as its writer"
        ) from error


CONFIG_ENTRIES: Table[ConfigEntry] = Table(
    Layout("config_entry", _from_stored, stored_as=_StoredEntry),
    place=6,
    key=("kind", "name"),
    watches=lambda row: (watch_config_kind(row.kind), watch_config_entry(row.kind, row.name)),
)

ENTRY_WATCH = Watch("config-entry", lambda state, name: tuple(name.split("/", 1)) in state[CONFIG_ENTRIES])


def watch_config_entry(kind: str, name: str) -> WatchKey:
    return ENTRY_WATCH.word, f"{kind}/{name}"


def watch_config_kind(kind: str) -> WatchKey:
    return ("config-kind", kind)


def read_config_entry(state: State, kind: str, name: str) -> Read[ConfigEntry | None]:
    return state.read(state[CONFIG_ENTRIES].get((kind, name)), watch_config_entry(kind, name))


def read_config_entries(state: State, kind: str) -> Read[tuple[ConfigEntry, ...]]:
    return state.read(tuple(state[CONFIG_ENTRIES].prefix((kind,))), watch_config_kind(kind))


def get_config(state: State, kind: str, name: str) -> Entry | None:
    """Returns the parsed entry, for callers that track their own watch keys."""
    row = state[CONFIG_ENTRIES].get((kind, name))
    return row.entry if row else None


def routing_entries(state: State) -> Iterator[Entry]:
    for kind in ROUTING:
        yield from (row.entry for row in state[CONFIG_ENTRIES].prefix((kind,)))
