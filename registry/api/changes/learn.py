"""`/v1/mesh/learned-intentions`: the intentions that the calls of the last month need."""

from collections.abc import Iterator
from typing import Annotated

from weft.answers import intentions as answers
from weft.kernel.steps import Steps
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.features import METHOD_REPORTS

from ...acl.access import Access
from ...catalog.state import State
from ...catalog.tables.intentions import WILDCARD
from ...catalog.tables.seen_calls import RETENTION_DAYS, SEEN_CALLS, can_add_caller
from ...changes.learn import LearnedIntentions, learn, limit_to_methods
from ...config_entries.checks import service_or_wildcard
from ...config_entries.fields import DAY_MS
from ...config_entries.schema import to_document
from ...errors import Conflict
from ...observe.traffic import compute_in_slices
from ..http import parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import Rights, Status, Text
from ..http.permission import IN_HANDLER
from ..http.respond import Reply

ROUTES = Routes("intentions")
_SERVICE = parameters.text("service", "The service's name.")
_METHODS = parameters.flag("methods", "Allow each caller only the gRPC methods that it has called.")


@ROUTES.add(
    "GET /v1/mesh/learned-intentions",
    IN_HANDLER,
    answers.LearnedIntentions,
    Rights("`service:read` on all services, and `intention:read` on those that the answer names"),
    _SERVICE,
    _METHODS,
    Status(409, Annotated[Text, "With `methods`, a server does not answer."]),
)
async def get_learned_intentions(call: Call) -> Reply:
    """Propose intentions from the calls of the last month."""
    service = _SERVICE.of(call.query) or WILDCARD
    if not call.caller.may.allows_all("service", Access.READ):  # a hidden caller would be locked out
        raise call.caller.denied_error("service:read", "each service")
    call.caller.require_intention(service, Access.READ)
    service_or_wildcard(service, "service")
    connected, lost = await call.parts.server.proxies.list_all()
    if lost and _METHODS.of(call.query):
        raise Conflict("a server does not answer, so some proxies are unknown; retry when it is back")
    silent = {
        connection.proxy.service
        for connection in connected
        if connection.proxy.data_plane and service in (WILDCARD, connection.proxy.service)
    }
    unreported = {
        connection.proxy.service
        for connection in connected
        if METHOD_REPORTS not in connection.proxy.features
    }
    return call.json(await compute_in_slices(_build_response(call, service, sorted(silent), unreported)))


def _build_response(
    call: Call, service: str, silent: list[str], unreported: set[str]
) -> Steps[answers.LearnedIntentions]:
    state = call.parts.log.view()
    lesson = yield from learn(state, service, call.parts.default_allow)
    if by_method := _METHODS.of(call.query):
        yield from limit_to_methods(state, service, lesson, unreported)
    named = [
        *(entry.name for entry in lesson.entries),
        *(intention.destination for intention in (*lesson.unused, *lesson.wide)),
    ]
    destinations = {*named, *(destination for _, destination in (*lesson.unseen, *lesson.grants))}
    if not all(call.caller.may.allows_intention(destination, Access.READ) for destination in destinations):
        raise call.caller.denied_error("intention:read", "each service")
    entries = []
    calls: list[answers.LearnedCall] = []
    notes = list(_coverage_notes(state, lesson, silent))
    for entry in lesson.entries:
        entries.append(to_document(entry))
        if entry.name != WILDCARD and not can_add_caller(state, entry.name):
            notes.append(f"The record of calls to {entry.name} is full, so callers may be missing.")
        yield
    for seen_call in lesson.needed:
        last = rfc3339_ms(seen_call.last_ms)
        calls.append(
            {
                "Source": seen_call.source,
                "Destination": seen_call.destination,
                "Audited": seen_call.audited,
                "LastSeen": last,
            }
        )
        yield
    shown: answers.LearnedIntentions = {
        "Entries": entries,
        "Calls": calls,
        "Failovers": [{"Source": source, "Destination": target} for source, target in lesson.failovers],
        "Unused": [
            {"Source": intention.source, "Destination": intention.destination} for intention in lesson.unused
        ],
        "Notes": notes,
    }
    if by_method:
        shown["Methods"] = yield from _render_grants(lesson)
    return shown


def _render_grants(lesson: LearnedIntentions) -> Steps[list[answers.LearnedMethods]]:
    rows: list[answers.LearnedMethods] = []
    for (source, destination), grant in lesson.grants.items():
        pair: answers.Pair = {"Source": source, "Destination": destination}
        rows.append({**pair, "Methods": list(grant.methods), "Obstacle": grant.obstacle})
        yield
    return rows


def _coverage_notes(state: State, lesson: LearnedIntentions, silent: list[str]) -> Iterator[str]:
    first_ms = min((seen_call.first_ms for seen_call in state[SEEN_CALLS].values()), default=0)
    if not first_ms:
        yield "The servers have seen no call yet."
    elif state.time_ms - first_ms < (RETENTION_DAYS - 1) * DAY_MS:
        began = rfc3339_ms(first_ms // 1000 * 1000)
        yield f"The record begins at {began}. A job that has not run since is missing."
    for row in lesson.wide:
        yield f"The intention * => {row.destination} still admits every caller. Delete it last."
    for source, destination in lesson.unseen:
        yield f"An upstream of {source} leads to {destination}, but no call was seen. It gets no intention."
    if silent:
        yield f"Envoy or gRPC at {', '.join(silent)} reports no calls, so callers may be missing."
