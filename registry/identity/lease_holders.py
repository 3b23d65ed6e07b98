"""Tells a cloned agent from a moved one, when two machines claim a node's lease with the same certificate.

A holder id consists of digests that identify a machine (`registry/agent/join/machine_identity.py`). Ids that
share a digest mean the same machine. The log stores one id for each member, in the field `seat`. An agent
with another id challenges the lease holder:

- If the holder sends a heartbeat, its server writes a defence. The challenger is a clone.
- If no defence comes, the agent has moved. The challenger becomes the holder.

Agents of version 9ff5510 send no id. They are always admitted, and they defend their node.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace

from weft.kernel.errors import WeftError
from weft.pb.agent.v1.agent_pb2 import Hello

from ..catalog.tables.members import MEMBERS, WATCH_MEMBERS, Member, set_lease_holder
from ..catalog.tables.nodes import NODES
from ..errors import Conflict
from ..replica.port import Log
from ..replica.writer import Writer

HEARTBEATS = 7
"""How many heartbeat intervals another machine waits before it takes over a node's lease. The current holder
needs two to prove that it is alive, and more if it is changing servers."""

HEARTBEATS_OF_FAILED = 2  # the wait if the lease holder is marked as failed; it may have just come back

WRITE_TIMEOUT_S = 1.0  # the timeout of a write, so that a heartbeat gets its reply even without a leader


@dataclass(slots=True)
class Candidate:
    """An agent that asks for its node's lease.

    If another machine holds the lease and proves to be alive, `held_by` is set to that machine's address.
    """

    node: str
    hello: Hello
    held_by: str = ""
    challenged: Member | None = None
    waited: int = 0


def is_same_machine(one: str, other: str) -> bool:
    return bool(one) and not set(one.split(".")).isdisjoint(other.split("."))


class LeaseHolders:
    """Decides which machine holds each node's lease. All state is replicated, so any server can decide."""

    def __init__(self, log: Log, writer: Writer) -> None:
        self._log = log
        self._writer = writer

    def has_holder(self, node: str) -> bool:
        member = self._member(node)
        return bool(member and member.seat)

    def is_challenged(self, node: str) -> bool:
        member = self._member(node)
        return bool(member and member.is_challenged)

    async def try_acquire(self, candidate: Candidate) -> bool:
        """Returns whether the candidate gets the lease. After False, call `wait_for_change` and retry, unless
        `held_by` is set. Raises what Log.propose raises."""
        holder_id = candidate.hello.seat
        member = self._member(candidate.node)
        if member is None or not holder_id or member.seat == holder_id:
            return True
        if is_same_machine(member.seat, holder_id) or self._is_first_holder(member, candidate.hello):
            await self._try_write(replace(member, seat=holder_id))
            return True
        await self._log.read_index()
        try:
            return await self._challenge_holder(candidate)
        except Conflict:
            return False

    def _is_first_holder(self, member: Member, hello: Hello) -> bool:
        """Whether the log has no lease holder yet, and nothing suggests that another machine has the node."""
        listed = self._log.view()[NODES].get((member.node,))
        return not member.seat and (hello.has_stayed or listed is None or listed.address == hello.address)

    async def _challenge_holder(self, candidate: Candidate) -> bool:
        member = self._member(candidate.node)
        before = candidate.challenged
        if member is None:
            return False
        if before and member.defences > before.defences:
            listed = self._log.view()[NODES].get((member.node,))
            candidate.held_by = listed.address if listed else "an unknown address"
            return False
        is_pending = before is not None and member.is_challenged and member.seat == before.seat
        if is_pending and candidate.waited >= (HEARTBEATS_OF_FAILED if member.silent_ms else HEARTBEATS):
            await self._write(replace(member, seat=candidate.hello.seat, is_challenged=False))
            return True
        if not is_pending:
            if not member.is_challenged:
                await self._write(replace(member, is_challenged=True))
            candidate.challenged = member
            candidate.waited = 0
        return False

    async def wait_for_change(self, candidate: Candidate, heartbeat_s: float) -> None:
        candidate.waited += 1
        member = self._member(candidate.node)
        with suppress(TimeoutError):
            async with asyncio.timeout(heartbeat_s):
                while self._member(candidate.node) == member:
                    await self._log.wait((WATCH_MEMBERS,), self._log.view().index, heartbeat_s)

    async def on_heartbeat(self, node: str, hello: Hello, *, defend: bool) -> bool:
        """Handles a heartbeat. Returns False if another machine has become the lease holder."""
        member = self._member(node)
        if member is None:
            return True
        if hello.seat and member.seat and not is_same_machine(member.seat, hello.seat):
            return False
        if defend and member.is_challenged:
            await self._try_write(replace(member, is_challenged=False, defences=member.defences + 1))
        elif hello.seat and not member.seat:
            await self._try_write(replace(member, seat=hello.seat))
        return True

    def _member(self, node: str) -> Member | None:
        return self._log.view()[MEMBERS].get((node,))

    async def _write(self, wanted: Member) -> None:
        await self._writer.propose(lambda stamp: set_lease_holder(stamp, wanted))

    async def _try_write(self, wanted: Member) -> None:
        """Writes the membership record. A failure is harmless, as a later heartbeat or lease retries."""
        with suppress(WeftError, TimeoutError):
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                await self._write(wanted)
