"""`/v1/mesh/dead-ends`: route targets that no call can reach."""

from weft.answers import config as answers
from weft.answers import omit_empty
from weft.kernel.steps import Steps
from weft.protocol.dead_ends import NO_INTENTION

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...mesh.dead_ends import DeadEnd, RouteCheck
from ...observe.traffic import compute_in_slices
from ..connect.config import KIND, NAME
from ..http import can_read
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import Sees
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import at_leader
from .common_parameters import MAY_READ_SOME

ROUTES = Routes("config")


@ROUTES.add(
    "GET /v1/mesh/dead-ends",
    IN_HANDLER,
    list[answers.DeadEnd],
    MAY_READ_SOME,
    Sees("a target with `service:read` on both services, and a missing intention with `intention:read`"),
    KIND,
    NAME,
    at_leader,
)
async def list_all(call: Call) -> Reply:
    """List route targets that no call can reach.

    With both `kind` and `name`, it checks only the routes of that entry.
    """
    if not call.caller.may.allows_any("service", Access.READ):
        raise call.caller.denied_error("service:read")
    kind = KIND.of(call.query)
    name = NAME.of(call.query)
    if bool(kind) != bool(name):
        raise BadRequest("kind and name must be specified together")
    return call.json(await compute_in_slices(_find_dead_ends(call, kind, name)))


def _find_dead_ends(call: Call, kind: str, name: str) -> Steps[list[answers.DeadEnd]]:
    routes = RouteCheck(call.parts.log.view(), call.parts.default_allow)
    keep = call.read_filter.filter
    rows: list[answers.DeadEnd] = []
    for service in keep(routes.services(kind, name), can_read.mesh_service):
        for dead_end in keep(routes.find_dead_ends(service), is_readable):
            row: answers.DeadEnd = {
                "Service": dead_end.service,
                "Target": dead_end.target,
                "Subset": dead_end.subset,
                "Problem": dead_end.problem,
                "Callers": keep(dead_end.callers, can_read.mesh_service),
                "FailsCalls": dead_end.fails_calls,
                "Port": dead_end.port,
            }
            rows.append(omit_empty(row, "Port"))
        yield
    return rows


def is_readable(may: Authorizer, dead_end: DeadEnd) -> bool:
    return can_read.mesh_service(may, dead_end.target) and (
        dead_end.problem != NO_INTENTION or may.allows_intention(dead_end.target, Access.READ)
    )
