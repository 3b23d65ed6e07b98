"""Collects what the leader knows of each member, as `member_rules` needs it."""

from collections.abc import Callable
from dataclasses import replace

import structlog

from ..catalog.servers import ID_META, server_rows
from ..catalog.state import State
from ..catalog.tables.autopilot import AUTOPILOT
from ..catalog.tables.services import SERVICES
from ..raft.config import Change, Member
from ..raft.limits import LIMITS
from ..raft.node import NodeStatus, PeerStatus
from .driver import Driver
from .link import RaftLink
from .member_rules import Cluster, Server

log = structlog.get_logger(__name__)

ROLL_CALL_KEPT_S = 0.9  # longer than the pause between two turns of autopilot


class Roster:
    """The leader's view of the members. It remembers since when each learner has kept up."""

    def __init__(
        self,
        driver: Driver,
        view: Callable[[], State],
        link_to: Callable[[str], RaftLink | None],
        tick_s: float,
    ) -> None:
        self._driver = driver
        self._view = view
        self._link_to = link_to
        self._tick_s = tick_s
        self._term = 0
        self._stable_since: dict[str, int] = {}  # in ticks
        self._rollbacks: dict[str, int] = {}
        self._roll_calls: dict[Change, tuple[int, int]] = {}  # its heartbeat round, and the last tick of use

    def cluster(self) -> Cluster:
        """Returns the members as they are now. Call it only on the leader, and often, to keep the times."""
        status = self._driver.node.status()
        if status.term != self._term:
            self._term = status.term
            self._stable_since = {}
            self._rollbacks = {}
            self._roll_calls = {}
        state = self._view()
        names = {row.meta[ID_META]: row.node for row in server_rows(state)}
        peers = {peer.id: peer for peer in status.peers}
        servers = []
        for member in status.config.members:
            peer = peers.get(member.id)
            server = self._peer(member, peer, status) if peer else _leader(member, status)
            name = names.get(member.id, "")
            has_proxies = any(row.kind for row in state[SERVICES].prefix((name,)))
            servers.append(replace(server, name=name, has_proxies=has_proxies))
        stable = {server.id for server in servers if server.stable_s is not None}
        self._stable_since = {key: since for key, since in self._stable_since.items() if key in stable}
        return Cluster(servers, frozenset(member.id for member in status.config.dropped), state[AUTOPILOT])

    def has_passed_roll_call(self, change: Change, cluster: Cluster) -> bool:
        """Whether each of the new voters that seems live has answered since `change` was first asked for.

        A machine that was switched off a moment ago still seems live. Ask again within ROLL_CALL_KEPT_S.
        """
        status = self._driver.node.status()
        now = self._driver.node.now
        kept_since = now - ROLL_CALL_KEPT_S / self._tick_s
        self._roll_calls = {key: call for key, call in self._roll_calls.items() if call[1] >= kept_since}
        began_in, _ = self._roll_calls.get(change, (status.round, now))
        self._roll_calls[change] = (began_in, now)
        voters = status.config.apply_change(change).voters
        asked = {server.id for server in cluster.servers if server.is_live and server.id in voters}
        return all(peer.round > began_in for peer in status.peers if peer.id in asked)

    def _peer(self, member: Member, peer: PeerStatus, status: NodeStatus) -> Server:
        if peer.rollbacks > self._rollbacks.get(peer.id, 0):
            self._rollbacks[peer.id] = peer.rollbacks
            log.warning("server runs on an older copy of its disk; sending it the log again", server=peer.id)
        link = self._link_to(member.id)
        server = Server(
            member.id,
            member.address,
            member.voter,
            connected_at=link.peer.address if link and link.is_connected else "",
            silent_s=peer.heard_ticks_ago * self._tick_s,
            is_storing=peer.match > 0 and not peer.has_sick_disk,
        )
        keeps_up = server.is_live and status.last_index - peer.match <= LIMITS.promote_lag_entries_max
        if member.voter or not keeps_up:
            return server
        now = self._driver.node.now
        return replace(server, stable_s=(now - self._stable_since.setdefault(member.id, now)) * self._tick_s)


def _leader(member: Member, status: NodeStatus) -> Server:
    return Server(
        member.id,
        member.address,
        member.voter,
        is_storing=not status.has_sick_disk,
        is_leader=True,
    )
