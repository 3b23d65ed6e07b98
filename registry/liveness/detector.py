"""The leader's view of all agents, built from the servers' reports. Sans-IO.

The view exists only in memory. A new leader starts empty, so it gives every agent a grace period to connect
and be reported. Otherwise each election would mark live nodes as failed.
"""

from collections.abc import Container, Iterable
from dataclasses import dataclass, field

from weft.pb.agent.v1.agent_pb2 import Hello
from weft.pb.server.v1.server_pb2 import ReportAgentsRequest

from .limits import (
    AGENTS_PER_S,
    DOUBT_MAX_S,
    DOUBT_S,
    LEADER_GRACE_S,
    MASS_NODES,
    MASS_SHARE,
    RESTART_S,
    STALE_S,
)
from .machines import Machines


@dataclass(slots=True)
class _Source:
    """A server that sends lease reports, and the agents that hold a lease there."""

    run_id: bytes
    sequence: int
    at: float
    nodes: dict[str, Hello] = field(default_factory=dict)


class FailureDetector:
    """Tracks how long each agent has been silent. `began` is when this server became leader. No agent is
    marked as failed in the first `grace_s` seconds, a period that `extend_grace_period` extends."""

    def __init__(self, began: float, grace_s: float = LEADER_GRACE_S) -> None:
        self._least_ends = self._grace_ends = began + grace_s
        self._sources: dict[str, _Source] = {}
        self._silent_since: dict[str, float] = {}  # node -> when its silence began
        self._fresh: set[str] = set()
        self.stopped: set[str] = set()  # the nodes whose last lease has ended in order
        self._doubt_ends = began
        self.machines = Machines(began)

    def apply_report(self, report: ReportAgentsRequest, now: float) -> bool:
        """Applies a report. Returns False if an earlier report is missing, so a full report must follow."""
        self.machines.apply_report(report, now)
        source = self._sources.get(report.server_id)
        if report.whole:
            before = source.nodes if source else {}
            source = self._sources[report.server_id] = _Source(report.run_id, report.sequence, now)
            self._record_leases(source, report)
            self._mark_silent(before.keys() - source.nodes.keys(), now)
        elif source is None or (source.run_id, source.sequence + 1) != (report.run_id, report.sequence):
            return False
        else:
            source.sequence = report.sequence
            source.at = now
            self._record_leases(source, report)
        for lease in report.ended:
            since = now - lease.silent_ms / 1000
            if lease.in_order:  # the lease may have been too short for any report to list it
                self._silent_since[lease.node] = since + RESTART_S
            if source.nodes.pop(lease.node, None) is not None:
                self._mark_silent((lease.node,), since)
            if lease.in_order and self.get_hello(lease.node) is None:
                self.stopped.add(lease.node)
            else:
                self.stopped.discard(lease.node)
        return True

    def _record_leases(self, source: _Source, report: ReportAgentsRequest) -> None:
        for lease in report.heard:
            source.nodes[lease.node] = lease.told
            self._fresh.add(lease.node)
            self.stopped.discard(lease.node)
            self._silent_since.pop(lease.node, None)

    def _mark_silent(self, nodes: Iterable[str], since: float) -> None:
        for node in nodes:
            if self.get_hello(node) is None:
                self._silent_since[node] = max(since, self._silent_since.get(node, since))

    def is_new_leader(self, now: float) -> bool:
        """Whether servers and agents may still be connecting to this new leader."""
        return now < self._least_ends

    def extend_grace_period(self, unheard: int, now: float) -> None:
        """Extends a new leader's grace period in proportion to `unheard`, the number of agents without a
        lease. The old leader's agents need that time, because they all reconnect at once."""
        if self.is_new_leader(now):
            self._grace_ends = self._least_ends + unheard / AGENTS_PER_S

    def drop_stale_servers(self, now: float, present: Container[str] = ()) -> list[str]:
        """Drops the servers that have stopped reporting their agents, and returns their ids.

        The more agents such a server had, the more extra time they get to reconnect. A server in `present` is
        still active in the log, so it is assumed to be busy and is dropped later.
        """
        gone = [
            server_id
            for server_id, source in self._sources.items()
            if now - source.at > STALE_S + (DOUBT_MAX_S if server_id in present else 0)
        ]
        for server_id in gone:
            nodes = self._sources.pop(server_id).nodes
            self._mark_silent(nodes, now + len(nodes) / AGENTS_PER_S)
        return gone

    def lacks_reports(self, now: float, present: Iterable[str]) -> bool:
        """Whether a server's report of its agents is overdue, or a server in `present` has sent none yet."""
        is_late = any(now - source.at > STALE_S for source in self._sources.values())
        return is_late or any(server_id not in self._sources for server_id in present)

    def get_hello(self, node: str) -> Hello | None:
        for source in self._sources.values():
            if (hello := source.nodes.get(node)) is not None:
                return hello
        return None

    def silence_s(self, node: str, now: float) -> float:
        """Seconds that the agent has been silent, not counting the grace period. 0 while it has a lease."""
        if self.get_hello(node) is not None:
            return 0.0
        since = self._silent_since.setdefault(node, now)
        return max(1e-9, now - max(since, self._grace_ends))

    def extra_timeout_s(self, suspects: int, members: int, now: float, *, has_stalled: bool) -> float:
        """Returns the seconds to add to the timeout after which a silent agent is marked as failed.

        It is 0, except shortly after this leader has stalled or many agents went silent at once. `suspects`
        counts the agents that have no lease, but are still listed as alive.
        """
        if has_stalled or suspects >= max(MASS_NODES, MASS_SHARE * members):
            self._doubt_ends = now + DOUBT_S
        return DOUBT_MAX_S if now < self._doubt_ends else 0.0

    def leased_nodes(self) -> set[str]:
        return {node for source in self._sources.values() for node in source.nodes}

    def retain_members(self, members: set[str]) -> None:
        self._silent_since = {node: since for node, since in self._silent_since.items() if node in members}
        self.stopped &= members

    def pop_reported_nodes(self) -> set[str]:
        nodes, self._fresh = self._fresh, set()
        return nodes
