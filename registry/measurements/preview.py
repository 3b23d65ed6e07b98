"""Previews how a change of intentions would have affected the measured calls."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from weft.kernel.steps import Steps

from ..catalog.schema import new_draft
from ..catalog.state import State
from ..catalog.tables.intentions import INTENTIONS, Intention
from ..intentions.match import action_for
from .flows import Pair
from .history import Totals
from .verdict import intentions_apply

ACTIONS = ("allow", "deny", "delete")
NO_CUTS = "Envoy and proxyless gRPC do not end open calls"
_NAMED_MAX = 3  # a summary names at most this many callers


class Change(NamedTuple):
    source: str
    destination: str
    action: str  # one of ACTIONS


class Effect(NamedTuple):
    """The requests of one pair of services whose outcome would change. If `action` is "permissions", the new
    outcome is unknown, because request paths are not stored."""

    source: str
    destination: str
    requests: int
    action: str
    open: int  # connections and streams that a denial would cut


def predict_effects(
    before: State, after: State, totals: Totals, open_calls: Mapping[Pair, int], default_allow: bool
) -> Steps[list[Effect]]:
    """Returns, per pair of services, the measured requests that a change of intentions would have affected.

    Effects that cut open connections come first, then those with the most requests.
    """
    results = []
    for pair in totals.keys() | open_calls.keys():
        action = _action_after(before, after, pair, default_allow)
        requests, denied = totals.get(pair, (0, 0))
        changed = {"deny": requests - denied, "allow": denied, "permissions": requests}.get(action, 0)
        cut = open_calls.get(pair, 0) if action == "deny" else 0
        if changed or cut:
            results.append(Effect(*pair, changed, action, cut))
        yield
    return sorted(results, key=lambda result: (not result.open, -result.requests, result))


def apply_change(state: State, change: Change) -> State:
    draft = new_draft(state, state.index + 1, state.time_ms)
    if change.action == "delete":
        draft.delete_key(INTENTIONS, change.destination, change.source)
    else:
        intention = Intention(change.source, change.destination, change.action == "allow")
        draft.put(INTENTIONS, intention, force=True)
    return draft.state


def _action_after(before: State, after: State, pair: Pair, default_allow: bool) -> str:
    """Returns the pair's action after the change, or "" if the change does not affect the pair."""
    if not intentions_apply(before, *pair):
        return ""
    old, new = (_decision(state, pair, default_allow) for state in (before, after))
    return "" if new == old else new[0]


def _decision(state: State, pair: Pair, default_allow: bool) -> tuple[str, bytes]:
    """Returns the action and the permissions. No call notices which intention has them."""
    action, row = action_for(state, *pair, default_allow)
    return action, row.permissions_json if row else b""


def summary(results: Sequence[Effect]) -> str:
    """Returns a sentence such as `This would have denied 312 requests from web.`"""
    phrases = {"deny": "denied {}", "allow": "allowed {}", "permissions": "left {} to permissions"}
    parts = [
        phrase.format(_format_counts("request", some))
        for action, phrase in phrases.items()
        if (
            some := [
                (result.source, result.requests)
                for result in results
                if result.action == action and result.requests
            ]
        )
    ]
    past = f"This would have {' and '.join(parts) or 'changed no request'}."
    if cut := [(result.source, result.open) for result in results if result.open]:
        words = _format_counts("open connection", cut)
        return f"{past} It would cut {words}." if parts else f"This would cut {words}."
    return past


def _format_counts(noun: str, counts: Sequence[tuple[str, int]]) -> str:
    total = sum(count for _, count in counts)
    callers = list(dict.fromkeys(caller for caller, _ in counts))
    more = f" and {len(callers) - _NAMED_MAX} more" if len(callers) > _NAMED_MAX else ""
    return f"{total:,} {noun}{'s' * (total != 1)} from {', '.join(callers[:_NAMED_MAX])}{more}"
