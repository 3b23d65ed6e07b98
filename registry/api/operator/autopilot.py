"""`/v1/operator/autopilot/*`: the rules for removing dead servers, and each server's health."""

from typing import Annotated, cast

from weft.answers import operator as answers
from weft.answers.marks import Default, Reading
from weft.formats.json_body import Undecodable
from weft.formats.reader import seconds
from weft.kernel.durations import format_duration
from weft.kernel.timestamps import rfc3339_ms

from ...catalog.tables.autopilot import AUTOPILOT, AUTOPILOT_DEFAULT, AutopilotConfig, configure_autopilot
from ...cluster import autopilot
from ...cluster.autopilot import Health
from ...errors import Conflict
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, CasInvalid
from ..http.handling import Call
from ..http.operation import Status, Text
from ..http.permission import (
    OPERATOR_READ,
    OPERATOR_WRITE,
)
from ..http.query import Query
from ..http.respond import Reply
from ..http.route import at_leader, with_meta
from .servers import raft_servers

UNHEALTHY_STATUS = 429  # as in Consul; a load balancer can check the status without parsing JSON

ROUTES = Routes("operator")
_IGNORED = ("RedundancyZoneTag", "DisableUpgradeMigration", "UpgradeVersionTag", "CreateIndex", "ModifyIndex")
_UNHEALTHY = Status(
    UNHEALTHY_STATUS,
    Annotated[answers.AutopilotHealth | Text, "A server is unhealthy, or the client is over a rate limit."],
)
_AT_LEADER = (with_meta, at_leader)
_Written = Annotated[bool, "False if `cas` does not match."]


def _read_cas(query: Query, name: str) -> int | None:
    try:
        return query.unsigned(name)
    except CasInvalid:
        raise BadRequest(f"Error parsing cas value: {query.text(name)[:50]!r} is not a valid index") from None


_CAS = parameters.Parameter("cas", "Write only if this is the `ModifyIndex`.", parameters.Unsigned, _read_cas)


@Reading(ignores=_IGNORED)
class AutopilotBody(answers.Autopilot):
    CleanupDeadServers: Annotated[bool, Default(AUTOPILOT_DEFAULT.cleanup_dead_servers)]
    MinQuorum: Annotated[answers.MinQuorum, Default(AUTOPILOT_DEFAULT.min_quorum)]


