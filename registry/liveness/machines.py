"""Decides on the leader whether the machine of a silent `--ephemeral` agent still runs. Sans-IO.

A silent agent does not prove that its machine is dead, so the leader also asks every server for the node's
sidecars, and dials the proxies that are connected to no server. It counts only the silence that it has
observed itself, while every server reported. An election or a late report therefore restarts the count.
"""

from collections.abc import Collection, Iterable
from enum import Enum, auto

from weft.pb.server.v1.server_pb2 import ReportAgentsRequest

from .limits import RESTART_S, SHUTDOWN_S, STALE_S, AgentTimeouts


class MachineState(Enum):
    RUNNING = auto()  # one of its proxies is connected to a server, or answers a probe
    UNKNOWN = auto()
    DEAD = auto()  # another machine may take its name
    GONE = auto()  # it has shut down, or has been dead for long


class Machines:
    """Tracks when the proxies of each node without a lease were last seen, and derives its MachineState.

    `began` is when this server became leader. `missing` are the nodes whose sidecars the leader asks the
    servers about.
    """

    def __init__(self, began: float) -> None:
        self.missing: dict[str, float] = {}  # node -> since when
        self._blind_at = self._held_at = began
        self._sidecar_at: dict[str, float] = {}  # node -> when one of its proxies was last seen
        self._stopped_at: dict[str, float] = {}  # node -> when its agent announced a possible shutdown

    def apply_report(self, report: ReportAgentsRequest, now: float) -> None:
        self._stopped_at |= {lease.node: now for lease in report.ended if lease.is_leaving}
        self.mark_running(report.nodes_with_sidecars, now)

    def mark_running(self, nodes: Iterable[str], now: float) -> None:
        for node in nodes:
            self._sidecar_at[node] = now
            if now - self._stopped_at.get(node, now) > SHUTDOWN_S:  # only the agent has stopped
                del self._stopped_at[node]

    def update(
        self, missing: Collection[str], now: float, *, is_blind: bool, hears_agents: bool, is_restored: bool
    ) -> None:
        """Sets the nodes whose agents hold no lease, and restarts the timeouts if the evidence is unreliable.

        `is_blind` means that some server has not reported its sidecars, which restarts the count towards DEAD
        and GONE. A recent restore (`is_restored`) restarts the count towards GONE. So does a silence of
        several machines while no agent or proxy is heard from, because the servers themselves may be cut off.
        """
        self.missing = {node: self.missing.get(node, now) for node in missing}
        self._sidecar_at = {node: at for node, at in self._sidecar_at.items() if node in self.missing}
        self._stopped_at = {node: at for node, at in self._stopped_at.items() if node in self.missing}
        hears_somebody = hears_agents or any(now - at <= STALE_S for at in self._sidecar_at.values())
        if is_blind:
            self._blind_at = now
        if is_restored or (len(self.missing) > 1 and not hears_somebody):
            self._held_at = now

    def nodes_to_probe(self, now: float, timeouts: AgentTimeouts) -> list[str]:
        """Returns the missing nodes on which no proxy was seen for a third of `ephemeral_dead_after_s`."""
        seen_by = now - timeouts.ephemeral_dead_after_s / 3
        return [node for node, since in self.missing.items() if self._sidecar_at.get(node, since) <= seen_by]

    def forget_shutdown(self, node: str) -> None:
        """Forgets the node's announced shutdown, which would otherwise remove it again as it returns."""
        self._stopped_at.pop(node, None)

    def get_state(
        self, node: str, unheard_s: float, marked_s: float, now: float, timeouts: AgentTimeouts
    ) -> MachineState:
        """Returns whether the node's machine is running, dead, gone or in an unknown state.

        `unheard_s` is how long the agent has had no lease, and `marked_s` how long the log has had it marked
        as silent.
        """
        if node not in self.missing:  # the servers were not asked for its sidecars
            return MachineState.UNKNOWN
        no_sidecar_s = now - self._sidecar_at.get(node, float("-inf"))
        seeing_s = now - self._blind_at
        dead_after_s = timeouts.ephemeral_dead_after_s
        if no_sidecar_s <= STALE_S:
            return MachineState.RUNNING
        if node in self._stopped_at and no_sidecar_s >= RESTART_S and seeing_s >= dead_after_s:
            return MachineState.GONE
        quiet_s = min(unheard_s, marked_s, now - self.missing[node], no_sidecar_s, seeing_s)
        if min(quiet_s, now - self._held_at) >= timeouts.ephemeral_gone_after_s:
            return MachineState.GONE
        return MachineState.DEAD if quiet_s >= dead_after_s else MachineState.UNKNOWN
