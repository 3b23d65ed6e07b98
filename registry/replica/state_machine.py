"""Applies committed entries, in slices of a few milliseconds so that the election timer keeps running."""

import asyncio
import heapq
from collections import deque
from collections.abc import Callable, Collection, Iterable

from google.protobuf.message import DecodeError

from weft.kernel.errors import invariant
from weft.kernel.gc_schedule import freeze
from weft.kernel.steps import Steps
from weft.pb.catalog.v1.command_pb2 import Command

from ..catalog.apply import Applied, apply_steps
from ..catalog.request_dedup import CommandResult
from ..catalog.state import WATCH_EVERYTHING, State, WatchKey
from ..errors import LogCorrupt
from ..raft.messages import Entry, EntryKind
from . import limits
from .log_hashes import LogHashes
from .proposals import Proposals
from .slicing import free_in_slices
from .watchers import Watchers


class StateMachine:
    """Applies committed log entries to `state`. `term` is the term of the last applied entry."""

    def __init__(
        self,
        state: State,
        term: int,
        proposals: Proposals,
        fail: Callable[[BaseException], None],
        log_hash: tuple[int, int] | None = None,
    ) -> None:
        self.state = state
        self.term = term
        self.hashes = LogHashes(state.index, term, log_hash)
        self.watchers = Watchers()
        self._proposals = proposals
        self._fail = fail
        self._loop = asyncio.get_running_loop()
        self._queue: deque[Entry] = deque()
        self._in_progress: Steps[Applied] | None = None  # the entry that is partly applied
        self._queued_index = state.index
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []  # a heap by index
        self._count = 0
        self._running = False
        self._closed: Exception | None = None

    def apply_entries(self, committed: Iterable[Entry]) -> None:
        """Queues the entries, and starts to apply them. Skips entries that it has seen before."""
        self.enqueue(committed)
        self.start_applying()

    def enqueue(self, committed: Iterable[Entry]) -> None:
        """Queues the entries without starting to apply them. Call `start_applying` afterwards."""
        for entry in committed:
            if entry.index > self._queued_index:
                self._queue.append(entry)
                self._queued_index = entry.index

    def start_applying(self) -> None:
        if self._queue and not self._running:
            self._running = True
            self._apply_slice()

    def _apply_slice(self) -> None:
        end = self._loop.time() + limits.APPLY_SLICE_S
        try:
            while self._queue and not self._closed:
                self._apply(self._queue[0])
                if self._queue and self._loop.time() >= end:
                    self._loop.call_soon(self._apply_slice)
                    return
        except Exception as error:  # an unknown command or a bug: the state would diverge
            self._fail(error)
        self._running = False

    def _apply(self, entry: Entry) -> None:
        """Continues applying the first queued log entry, and dequeues it when done. A large command takes
        several calls."""
        invariant(entry.index == self.state.index + 1, f"entry {entry.index} after {self.state.index}")
        if entry.kind is not EntryKind.NORMAL:
            self.hashes.add(self._queue.popleft())
            self._publish(self.state.replace(index=entry.index), entry.term)
            self._proposals.resolve(entry, CommandResult(0, entry.index, 0, "", ""))
            return
        if self._in_progress is None:
            command = self._proposals.command(entry) or _decode(entry)
            self._in_progress = apply_steps(self.state, command, entry.index)
        try:
            next(self._in_progress)
            freeze()  # A long command creates many long-lived rows. Freeze them, so that the GC skips them.
        except StopIteration as end:
            self._finish_entry(entry, end.value)

    def _finish_entry(self, entry: Entry, applied: Applied) -> None:
        self.hashes.add(self._queue.popleft())
        self._in_progress = None
        if WATCH_EVERYTHING in applied.touched:
            free_in_slices(self.state)
        self._publish(applied.state, entry.term)
        self.watchers.notify(applied.touched)
        self._proposals.resolve(entry, applied.answer)

    def _publish(self, state: State, term: int) -> None:
        self.state = state
        self.term = term
        while self._waiting and self._waiting[0][0] <= state.index:
            _, _, reached = heapq.heappop(self._waiting)
            if not reached.done():
                reached.set_result(None)

    def replace(self, state: State, term: int, log_hash: tuple[int, int] | None = None) -> None:
        if state.index <= self.state.index:
            return
        self.hashes = LogHashes(state.index, term, log_hash)
        self._in_progress = None  # the snapshot includes any partly applied entry
        while self._queue and self._queue[0].index <= state.index:
            self._queue.popleft()
        self._queued_index = max(self._queued_index, state.index)
        free_in_slices(self.state)
        self._publish(state, term)
        self.watchers.notify_all()

    async def wait_applied(self, index: int) -> None:
        """Waits until `index` is applied. Raises the error passed to `close`."""
        if self.state.index >= index:
            return
        if self._closed:
            # Clear the traceback, which would otherwise grow each time this same exception is raised.
            raise self._closed.with_traceback(None)
        self._count += 1
        reached: asyncio.Future[None] = self._loop.create_future()
        heapq.heappush(self._waiting, (index, self._count, reached))
        await reached

    async def wait(self, keys: Collection[WatchKey], after_index: int, timeout_s: float) -> None:
        """Returns once one of the keys has an index above `after_index`, or after the timeout."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        while not self.state.has_changed(keys, after_index):
            left = deadline - loop.time()
            if left <= 0 or not await self.watchers.wait(keys, left):
                return

    def close(self, reason: Exception) -> None:
        self._closed = self._closed or reason
        self.watchers.close(reason)
        self.fail_waiters(reason)

    def fail_waiters(self, reason: Exception) -> None:
        """Makes the pending calls of `wait_applied` raise."""
        for _, _, reached in self._waiting:
            if not reached.done():
                reached.set_exception(reason)
        self._waiting.clear()


def _decode(entry: Entry) -> Command:
    try:
        return Command.FromString(entry.data)
    except DecodeError as error:
        raise LogCorrupt(
            f"the log entry at index {entry.index} cannot be decoded; restore a backup"
        ) from error
