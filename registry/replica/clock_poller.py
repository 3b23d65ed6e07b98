"""Raft servers poll each other's clocks. The leader hands over if a majority agrees on another time."""

import asyncio
import math
from contextlib import suppress

import structlog

from weft.kernel.aio import Tasks
from weft.kernel.errors import WeftError
from weft.pb.raft.v1 import raft_pb2 as pb

from ..raft.node import Node
from ..raft.ready import Role
from .clocks import ClusterClock, Servers
from .driver import Driver
from .transport import Transport

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 0.1
READ_INTERVAL_S = 1.0
READ_TIMEOUT_S = 2.0  # the timeout for reading a peer's clock; a slower reading is too imprecise


def cluster_servers(node: Node) -> Servers:
    return Servers(node.id, node.leader, node.config.voters, [member.id for member in node.config.members])


class ClockPoller:
    def __init__(self, clock: ClusterClock, driver: Driver, transport: Transport) -> None:
        self._clock = clock
        self._driver = driver
        self._transport = transport
        self._asked_at: dict[str, float] = {}

    async def run(self) -> None:
        questions = Tasks()
        try:
            while True:
                for server_id in self._due_servers():
                    questions.spawn(self._read_peer_clock(server_id), "the time of a server")
                self._step_down_if_skewed()
                await asyncio.sleep(POLL_INTERVAL_S)
        finally:
            await questions.close()

    def _due_servers(self) -> list[str]:
        members = [member.id for member in self._driver.node.config.members]
        now = self._clock.monotonic()
        self._clock.retain_servers(members)
        asked_at = {
            server_id: self._asked_at.get(server_id, -math.inf)
            for server_id in members
            if self._transport.is_connected(server_id)
        }
        due = [server_id for server_id, at in asked_at.items() if now - at >= READ_INTERVAL_S]
        self._asked_at = asked_at | dict.fromkeys(due, now)
        return due

    async def _read_peer_clock(self, server_id: str) -> None:
        """Reads and records a peer's clock."""
        with suppress(WeftError, TimeoutError):
            async with asyncio.timeout(READ_TIMEOUT_S):
                answer = await self._transport.call(server_id, pb.Call(read_clock=pb.ReadClock()))
            self._clock.record_reading(server_id, answer.time_ms)

    def _step_down_if_skewed(self) -> None:
        node = self._driver.node
        successors = [
            server_id
            for server_id in self._clock.preferred_leaders()
            if self._transport.is_connected(server_id)
        ]
        node.delay_campaigns(bool(successors))
        if not successors or node.role is not Role.LEADER:
            return
        status = node.status()
        # Hand over only to a server that has caught up, because writes stop during the handover.
        able = (peer for peer in status.peers if peer.match >= status.commit and not peer.has_sick_disk)
        ready = [peer.id for peer in able if peer.id in successors]
        if ready and not status.transfer_to:
            with suppress(WeftError):
                node.transfer(ready[0])
                self._driver.schedule_poll()
                log.warning("leader's clock differs from the majority's; stepping down", successor=ready[0])
