"""`/v1/agent/check/*` and `/v1/agent/checks`: the checks of this node."""

from typing import Annotated, TypedDict

from weft.answers import Schema
from weft.answers.catalog import HealthCheck
from weft.answers.marks import NEEDED
from weft.kernel.timestamps import rfc3339_ms

from ...catalog.render import render_check
from ...catalog.tables.checks import CRITICAL, PASSING, STATUSES, WARNING, Check
from ...errors import NotFound as RowNotFound
from ...filter import rows
from ...identity.agent_tokens import key_for_check
from ...local_services.check_definition import CheckDefinitionBody, to_check_spec
from ...local_services.errors import UnknownCheck
from ...local_services.permission import require_check_write
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import NOT_FOUND, Rights, Sees, Status, Text
from ..http.origin import is_plain_http
from ..http.permission import IN_HANDLER, NODE_WRITE, PER_ROW
from ..http.respond import Reply
from ..http.route import diagnostic, maintenance, ttl_update
from .common_parameters import ENABLE, ID, MAY_BE_UNSAVED, REASON
from .machine import record_if_missing

ROUTES = Routes("agent")
_ALIVE = parameters.boolean("alive", "Restart the time until a critical instance is deregistered.")
_NOTE = parameters.text("note", "The check's output.")
_WRITES = Rights("`service:write` for a check of a service, else `node:write`")
_REPORTS = (ID, _ALIVE, _WRITES, NOT_FOUND, ttl_update)


class CheckUpdate(TypedDict):
    Status: Annotated[str, NEEDED, Schema("enum(passing,warning,critical)")]
    Output: str


@ROUTES.add(
    "PUT /v1/agent/check/register",
    IN_HANDLER,
    None,
    _WRITES,
    *MAY_BE_UNSAVED,
    Status(404, Annotated[Text, "The instance is unknown."]),
)
async def register_check(call: Call, body: CheckDefinitionBody) -> Reply:
    """Register a check."""
    spec = to_check_spec(body)
    if spec is None:
        raise BadRequest("Missing check name")
    await call.parts.agent.register_check(
        spec, call.caller, is_from_here=call.is_local, is_plain=is_plain_http(call.headers)
    )
    if spec.type == "alias" and not call.caller.is_instance:  # it reads its target with this token
        await call.parts.tokens.save_service_token(key_for_check(spec.id or spec.name), call.token.sent)
    call.parts.runner.sync()
    return Reply()


@ROUTES.add("PUT /v1/agent/check/deregister/{id}", IN_HANDLER, None, ID, _WRITES, *MAY_BE_UNSAVED, NOT_FOUND)
async def deregister_check(call: Call) -> Reply:
    """Deregister a check."""
    await call.parts.agent.deregister_check(call.require_name("Missing check ID"), call.caller)
    call.parts.runner.sync()
    return Reply()


@ROUTES.add(
    "GET /v1/agent/checks",
    PER_ROW,
    Annotated[dict[str, HealthCheck], "By id."],
    Sees("checks with `node:read`, and those of a service also need `service:read`"),
    diagnostic,
    filters=rows.CHECK,
)
async def list_checks(call: Call) -> Reply:
    """List this node's checks."""
    checks = call.read_filter.filter(call.parts.agent.checks(), can_read.check)
    shown = {row.id: _render_local_check(call, row) for row in checks}
    return call.json({key: row for key, row in shown.items() if call.matches(row)})


def _render_local_check(call: Call, row: Check) -> HealthCheck:
    """Renders a check with its latest output and, if it is not passing, the time when it last passed.

    `LastPassing` is Weft's own field, for troubleshooting.
    """
    shown = render_check(call.parts.runner.with_latest_output(row))
    ago_s = None if row.status == PASSING else call.parts.runner.seconds_since_pass(row)
    if ago_s is not None:
        shown["LastPassing"] = rfc3339_ms(round((call.parts.clock.wall() - ago_s) * 1000))
    return shown


@ROUTES.add("PUT /v1/agent/check/pass/{id}", IN_HANDLER, None, _NOTE, *_REPORTS)
async def mark_passing(call: Call) -> Reply:
    """Mark a TTL check as passing."""
    return await _report_status(call, PASSING, _NOTE.of(call.query))


@ROUTES.add("PUT /v1/agent/check/warn/{id}", IN_HANDLER, None, _NOTE, *_REPORTS)
async def mark_warning(call: Call) -> Reply:
    """Mark a TTL check as warning."""
    return await _report_status(call, WARNING, _NOTE.of(call.query))


@ROUTES.add("PUT /v1/agent/check/fail/{id}", IN_HANDLER, None, _NOTE, *_REPORTS)
async def mark_critical(call: Call) -> Reply:
    """Mark a TTL check as critical."""
    return await _report_status(call, CRITICAL, _NOTE.of(call.query))


@ROUTES.add("PUT /v1/agent/check/update/{id}", IN_HANDLER, None, *_REPORTS)
async def update_check(call: Call, body: CheckUpdate) -> Reply:
    """Set a TTL check's status."""
    if body["Status"] not in STATUSES:
        raise BadRequest(f"Invalid check status: '{body['Status'][:50]}'")
    return await _report_status(call, body["Status"], body["Output"])


async def _report_status(call: Call, status: str, output: str) -> Reply:
    check_id = call.require_name("Missing check ID")
    check = call.parts.agent.check(check_id)
    require_check_write(call.caller, check)
    await record_if_missing(
        call.parts, call.caller, call.token.secret, check.service_id, is_local=call.is_local
    )
    try:
        await call.parts.runner.update_ttl(check_id, status, output, is_alive=_ALIVE.of(call.query))
    except RowNotFound:
        raise UnknownCheck(f'Unknown check ID "{check_id}"') from None
    return Reply()


@ROUTES.add("PUT /v1/agent/maintenance", NODE_WRITE, None, ENABLE, REASON, *MAY_BE_UNSAVED, maintenance)
async def set_node_maintenance(call: Call) -> Reply:
    """Set this node's maintenance mode."""
    await call.parts.agent.set_node_maintenance(ENABLE.of(call.query), REASON.of(call.query), call.caller)
    return Reply()
