"""`/v1/mesh/remaining-access`: who may still call after a deny, or after the deletion of an allow."""

from collections import defaultdict
from collections.abc import Sequence

from weft.answers.intentions import RemainingAccess

from ...acl.access import Access
from ...changes.remaining import AllowedCall, find_allowed_calls
from ...intentions.groups import display_name
from ...observe.traffic import compute_in_slices
from ..connect.intention_requests import DESTINATION, SOURCE, parse_endpoints
from ..connect.intentions import MAY_READ
from ..http import parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import Sees
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import at_leader

ROUTES = Routes("intentions")
_PORTS = parameters.texts("port", "Count only calls to this named port. Repeat it for several.")

NAMED_MAX = 8


@ROUTES.add(
    "GET /v1/mesh/remaining-access",
    IN_HANDLER,
    RemainingAccess,
    MAY_READ,
    Sees("a call with `intention:read` on its destination"),
    SOURCE,
    DESTINATION,
    _PORTS,
    at_leader,
)
async def get_remaining_access(call: Call) -> Reply:
    """Name the calls that are still allowed.

    Ask after a deny, or after deleting an allow. A wildcard or a group covers each service that it matches.
    """
    source, destination = parse_endpoints(call.query)
    call.caller.require_intention(destination, Access.READ)
    await call.parts.log.read_index()
    ports = _PORTS.of(call.query)
    search = find_allowed_calls(call.parts.log.view(), source, destination, ports, call.parts.default_allow)
    readable = call.read_filter.filter(
        await compute_in_slices(search), lambda may, row: may.allows_intention(row.destination, Access.READ)
    )
    return call.json(RemainingAccess(Text=_describe(list(readable))))


def _describe(calls: Sequence[AllowedCall]) -> str:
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
