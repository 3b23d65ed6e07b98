"""Failure detection of agents: servers report their leases to the leader, which logs who is alive.

Each server reports its changes every TICK_S. The log records only that an agent is alive, silent, dead or
gone. `registry/liveness` has the rules.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator
from dataclasses import replace
from itertools import islice
from typing import Protocol

import grpc
import structlog

from weft.kernel.aio import next_tick
from weft.kernel.errors import WeftError
from weft.kernel.pacing import LoopLag
from weft.pb.agent.v1.agent_pb2 import Hello
from weft.pb.catalog.v1.enrolment_pb2 import AgentReport
from weft.pb.server.v1.server_pb2 import ReportAgentsRequest, ReportAgentsResponse

from ..catalog.cross_table import liveness
from ..catalog.cross_table.liveness import REPORTS_PER_COMMAND_MAX
from ..catalog.state import State
from ..catalog.tables.checks import CHECKS, CRITICAL, NODE_ALIVE_ID, PASSING
from ..catalog.tables.last_restore import lineage_of
from ..catalog.tables.members import MEMBERS, Member, has_left
from ..catalog.tables.nodes import NODES, Node
from ..catalog.upgrade_gate import is_upgraded
from ..errors import NotReady
from ..identity.server_proof import ServerProof
from ..liveness.detector import FailureDetector
from ..liveness.leases import LeaseTable
from ..liveness.limits import MISSING_MAX, RESTORED_S, AgentTimeouts
from ..liveness.machines import Machines
from ..liveness.verdicts import AgentStatus, CatalogStatus, Verdict, evaluate_agent
from ..replica.port import Log
from ..replica.writer import Writer
from .forward import LeaderClient

log = structlog.get_logger(__name__)

TICK_S = 0.5
PROBE_INTERVAL_S = 2.0
# The leader rechecks all agents once in this many ticks, because the catalog may have lost an agent's node.
SWEEP_TICKS = 20
FORGET_TICKS = 1000  # what agents that have left had cached is dropped this rarely
MEMBERS_PER_STEP = 256  # agents checked between two yields; they block the event loop for about 1 ms


class Leader(Protocol):
    """The leader, as seen by a follower that reports its agents' leases."""

    async def report(self, request: ReportAgentsRequest) -> ReportAgentsResponse:
        """Sends this server's report of its agents' leases to the leader. Raises NotReady."""


class LeaderReporter:
    def __init__(self, to_leader: LeaderClient, proof: ServerProof) -> None:
        self._to_leader = to_leader
        self._proof = proof

    async def report(self, request: ReportAgentsRequest) -> ReportAgentsResponse:
        try:
            return await self._to_leader.report_agents(request, (self._proof.metadata(),))
        except grpc.aio.AioRpcError as error:
            detail = " ".join((error.details() or "").split())[:300]
            raise NotReady(f"failed to report to the leader: {error.code().name} {detail}") from None


