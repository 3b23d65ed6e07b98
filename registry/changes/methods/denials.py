"""Finds the observed calls that a change of permissions would newly deny."""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from weft.kernel.steps import Steps

from ...catalog.state import State
from ...catalog.tables.intentions import WILDCARD
from ...catalog.tables.seen_calls import SEEN_CALLS, SEEN_METHODS, SeenCall
from ...config_entries.service_intentions import Permission
from ...intentions.match import action_for
from .decisions import Decider, Denied
from .record import calls_at, last_unnamed_ms


class Denial(NamedTuple):
    source: str
    destination: str
    method: str  # "" for the calls without a known method
    last_ms: int
    is_sure: bool


def new_denials(
    before: State, after: State, services: Collection[str], default_allow: bool
) -> Steps[list[Denial]]:
    """Returns the observed calls to `services` that changed permissions would newly deny, by method.

    It skips the callers that would be denied altogether, which `impact.py` finds.
    """
    denials = []
    calls = before[SEEN_CALLS].values() if WILDCARD in services else calls_at(before, services)
    for call in calls:
        pair = call.source, call.destination
        (was, old), (now, new) = (action_for(state, *pair, default_allow) for state in (before, after))
        if new and now == "permissions" and was != "deny":
            had = old.permissions if old else ()
            if had != new.permissions:
                denials += yield from _compare(before, after, call, had, new.permissions)
        yield
    return denials


def _compare(
    before: State, after: State, call: SeenCall, old: Sequence[Permission], new: Sequence[Permission]
) -> Steps[list[Denial]]:
    """Returns the methods of one caller and service that `new` denies more surely than `old` does.

    `old` is empty if all calls were allowed.
    """
    denials = []
    pair = (call.source, call.destination)
    was = Decider(before, call.destination, old)
    now = Decider(after, call.destination, new)
    for row in before[SEEN_METHODS].prefix((call.destination, call.source)):
        denied = now.denies(row.method)
        if denied > (was.denies(row.method) if old else Denied.NEVER):
            denials.append(Denial(*pair, row.method, row.last_ms, denied is Denied.ALWAYS))
        yield
    if _allows_only_grpc(new) and not _allows_only_grpc(old) and (last_ms := last_unnamed_ms(before, call)):
        denials.append(Denial(*pair, "", last_ms, is_sure=False))
    return denials


def _allows_only_grpc(permissions: Sequence[Permission]) -> bool:
    return {bool(permission.grpc) for permission in permissions if permission.action == "allow"} == {True}
