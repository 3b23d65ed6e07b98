"""Appends this server's proposals in batches, one transaction at a time.

The module `order` interprets etcd's answers. The appender retries an unanswered batch to learn its outcome,
for as long as a caller still waits.
"""

import asyncio
import secrets
from collections import deque
from collections.abc import Collection
from typing import NamedTuple, Protocol

from weft.kernel.backoff import exponential_delay
from weft.kernel.errors import WeftError
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.vendor.etcd.v3 import rpc_pb2 as pb

from ...catalog.request_dedup import CommandResult
from ...errors import DiskFull, NotReady, OutcomeUnknown, RetryLater
from ..limits import PENDING_COMMANDS_MAX
from ..proposals import Proposals
from . import limits
from .client import Etcd, get, has_value, put
from .errors import EtcdOverloaded, EtcdUnreachable, RequestTooLarge
from .layout import Keys, encode_batch, encode_tail, read_batch, read_tail, split_large_command
from .leader_lease import LeaderLease
from .order import AppendResult, Batch, evaluate_append


class Proposal:
    """A command that waits to be appended. `epoch` is the proposer's leader epoch, or 0 on a non-leader."""

    __slots__ = ("answer", "command", "encoded", "epoch", "met_overload", "sent")

    def __init__(self, command: Command, encoded: bytes, epoch: int) -> None:
        self.command = command
        self.encoded = encoded
        self.epoch = epoch
        self.sent = False
        self.met_overload = False  # whether that is why its last attempt failed
        self.answer: asyncio.Future[CommandResult] = asyncio.get_running_loop().create_future()

    def fail(self, error: WeftError) -> None:
        if not self.answer.done():
            self.answer.set_exception(error)

    def resolve(self, outcome: CommandResult | Exception) -> None:
        """Resolves `answer` with an attempt's result. Ignores a failure, because a retry may succeed."""
        if not self.answer.done() and not isinstance(outcome, Exception):
            self.answer.set_result(outcome)


class Attempt(NamedTuple):
    batch: Batch
    epoch: int
    proposals: list[Proposal]


class Follower(Protocol):
    """The appender's view of the local log."""

    @property
    def last_index(self) -> int:
        """The index of the last received command."""

    async def apply_batch(self, batch: Batch) -> None:
        """Passes an appended batch to the state machine. Raises Gap."""

    async def catch_up(self) -> int:
        """Reads the log to its end, and returns the last index."""

    async def wait_applied(self, index: int) -> None:
        """Returns once the command at the index is applied here."""