class AgentLiveness:
    """On a follower, reports the agents' leases to the leader. On the leader, decides which agents are alive.
    `leader` is None without a cluster. `present` returns the ids of the servers that take part in the log.
    `nodes_with_sidecars` returns the nodes that have a live sidecar at this server. `find_running` dials the
    proxies of some nodes, and returns the nodes that answer."""

    def __init__(
        self,
        replica: Log,
        writer: Writer,
        lease_table: LeaseTable,
        leader: Leader | None,
        agent_timeouts: AgentTimeouts,
        lag: LoopLag,
        present: Callable[[], Collection[str]],
        nodes_with_sidecars: Callable[[], set[str]],
        find_running: Callable[[Collection[str]], Awaitable[set[str]]],
    ) -> None:
        self._log = replica
        self._writer = writer
        self.leases = lease_table
        self._leader = leader
        self._agent_timeouts = agent_timeouts
        self._lag = lag
        self._monotonic = lag.responsive_time_s
        self._present = present
        self._nodes_with_sidecars = nodes_with_sidecars
        self._find_running = find_running
        self._missing: Collection[str] = ()  # the nodes that the leader has asked this follower about
        self._was_in_doubt = False
        self._detector: FailureDetector | None = None
        self._term = -1
        self._reported_to = ""
        self._ticks = 0

    async def run(self) -> None:
        while True:
            await asyncio.sleep(TICK_S)
            self._ticks += 1
            try:
                await self._tick()
            except WeftError as error:
                log.warning("failed to report agent liveness", error=str(error))

    async def probe_silent_nodes(self) -> None:
        """On the leader, periodically dials the proxies of ephemeral nodes whose agent holds no lease.

        It is a task separate from `run`, so that a slow probe delays no verdict.
        """
        while True:
            await next_tick(PROBE_INTERVAL_S)
            if self._detector is None:
                continue
            machines = self._detector.machines
            if nodes := machines.nodes_to_probe(self._monotonic(), self._agent_timeouts):
                machines.mark_running(await self._find_running(nodes), self._monotonic())

    async def _tick(self) -> None:
        status = self._log.status()
        if self._ticks % FORGET_TICKS == 0:
            self.leases.tokens.retain_members({name for (name,), _ in self._log.view()[MEMBERS].items()})
        if status.leader_id != self._reported_to:
            self._reported_to = status.leader_id
            self.leases.request_full_report()
        if status.is_leader:
            await self._evaluate_agents()
            return
        self._detector = None
        if self._leader is not None and status.leader_id:
            await self._report_to_leader(self._leader)

    async def _report_to_leader(self, leader: Leader) -> None:
        """Sends lease changes to the leader. After a failure, the next report is full. Raises NotReady."""
        more = True
        while more:
            try:
                answer = await leader.report(self._build_report(self._missing, self._monotonic()))
            except WeftError:
                self.leases.request_full_report()
                raise
            self._missing = answer.missing_nodes
            more = self.leases.has_more and not answer.whole
            if answer.whole:
                self.leases.request_full_report()

    def _build_report(self, missing: Collection[str], now: float) -> ReportAgentsRequest:
        report = self.leases.build_report(now)
        if missing:
            report.nodes_with_sidecars.extend(self._nodes_with_sidecars().intersection(missing))
        return report

    def receive_report(self, request: ReportAgentsRequest) -> ReportAgentsResponse:
        """Accepts another server's report. Raises NotReady if this server does not lead."""
        if not self._log.status().is_leader:
            raise NotReady("the leader has changed; retry later")
        detector = self._current_detector()
        is_applied = detector.apply_report(request, self._monotonic())
        return ReportAgentsResponse(whole=not is_applied, missing_nodes=detector.machines.missing)

    def _current_detector(self) -> FailureDetector:
        term = self._log.status().term
        if self._detector is None or term != self._term:
            self._detector = FailureDetector(self._monotonic(), self._agent_timeouts.leader_grace_s)
            self._term = term
            self.leases.request_full_report()
        return self._detector

    async def _evaluate_agents(self) -> None:
        detector = self._current_detector()
        now = self._monotonic()
        detector.apply_report(self._build_report(detector.machines.missing, now), now)
        while self.leases.has_more:
            detector.apply_report(self.leases.build_report(now), now)
        lacks_reports = detector.lacks_reports(now, self._present())
        for server_id in detector.drop_stale_servers(now, self._present()):
            log.warning("server stopped sending agent liveness reports", server=server_id)
        fresh = detector.pop_reported_nodes()
        sweep = self._ticks % SWEEP_TICKS == 0
        state = self._log.view()
        if sweep:
            detector.retain_members({name for (name,), _ in state[MEMBERS].items()})
        reports: list[AgentReport] = []
        if detector.is_new_leader(now):
            unheard = sum(detector.get_hello(name) is None for (name,), _ in state[MEMBERS].items())
            detector.extend_grace_period(unheard, now)
        leased = detector.leased_nodes()
        timeouts = self._timeouts(detector, state, leased, now)
        self._update_machines(detector.machines, state, leased, now, is_blind=lacks_reports)
        for members in _member_batches(state):
            now_ms = self._writer.now_ms()
            settled_ms = self._writer.settled_time_ms()
            for member in members:
                if member.node not in leased or sweep or member.node in fresh or member.silent_ms:
                    unheard_s = detector.silence_s(member.node, now)
                    status = _agent_status(state, member, unheard_s, now_ms, settled_ms)
                    hello = detector.get_hello(member.node)
                    if member.is_ephemeral or (hello and hello.is_ephemeral):
                        status = self._with_machine(status, member, hello, detector.machines, now)
                    reports += self._status_changes(state, member, status, detector, timeouts)
            await asyncio.sleep(0)
        await self._propose_reports(reports)
        for report in reports:
            if report.verdict == AgentReport.GONE:
                detector.machines.forget_shutdown(report.node)

    def _update_machines(
        self, machines: Machines, state: State, leased: set[str], now: float, *, is_blind: bool
    ) -> None:
        missing = (
            member.node
            for member in state[MEMBERS].values()
            if member.is_ephemeral and member.node not in leased and not has_left(state, member)
        )
        restored_ms = lineage_of(state).restored_ms
        is_restored = bool(restored_ms) and 0 <= self._writer.now_ms() - restored_ms < RESTORED_S * 1000
        some = list(islice(missing, MISSING_MAX))
        machines.update(some, now, is_blind=is_blind, hears_agents=bool(leased), is_restored=is_restored)

    def _with_machine(
        self, status: AgentStatus, member: Member, hello: Hello | None, machines: Machines, now: float
    ) -> AgentStatus:
        """Returns `status` with the fields for ephemeral nodes set, such as the state of the machine."""
        if hello is not None:
            return replace(status, is_ephemeral=hello.is_ephemeral, is_marked_ephemeral=member.is_ephemeral)
        silence = status.unheard_s, status.silent_s or 0.0
        machine = machines.get_state(member.node, *silence, now, self._agent_timeouts)
        return replace(status, machine=machine, is_marked_dead=member.is_dead)

    def _timeouts(
        self, detector: FailureDetector, state: State, leased: set[str], now: float
    ) -> AgentTimeouts:
        suspects = sum(
            not member.silent_ms and member.node not in leased for member in state[MEMBERS].values()
        )
        has_stalled = self._lag.has_stalled(within_s=4 * TICK_S)
        doubt_s = detector.extra_timeout_s(suspects, suspects + len(leased), now, has_stalled=has_stalled)
        is_in_doubt = bool(doubt_s and suspects) and not detector.is_new_leader(now)
        if is_in_doubt and not self._was_in_doubt:
            why = "this server has stalled" if has_stalled else "many agents went silent at once"
            log.warning("extending the agent failure timeout", agents=suspects, seconds=doubt_s, trigger=why)
        self._was_in_doubt = is_in_doubt
        return replace(self._agent_timeouts, lost_after_s=self._agent_timeouts.lost_after_s + doubt_s)

    def _status_changes(
        self,
        state: State,
        member: Member,
        standing: AgentStatus,
        detector: FailureDetector,
        timeouts: AgentTimeouts,
    ) -> Iterator[AgentReport]:
        match evaluate_agent(standing, self._agent_timeouts if member.silent_ms else timeouts):
            case Verdict.ALIVE:
                log.info("agent is alive", node=member.node)
                hello = detector.get_hello(member.node)
                absent = standing.listed is CatalogStatus.ABSENT
                node = _node_from_hello(state, member.node, hello) if absent and hello else None
                yield liveness.alive_report(member.node, node, is_ephemeral=standing.is_ephemeral)
            case Verdict.SILENT:
                log.warning("agent missed its heartbeats; marking its node as failed", node=member.node)
                has_stopped = member.node in detector.stopped and is_upgraded(state)  # 0.6.0 lacks the field
                yield liveness.silent_report(member, has_stopped=has_stopped)
            case Verdict.DEAD:
                log.info("ephemeral node is dead; its join token may admit the name again", node=member.node)
                yield liveness.dead_report(member)
            case Verdict.GONE if member.is_ephemeral:
                log.info("removing an ephemeral node", node=member.node)
                yield liveness.reap_report(member)
            case Verdict.GONE:
                log.warning("deregistering the node of a failed agent", node=member.node)
                yield liveness.reap_report(member, suspends_credentials=True)

    async def _propose_reports(self, reports: list[AgentReport]) -> None:
        for at in range(0, len(reports), REPORTS_PER_COMMAND_MAX):
            some = reports[at : at + REPORTS_PER_COMMAND_MAX]
            await self._writer.propose(lambda stamp, some=some: liveness.report_agents(stamp, some))  # type: ignore[misc]


