"""Sends a request to the current leader, local or remote, and retries while that may help."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Protocol

from weft.kernel.errors import WeftError
from weft.pb.raft.v1 import raft_pb2 as pb

from ..catalog.request_dedup import CommandResult
from ..errors import DiskFull, NotReady, OutcomeUnknown
from . import limits
from .leader_service import Overloaded, decode_answer

LocalHandler = Callable[[], Awaitable[CommandResult]]
"""Handles the request on this server. NotReady, including NotLeader, means that nothing was done."""

Call = Callable[[], pb.Call]
"""Builds the request for a remote leader."""


class LeaderTracker(Protocol):
    def check_available(self) -> None:
        """Raises NotReady or DiskFull when no further attempt can help."""

    def leader(self) -> str:
        """Returns the leader's id, or "" if this server leads. Raises NotReady if no leader is known."""

    async def call(self, server_id: str, call: pb.Call) -> pb.Answer:
        """Calls the server. Raises NotReady if nothing was sent, and OutcomeUnknown if no answer came."""

    async def wait_for_leader_change(self, timeout_s: float) -> None:
        """Waits until the leader may have changed, or until the timeout."""


class LeaderRetry:
    """Retries idempotent requests: reads, membership changes, and writes with a request id."""

    def __init__(self, tracker: LeaderTracker) -> None:
        self._tracker = tracker
        self._loop = asyncio.get_running_loop()

    async def call_leader(self, here: LocalHandler, call: Call) -> CommandResult:
        """Sends the request to the leader, with retries, and returns the result.

        Raises the leader's refusal. On giving up, raises OutcomeUnknown if any attempt may have taken effect,
        and otherwise NotReady or DiskFull.
        """
        deadline = self._loop.time() + limits.PROPOSE_TIMEOUT_S
        unknown: OutcomeUnknown | None = None
        while True:
            try:
                self._tracker.check_available()
            except NotReady, DiskFull:
                if unknown:
                    raise unknown from None
                raise
            try:
                leader = self._tracker.leader()
                return decode_answer(await self._tracker.call(leader, call())) if leader else await here()
            except Overloaded:
                raise
            except OutcomeUnknown as error:
                reason: WeftError = error
                unknown = error
            except (NotReady, DiskFull) as error:
                reason = error
            if self._loop.time() >= deadline:
                raise unknown or reason
            await self._tracker.wait_for_leader_change(limits.RETRY_S)
