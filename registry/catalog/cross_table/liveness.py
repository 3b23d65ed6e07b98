"""The command that records which agents are alive, and updates their nodes."""

from collections.abc import Iterable
from dataclasses import replace

from weft.pb.catalog.v1 import enrolment_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import InvalidCommand
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..rules import refuse_unless
from ..state import State
from ..tables.checks import (
    CHECKS,
    CRITICAL,
    NODE_ALIVE_ID,
    NODE_ALIVE_NAME,
    NODE_ALIVE_OUTPUT,
    PASSING,
    Check,
)
from ..tables.leaves import leaves_of
from ..tables.log_time import settled_ms
from ..tables.machines import AWAY_MS, entries_of
from ..tables.members import MEMBERS, Member, agent_leaf_key, delete_member, is_server
from ..tables.nodes import NODES, Node, node_from_pb, node_to_pb, put_node, validate_node
from ..tables.services import SERVICES
from ..tables.suspended_credentials import suspend_credentials

REPORTS_PER_COMMAND_MAX = 256
"""The most agent reports in one command. Applying this many takes about 20 ms."""

SILENT_OUTPUT = "Agent not live or unreachable"


def alive_report(node: str, row: Node | None, *, is_ephemeral: bool = False) -> enrolment_pb2.AgentReport:
    """Reports a live agent. The command registers `row` if the catalog lacks the node."""
    message = node_to_pb(row) if row else None
    return enrolment_pb2.AgentReport(
        node=node, verdict=enrolment_pb2.AgentReport.ALIVE, row=message, is_ephemeral=is_ephemeral
    )


def silent_report(member: Member, *, has_stopped: bool = False) -> enrolment_pb2.AgentReport:
    report = _report(member, enrolment_pb2.AgentReport.SILENT)
    report.has_stopped = has_stopped
    return report


def dead_report(member: Member) -> enrolment_pb2.AgentReport:
    return _report(member, enrolment_pb2.AgentReport.DEAD)


def reap_report(member: Member, *, suspends_credentials: bool = False) -> enrolment_pb2.AgentReport:
    report = _report(member, enrolment_pb2.AgentReport.GONE)
    report.suspends_credentials = suspends_credentials
    return report


def _report(
    member: Member, verdict: enrolment_pb2.AgentReport.Verdict.ValueType
) -> enrolment_pb2.AgentReport:
    return enrolment_pb2.AgentReport(
        node=member.node,
        verdict=verdict,
        expected_index=member.indexes.modify,
        is_ephemeral=member.is_ephemeral,
    )


def report_agents(stamp: Stamp, reports: Iterable[enrolment_pb2.AgentReport]) -> Command:
    """Builds the command for up to REPORTS_PER_COMMAND_MAX reports. Its result is how many were applied."""
    command = new_command(stamp)
    command.report_agents.reports.extend(reports)
    return command


@handles("report_agents")
def _apply_report_agents(draft: Draft, command: enrolment_pb2.ReportAgents) -> str:
    fits = len(command.reports) <= REPORTS_PER_COMMAND_MAX
    refuse_unless(fits, f"Reports: more than {REPORTS_PER_COMMAND_MAX} at once")
    return str(sum(_apply_report(draft, report) for report in command.reports))


def _apply_report(draft: Draft, report: enrolment_pb2.AgentReport) -> bool:
    member = draft.state[MEMBERS].get((report.node,))
    if member is None or is_server(draft, report.node):
        return False
    if report.verdict == enrolment_pb2.AgentReport.ALIVE:
        return _mark_alive(draft, member, report)
    if report.expected_index != member.indexes.modify:
        return False  # the agent has reconnected or joined again since the report
    if report.verdict == enrolment_pb2.AgentReport.SILENT:
        return _mark_unreachable(draft, replace(member, has_stopped=report.has_stopped))
    if report.verdict == enrolment_pb2.AgentReport.DEAD and report.is_ephemeral:
        draft.put(MEMBERS, replace(member, is_dead=True))
        return True
    refuse_unless(report.verdict == enrolment_pb2.AgentReport.GONE, "Verdict: is missing")
    if report.is_ephemeral:
        member = _prepare_return(draft, member)
    elif report.suspends_credentials:
        suspend_credentials(draft, draft.state[SERVICES].prefix((member.node,)), is_reaped=True)
    return _reap_node(draft, member)


def _mark_alive(draft: Draft, member: Member, report: enrolment_pb2.AgentReport) -> bool:
    if (member.node,) not in draft.state[NODES]:
        row = node_from_pb(report.row)
        if row.name != member.node:
            return False
        try:
            validate_node(row)
            put_node(draft, row)
        except InvalidCommand:
            return False  # one agent's invalid node must not undo the reports about other agents
    alive = replace(member, silent_ms=0, is_ephemeral=report.is_ephemeral, is_dead=False, has_stopped=False)
    draft.put(MEMBERS, alive)
    draft.put(CHECKS, _serf_health_check(member.node, PASSING, NODE_ALIVE_OUTPUT))
    return True


def _mark_unreachable(draft: Draft, member: Member) -> bool:
    draft.put(MEMBERS, replace(member, silent_ms=draft.now_ms, is_dead=False))
    if (member.node,) in draft.state[NODES]:
        draft.put(CHECKS, _serf_health_check(member.node, CRITICAL, SILENT_OUTPUT))
    return True


def _prepare_return(draft: Draft, member: Member) -> Member:
    """Marks an ephemeral member as dead before its node is removed, which frees the node's name.

    The credentials of its instances are suspended and not deleted, because the machine may be rebooting.
    """
    suspend_credentials(draft, draft.state[SERVICES].prefix((member.node,)))
    return draft.put(MEMBERS, replace(member, silent_ms=member.silent_ms or draft.now_ms, is_dead=True))


def _reap_node(draft: Draft, member: Member) -> bool:
    """Deletes the node. Keeps the Member row while the agent may return."""
    if (member.node,) in draft.state[NODES]:
        draft.delete_key(NODES, member.node)
    if not may_return(draft.state, member, draft.now_ms):
        delete_member(draft, member)
    return True


def may_return(state: State, member: Member, now_ms: int) -> bool:
    """Whether the agent can still come back without a join token."""
    until_ms = settled_ms(state, now_ms)
    leaves = leaves_of(state, agent_leaf_key(member.node))
    return any(leaf.not_after_ms > until_ms for leaf in leaves) or is_awaited(state, member, now_ms)


def is_awaited(state: State, member: Member, now_ms: int) -> bool:
    """Whether the member outlasts its certificates. A machine with a list does, for AWAY_MS of silence,
    because its join token has usually worked only once."""
    if member.is_ephemeral or not entries_of(state, member.node):
        return False
    return not member.silent_ms or settled_ms(state, now_ms) < member.silent_ms + AWAY_MS


def _serf_health_check(node: str, status: str, output: str) -> Check:
    return Check(node, NODE_ALIVE_ID, NODE_ALIVE_NAME, status, output=output)
