"""`/v1/mesh/dead-ends`: route targets that no call can reach."""

from weft.answers import config as answers
from weft.answers import omit_empty
from weft.protocol.dead_ends import NO_INTENTION

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...measurements.flows import Steps
from ...mesh.dead_ends import DeadEnd, RouteCheck
from ...observe.traffic import compute_in_slices
from ..http import can_read
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.respond import Reply


async def list_all(call: Call) -> Reply:
    """Lists the targets of routes that have no instance, or that no intention lets their callers call.

    `kind` and `name` ask about the routes of one config entry.
    """
    if not call.caller.may.allows_any("service", Access.READ):
        raise call.caller.denied_error("service:read")
    kind = call.query.text("kind")
    name = call.query.text("name")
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