@ROUTES.add("GET /v1/operator/autopilot/configuration", OPERATOR_READ, answers.Autopilot, with_meta)
async def get_config(call: Call) -> Reply:
    """Read the autopilot's settings."""
    row = call.parts.log.view()[AUTOPILOT]
    shown: answers.Autopilot = {
        "CleanupDeadServers": row.cleanup_dead_servers,
        "LastContactThreshold": format_duration(row.last_contact_threshold_ms / 1000),
        "MaxTrailingLogs": row.max_trailing_logs,
        "MinQuorum": row.min_quorum,
        "ServerStabilizationTime": format_duration(row.server_stabilization_ms / 1000),
        "RedundancyZoneTag": "",
        "DisableUpgradeMigration": False,
        "UpgradeVersionTag": "",
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    return call.json(shown)


@ROUTES.add("PUT /v1/operator/autopilot/configuration", OPERATOR_WRITE, _Written, _CAS)
async def update_config(call: Call, body: AutopilotBody) -> Reply:
    """Replace the autopilot's settings."""
    settings = to_config(body)
    # The state machine compares the index, because this server's state may be stale.
    expected = _CAS.of(call.query)
    try:
        await call.parts.writer.propose(lambda stamp: configure_autopilot(stamp, settings, expected))
    except Conflict:
        return call.json(False)
    return call.json(True)


def to_config(body: AutopilotBody) -> AutopilotConfig:
    """Go's client sends 0 for an unset field."""
    base = AUTOPILOT_DEFAULT
    contact_ms = _to_ms(body["LastContactThreshold"], "LastContactThreshold")
    trailing = _check_count(body["MaxTrailingLogs"], "MaxTrailingLogs")
    quorum = _check_count(body["MinQuorum"], "MinQuorum")
    stable_ms = _to_ms(body["ServerStabilizationTime"], "ServerStabilizationTime")
    return AutopilotConfig(
        cleanup_dead_servers=body["CleanupDeadServers"],
        last_contact_threshold_ms=contact_ms or base.last_contact_threshold_ms,
        max_trailing_logs=trailing or base.max_trailing_logs,
        min_quorum=quorum,
        server_stabilization_ms=stable_ms or base.server_stabilization_ms,
    )


def _to_ms(duration: str, name: str) -> int:
    if (value_ms := round(seconds(duration) * 1000)) < 0:
        raise Undecodable(f"{name} must not be negative")
    return value_ms


def _check_count(value: int, name: str) -> int:
    if not 0 <= value < 2**32:
        raise Undecodable(f"{name} is out of range")
    return value


@ROUTES.add(
    "GET /v1/operator/autopilot/health", OPERATOR_READ, answers.AutopilotHealth, _UNHEALTHY, *_AT_LEADER
)
async def health(call: Call) -> Reply:
    """Read the servers' health."""
    report = _health_report(call)
    shown: answers.AutopilotHealth = {
        "Healthy": report.healthy,
        "FailureTolerance": report.failure_tolerance,
        "Servers": [_render_health(call, row) for row in report.servers],
    }
    reply = call.json(shown)
    return reply if report.healthy else Reply(UNHEALTHY_STATUS, reply.body, reply.content_type)


@ROUTES.add("GET /v1/operator/autopilot/state", OPERATOR_READ, answers.AutopilotState, *_AT_LEADER)
async def state(call: Call) -> Reply:
    """Read the servers' health and roles."""
    report = _health_report(call)
    members = [row.server.member for row in report.servers]
    shown: answers.AutopilotState = {
        "Healthy": report.healthy,
        "FailureTolerance": report.failure_tolerance,
        "OptimisticFailureTolerance": report.failure_tolerance,
        "Servers": {row.server.member.id: _render_state(call, row) for row in report.servers},
        "Leader": next((member.id for member in members if member.leader), ""),
        "Voters": [member.id for member in members if member.voter],
    }
    return call.json(shown)


def _health_report(call: Call) -> autopilot.Report:
    status = call.parts.log.status()
    view = call.parts.log.view()
    return autopilot.health_report(raft_servers(call), view[AUTOPILOT], status.last_index)


def _render_health(call: Call, row: Health) -> answers.SerfHealth:
    server = row.server
    status = call.parts.log.status()
    return {
        "ID": server.member.id,
        "Name": server.name,
        "Address": server.member.address,
        "SerfStatus": "alive" if server.alive else "failed",
        "Version": server.version,
        "Leader": server.member.leader,
        "LastContact": format_duration(round(row.last_contact_s, 3)),
        "LastTerm": status.term,
        "LastIndex": server.member.match_index or 0,
        "Healthy": row.healthy,
        "Voter": server.member.voter,
        "StableSince": rfc3339_ms(_stable_since_ms(call, row)),
    }


def _stable_since_ms(call: Call, row: Health) -> int:
    """Approximates the last change of liveness by the node's last change in the catalog."""
    moved = call.parts.log.view().moved.get(("node", row.server.name))
    now_ms = call.parts.writer.now_ms()
    return min(moved.time_ms, now_ms) if moved else now_ms


def _render_state(call: Call, row: Health) -> answers.ServerState:
    member = row.server.member
    shown = dict(_render_health(call, row))
    del shown["SerfStatus"]
    return {
        **cast(answers.ServerHealth, shown),
        "NodeStatus": "alive" if row.server.alive else "failed",
        "Status": "leader" if member.leader else "voter" if member.voter else "non-voter",
        "NodeType": "voter",
        "ReadReplica": False,
        "Meta": dict(row.server.meta),
    }
