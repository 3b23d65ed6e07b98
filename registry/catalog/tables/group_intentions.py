"""Lists the intentions that name a sameness group."""

from typing import NamedTuple

from ..columns import Layout
from ..draft import Draft, on_delete, on_put
from ..rules import refuse_unless
from ..state import State
from ..table import Table
from .intentions import INTENTIONS, Intention


class GroupIntention(NamedTuple):
    group: str
    destination: str
    source: str


GROUP_INTENTIONS = Table(Layout("group_intention", GroupIntention), place=41, key=GroupIntention._fields)


@on_put(INTENTIONS)
def _add_marker(draft: Draft, old: Intention | None, row: Intention) -> None:
    if row.source_group and old is None:
        draft.put(GROUP_INTENTIONS, GroupIntention(row.source_group, row.destination, row.source))


@on_delete(INTENTIONS)
def _remove_marker(draft: Draft, row: Intention) -> None:
    draft.delete_key(GROUP_INTENTIONS, row.source_group, row.destination, row.source)


def refuse_if_group_denies(state: State, group: str) -> None:
    """Refuses to delete a sameness group while an intention denies or restricts the group's calls. Without
    the group, a broader allow intention would admit its members."""
    for intention in state[GROUP_INTENTIONS].prefix((group,)):
        row = state[INTENTIONS].get((intention.destination, intention.source))
        refuse_unless(
            row is None or row.action == "allow",
            f"the intention {intention.source} => {intention.destination} denies calls by "
            f"sameness-group {group!r}: delete that intention first",
        )
