"""The leader maintains the log's time: it corrects the time after a wrong clock, and deletes expired rows."""

import asyncio
from functools import partial

import structlog

from weft.kernel.errors import WeftError

from ..catalog.expiry import is_expiry_due
from ..catalog.settling import log_time_after, settle_time
from ..catalog.tables.log_time import LOG_TIME, SKEW_MS, is_ahead
from ..replica.port import Log
from ..replica.writer import Writer

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 0.25
HOUSEKEEPING_S = 15.0  # how often expired catalog rows are deleted; the deletion is never urgent
# The leader writes the cluster's elapsed running time to the log this often, so a restart loses little of it.
UNWRITTEN_MS_MAX = 10 * 60 * 1000


class Timekeeper:
    """Maintains the log's time while this server leads. It also runs on followers, because a new leader must
    know how long the cluster has been running."""

    def __init__(self, replica: Log, writer: Writer) -> None:
        self._log = replica
        self._writer = writer
        self._is_skewed = False

    async def run(self) -> None:
        while True:
            for turn in range(round(HOUSEKEEPING_S / POLL_INTERVAL_S), 0, -1):
                try:
                    await self.check_clock(expire_rows=turn == 1)
                except WeftError as error:
                    log.debug("failed to update the cluster time; retrying", error=str(error))
                await asyncio.sleep(POLL_INTERVAL_S)

    async def check_clock(self, *, expire_rows: bool = False) -> None:
        """Checks the clock once. On the leader, corrects the log's time and, with `expire_rows`, deletes
        expired rows. Raises the errors of `Log.propose`."""
        self._writer.elapsed_ms()  # called only to restart its stopwatch if LOG_TIME has changed
        self._log_skew()
        if not self._log.status().is_leader:
            return
        if self._has_clock_jumped() or (expire_rows and self._is_stale()):
            await self._commit_time()
        while expire_rows and self._is_expiry_due():
            await self._commit_time()

    def _has_clock_jumped(self) -> bool:
        state = self._log.view()
        now_ms = self._writer.now_ms()
        row = state[LOG_TIME]
        if row is None or is_ahead(state.time_ms, now_ms):
            return True
        return abs(now_ms - row.time_ms - self._writer.elapsed_ms()) > SKEW_MS

    def _is_stale(self) -> bool:
        """Whether the cluster's elapsed running time is due to be written to the log. An idle cluster writes
        it only after a clock jump."""
        state = self._log.view()
        row = state[LOG_TIME]
        is_idle = row is None or not (state.index > row.index or row.tokens.jump_ms)
        return not is_idle and self._writer.elapsed_ms() >= UNWRITTEN_MS_MAX

    def _is_expiry_due(self) -> bool:
        state = self._log.view()
        now_ms = self._writer.now_ms()
        return is_expiry_due(state, now_ms, log_time_after(state, self._writer.elapsed_ms(), now_ms))

    async def _commit_time(self) -> None:
        state = self._log.view()
        ran_ms = self._writer.elapsed_ms()
        now_ms = self._writer.now_ms()
        row = state[LOG_TIME]
        index = row.index if row else 0
        await self._writer.propose(partial(settle_time, ran_ms=ran_ms, expected_index=index))
        if is_ahead(state.time_ms, now_ms):
            log.warning(
                "cluster time was in the future; reset to the leader's clock",
                ahead_s=(state.time_ms - now_ms) // 1000,
            )

    def _log_skew(self) -> None:
        skew_s = self._log.status().clock_skew_s
        was_skewed, self._is_skewed = self._is_skewed, bool(skew_s)
        if skew_s and not was_skewed:
            log.error(
                "this server's clock differs from the cluster's",
                ahead_s=round(skew_s),
                remedy="set the clocks of all servers: timedatectl set-ntp true",
            )
        elif was_skewed and not skew_s:
            log.info("this server's clock is in sync with the cluster again")
