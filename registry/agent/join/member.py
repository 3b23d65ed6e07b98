"""Keeps a joined agent in its cluster, and reports the state of its membership.

It runs `keepalive`, whose heartbeats hold the agent's lease at a server, and `recovery`, which acts when no
server grants one.
"""

import asyncio
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import structlog

from weft.host.systemd import notify
from weft.kernel.aio import Tasks, next_tick
from weft.kernel.clock import Clock
from weft.kernel.limits import CLOCK_SKEW_S
from weft.pb.agent.v1 import agent_pb2 as pb
from weft.protocol.lineage import Lineage
from weft.protocol.node_names import to_node_name

from ...host import machine_name
from ...identity.join_text import JoinText
from .files import FILE, Membership, MembershipFiles
from .joining import HTTPS_PORT
from .keepalive import KeepAlive
from .known_lineage import KnownLineage
from .machine_identity import MachineIdentity
from .membership_state import (
    RESTORED_SERVERS,
    SET_CLOCK,
    MembershipStatus,
    RemedyContext,
    State,
    describe_clock_skew,
    remedy,
)
from .recovery import JoinTokenSource, Recovery
from .schedule import ELECTION_S, NO_LEASE_TIMEOUT_S, POLL_INTERVAL_S, recovery_delay_s

log = structlog.get_logger(__name__)

CONNECTING = MembershipStatus(State.JOINING, "the agent is connecting to a server")
JOINED = MembershipStatus(State.JOINED)
WAITING = MembershipStatus(
    State.JOINING, "the servers are checking whether this node's old machine is still alive"
)
LEADERLESS = MembershipStatus(State.JOINING, "the agent's server has no leader")
UNLISTED = MembershipStatus(State.JOINING, "the agent is connected, but its node is not marked as alive yet")


@dataclass(frozen=True, slots=True)
class MemberDependencies:
    """The dependencies of `Member`. `hello` describes the node. `on_change` is called when the catalog may
    have lost the node's services and checks, or the agent's right to write them may have changed."""

    directory: Path
    seeds: Sequence[str]
    tokens: JoinTokenSource
    machine: MachineIdentity
    hello: Callable[[], pb.Hello]
    on_change: Callable[[], None]
    clock: Clock
    random: Callable[[], float]
    lineage: KnownLineage = field(default_factory=KnownLineage)


