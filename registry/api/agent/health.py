"""`/v1/agent/health/service/*`: a service's health on this node, as a status code."""

from collections.abc import Iterable
from typing import Annotated, Final, Literal

from weft.answers.agent import AggregatedStatus, LocalHealth
from weft.kernel.codes import Code, Coded

from ...acl.access import Access
from ...catalog.health import is_job
from ...catalog.render import render_agent_service, render_check
from ...catalog.tables.checks import (
    CRITICAL,
    NODE_ALIVE_ID,
    PASSING,
    WARNING,
    Check,
    checks_of,
    is_maintenance,
)
from ...catalog.tables.services import Service
from ...local_services.errors import UnknownService
from ..http import parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import Status, Text
from ..http.permission import IN_HANDLER, SERVICE_READ
from ..http.query import Query
from ..http.respond import JSON_TYPE, TEXT_TYPE, Reply
from ..http.route import diagnostic
from .common_parameters import ID, READS_SERVICE

MAINTENANCE: Final = "maintenance"
_WORST_FIRST: tuple[AggregatedStatus, ...] = (MAINTENANCE, CRITICAL, WARNING, PASSING)
_STATUS = {PASSING: 200, WARNING: 429, CRITICAL: 503, MAINTENANCE: 503}
ROUTES = Routes("agent")
_FORMAT = parameters.Parameter("format", "Answer with the status as text.", Literal["text"], Query.text)
_NAME = parameters.text("name", "The service's name.")


@ROUTES.add(
    "GET /v1/agent/health/service/id/{id}",
    IN_HANDLER,
    Annotated[LocalHealth | Text, "It passes."],
    Status(404, Annotated[LocalHealth | Text, "It is unknown."]),
    Status(429, Annotated[LocalHealth | Text, "It has a warning."]),
    Status(503, Annotated[LocalHealth | Text, "It is critical or in maintenance."]),
    READS_SERVICE,
    ID,
    _FORMAT,
    diagnostic,
)
async def health_by_id(call: Call) -> Reply:
    """Read an instance's health."""
    service_id = call.require_name("Missing serviceID")
    try:
        row = call.parts.agent.service(service_id)
    except UnknownService:
        nothing: LocalHealth = {"AggregatedStatus": CRITICAL, "Service": None, "Checks": []}
        return _health_reply(call, 404, f"ServiceId {service_id} not found", nothing)
    call.caller.require_hiding_name("service", row.name, Access.READ)
    shown = _render_health(call, row)
    return _health_reply(call, _STATUS[shown["AggregatedStatus"]], shown["AggregatedStatus"], shown)


@ROUTES.add(
    "GET /v1/agent/health/service/name/{name}",
    SERVICE_READ,
    Annotated[list[LocalHealth] | Text, "All pass."],
    Status(404, Annotated[list[LocalHealth] | Text, "There is none."]),
    Status(429, Annotated[list[LocalHealth] | Text, "The worst has a warning."]),
    Status(503, Annotated[list[LocalHealth] | Text, "The worst is critical or in maintenance."]),
    _NAME,
    _FORMAT,
    diagnostic,
)
async def health_by_name(call: Call) -> Reply:
    """Read the health of a service's local instances.

    Jobs of Weft do not count, because they take no calls.
    """
    name = call.require_name("Missing service Name")
    named = (row for row in call.parts.agent.services() if row.name == name)
    shown = [
        _render_health(call, row) for row in named if not is_job(row, checks_of(call.parts.log.view(), row))
    ]
    if not shown:
        return _health_reply(call, 404, f"ServiceName {name} Not Found", [])
    worst = _worst_status(row["AggregatedStatus"] for row in shown)
    return _health_reply(call, _STATUS[worst], worst, shown)


def _render_health(call: Call, row: Service) -> LocalHealth:
    checks = [check for check in checks_of(call.parts.log.view(), row) if check.id != NODE_ALIVE_ID]
    latest = call.parts.runner.with_latest_output
    return {
        "AggregatedStatus": _worst_status(map(_check_status, checks)),
        "Service": render_agent_service(row),
        "Checks": [render_check(latest(check)) for check in checks],
    }


def _check_status(row: Check) -> str:
    return MAINTENANCE if is_maintenance(row) else row.status


def _worst_status(all_statuses: Iterable[str]) -> AggregatedStatus:
    statuses = set(all_statuses)
    return next((status for status in _WORST_FIRST if status in statuses), PASSING)


def _health_reply(call: Call, status: int, reason: str, shown: object) -> Reply:
    headers = {"X-Consul-Reason": reason if reason.isascii() and reason.isprintable() else ""}
    if status == 404:
        headers |= Coded(Code.NOT_FOUND).headers()
    wants_text = call.headers.get("Accept", "").startswith("text/plain")
    if _FORMAT.of(call.query) == "text" or wants_text:
        return Reply(status, reason.encode(), TEXT_TYPE, headers)
    answered = call.json(shown, headers)
    return Reply(status, answered.body, JSON_TYPE, headers)
