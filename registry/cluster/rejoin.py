"""Finds the cluster again for a server that has no leader, or stops the server if it has no place there.

The server asks every address that it knows, and connects to whoever belongs to its cluster. That is enough if
servers have moved. If the others have a leader, that leader's configuration says what has become of us.
"""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Protocol

import structlog

from weft.kernel.codes import Code
from weft.kernel.errors import WeftError
from weft.pb.raft.v1 import raft_pb2 as pb

from ..raft.errors import NameTaken
from ..replica.errors import Diverged
from ..replica.handshake import server_too_old
from ..replica.link import Peer
from .errors import BootstrapFailed, Removed

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 2.0  # longer than a deposed leader takes to notice
JOIN_AS_NEW = "stop it, move its data directory aside, and start it with --join-file or --retry-join"


class RejoiningReplica(Protocol):
    """The part of `Replica` that `Rejoiner` uses."""

    def identity(self) -> pb.Identity: ...

    async def identify(self, address: str) -> pb.Identity: ...

    def locate(self, servers: Iterable[pb.Identity]) -> None: ...

    async def check_for_twin(self, address: str) -> None: ...

    def peers_with_other_log(self) -> list[Peer]: ...

    async def mark_diverged(self) -> None: ...

    async def join(self, address: str, name: str) -> None: ...


class Rejoiner:
    """`addresses` are those of --retry-join and the join file, and `name` is this server's node name."""

    def __init__(self, replica: RejoiningReplica, addresses: Sequence[str], name: str) -> None:
        self._replica = replica
        self._addresses = addresses
        self._name = name

    async def run(self) -> None:
        """Raises Removed, Twin, Diverged or BootstrapFailed if this server must stop. Never returns."""
        reason = await self._look_for_cluster()
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            earlier = reason
            is_settled = self._replica.identity().leader and not self._replica.peers_with_other_log()
            reason = None if is_settled else await self._look_for_cluster()
            # Only the second time is proof, because the leader that we asked may just have lost its majority.
            if reason and type(reason) is type(earlier):
                if isinstance(reason, Diverged):
                    await self._replica.mark_diverged()
                raise reason

    async def _look_for_cluster(self) -> Removed | Diverged | BootstrapFailed | None:
        """Connects to the cluster, and joins it again if necessary. Returns a reason to stop, if any."""
        own = self._replica.identity()
        addresses = {*self._addresses, *(member.address for member in own.members)}
        addresses |= {peer.address for peer in self._replica.peers_with_other_log()}
        answers = await self._identify(addresses - {own.address})
        leaders = {answer.leader for answer in answers if answer.cluster_id == own.cluster_id}
        answers += await self._identify(leaders - {"", own.address, *(answer.address for answer in answers)})
        others = [answer for answer in answers if answer.address != own.address]
        for other in others:
            if other.cluster_id not in ("", own.cluster_id):
                self._on_other_cluster(other, own)
        ours = [other for other in others if other.cluster_id == own.cluster_id]
        self._replica.locate(other for other in ours if other.server_id != own.server_id)
        leader = next(filter(_is_leader, ours), None)
        return await self._check_standing(leader) if leader else None

    async def _identify(self, addresses: set[str]) -> list[pb.Identity]:
        async def ask(address: str) -> pb.Identity | None:
            try:
                return await self._replica.identify(address)
            except WeftError as error:
                log.debug("failed to reach a server; retrying", address=address, error=str(error))
                return None

        return [answer for answer in await asyncio.gather(*map(ask, sorted(addresses))) if answer]

    async def _check_standing(self, leader: pb.Identity) -> Removed | Diverged | BootstrapFailed | None:
        own = self._replica.identity()
        if leader.is_too_old:
            return None if own.leader else BootstrapFailed(server_too_old(leader.address))
        member = next((member for member in leader.members if member.id == own.server_id), None)
        is_dropped = any(dropped.id == own.server_id for dropped in leader.dropped)
        # A server that has gone back to a time when the cluster was smaller may have a leader of its own.
        if own.leader and _count_voters(own) >= _count_voters(leader):
            return None
        if any(peer.id == leader.server_id for peer in self._replica.peers_with_other_log()):
            return Diverged() if member or is_dropped or not own.leader else None
        if own.leader:
            return None
        if member:
            await self._replica.check_for_twin(member.address)
            return None
        if is_dropped:
            return await self._rejoin(leader.address)
        return Removed(f"this server was removed from its cluster; to join again, {JOIN_AS_NEW}")

    async def _rejoin(self, address: str) -> Removed | None:
        try:
            await self._replica.join(address, self._name)
        except NameTaken as error:
            return Removed(
                f"this server was removed from its cluster, and cannot return as {self._name}: {error}. "
                "Retire this machine, or start it with another --node-name"
            )
        except WeftError as error:
            log.warning("failed to join the cluster; retrying", error=str(error))
        else:
            log.info("joined the cluster again, after autopilot had dropped this server", server=address)
        return None

    def _on_other_cluster(self, other: pb.Identity, own: pb.Identity) -> None:
        """Raises BootstrapFailed if `other` belongs to a cluster that this server should join instead. Any
        other foreign cluster causes only a warning, so that it cannot stop our remaining members."""
        ids = [member.id for member in own.members]
        problem = (
            f"the server at {other.address} belongs to cluster {other.cluster_id}, but this data directory "
            f"belongs to {own.cluster_id}"
        )
        if other.server_id in ids:
            raise BootstrapFailed(
                f"{problem}: the cluster was recovered from that server. To join it, stop this server, move "
                "its data directory aside, and start it with --join-file or --retry-join"
            ).with_code(Code.OUTSIDE_CLUSTER)
        if len(ids) == 1 and other.leader:
            raise BootstrapFailed(
                f"{problem}: check --retry-join. To join that cluster, stop this server, move its data "
                "directory aside, and start it again"
            )
        log.warning("server belongs to another cluster", address=other.address, cluster=other.cluster_id)


def _is_leader(server: pb.Identity) -> bool:
    return any(member.id == server.server_id and member.address == server.leader for member in server.members)


def _count_voters(server: pb.Identity) -> int:
    return sum(member.voter for member in server.members)
