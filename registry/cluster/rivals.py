"""Detects that a restored cluster and the cluster that it replaced both run, and reports it.

After a restore or a recovery, the old servers may start again. They have no record of the new ones, so the
new servers call them, and both sides learn of each other. A server of the other cluster is called a rival. No
server stops because of a rival: the restore may be a rehearsal.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import grpc
import structlog

from weft.kernel.aio import next_tick
from weft.kernel.timestamps import rfc3339_ms
from weft.pb.agent.v1 import agent_pb2 as pb
from weft.protocol.lineage import Lineage

from ..catalog.state import State
from ..catalog.tables.last_restore import LAST_RESTORE, lineage_of
from ..identity.server_proof import ServerProof
from .forward import LeaderClient

log = structlog.get_logger(__name__)

CALL_EVERY_S = 5.0
REMEMBER_S = 30.0  # a rival that was not heard from for this long counts as stopped
RIVALS_MAX = 32


class _Meeting(NamedTuple):
    lineage: Lineage
    at: float


class Rivals:
    """Tracks the running servers on the other side of a restore or a recovery, whether older or newer.

    `own_address` returns this server's gRPC address.
    """

    def __init__(
        self, view: Callable[[], State], own_address: Callable[[], str], monotonic: Callable[[], float]
    ) -> None:
        self._view = view
        self._own_address = own_address
        self._monotonic = monotonic
        self._met: dict[str, _Meeting] = {}

    def describe_self(self) -> pb.Rival:
        return _to_pb(self._own_address(), lineage_of(self._view()))

    def running(self) -> list[pb.Rival]:
        self._forget_stopped()
        return [_to_pb(address, meeting.lineage) for address, meeting in sorted(self._met.items())]

    def on_meeting(self, other: pb.Rival) -> None:
        """Records a server that this one has heard from, if it is on the other side of a restore or recovery.

        It logs an error the first time. `other` must have authenticated as a server.
        """
        self._forget_stopped()
        own = lineage_of(self._view())
        theirs = Lineage.of(other.lineage)
        last = self._met.pop(other.address, None)
        if not theirs.is_rival_of(own) or len(self._met) >= RIVALS_MAX:
            return
        self._met[other.address] = _Meeting(theirs, self._monotonic())
        if last is None or last.lineage != theirs:
            is_old = theirs.supersedes(own)
            log.error(
                "two clusters run after a restore or recovery",
                this_side="old" if is_old else "new",
                other=other.address,
                restored=rfc3339_ms(max(own.restored_ms, theirs.restored_ms)),
                remedy="stop this server" if is_old else "stop the old servers",
            )

    def _forget_stopped(self) -> None:
        since = self._monotonic() - REMEMBER_S
        self._met = {address: meeting for address, meeting in self._met.items() if meeting.at > since}

    async def call_former_servers(self, client: LeaderClient, proof: ServerProof) -> None:
        while True:
            await next_tick(CALL_EVERY_S)
            if last := self._view()[LAST_RESTORE]:
                await asyncio.gather(*(self._call(address, client, proof) for address in last.former_servers))

    async def _call(self, address: str, client: LeaderClient, proof: ServerProof) -> None:
        own = self.describe_self()
        with suppress(grpc.aio.AioRpcError):
            answer = await client.meet(address, own, [proof.metadata()])
            self.on_meeting(_to_pb(address, Lineage.of(answer.lineage)))


def _to_pb(address: str, lineage: Lineage) -> pb.Rival:
    return pb.Rival(address=address, lineage=pb.Lineage(**lineage._asdict()))
