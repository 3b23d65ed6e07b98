"""Writes the audit log in batches from a thread, so the event loop never blocks.

`wait_written` waits until the kernel has a line, which then survives a crash of the process. SYNC_EVERY_S
later it also survives a power loss. If the disk fails, lines wait in memory and are retried.
`AuditSettings.refuses` decides whether the server refuses writes meanwhile.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

import structlog

from weft.kernel.addresses import host_of
from weft.kernel.clock import Clock
from weft.kernel.codes import Code
from weft.kernel.troubles import TROUBLES, Part

from ..limits.rate import RateLimit
from ..limits.source import rate_limit_key
from ..replica.disk_thread import DiskThread
from .batch import Batch, PendingEvent
from .errors import AuditUnavailable
from .event import Event, Outcome
from .files import AuditFiles
from .settings import AuditSettings

log = structlog.get_logger(__name__)

SYNC_EVERY_S = 0.2
"""The time between two fsyncs. One per batch would double the fsyncs that the replicated log needs."""

BATCH_DELAY_S = 0.02
"""How long a batch collects events if no caller waits for them. Waking the disk thread for each event would
cost more than writing its line."""

ENCODED_ON_LOOP_MAX = 32
"""The event loop encodes a batch of up to this many events, in a millisecond or two. The thread would take
turns with it for the GIL, which costs a write 6 % more CPU."""

RETRY_S = 0.5
WAITING_MAX = 20_000
"""Limits the events in memory while the disk is slow or full, including the current batch: about 20 MiB."""

WRITTEN_TIMEOUT_S = 5.0
"""How long a completed API write waits for its audit line before the client gets an error."""

CLOSE_TIMEOUT_S = 2.0

DENIALS_PER_S = 10
DENIALS_BURST = 100
"""Limits the logged refusals per source and token. Further ones are only counted, so that a flood cannot
rotate all other lines out of the files. An agent's clients all have one source."""


class Audit(Protocol):
    def record(self, event: Event) -> None:
        """Queues the event, at the cost of a list append. Never blocks or raises."""

    def check_writable(self) -> None:
        """Raises AuditUnavailable if auditing is mandatory and the log cannot be written."""

    async def wait_written(self) -> None:
        """If auditing is mandatory, waits until all recorded events are written. Raises AuditUnavailable."""

    async def close(self) -> None:
        """Writes the queued events and closes the log."""


class NullAudit:
    def record(self, event: Event) -> None:
        """Drops the event."""

    def check_writable(self) -> None:
        """Never raises."""

    async def wait_written(self) -> None:
        """Returns immediately."""

    async def close(self) -> None:
        """Does nothing."""


def open_audit(settings: AuditSettings | None, clock: Clock) -> Audit:
    """Opens the audit log. Without `settings`, the log drops all events. Raises AuditFileUnusable."""
    return AuditLog(settings, clock.wall, clock.monotonic) if settings else NullAudit()


