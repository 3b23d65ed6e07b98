"""The timer for a proxy's next certificate renewal. It copes with a wall clock that is wrong, or jumps."""

import asyncio
import contextlib
import math

import structlog

from ..kernel.clock import Clock
from ..kernel.limits import CLOCK_SKEW_S
from .renewal import clock_ahead_s, is_valid_at, skew_pause_s

POLL_INTERVAL_S = 2.0  # the interval of the check for jumps of the wall clock

log = structlog.get_logger(__name__)


class RenewalTimer:
    """A timer for the next certificate renewal, which copes with a wall clock that is wrong or jumps.

    `wait` returns when a renewal is due. The owner calls `on_certificate` for each new certificate.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._at = math.inf
        self._sooner = asyncio.Event()
        self._origin_s = self._clock_offset_s()
        self._skewed_since_s: float | None = None
        self._quiet_until_s = -math.inf  # no scheduled renewal before this monotonic time

    def schedule_by(self, unix_s: float) -> None:
        self._at = min(self._at, unix_s)
        self._sooner.set()

    def on_certificate(self, not_before: float, not_after: float) -> None:
        """Records a new certificate. Slows renewals down while the CA's clock differs from ours."""
        now = self._clock.wall()
        now_s = self._clock.monotonic()
        self._origin_s = now - now_s
        ahead_s = clock_ahead_s(not_before, not_after, now)
        if abs(ahead_s) <= CLOCK_SKEW_S and is_valid_at(not_before, not_after, now):
            if self._skewed_since_s is not None:
                log.info("this machine's clock agrees with the CA's again")
            self._skewed_since_s = None
            self._quiet_until_s = -math.inf
            return
        if self._skewed_since_s is None:
            self._skewed_since_s = now_s
            log.error(
                "this machine's clock differs from the CA's",
                ahead_s=round(ahead_s),
                remedy="correct the clock, here or on the servers: timedatectl set-ntp true",
            )
        self._quiet_until_s = now_s + skew_pause_s(now_s - self._skewed_since_s, not_after - not_before)

    async def wait(self) -> None:
        """Returns at the earliest time passed to `schedule_by`, or when the wall clock jumps."""
        while abs(jump_s := self._clock_offset_s() - self._origin_s) <= CLOCK_SKEW_S:
            left_s = max(self._at - self._clock.wall(), self._quiet_until_s - self._clock.monotonic())
            if left_s <= 0:
                break
            self._sooner.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(left_s, POLL_INTERVAL_S)):
                    await self._sooner.wait()
        else:
            log.warning("this machine's clock has jumped", by_s=round(jump_s))
        self._at = math.inf
        self._origin_s = self._clock_offset_s()

    def _clock_offset_s(self) -> float:
        return self._clock.wall() - self._clock.monotonic()
