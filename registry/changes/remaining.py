"""Finds the calls that are still allowed among those that an intention covers, or covered. Sans-IO."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from weft.kernel.steps import Steps
from weft.protocol.peers import qualified, split_qualified
from weft.protocol.ports import ANY_PORT

from ..catalog.state import State
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.intentions import INTENTIONS, WILDCARD, Intention
from ..config_entries.service_intentions import DefaultIntention
from ..intentions.groups import expand_groups
from ..intentions.match import decide


class AllowedCall(NamedTuple):
    """`*` stands for the services that no intention names. `intention` is None if the default allows it."""

    source: str
    destination: str
    intention: Intention | None


def find_allowed_calls(
    state: State, source: str, destination: str, ports: Sequence[str], default_allow: bool
) -> Steps[list[AllowedCall]]:
    """Returns them sorted. With `ports`, only calls to one of those count."""
    callers = [caller for caller, _ in expand_groups(state, [Intention(source, destination, False)])]
    pairs = {(caller, destination) for caller in callers}
    for ruled_source, ruled_destination in _ruled_pairs(state, destination):
        service = ruled_destination if destination == WILDCARD else destination
        pairs.update((common, service) for caller in callers if (common := _common(caller, ruled_source)))
        yield
    calls = []
    for caller, service in sorted(pairs):
        is_allowed, row = decide(state, caller, service, default_allow=default_allow)
        if _admits(row, ports) if row else is_allowed:
            calls.append(AllowedCall(caller, service, row))
        yield
    return calls


def _ruled_pairs(state: State, destination: str) -> Iterator[tuple[str, str]]:
    """Yields the source and destination of each intention or default that may apply to `destination`."""
    for prefix in [()] if destination == WILDCARD else [(destination,), (WILDCARD,)]:
        for row in state[INTENTIONS].prefix(prefix):
            yield from ((source, row.destination) for source, _ in expand_groups(state, [row]))
    for default in state[CONFIG_ENTRIES].prefix((DefaultIntention.KIND,)):
        yield WILDCARD, default.name


def _common(source: str, other: str) -> str:
    """Returns the more exact of two sources, or "" if no caller matches both."""
    for exact, wide in (source, other), (other, source):
        if wide in (exact, qualified(WILDCARD, split_qualified(exact)[1])):
            return exact
    return ""


def _admits(row: Intention, ports: Sequence[str]) -> bool:
    """Whether the intention may allow a call to one of `ports`, or to any port if there are none."""
    closed = set[str]()
    for permission in row.permissions:
        port = permission.port or ANY_PORT
        if permission.action == "allow":
            reached = {wanted for wanted in ports or [port] if port in (wanted, ANY_PORT)}
            if ANY_PORT not in closed and reached - closed:
                return True
        elif not permission.is_layer7:
            closed.add(port)
    return row.allow