class Appender:
    def __init__(
        self, etcd: Etcd, keys: Keys, leader_lease: LeaderLease, proposals: Proposals, log: Follower
    ) -> None:
        self._etcd = etcd
        self._keys = keys
        self._leader_lease = leader_lease
        self._outcomes = proposals
        self._log = log
        self._waiting: deque[Proposal] = deque()
        self._wake = asyncio.Event()
        self._idle = asyncio.Event()
        self._idle.set()

    def submit(self, proposal: Proposal) -> None:
        """Queues the proposal. Raises NotReady if the queue is full."""
        if len(self._waiting) >= PENDING_COMMANDS_MAX:
            raise RetryLater("too many writes are waiting for etcd; retry later")
        self._waiting.append(proposal)
        self._idle.clear()
        self._wake.set()

    async def wait_idle(self) -> None:
        await self._idle.wait()

    def fail_all(self, error: WeftError) -> None:
        for proposal in self._waiting:
            proposal.fail(error)
        self._waiting.clear()

    async def run(self) -> None:
        """Appends the queued proposals until cancelled. Any exception is fatal to the log engine."""
        while True:
            self._wake.clear()
            while proposals := self._next_batch():
                await self._append_batch(proposals)
            self._idle.set()
            await self._wake.wait()

    def _next_batch(self) -> list[Proposal]:
        """Dequeues one batch of proposals with the same leader epoch. Skips those already answered."""
        batch: list[Proposal] = []
        size = 0
        while self._waiting and len(batch) < limits.BATCH_COMMANDS_MAX:
            first = self._waiting[0]
            if not first.answer.done():
                size += len(first.encoded) + 8
                if batch and (size > limits.REQUEST_BYTES_MAX or first.epoch != batch[0].epoch):
                    break
                batch.append(first)
            self._waiting.popleft()
        return batch

    async def _append_batch(self, proposals: list[Proposal]) -> None:
        """Appends the proposals as one batch. Returns once it is appended or refused, or no caller waits."""
        try:
            await self._log.wait_applied(self._log.last_index - limits.UNAPPLIED_MAX)
            verdict = AppendResult.TAKEN
            while verdict is AppendResult.TAKEN and (
                waiting := [proposal for proposal in proposals if not proposal.answer.done()]
            ):
                verdict = await self._append_with_retry(self._new_attempt(waiting))
            if verdict is AppendResult.DEPOSED:
                _fail(proposals, NotReady("this server lost its leadership before the write; retry"))
        except asyncio.CancelledError:
            _fail(proposals, OutcomeUnknown("shutting down; the write may have been committed"))
            raise
        except RequestTooLarge as error:
            await self._append_halves(proposals, error)
        except (DiskFull, NotReady, OutcomeUnknown) as error:
            _fail(proposals, error)
        except Exception as error:
            _fail(proposals, OutcomeUnknown(f"server failed ({error}); the write may have been committed"))
            raise

    async def _append_halves(self, proposals: list[Proposal], error: RequestTooLarge) -> None:
        """Splits a batch that etcd found too large, so that no small write fails with a large one."""
        if len(proposals) == 1:
            _fail(proposals, error)
            return
        middle = len(proposals) // 2
        try:
            await self._append_batch(proposals[:middle])
        except BaseException:
            _fail(proposals, NotReady("this server stopped before the write; retry"))
            raise
        await self._append_batch(proposals[middle:])

    def _new_attempt(self, proposals: list[Proposal]) -> Attempt:
        first = self._log.last_index + 1
        writer = secrets.randbits(63)
        for index, proposal in enumerate(proposals, first):
            proposal.sent = True
            self._outcomes.add(index, writer, proposal.command, proposal.resolve)
        batch = Batch(first, writer, tuple(proposal.encoded for proposal in proposals))
        return Attempt(batch, proposals[0].epoch, proposals)

    async def _append_with_retry(self, attempt: Attempt) -> AppendResult:
        pause = limits.RETRY_MIN_S
        unsure = False
        while True:
            try:
                verdict = await self._try_append(attempt)
            except EtcdUnreachable as error:
                unsure = True
                for proposal in attempt.proposals:
                    proposal.met_overload = isinstance(error, EtcdOverloaded)
                if all(proposal.answer.done() for proposal in attempt.proposals):
                    return AppendResult.MISSING
                await asyncio.sleep(pause)
                pause = exponential_delay(pause, limits.RETRY_MAX_S)
                continue
            except DiskFull as error:
                verdict = await self._handle_no_space(attempt, error, unsure)
            except (NotReady, RequestTooLarge) as error:
                if unsure:
                    raise OutcomeUnknown(f"{error}; the write may have been committed") from None
                raise
            if verdict is not AppendResult.MISSING:
                return verdict

    async def _handle_no_space(self, attempt: Attempt, error: DiskFull, unsure: bool) -> AppendResult:
        """After a NOSPACE error, checks whether the batch was appended anyway, and raises if it was not. etcd
        reports NOSPACE for the transaction that uses up the quota, but still commits it."""
        if await self._is_appended(attempt):
            return AppendResult.APPENDED
        if unsure:
            raise OutcomeUnknown(f"{error}; the write may have been committed") from None
        raise error

    async def _is_appended(self, attempt: Attempt) -> bool:
        """Returns whether the batch is in etcd, and if so passes it to the state machine."""
        key = self._keys.log(attempt.batch.first)
        rows = (await self._etcd.range(key)).kvs
        writer = read_batch(rows[0].value, key).writer if rows else None
        if writer != attempt.batch.writer:
            return False
        await self._log.apply_batch(attempt.batch)
        return True

    async def _try_append(self, attempt: Attempt) -> AppendResult:
        batch = attempt.batch
        keys = self._keys
        for position, part in enumerate(split_large_command(batch)):
            await self._etcd.txn([], [put(keys.part(batch.first, batch.writer, position), part)])
        compares = [has_value(keys.tail, encode_tail(batch.first - 1))]
        if attempt.epoch:
            compares += self._leader_lease.fence(attempt.epoch)
        response = await self._etcd.txn(
            compares,
            [put(keys.log(batch.first), encode_batch(batch)), put(keys.tail, encode_tail(batch.last))],
            [get(keys.tail), get(keys.log(batch.first))],
        )
        verdict = self._evaluate_response(attempt, response)
        if verdict is AppendResult.APPENDED:
            await self._log.apply_batch(batch)
        elif verdict is AppendResult.TAKEN:
            await self._log.catch_up()
        elif verdict is AppendResult.DEPOSED:
            self._leader_lease.mark_deposed()
        return verdict

    def _evaluate_response(self, attempt: Attempt, response: pb.TxnResponse) -> AppendResult:
        tail = attempt.batch.last
        writer = None
        if not response.succeeded:
            tails, logs = (answer.response_range.kvs for answer in response.responses)
            tail = read_tail(tails[0].value) if tails else 0
            writer = read_batch(logs[0].value, logs[0].key).writer if logs else None
        return evaluate_append(
            attempt.batch,
            succeeded=response.succeeded,
            tail=tail,
            writer=writer,
            fenced=attempt.epoch != 0,
        )


def _fail(proposals: Collection[Proposal], error: WeftError) -> None:
    for proposal in proposals:
        proposal.fail(error)
