"""Lists the members, and passes requests for a change to the leader, where `member_rules` decides.

Any server accepts a request. The call returns once the change is committed.
"""

from collections.abc import Callable

from weft.pb.raft.v1 import raft_pb2 as pb

from ..raft.config import Member
from ..raft.node import NodeStatus
from .leader_retry import LeaderRetry
from .leader_service import LeaderService, request_to_pb
from .member_rules import Remove, Request
from .port import MemberStatus


class Membership:
    """Lists and changes the Raft members. A change may raise ChangeRefused, NotReady or OutcomeUnknown."""

    def __init__(
        self, status: Callable[[], NodeStatus], tick_s: float, leading: LeaderService, asking: LeaderRetry
    ) -> None:
        self._status = status
        self._tick_s = tick_s
        self._leader_service = leading
        self._leader_retry = asking

    def members(self) -> tuple[MemberStatus, ...]:
        status = self._status()
        peers = {peer.id: peer for peer in status.peers}
        members = []
        for member in status.config.members:
            peer = peers.get(member.id)
            leads = member.id == status.leader
            own = leads and member.id == status.id
            match = status.last_index if own else peer.match if peer else None
            contact = 0.0 if own else peer.heard_ticks_ago * self._tick_s if peer else None
            sick = status.has_sick_disk if own else peer is not None and peer.has_sick_disk
            members.append(MemberStatus(member.id, member.address, member.voter, leads, match, contact, sick))
        return tuple(members)

    def dropped(self) -> tuple[Member, ...]:
        """The former members that may return."""
        return self._status().config.dropped

    async def remove(self, server_id: str) -> None:
        """Removes a server for good. A leader hands over before it is removed."""
        await self.request(Remove(server_id))

    async def transfer(self, to: str = "") -> str:
        """Starts a leadership transfer, and returns the target's id. "" picks the most up-to-date voter."""
        answer = await self._leader_retry.call_leader(
            lambda: self._leader_service.transfer(to), lambda: pb.Call(transfer=pb.Transfer(to=to))
        )
        return answer.value

    async def request(self, request: Request) -> None:
        await self._leader_retry.call_leader(
            lambda: self._leader_service.change_membership(request),
            lambda: pb.Call(change=request_to_pb(request)),
        )