def _member_batches(state: State) -> Iterator[list[Member]]:
    rows = iter(state[MEMBERS].values())
    while batch := list(islice(rows, MEMBERS_PER_STEP)):
        yield batch


def _agent_status(
    state: State, member: Member, unheard_s: float, now_ms: int, settled_ms: int
) -> AgentStatus:
    """Collects the facts for a verdict on one agent. A jump of the clock does not count as silence."""
    passed_s = min((now_ms - member.silent_ms) / 1000, max((settled_ms - member.silent_ms) / 1000, unheard_s))
    silent_s = max(0.0, passed_s) if member.silent_ms else None
    may_return = liveness.may_return(state, member, now_ms)
    return AgentStatus(unheard_s, silent_s, _catalog_status(state, member.node), may_return)


def _catalog_status(state: State, node: str) -> CatalogStatus:
    if (node,) not in state[NODES]:
        return CatalogStatus.ABSENT
    check = state[CHECKS].get((node, NODE_ALIVE_ID))
    status = check.status if check else ""
    statuses = {PASSING: CatalogStatus.PASSING, CRITICAL: CatalogStatus.CRITICAL}
    return statuses.get(status, CatalogStatus.UNSAID)


def _node_from_hello(state: State, node: str, hello: Hello) -> Node:
    datacenter = state.datacenter
    tagged = dict(sorted(hello.tagged_addresses.items()))
    return Node(node, hello.address, datacenter, hello.node_id, tagged, dict(sorted(hello.meta.items())))