class Member:
    """Keeps `membership` valid as long as possible, and reports the reason when it cannot."""

    def __init__(self, membership: Membership, parts: MemberDependencies) -> None:
        files = MembershipFiles(parts.directory)
        self._parts = parts
        self._machine = parts.machine
        self.keepalive = KeepAlive(
            membership,
            files,
            self._build_hello,
            parts.clock,
            parts.random,
            self._on_reply,
            self._admit_server,
        )
        self._recovery = Recovery(
            self.keepalive, files, parts.seeds, parts.tokens, self._build_rejoin_request, parts.lineage
        )
        self._last_status = CONNECTING  # set by lease replies and recovery, not by certificate renewals
        self._sent_holder_id = ""
        self._reply = pb.LeaseReply()
        self._reported: MembershipStatus | None = None
        self._is_clock_wrong = False
        self._tasks = Tasks()

    def start(self) -> None:
        self.keepalive.pause(bool(self._machine.saved.clone_of))
        self.keepalive.start()
        self._tasks.spawn_loop(self._recovery_loop, "membership state")

    async def close(self) -> None:
        await self._tasks.close()
        await self.keepalive.close()

    @property
    def status(self) -> MembershipStatus:
        if original := self._machine.saved.clone_of:
            node = self.keepalive.membership.node
            return MembershipStatus(
                State.CLONE, f"this machine is a clone: the agent of {node} already runs at {original}"
            )
        if self.keepalive.is_lease_pending:
            return WAITING
        if self.keepalive.is_leaderless:
            return LEADERLESS
        is_lost = self.keepalive.failure or not self._machine.is_confirmed
        return CONNECTING if is_lost and self._last_status in (JOINED, UNLISTED) else self._last_status

    @property
    def is_ephemeral(self) -> bool:
        """Whether the servers treat the node as ephemeral."""
        return self._reply.is_ephemeral

    @property
    def remedy(self) -> str:
        node = self.keepalive.membership.node
        host = to_node_name(machine_name())
        server = (*self.keepalive.membership.https_addresses, *self._parts.seeds)[0]
        at = RemedyContext(
            node=node,
            spare_name=host if host != node else f"{node[:120]}-{self._machine.holder_id[-4:]}",
            server=(self._recovery.last_server or server).removesuffix(f":{HTTPS_PORT}"),
            cluster_file=str(self._parts.directory / FILE),
            is_unit="NOTIFY_SOCKET" in os.environ,
        )
        if self.status.state is State.NO_SERVER and self._parts.lineage.has_refused:
            return RESTORED_SERVERS
        return remedy(self.status.state, at)

    def _build_hello(self) -> pb.Hello:
        hello = self._parts.hello()
        self._sent_holder_id = self._machine.holder_id
        hello.seat = self._machine.holder_id
        hello.has_stayed = self._machine.is_confirmed
        return hello

    def _build_rejoin_request(self) -> pb.RejoinRequest:
        node_id = self._parts.hello().node_id
        return pb.RejoinRequest(node_id=node_id, was_seated=self._machine.saved.was_seated)

    def _admit_server(self, address: str, lineage: pb.Lineage) -> None:
        self._parts.lineage.admit(address, Lineage.of(lineage))

    def _on_reply(self, reply: pb.LeaseReply) -> None:
        if self._sent_holder_id != self._machine.holder_id:  # the reply is stale: the holder id has changed
            return
        before = self._reply
        was_confirmed = self._machine.is_confirmed
        if reply.held_by:
            text = self._parts.tokens.at_start
            self._machine.mark_as_clone(reply.held_by, text.id if text else "")
            self.keepalive.pause(True)
        elif reply.waits:
            self._machine.mark_unconfirmed()
        else:
            self._machine.confirm(is_logged=reply.is_seated)
            self._reply = reply
            self._last_status = UNLISTED if reply.is_failed else JOINED
        was_restored = self._reply.restored_index != before.restored_index
        is_news = was_restored or self._reply.is_failed > before.is_failed
        if is_news or reply.held_by or was_confirmed != self._machine.is_confirmed:
            self._parts.on_change()
        self._report_state_change()

    async def _recovery_loop(self) -> None:
        monotonic = self._parts.clock.monotonic
        tried = self._parts.tokens.at_start
        lost_at = monotonic()
        due_at = 0.0
        while True:
            await next_tick(POLL_INTERVAL_S)
            is_clone = bool(self._machine.saved.clone_of)
            if not (is_clone or self.keepalive.failure or self.keepalive.is_leaderless):
                lost_at = monotonic()
                due_at = 0.0
            elif not self.keepalive.is_leaderless or monotonic() - lost_at > ELECTION_S:
                text = await asyncio.to_thread(self._parts.tokens.current)
                if text != tried or monotonic() >= due_at:
                    await (self._take_over_node(text) if is_clone else self._recover(text, lost_at))
                    is_refused = is_clone or self._last_status.state in (State.EXPIRED, State.REMOVED)
                    tried = text
                    due_at = monotonic() + recovery_delay_s(is_refused, self._parts.random())
            self._report_state_change()

    async def _recover(self, text: JoinText | None, lost_at: float) -> None:
        self._last_status = before = self.status
        result = await self._recovery.attempt(text)
        if result is None:
            result = CONNECTING
        elif result.state is State.JOINING and self._parts.clock.monotonic() - lost_at > NO_LEASE_TIMEOUT_S:
            result = MembershipStatus(State.NO_SERVER, result.reason)
        if not self.keepalive.lease_server:
            self._last_status = result
        if result is CONNECTING or result.state is not before.state:
            self._parts.on_change()

    async def _take_over_node(self, text: JoinText | None) -> None:
        """Lets this clone take over the node if `text` is a new join token. By supplying a new token, the
        operator declares that the original machine is gone."""
        if text is None or text.id == self._machine.saved.clone_token:
            return
        if await self._recovery.attempt(text, as_stranger=True) is None:
            self._machine.confirm()
            self.keepalive.pause(False)
            self._parts.on_change()

    def _report_state_change(self) -> None:
        """Reports each change of state once, to the log and to systemd."""
        ahead_s = self.keepalive.clock_ahead_s
        if (abs(ahead_s) > CLOCK_SKEW_S) != self._is_clock_wrong:
            self._is_clock_wrong = not self._is_clock_wrong
            if self._is_clock_wrong:
                log.warning(
                    "this machine's clock differs from the servers'",
                    error=describe_clock_skew(ahead_s),
                    remedy=SET_CLOCK,
                )
            else:
                log.info("this machine's clock is in sync again")
        now = self.status
        reported = self._reported
        if now == reported or (
            reported and now.state is reported.state and now.state in (State.JOINING, State.NO_SERVER)
        ):
            return
        self._reported = now
        notify(f"STATUS={now.reason and f'{now.state}: {now.reason}'}"[:500])
        if now.state is State.JOINED:
            log.info("agent lease acquired", server=self.keepalive.lease_server)
        elif now.state is not State.JOINING:
            emit = log.warning if now.state is State.NO_SERVER else log.error
            emit("agent is disconnected", state=str(now.state), error=now.reason, remedy=self.remedy)
