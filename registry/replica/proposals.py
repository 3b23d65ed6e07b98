"""The proposals of this server that have no outcome yet.

Index and term together identify a proposal, because another leader's entry may take the same index.
"""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from weft.pb.catalog.v1.command_pb2 import Command

from ..catalog.request_dedup import CommandResult
from ..errors import OutcomeUnknown
from ..raft.messages import Entry

Done = Callable[[CommandResult | Exception], None]
"""Called once with the result or the error of a request."""


class _Pending(NamedTuple):
    term: int
    command: Command | None
    done: Done


class Proposals:
    def __init__(self) -> None:
        self._pending: dict[int, _Pending] = {}
        self._drained: asyncio.Future[None] | None = None

    def __len__(self) -> int:
        return len(self._pending)

    def add(self, index: int, term: int, command: Command | None, done: Done) -> None:
        """Tracks a proposed log entry. `done` later gets its result, OutcomeUnknown or DiskFull."""
        self._pending[index] = _Pending(term, command, done)

    def command(self, entry: Entry) -> Command | None:
        """Returns the entry's decoded command if this server proposed it."""
        pending = self._pending.get(entry.index)
        return pending.command if pending and pending.term == entry.term else None

    def resolve(self, entry: Entry, answer: CommandResult) -> None:
        pending = self._pending.pop(entry.index, None)
        if pending is None:
            return
        if pending.term == entry.term:
            pending.done(answer)
        else:
            pending.done(OutcomeUnknown("another leader's entry replaced this write"))
        if not self._pending:
            self._signal_drained()

    def fail_all(self, error: Exception) -> None:
        pending, self._pending = self._pending, {}
        for proposal in pending.values():
            proposal.done(error)
        self._signal_drained()

    async def wait_drained(self, timeout_s: float) -> None:
        if self._pending:
            self._drained = asyncio.get_running_loop().create_future()
            await asyncio.wait((self._drained,), timeout=timeout_s)

    def _signal_drained(self) -> None:
        if self._drained and not self._drained.done():
            self._drained.set_result(None)


def future_with_callback() -> tuple[asyncio.Future[CommandResult], Done]:
    """Returns a future, and a callback that resolves it unless it was cancelled."""
    future: asyncio.Future[CommandResult] = asyncio.get_running_loop().create_future()

    def done(result: CommandResult | Exception) -> None:
        if future.done():
            return
        if isinstance(result, Exception):
            future.set_exception(result)
            future.exception()  # prevents asyncio's warning if nobody awaits the future
        else:
            future.set_result(result)

    return future, done
