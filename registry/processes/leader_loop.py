"""The leader's periodic work, such as ending sessions and marking silent servers as failed.

Every server runs the loop, but a follower only writes the row of its own management token. Each step is one
command, so a change of leader leaves nothing half-done.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import structlog

from weft.kernel.errors import WeftError
from weft.pb.catalog.v1.command_pb2 import Command

from ..catalog.command import Stamp
from ..catalog.cross_table.registrations import deregister_node, deregister_services
from ..catalog.servers import ID_META, is_on_own_node, server_rows
from ..catalog.tables.checks import CRITICAL, NODE_ALIVE_ID, NODE_ALIVE_OUTPUT, PASSING, update_check
from ..catalog.tables.sessions import end_session
from ..catalog.tables.virtual_addresses import ADDRESS_HEAD, enable_addresses, enable_reuse_delay
from ..cluster.operator_token import OperatorToken
from ..cluster.servers import Members, Server, member_servers
from ..cluster.session_timers import SessionTimers
from ..cluster.token_resealer import TokenResealer
from ..errors import CommandRefused
from ..replica.member_rules import FAILED_AFTER_S
from ..replica.port import Log
from ..replica.writer import Writer
from ..rollouts.experiments.runner import Experiments
from .upgrade import log_changed_rules

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 1.0
SILENT_OUTPUT = "The leader does not hear this server"


async def enable_virtual_addresses(writer: Writer) -> None:
    """Enables virtual addresses and their delayed reuse."""
    state = writer.view()
    if state.cluster and not state.addressing:
        await writer.propose(enable_addresses)
    if state.cluster and not state[ADDRESS_HEAD].rest:
        await writer.propose(enable_reuse_delay)


class LeaderLoop:
    """Runs the leader's duties every POLL_INTERVAL_S. `members` is None with etcd."""

    def __init__(
        self,
        replica: Log,
        writer: Writer,
        members: Members | None,
        session_timers: SessionTimers,
        token: OperatorToken | None = None,
        experiments: Experiments | None = None,
        resealer: TokenResealer | None = None,
    ) -> None:
        self._log = replica
        self._writer = writer
        self._members = members
        self._session_timers = session_timers
        self._token = token
        self._experiments = experiments
        self._resealer = resealer

    async def run(self) -> None:
        log_changed_rules(self._log.view())
        await self._write_token()
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            await self._write_token()
            if not self._log.status().is_leader:
                continue
            try:
                if self._token:
                    await self._token.revoke_replaced()
                await enable_virtual_addresses(self._writer)
                await self._reconcile_servers()
                await self._expire_sessions()
                if self._experiments:
                    await self._experiments.poll()
                if self._resealer:
                    await self._resealer.reseal_pending()
            except WeftError as error:
                log.warning("leader task failed; retrying", error=str(error))

    async def _write_token(self) -> None:
        """Stores this server's management token. Followers do so too, because their token may differ."""
        try:
            if self._token:
                await self._token.write()
        except WeftError as error:
            log.debug("failed to store the management token; retrying", error=str(error))

    async def _expire_sessions(self) -> None:
        for row in self._session_timers.collect_expired(self._log.view()):
            await self._try_propose(
                partial(end_session, session_id=row.id, expected_index=row.indexes.create)
            )

    async def _reconcile_servers(self) -> None:
        if self._members is None:
            return
        members = member_servers(self._log.view(), self._members.members())
        for server in members:
            await self._update_check(server)
        await self._deregister_non_members()

    async def _update_check(self, server: Server) -> None:
        """Updates a server's node check, so that the services on a silent server count as unhealthy."""
        contact = server.member.last_contact_s
        if server.registered is None or contact is None:
            return
        silent = contact >= FAILED_AFTER_S
        if not silent and not server.member.match_index:
            return  # a new leader has not heard this server yet, and counts its silence from the election
        if silent == (not server.registered.alive):
            return
        node = server.registered.node.name
        status, output = (CRITICAL, SILENT_OUTPUT) if silent else (PASSING, NODE_ALIVE_OUTPUT)
        log.warning("server is unreachable" if silent else "server is reachable again", node=node)
        await self._try_propose(lambda stamp: update_check(stamp, node, NODE_ALIVE_ID, status, output))

    async def _deregister_non_members(self) -> None:
        """Deregisters servers that are no longer members, because nobody runs their checks."""
        assert self._members is not None
        ids = {member.id for member in self._members.members()}
        state = self._log.view()
        for row in server_rows(state):
            if row.meta[ID_META] in ids:
                continue
            if is_on_own_node(state, row):
                log.warning("deregistering the node of a removed server", node=row.node)
                await self._try_propose(partial(deregister_node, node=row.node))
            else:
                log.warning("deregistering an unknown server", node=row.node)
                await self._try_propose(partial(deregister_services, node=row.node, service_ids=[row.id]))

    async def _try_propose(self, build: Callable[[Stamp], Command]) -> None:
        """Proposes a command and ignores a refusal: the rows that it changes may be gone by now."""
        with suppress(CommandRefused):
            await self._writer.propose(build)
