"""Denies some ports of a service, and leaves the others as they are.

One intention decides all calls of a caller, and hides those of lower precedence. So a deny of a port repeats
what has decided about the other ports so far.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from weft.protocol.peers import qualified, split_qualified
from weft.protocol.ports import ANY_PORT

from ..catalog.state import State
from ..catalog.tables.intentions import INTENTION_DEFAULTS, INTENTIONS, WILDCARD, Intention
from ..config_entries.service_intentions import Permission, encode_permissions
from ..errors import Conflict
from .groups import expand_groups, groups_with_peer
from .match import decide, find_best_match, intentions_to

_ALLOW_ALL = (Permission(action="allow", port=ANY_PORT),)
_DENY_ALL = (Permission(action="deny", port=ANY_PORT),)


def deny_ports(state: State, row: Intention, ports: Sequence[str], default_allow: bool) -> Intention:
    """Returns `row` with permissions that deny `ports`, and decide all else as `state` does.

    Raises Conflict if no single intention can do that.
    """
    callers_by_rules: dict[tuple[Permission, ...], str] = {}
    for caller in _decided_callers(state, row):
        rules = _present_permissions(state, caller, row.destination, default_allow)
        callers_by_rules.setdefault(tuple(rule for rule in rules if rule.port not in ports), caller)
    if len(callers_by_rules) > 1:
        first, second = list(callers_by_rules.values())[:2]
        raise Conflict(
            f"{row.source} => {row.destination} would decide for both {first} and {second}, whose access "
            f"to the other ports differs; first deny the port to {second} by name"
        )
    denials = tuple(Permission(action="deny", port=port) for port in dict.fromkeys(ports))
    kept = next(iter(callers_by_rules), ()) or _DENY_ALL
    return replace(row, permissions_json=encode_permissions(denials + kept))


def _decided_callers(state: State, row: Intention) -> Iterator[str]:
    """Yields the callers that `row` would decide about. `*` stands for those that no intention names."""
    rows = (row, *intentions_to(state, row.destination))
    with_row = state[INTENTIONS].put((row.destination, row.source), row)
    for peer in (split_qualified(source)[1] for source, _ in expand_groups(state, [row])):
        groups = groups_with_peer(state, peer)
        for name in dict.fromkeys(other.source_name for other in rows):
            if find_best_match(with_row, groups, qualified(name, peer), row.destination) is row:
                yield qualified(name, peer)


def _present_permissions(
    state: State, caller: str, destination: str, default_allow: bool
) -> tuple[Permission, ...]:
    """Returns permissions that decide the caller's calls as `state` does. Raises Conflict."""
    allowed, deciding = decide(state, caller, destination, default_allow=default_allow)
    permissions = deciding.permissions if deciding else ()
    if allowed and deciding and deciding.destination == WILDCARD and _has_two_jwts(state, destination):
        raise Conflict(
            f"{caller} needs the JWT of the entry * only until an intention names {destination}; "
            f"list its ports in the service-intentions of {destination}"
        )
    return permissions or (_ALLOW_ALL if allowed else _DENY_ALL)


def _has_two_jwts(state: State, destination: str) -> bool:
    rows = (state[INTENTION_DEFAULTS].get((name,)) for name in (destination, WILDCARD))
    return len({row.jwt_json for row in rows if row and row.jwt_json}) > 1
