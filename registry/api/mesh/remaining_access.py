"""`/v1/mesh/remaining-access`: who may still call after a deny, or after the deletion of an allow."""

from weft.answers.intentions import RemainingAccess

from ...acl.access import Access
from ...changes.remaining import find_allowed_calls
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
from .ineffective_denies import describe_calls

ROUTES = Routes("intentions")
_PORTS = parameters.texts("port", "Count only calls to this named port. Repeat it for several.")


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
    return call.json(RemainingAccess(Text=describe_calls(list(readable))))
