"""Forms a new cluster, or joins an existing one.

A new server asks the configured addresses for their identities. If one belongs to a cluster, the server joins
it. Otherwise, once the expected number is present, all bootstrap with the same list. The cluster id derives
from that list, so servers that saw different lists refuse each other.

A founder with the keys of an earlier cluster may be a rebuilt member. It first waits for that cluster to
answer or to call.
"""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Protocol

import structlog

from weft.kernel.codes import Code
from weft.kernel.errors import WeftError
from weft.pb.raft.v1 import raft_pb2 as pb

from ..identity.cluster_secrets import STALE_JOIN_FILE
from ..raft.config import Member
from ..raft.errors import NameTaken
from ..replica.errors import Twin
from ..replica.handshake import server_too_old
from ..replica.server_file import derive_cluster_id
from .errors import BootstrapFailed

log = structlog.get_logger(__name__)

RETRY_S = 1.0
WARN_EVERY = 10  # a lasting problem is logged as a warning once in this many attempts
# A server with old keys founds a new cluster after this many attempts that find none. A live cluster calls
# its members every second.
REBOOTSTRAP_AFTER = 4


class JoiningReplica(Protocol):
    """The part of `Replica` that `Bootstrap` uses."""

    @property
    def server_id(self) -> str: ...

    @property
    def cluster_id(self) -> str: ...

    @property
    def address(self) -> str: ...

    @property
    def initialised(self) -> bool: ...

    async def identify(self, address: str) -> pb.Identity: ...

    def pop_foreign_callers(self) -> set[str]: ...

    async def bootstrap(self, members: Sequence[Member]) -> None: ...

    async def join(self, address: str, name: str) -> None: ...


class Bootstrap:
    """Founds a cluster once `expect` servers are present. If `expect` is 0, the server only joins.

    `addresses` are the other servers' `host:port`, and `name` is this server's node name. `generation` is the
    version of the secrets in this server's servers.join, or None if the operator supplies the certificates.
    """

    def __init__(
        self,
        replica: JoiningReplica,
        expect: int,
        addresses: Sequence[str],
        *,
        name: str = "",
        has_old_keys: bool = False,
        generation: int | None = None,
    ) -> None:
        self._replica = replica
        self._expect = expect
        self._name = name
        self._addresses = tuple(addresses)
        # Addresses of servers that called us because their cluster still lists a member at our address.
        self._callers: set[str] = set()
        self._may_be_rebuilt = has_old_keys and expect == 1
        self._generation = generation
        self._attempts = 0
        self._silent_attempts = 0

    async def run(self) -> None:
        """Returns once this server has the log of a cluster. Raises BootstrapFailed or Twin."""
        if not (self._replica.initialised or self._expect or self._addresses):
            raise BootstrapFailed(
                "this server belongs to no cluster yet: pass --bootstrap-expect (1 for a cluster of one), "
                "or --retry-join with the address of a server"
            )
        while not self._replica.initialised:
            self._attempts += 1
            try:
                await self._attempt()
            except BootstrapFailed, Twin:
                raise
            except NameTaken as error:
                raise BootstrapFailed(f"--node-name {self._name}: {error}; choose a unique name") from None
            except WeftError as error:
                log.warning("failed to join the cluster; retrying", error=str(error))
            if not self._replica.initialised:
                await asyncio.sleep(RETRY_S)

    async def _attempt(self) -> None:
        self._callers |= self._replica.pop_foreign_callers()
        others = await self._identify_servers({*self._addresses, *self._callers})
        if old := next((server for server in others if server.is_too_old), None):
            raise BootstrapFailed(server_too_old(old.address))
        begun = [server for server in others if server.cluster_id]
        # Prefer servers that have a leader, because a stray server of an earlier cluster may answer too.
        begun = [server for server in begun if server.leader] or begun
        self._silent_attempts = 0 if begun else self._silent_attempts + 1
        if len({server.cluster_id for server in begun}) > 1:
            raise BootstrapFailed(
                "--retry-join names servers of two clusters: "
                + ", ".join(f"{server.address} ({server.cluster_id})" for server in begun)
            )
        if self._generation is not None and any(server.admits_from > self._generation for server in begun):
            raise BootstrapFailed(STALE_JOIN_FILE).with_code(Code.SERVER_TOKEN_NEEDED)
        if begun:
            await self._join_existing(begun)
        elif self._may_be_rebuilt:
            await self._rebootstrap(others)
        elif self._expect:
            await self._bootstrap_if_ready(others)

    async def _identify_servers(self, addresses: Iterable[str]) -> list[pb.Identity]:
        answers = await asyncio.gather(*map(self._identify, sorted(addresses)))
        own = (self._replica.server_id, self._replica.address)
        others = {
            answer.server_id: answer
            for answer in answers
            if answer and (answer.server_id, answer.address) != own
        }
        if twin := others.get(self._replica.server_id):
            raise Twin(twin.server_id, twin.address)
        return [others[server_id] for server_id in sorted(others)]

    async def _identify(self, address: str) -> pb.Identity | None:
        try:
            return await self._replica.identify(address)
        except WeftError as error:
            say = log.warning if self._attempts % WARN_EVERY == 0 else log.debug
            say("failed to reach a server; retrying", address=address, error=str(error))
            return None

    async def _join_existing(self, begun: list[pb.Identity]) -> None:
        for server in begun:
            voters = [member for member in server.members if member.voter]
            ids = [member.id for member in voters]
            if self._replica.server_id in ids and derive_cluster_id(ids) == server.cluster_id:
                # The others have already bootstrapped with this server in the list, so use the same list.
                await self._bootstrap([Member(member.id, member.address) for member in voters])
                return
        if not begun[0].leader and self._attempts % WARN_EVERY == 1:
            log.warning(
                "failed to join, because the cluster has no leader: start the other servers. If a "
                "majority is lost for good, run `weft operator raft recover` on a survivor",
                survivors=[server.address for server in begun],
            )
        address = begun[0].address
        await self._replica.join(address, self._name)
        log.info("joined a cluster", server=address, cluster=begun[0].cluster_id)

    async def _rebootstrap(self, new: list[pb.Identity]) -> None:
        """Founds an empty cluster. Among several founders, the lowest id goes first, and the others join."""
        earlier = sum(server.server_id < self._replica.server_id for server in new)
        if self._silent_attempts >= REBOOTSTRAP_AFTER * (1 + earlier):
            log.warning("old cluster is unreachable; bootstrapping an empty cluster for the restore")
            await self._bootstrap([Member(self._replica.server_id, self._replica.address)])

    async def _bootstrap_if_ready(self, others: list[pb.Identity]) -> None:
        members = [Member(server.server_id, server.address) for server in others]
        members.append(Member(self._replica.server_id, self._replica.address))
        if len(members) > self._expect:
            raise BootstrapFailed(
                f"--bootstrap-expect is {self._expect}, but {len(members)} new servers were found: "
                f"{', '.join(sorted(member.address for member in members))}; "
                "set the same number on every server"
            )
        if len(members) == self._expect:
            await self._bootstrap(members)

    async def _bootstrap(self, members: list[Member]) -> None:
        await self._replica.bootstrap(members)
        log.info("bootstrapping cluster", servers=sorted(member.address for member in members))
