"""Case-insensitive look-ups by name, as in Consul's catalog.

An exact match hides all other spellings. `web` and `Web` have separate ACL rights, so the owner of one must
not be able to add instances to the other.
"""

from collections.abc import Callable
from typing import Any

from .state import Read, State, WatchKey
from .tables.nodes import NODES, WATCH_NODES, watch_node
from .tables.services import SERVICES_BY_NAME, WATCH_SERVICES, watch_service
from .tree import Tree


def lookup_service[T](
    state: State, name: str, read: Callable[[str], Read[tuple[T, ...]]]
) -> Read[tuple[T, ...]]:
    """Calls `read` for the service `name`, falling back to a case-insensitive match.

    Without an exact match, it joins the rows of all names that differ only in case.
    """
    if next(state[SERVICES_BY_NAME].prefix((name,)), None):
        return read(name)
    reads = [read(variant) for variant in _case_variants(state, watch_service(name))]
    return _merge_reads(tuple(row for result in reads for row in result.rows), reads, WATCH_SERVICES)


def lookup_node[T](state: State, name: str, read: Callable[[str], Read[T]]) -> Read[T]:
    """Calls `read` for the node `name`, falling back to the first name that differs only in case."""
    if (name,) in state[NODES]:
        return read(name)
    reads = [read(variant) for variant in _case_variants(state, watch_node(name))]
    return _merge_reads(
        next((result.rows for result in reads if result.rows), reads[0].rows), reads, WATCH_NODES
    )


def other_spellings(rows: Tree[Any], name: str) -> list[str]:
    """The names in a table keyed by name that differ from `name` only in case. DNS takes them for equal."""

    def has_prefix(text: str) -> bool:
        (next_name,), _ = next(rows.items((text,)), (("",), None))
        return bool(next_name.startswith(text))

    return [variant for variant in _spellings(name, has_prefix) if (variant,) in rows]


def _merge_reads[T](rows: T, reads: list[Read[T]], names: WatchKey) -> Read[T]:
    """Returns one Read of `rows` that watches the keys of all `reads`, and also the key `names`. So any new
    name wakes a blocking query, but the returned index depends only on `reads`."""
    return Read(
        rows,
        max(result.index for result in reads),
        (*(key for result in reads for key in result.keys), names),
    )


def _case_variants(state: State, key: WatchKey) -> list[str]:
    """Returns the name, then its other spellings that have a watch index, including deleted ones."""
    kind, name = key

    def has_prefix(text: str) -> bool:
        next_key, _ = next(state.moved.items((kind, text)), (("", ""), None))
        return bool(next_key[0] == kind and next_key[1].startswith(text))

    return [name, *(variant for variant in _spellings(name, has_prefix) if (kind, variant) in state.moved)]


def _spellings(name: str, has_prefix: Callable[[str], bool]) -> list[str]:
    """Returns the other spellings of `name` with which some known name begins."""
    begins = [""]
    for letter in name:
        cases = sorted({letter.lower(), letter.upper()})
        begins = [begin + case for begin in begins for case in cases if has_prefix(begin + case)]
    return [variant for variant in begins if variant != name]
