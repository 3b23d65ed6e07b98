"""Finds the new denies, and the deleted allows, that block less than their author may think."""

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from itertools import islice

from weft.kernel.steps import Steps

from ...acl.access import Access
from ...catalog.tables.intentions import INTENTIONS, WILDCARD, Intention
from ...changes.access.finding import States
from ...changes.remaining import AllowedCall, find_allowed_calls
from ...effects.changed import changed_rows
from ...intentions.groups import display_name
from ..http import can_read
from ..http.handling import Call
from .known_services import is_in_catalog, similar_service

NAMED_MAX = 8
CHECKED_MAX = 20  # intentions of one write; each check reads all those of its destination


def find_ineffective(call: Call, states: States) -> Steps[list[str]]:
    """Returns a sentence for each unknown name, and one for the calls that are still allowed."""
    before, after = states
    may = call.caller.may
    may_read = partial(can_read.mesh_service, may)
    closed = filter(None, (_closed(old, new) for old, new in changed_rows(states, INTENTIONS)))
    names = dict[str, None]()
    calls = dict[tuple[str, str], AllowedCall]()
    for row in islice(closed, CHECKED_MAX):
        if row.action == "deny":
            names |= dict.fromkeys((row.source, row.destination))
        for allowed in (
            yield from find_allowed_calls(after, row.source, row.destination, (), call.parts.default_allow)
        ):
            if may.allows_intention(allowed.destination, Access.READ):
                calls[allowed.source, allowed.destination] = allowed
    texts = []
    for name in names:
        if name != WILDCARD and "@" not in name and may_read(name) and not is_in_catalog(before, name):
            similar = similar_service(before, may_read, name)
            texts.append(f"no service {name} is registered" + (similar and f" (did you mean {similar}?)"))
        yield
    return [*texts, describe_calls(list(calls.values()))] if calls else texts


def _closed(old: Intention | None, new: Intention | None) -> Intention | None:
    """Returns a new deny, or a deleted allow."""
    if old and old.action == "deny":
        return None
    if new is None:
        return old
    return new if new.action == "deny" else None


def describe_calls(calls: Sequence[AllowedCall]) -> str:
    services_by_caller = defaultdict[str, list[str]](list)
    for allowed in calls[:NAMED_MAX]:
        services_by_caller[allowed.source].append(allowed.destination + _cause(allowed))
    parts = [f"{caller} may still call {', '.join(names)}" for caller, names in services_by_caller.items()]
    if len(calls) > NAMED_MAX:
        parts.append(f"and {len(calls) - NAMED_MAX:,} more")
    return "; ".join(parts)


def _cause(allowed: AllowedCall) -> str:
    """Names what allows the call, unless that is the pair's own intention."""
    row = allowed.intention
    if row is None:
        return " (by the default intention)"
    is_own = (row.source, row.destination) == (allowed.source, allowed.destination)
    return "" if is_own else f" (by {display_name(row)})"
