"""Keeps a server's own catalog entry: its node, its liveness check and its ports."""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace

import structlog

from weft import __version__
from weft.kernel.errors import ConfigError, EnvironmentProblem, Unavailable, WeftError

from .. import CONSUL_VERSION
from ..catalog.cross_table.registrations import register
from ..catalog.rows import NO_INDEXES
from ..catalog.servers import COMMAND_VERSION_META, ID_META, SERVER_SERVICE
from ..catalog.state import State
from ..catalog.tables.checks import NODE_ALIVE_ID, NODE_ALIVE_NAME, NODE_ALIVE_OUTPUT, PASSING, Check
from ..catalog.tables.cluster_secrets import WATCH_SECRETS
from ..catalog.tables.cluster_version import COMMAND_VERSION
from ..catalog.tables.nodes import NODES, Node, watch_node
from ..catalog.tables.services import SERVICES, Service
from ..errors import CommandRefused, NotReady
from ..replica.port import Log, MemberStatus
from ..replica.replica import Replica
from ..replica.writer import Writer
from .renaming import rename_commands, server_node_names
from .servers import AGENT_META, API_VERSION_META, GRPC_META, HTTPS_META, VERSION_META

log = structlog.get_logger(__name__)

RECHECK_S = 60.0
RETRY_S = 0.5
DEAD_LEASE_S = 10.0  # longer than a lease in etcd, and the time until we see that it has ended


class SelfRegistration:
    """Registers the server as the service `consul` at `port`. Other ports are omitted if they are 0."""

    def __init__(
        self,
        replica: Log,
        writer: Writer,
        node: Node,
        *,
        server_id: str,
        port: int,
        grpc_port: int,
        https_port: int = 0,
        agent_port: int = 0,
        raft: Replica | None = None,
        changing_meta: Callable[[], Mapping[str, str]] = dict,
    ) -> None:
        self._log = replica
        self._writer = writer
        self._node = node
        self._raft = raft
        self._port = port
        self._changing_meta = changing_meta
        self._meta = {
            ID_META: server_id,
            GRPC_META: str(grpc_port or ""),
            HTTPS_META: str(https_port or ""),
            AGENT_META: str(agent_port or ""),
            API_VERSION_META: CONSUL_VERSION,
            VERSION_META: __version__,
            COMMAND_VERSION_META: str(COMMAND_VERSION),
        }

    @property
    def _service(self) -> Service:
        node = self._node
        named = {**self._meta, **self._changing_meta()}
        meta = {name: value for name, value in named.items() if value}
        return Service(node.name, SERVER_SERVICE, SERVER_SERVICE, node.datacenter, port=self._port, meta=meta)

    async def register(self) -> None:
        """Registers this server, and removes its nodes of earlier names. Raises ConfigError if another server
        has the name, and the errors of `Log.propose` and `Log.read_index`."""
        await self._check_name(self._log.view())
        alive = Check(self._node.name, NODE_ALIVE_ID, NODE_ALIVE_NAME, PASSING, output=NODE_ALIVE_OUTPUT)
        await self._writer.propose(lambda stamp: register(stamp, self._node, [self._service], [alive]))
        await self._log.read_index()  # wait until this server has applied the write; a follower may lag
        for old in server_node_names(self._log.view(), self._service.meta.get(ID_META, "")):
            if old != self._node.name:
                await self._migrate_old_node(old)

    async def _migrate_old_node(self, old: str) -> None:
        await self._log.read_index()
        for step in rename_commands(self._log.view(), old, self._node):
            with suppress(CommandRefused):  # the service or node was deregistered meanwhile
                await self._writer.propose(step)
        log.warning("server node renamed; its sidecars will register again", old_name=old)

    async def register_with_retry(self) -> None:
        """Retries `register` until there is a leader. Raises ConfigError."""
        reason = ""
        while True:
            try:
                return await self.register()
            except (Unavailable, EnvironmentProblem) as error:
                if str(error) != reason:
                    reason = str(error)
                    log.warning("failed to register this server in the catalog; retrying", error=reason)
            await asyncio.sleep(RETRY_S)

    async def _check_name(self, state: State) -> None:
        """Checks that no other Raft member has this server's node name.

        Raises ConfigError if one has it and answers, and NotReady if it does not answer. That member's
        liveness check cannot decide this, because the check turns critical only seconds after a crash.
        """
        entry = state[SERVICES].get((self._node.name, SERVER_SERVICE))
        other = entry.meta.get(ID_META, "") if entry else ""
        if other in ("", self._meta[ID_META]):
            return
        taken = ConfigError(
            f"--node-name {self._node.name}: another server already has this name ({other}); "
            "choose a unique name"
        )
        if self._raft is None:
            if await self._keeps_its_lease(other):
                raise taken
            return
        holder = next((member for member in self._raft.membership.members() if member.id == other), None)
        if holder is None:
            return
        if await _answers(self._raft, holder):
            raise taken
        raise NotReady(
            f"the dead server {other} still has the node name {self._node.name}: wait until autopilot "
            f"removes it, or run: weft operator raft remove-peer --id {other}"
        )

    async def _keeps_its_lease(self, server_id: str) -> bool:
        """With etcd: whether that server is present for longer than the lease of a dead one lasts."""
        for _ in range(int(DEAD_LEASE_S / RETRY_S)):
            if server_id not in self._log.status().present_ids:
                return False
            await asyncio.sleep(RETRY_S)
        return True

    async def keep_registered(self, on_node_restored: Callable[[], object] = lambda: None) -> None:
        """Registers this server again whenever its registration is removed or changed, as by a restore.

        Then calls `on_node_restored` if the whole node was gone, as after autopilot has dropped this server.
        """
        while True:
            state = self._log.view()
            if not self._is_registered(state):
                await self.register_with_retry()
                log.info("re-registered this server in the catalog", node=self._node.name)
                if state[NODES].get((self._node.name,)) is None:
                    on_node_restored()
                # A server on a copy of this data directory would overwrite the registration again and
                # again. The pause slows that loop.
                await asyncio.sleep(RETRY_S)
            await self._log.wait((watch_node(self._node.name), WATCH_SECRETS), state.index, RECHECK_S)

    def _is_registered(self, state: State) -> bool:
        node = state[NODES].get((self._node.name,))
        service = state[SERVICES].get((self._node.name, SERVER_SERVICE))
        if node is None or service is None:
            return False
        stored = (replace(node, indexes=NO_INDEXES), replace(service, indexes=NO_INDEXES))
        return stored == (self._node, self._service)


async def _answers(raft: Replica, member: MemberStatus) -> bool:
    try:
        return (await raft.identify(member.address)).server_id == member.id
    except WeftError:
        return False
