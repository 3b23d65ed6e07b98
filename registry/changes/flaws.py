"""Refuses a config entry with a limit or an access control that has no effect, or that is sure to fail calls.

Only the API calls this, and only what a write adds is refused. So a stored entry can be written again, and an
old mistake in it never holds up a new deny.
"""

import re
from collections import Counter
from collections.abc import Callable

from weft.kernel.steps import Steps

from ..catalog.state import State
from ..config_entries.entry import Entry
from ..config_entries.errors import InvalidEntry
from ..config_entries.service_intentions import ServiceIntentions
from ..config_entries.shadows import find_shadowed_denies
from .ignored import ignored_settings
from .remarks import Flaw

_POSITION = re.compile(r"\[\d+\]")


def find_flaws(state: State, entry: Entry, may_read: Callable[[str], bool]) -> Steps[list[Flaw]]:
    flaws = [remark for remark in ignored_settings(state, entry, may_read) if isinstance(remark, Flaw)]
    yield
    if isinstance(entry, ServiceIntentions):
        for path, text in find_shadowed_denies(entry):
            if text:
                flaws.append(Flaw(path, text))
            yield
    return flaws


def refuse_new_flaws(
    before: State, after: State, old: Entry | None, new: Entry, may_read: Callable[[str], bool]
) -> Steps[None]:
    """Raises InvalidEntry if `new` has a flaw in `after` that `old` did not have in `before`."""
    flaws = yield from find_flaws(after, new, may_read)
    if not flaws or old == new:
        return
    known = Counter(map(_without_positions, (yield from find_flaws(before, old, may_read)) if old else ()))
    for flaw in flaws:
        key = _without_positions(flaw)
        if not known[key]:
            raise InvalidEntry(flaw.path, flaw.text)
        known[key] -= 1


def _without_positions(flaw: Flaw) -> str:
    """A flaw stays the same when its rule moves in a list."""
    return _POSITION.sub("", f"{flaw.path} {flaw.text}")
