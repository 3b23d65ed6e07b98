"""What a change to one intention would have done to the calls that were measured."""

from collections.abc import Sequence
from typing import NamedTuple

from ..catalog.state import State
from ..catalog.tables.intentions import INTENTIONS
from ..intentions.match import candidates, default_for
from .flows import Steps
from .history import Totals
from .verdict import is_ruled

ACTIONS = ("allow", "deny", "delete")
_NAMED_MAX = 3  # callers in a summary


class Change(NamedTuple):
    source: str
    destination: str
    action: str  # of ACTIONS


class Effect(NamedTuple):
    """Requests with another outcome. With "permissions" it depends on paths, which are not kept."""

    source: str
    destination: str
    requests: int
    action: str


def effects(state: State, change: Change, totals: Totals, default_allow: bool) -> Steps[list[Effect]]:
    """Largest first."""
    found = []
    for (source, service), (requests, denied) in totals.items():
        action = _action_after(state, change, source, service, default_allow)
        if changed := {"deny": requests - denied, "allow": denied, "permissions": requests}.get(action):
            found.append(Effect(source, service, changed, action))
        yield
    return sorted(found, key=lambda it: (-it.requests, it))


def _action_after(state: State, change: Change, source: str, service: str, default_allow: bool) -> str:
    """Empty where the change does not decide about this pair."""
    keys, changed = candidates(source, service), (change.destination, change.source)
    if changed not in keys or not is_ruled(source, service):
        return ""
    rows, place = [state[INTENTIONS].get(key) for key in keys], keys.index(changed)
    if any(rows[:place]):
        return ""
    if change.action != "delete":
        return change.action
    if rows[place] is None:
        return ""
    if heir := next(filter(None, rows[place + 1 :]), None):
        return heir.action or "permissions"
    return "allow" if default_for(source, default_allow) else "deny"


def summary(found: Sequence[Effect]) -> str:
    """As in "This would have denied 312 requests from web."."""
    phrases = {"deny": "denied {}", "allow": "allowed {}", "permissions": "left {} to permissions"}
    parts = [
        phrase.format(_requests(some))
        for action, phrase in phrases.items()
        if (some := [it for it in found if it.action == action])
    ]
    return f"This would have {' and '.join(parts) or 'changed no request'}."


def _requests(found: Sequence[Effect]) -> str:
    total, callers = sum(it.requests for it in found), list(dict.fromkeys(it.source for it in found))
    more = f" and {len(callers) - _NAMED_MAX} more" if len(callers) > _NAMED_MAX else ""
    return f"{total:,} request{'s' * (total != 1)} from {', '.join(callers[:_NAMED_MAX])}{more}"