class AuditLog:
    """One server's or agent's audit log. Both clocks return seconds, and `wall` is Unix time."""

    def __init__(
        self, settings: AuditSettings, wall: Callable[[], float], monotonic: Callable[[], float]
    ) -> None:
        """Opens the log's files, and records the start of this process. Raises AuditFileUnusable."""
        self._files = AuditFiles(settings)
        self._path = str(settings.path)
        self._fails_closed = settings.refuses
        self._wall = wall
        self._monotonic = monotonic
        self._loop = asyncio.get_running_loop()
        self._thread = DiskThread("weft audit")
        self._waiting: list[PendingEvent] = []
        self._batch = Batch()  # the batch that the thread is writing
        self._next_waiters: list[asyncio.Future[bool]] = []  # these resolve when `_waiting` is written
        self._batch_waiters: list[asyncio.Future[bool]] = []  # these resolve when `_batch` is written
        self._is_busy = False
        self._retry: asyncio.TimerHandle | None = None
        self._rate = RateLimit(DENIALS_PER_S, DENIALS_BURST)
        self._suppressed = 0  # events that were counted but not logged
        self._is_closing = False
        self._synced_at = monotonic()
        self._is_synced = True
        self.failure = ""  # the current disk error, if any
        self.lines = 0  # lines written since this process started
        self._record_startup(settings)

    def _record_startup(self, settings: AuditSettings) -> None:
        """Continues the chain after a restart. The first line records the old head and any tampering."""
        head = self._files.head
        tampering = self._files.tampering
        log.info("the audit log goes on", path=str(settings.path), head=str(head))
        if tampering:
            log.error("the audit log was tampered with", path=str(settings.path), error=tampering)
        self.record(
            Event(
                "audit begin",
                Outcome.FAILED if tampering else Outcome.DONE,
                resource=str(settings.path),
                reason=tampering,
                detail={"follows": str(head), "torn_bytes": self._files.torn_bytes},
            )
        )

    def record(self, event: Event) -> None:
        is_flood = event.is_refusal and event.source and not self._may_log_refusal(event)
        if is_flood or self._pending >= WAITING_MAX:
            self._suppressed += 1
            return
        self._waiting.append(PendingEvent(self._wall(), event))
        if not self._is_busy:
            self._is_busy = True
            if self._fails_closed:
                self._loop.call_soon(self._start_batch)  # batches the events of this loop iteration
            else:
                self._loop.call_later(BATCH_DELAY_S, self._start_batch)

    @property
    def _pending(self) -> int:
        return self._batch.count + len(self._waiting)

    def _may_log_refusal(self, event: Event) -> bool:
        key = f"{rate_limit_key(host_of(event.source))} {event.accessor_id}"
        return self._rate.take(key, self._monotonic())

    def check_writable(self) -> None:
        if self._fails_closed and (self.failure or self._pending >= WAITING_MAX):
            raise AuditUnavailable(
                f"the audit log cannot be written ({self.failure or 'too slow'}), so writes are "
                "refused: free up disk space, or start with --audit-on-failure continue"
            ).with_code(Code.DISK_FULL)

    async def wait_written(self) -> None:
        if self._fails_closed and not await self._wait_flushed(WRITTEN_TIMEOUT_S):
            raise AuditUnavailable(
                "the request succeeded, but writing it to the audit log failed: "
                f"{self.failure or 'the disk is too slow'}"
            )

    async def _wait_flushed(self, timeout_s: float) -> bool:
        """Waits until all recorded events are written. Returns False on timeout."""
        if not self._pending:
            return True
        done: asyncio.Future[bool] = self._loop.create_future()
        (self._next_waiters if self._waiting else self._batch_waiters).append(done)
        alarm = self._loop.call_later(timeout_s, _resolve, done, False)
        try:
            return await done
        finally:
            alarm.cancel()

    def _start_batch(self) -> None:
        self._batch = Batch(self._waiting, self._suppressed)
        self._waiting = []
        self._batch_waiters += self._next_waiters
        self._next_waiters = []
        if self._batch.count <= ENCODED_ON_LOOP_MAX:
            with suppress(Exception):  # the thread tries again, and reports the error
                self._batch.encode(self._files.head)
        self._submit()

    def _submit(self) -> None:
        """Makes the thread write the batch. A retry resumes at the step that failed."""
        self._retry = None
        batch = self._batch
        self._thread.submit(lambda: self._write(batch), self._on_batch_done)

    def _write(self, batch: Batch) -> None:
        """Encodes a batch if necessary and appends it, in the disk thread. Raises OSError."""
        batch.encode(self._files.head)
        if batch.lines:
            with TROUBLES.watch(Part.DISK, self._path):
                self._files.append(batch.lines, batch.head)
            batch.lines = b""  # a retry after a failed sync must not append again
            self._is_synced = False
        if self._monotonic() - self._synced_at >= SYNC_EVERY_S:
            self._sync()

    def _sync(self) -> None:
        """Syncs the file, in the disk thread. Raises OSError."""
        with TROUBLES.watch(Part.DISK, self._path):
            self._files.sync()
        self._synced_at = self._monotonic()
        self._is_synced = True

    def _on_batch_done(self, outcome: BaseException | None) -> None:
        """Runs on the event loop when the thread has finished a write or a sync."""
        if isinstance(outcome, OSError):
            self._on_write_error(outcome)
            return
        if outcome is not None:
            log.error("audit lines were lost", exc_info=outcome, lines=self._batch.count)
            self._suppressed += self._batch.count + self._batch.suppressed  # no line has reported either
        elif self.failure:
            log.warning("audit log writes resumed")
        self.failure = ""
        self._suppressed -= self._batch.suppressed
        self.lines += self._batch.count
        self._batch = Batch()
        done, self._batch_waiters = self._batch_waiters, []
        for future in done:
            _resolve(future, True)
        if self._waiting:
            self._start_batch()
            return
        self._is_busy = False
        if not self._is_synced:
            self._loop.call_later(SYNC_EVERY_S, self._sync_later)

    def _on_write_error(self, error: OSError) -> None:
        if not self.failure:
            log.error("failed to write the audit log", error=str(error), refusing_writes=self._fails_closed)
        self.failure = error.strerror or str(error)
        if not self._is_closing:
            self._retry = self._loop.call_later(RETRY_S, self._submit)

    def _sync_later(self) -> None:
        if not self._is_busy and not self._is_synced and not self._is_closing:
            self._is_busy = True
            self._thread.submit(self._sync, self._on_batch_done)

    async def close(self) -> None:
        """Writes the queued events. If the disk fails now, they are lost and an error is logged."""
        self.record(Event("audit end", Outcome.DONE))
        await self._wait_flushed(CLOSE_TIMEOUT_S)
        self._is_closing = True
        if self._retry:
            self._retry.cancel()
        closed: asyncio.Future[bool] = self._loop.create_future()
        self._thread.submit(self._close_files, lambda _: _resolve(closed, True))
        if (await asyncio.wait((closed,), timeout=CLOSE_TIMEOUT_S))[0]:  # a hung thread is left behind
            self._thread.close()
        if left := self._pending:
            log.error("audit lines were lost", error=self.failure, lines=left)

    def _close_files(self) -> None:
        with suppress(OSError):
            self._files.sync()
        self._files.close()


def _resolve(done: asyncio.Future[bool], is_written: bool) -> None:
    if not done.done():
        done.set_result(is_written)
