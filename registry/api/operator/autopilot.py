"""`/v1/operator/autopilot/*`: the rules for removing dead servers, and each server's health."""

from typing import cast

from weft.answers import operator as answers
from weft.kernel.durations import format_duration
from weft.kernel.timestamps import rfc3339_ms

from ...catalog.tables.autopilot import AUTOPILOT, AUTOPILOT_DEFAULT, AutopilotConfig, configure_autopilot
from ...cluster import autopilot
from ...cluster.autopilot import Health
from ...errors import Conflict
from ...local_services.errors import Undecodable
from ...local_services.fields import Fields
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.respond import Reply
from .servers import raft_servers

UNHEALTHY_STATUS = 429  # as in Consul; a load balancer can check the status without parsing JSON
_READ_ONLY = (
    "RedundancyZoneTag",
    "DisableUpgradeMigration",
    "UpgradeVersionTag",
    "CreateIndex",
    "ModifyIndex",
)


async def get_config(call: Call) -> Reply:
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


async def update_config(call: Call) -> Reply:
    """Updates the autopilot settings. Returns `true`, or `false` if the `?cas=` index does not match."""
    settings = call.parse_body(_parse)
    cas = call.query.text("cas")
    if call.query.flag("cas") and not (
        cas.isascii() and cas.isdigit() and len(cas) <= 20 and int(cas) < 2**64
    ):
        raise BadRequest(f"Error parsing cas value: {cas[:50]!r} is not a valid index")
    # The state machine compares the index, because this server's state may be stale.
    expected = int(cas) if cas else None
    try:
        await call.parts.writer.propose(lambda stamp: configure_autopilot(stamp, settings, expected))
    except Conflict:
        return call.json(False)
    return call.json(True)


def _parse(fields: Fields) -> AutopilotConfig:
    for echoed in _READ_ONLY:
        fields.raw(echoed)  # ignored; clients send these back from a read
    base = AUTOPILOT_DEFAULT
    return AutopilotConfig(
        cleanup_dead_servers=fields.boolean("CleanupDeadServers", base.cleanup_dead_servers),
        last_contact_threshold_ms=_parse_ms(fields, "LastContactThreshold", base.last_contact_threshold_ms),
        max_trailing_logs=_parse_count(fields, "MaxTrailingLogs", 0) or base.max_trailing_logs,
        min_quorum=_parse_count(fields, "MinQuorum", base.min_quorum),
        server_stabilization_ms=_parse_ms(fields, "ServerStabilizationTime", base.server_stabilization_ms),
    )


def _parse_ms(fields: Fields, name: str, default_ms: int) -> int:
    value_ms = round(fields.duration_s(name, default_ms / 1000) * 1000)
    if value_ms < 0:
        raise Undecodable(f"{name} must not be negative")
    return value_ms or default_ms  # Go's client sends 0 for an unset field


def _parse_count(fields: Fields, name: str, default: int) -> int:
    value = fields.integer(name, default)
    if not 0 <= value < 2**32:
        raise Undecodable(f"{name} is out of range")
    return value


async def health(call: Call) -> Reply:
    """Returns the servers' health as the leader sees it. The status is 429 if a server is unhealthy."""
    report = _health_report(call)
    shown: answers.AutopilotHealth = {
        "Healthy": report.healthy,
        "FailureTolerance": report.failure_tolerance,
        "Servers": [_render_health(call, row) for row in report.servers],
    }
    reply = call.json(shown)
    return reply if report.healthy else Reply(UNHEALTHY_STATUS, reply.body, reply.content_type)


async def state(call: Call) -> Reply:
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
