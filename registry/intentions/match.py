"""Which intentions a call may meet, and what they say about it."""

from typing import NamedTuple

from weft.kernel.peers import qualified, split_qualified

from ..catalog.state import Read, State
from ..catalog.tables.intentions import (
    INTENTIONS,
    INTENTIONS_BY_SOURCE,
    WATCH_INTENTIONS,
    WILDCARD,
    Intention,
    watch_intention_destination,
    watch_intention_source,
)
from .precedence import ordered


class Decision(NamedTuple):
    """`intention` is the one that decided; None: the default did."""

    allowed: bool
    intention: Intention | None


def list_all(state: State) -> Read[tuple[Intention, ...]]:
    """Every intention, highest precedence first."""
    return state.read(ordered(state[INTENTIONS].values()), WATCH_INTENTIONS)


def match_destination(state: State, name: str) -> Read[tuple[Intention, ...]]:
    """Those that a call to the service may meet, highest precedence first."""
    heads = dict.fromkeys((name, WILDCARD))
    rows = ordered(row for head in heads for row in state[INTENTIONS].prefix((head,)))
    return state.read(rows, *map(watch_intention_destination, heads))


def match_source(state: State, name: str) -> Read[tuple[Intention, ...]]:
    """Those that a call from the service may meet, highest precedence first."""
    heads = dict.fromkeys((name, qualified(WILDCARD, split_qualified(name)[1])))
    rows = ordered(row for head in heads for row in state[INTENTIONS_BY_SOURCE].prefix((head,)))
    return state.read(rows, *map(watch_intention_source, heads))


def check(state: State, source: str, destination: str, *, default_allow: bool) -> Read[Decision]:
    """May `source` call `destination`? The rule of the highest precedence decides, else the default.

    Four rows can match; they are looked up in that order. A source such as `web@east` meets only intentions
    that name its peer, and its default is deny."""
    keys = map(watch_intention_destination, dict.fromkeys((destination, WILDCARD)))
    for key in candidates(source, destination):
        if (row := state[INTENTIONS].get(key)) is not None:
            return state.read(Decision(row.allow, row), *keys)
    return state.read(Decision(default_for(source, default_allow), None), *keys)


def candidates(source: str, destination: str) -> tuple[tuple[str, str], ...]:
    """The keys of the intentions that can match a call, highest precedence first."""
    anybody = qualified(WILDCARD, split_qualified(source)[1])
    return (destination, source), (destination, anybody), (WILDCARD, source), (WILDCARD, anybody)


def default_for(source: str, default_allow: bool) -> bool:
    """Whether `source` may call where no intention matches."""
    return default_allow and not split_qualified(source)[1]
