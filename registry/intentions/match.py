"""Finds the intentions that match a call, and decides whether the call is allowed."""

from collections.abc import Sequence
from functools import lru_cache
from itertools import product
from typing import NamedTuple

from weft.protocol.peers import format_source, split_qualified

from ..catalog.state import Read, State, WatchKey
from ..catalog.tables.config_entries import CONFIG_ENTRIES, ConfigEntry, get_config, watch_config_kind
from ..catalog.tables.group_intentions import GROUP_INTENTIONS
from ..catalog.tables.intentions import (
    INTENTIONS,
    INTENTIONS_BY_SOURCE,
    WATCH_INTENTIONS,
    WILDCARD,
    Intention,
    watch_intention_destination,
    watch_intention_source,
)
from ..catalog.tree import Tree
from ..config_entries.service_intentions import DefaultIntention
from .groups import WATCH_GROUPS, groups_with_peer, resolve_conflict
from .precedence import by_precedence

WATCH_DEFAULTS = watch_config_kind(DefaultIntention.KIND)


class Decision(NamedTuple):
    """Whether a call is allowed. `intention` is the deciding intention, or None if the default applied."""

    allowed: bool
    intention: Intention | None


def list_all(state: State) -> Read[tuple[Intention, ...]]:
    return state.read(by_precedence(state[INTENTIONS].values()), WATCH_INTENTIONS)


def intentions_to(state: State, name: str) -> tuple[Intention, ...]:
    """The intentions that can match a call to the service, highest precedence first."""
    heads = dict.fromkeys((name, WILDCARD))
    return by_precedence(row for head in heads for row in state[INTENTIONS].prefix((head,)))


def match_destination(state: State, name: str) -> Read[tuple[Intention, ...]]:
    return state.read(intentions_to(state, name), *_destination_watch_keys(name))


def _destination_watch_keys(name: str) -> list[WatchKey]:
    return [watch_intention_destination(head) for head in dict.fromkeys((name, WILDCARD))]


def match_source(state: State, name: str) -> Read[tuple[Intention, ...]]:
    """The intentions that can match a call from the service, highest precedence first."""
    sources = _matching_sources(state, name)
    rows = by_precedence(row for source in sources for row in state[INTENTIONS_BY_SOURCE].prefix((source,)))
    return state.read(rows, *source_watch_keys(state, name))


def source_watch_keys(state: State, name: str) -> list[WatchKey]:
    return [WATCH_GROUPS, WATCH_DEFAULTS, *map(watch_intention_source, _matching_sources(state, name))]


def _matching_sources(state: State, source: str) -> list[str]:
    name, peer = split_qualified(source)
    groups = ("", *groups_with_peer(state, peer))
    return [
        format_source(source_name, peer, group)
        for source_name in dict.fromkeys((name, WILDCARD))
        for group in groups
    ]


def check(state: State, source: str, destination: str, *, default_allow: bool) -> Read[Decision]:
    decision = decide(state, source, destination, default_allow=default_allow)
    return state.read(decision, *intention_watch_keys(destination))


def intention_watch_keys(service: str) -> tuple[WatchKey, ...]:
    """What decides who may call the service. An intention's source may be a sameness group."""
    return WATCH_GROUPS, WATCH_DEFAULTS, *_destination_watch_keys(service)


def decide(state: State, source: str, destination: str, *, default_allow: bool) -> Decision:
    """Decides whether `source` may call `destination`, by the intention with the highest precedence.

    Without a match, `default_action` applies. A peer's service, such as `web@east`, matches only intentions
    for that peer or its sameness groups, and is denied by default.
    """
    groups = groups_with_peer(state, split_qualified(source)[1]) if len(state[GROUP_INTENTIONS]) else ()
    row = find_best_match(state[INTENTIONS], groups, source, destination)
    is_local = not split_qualified(source)[1]
    allowed = row.allow if row else is_local and allows_by_default(state, destination, default_allow)
    return Decision(allowed, row)


def find_best_match(
    rows: Tree[Intention], groups: Sequence[str], source: str, destination: str
) -> Intention | None:
    """The intention that decides a call, or None. `groups` are the source cluster's sameness groups."""
    name, peer = split_qualified(source)
    for called, caller in product((destination, WILDCARD), (name, WILDCARD)):
        candidates = (rows.get((called, format_source(caller, peer, group))) for group in ("", *groups))
        if rivals := list(filter(None, candidates)):
            return resolve_conflict(rivals)
    return None


def policy_tables(state: State) -> tuple[object, object]:
    """The tables that decisions depend on. Cached decisions stay valid until one of them is replaced."""
    entries = state[CONFIG_ENTRIES]
    reads_entries = len(state[GROUP_INTENTIONS]) or _has_defaults(entries)
    return state[INTENTIONS], entries if reads_entries else None


@lru_cache(2)
def _has_defaults(entries: Tree[ConfigEntry]) -> bool:
    return entries.has_prefix((DefaultIntention.KIND,))


def default_action(state: State, destination: str, default_allow: bool) -> str:
    """Returns "allow", "audit" or "deny" for this cluster's callers that no intention matches.
    `default_allow` is the server's own setting."""
    for name in (destination, WILDCARD):
        if isinstance(entry := get_config(state, DefaultIntention.KIND, name), DefaultIntention):
            return entry.action
    return "allow" if default_allow else "deny"


def allows_by_default(state: State, destination: str, default_allow: bool) -> bool:
    return default_action(state, destination, default_allow) != "deny"


def action_for(
    state: State, source: str, destination: str, default_allow: bool
) -> tuple[str, Intention | None]:
    """Returns "allow", "deny" or "permissions", and the intention that decides."""
    allowed, row = decide(state, source, destination, default_allow=default_allow)
    if row and row.permissions_json:
        return "permissions", row
    return "allow" if allowed else "deny", row
