"""Settled time: the time that has surely come, whatever a wall clock says (trap 23).

A server cannot tell a clock that jumped ahead from an outage. So it refuses by the wall clock, but deletes by
settled time. Settled time grows with the time for which the servers have run. It takes in a jump only when
all that existed before the jump has expired by running time too.
"""

from dataclasses import dataclass

from weft.kernel.limits import CLOCK_SKEW_S

from ..columns import Layout
from ..command import Level
from ..state import State
from ..table import Single

TIME_LEVEL = Level(25)

SKEW_MS = CLOCK_SKEW_S * 1000

TOKENS_DOUBT_MS = 7 * 24 * 60 * 60 * 1000
"""How long a wrong clock costs no token: above the life of ACL tokens and sessions, and time to notice it."""


@dataclass(frozen=True, slots=True)
class Settled:
    """`jump_ms` is added to `time_ms` once that has reached `doubt_until_ms`."""

    time_ms: int
    jump_ms: int = 0
    doubt_until_ms: int = 0

    def after(self, ran_ms: int, now_ms: int, doubt_ms: int) -> "Settled":
        """After more running time. A new jump to `now_ms` is doubted for `doubt_ms` of running time."""
        time_ms, jump_ms = self.time_ms + ran_ms, self.jump_ms
        if time_ms >= self.doubt_until_ms:
            time_ms, jump_ms = time_ms + jump_ms, 0
        lag_ms = now_ms - time_ms
        if lag_ms <= SKEW_MS:
            return Settled(now_ms)
        if jump_ms:
            return Settled(time_ms, min(jump_ms, lag_ms), self.doubt_until_ms)
        return Settled(time_ms, lag_ms, time_ms + doubt_ms)


@dataclass(frozen=True, slots=True)
class LogTime:
    """What the last SettleTime left. `index` and `time_ms` are those of the command.

    Certificates have a settled time of their own, because they may last seconds and pile up fast.
    `void_until_ms` is the last end of the leaves that a clock ahead has signed.
    """

    index: int
    time_ms: int
    certificates: Settled
    tokens: Settled
    void_until_ms: int = 0

    def after(self, ran_ms: int, now_ms: int, leaf_ttl_ms: int) -> "LogTime":
        certificates = self.certificates.after(ran_ms, now_ms, leaf_ttl_ms + SKEW_MS)
        tokens = self.tokens.after(ran_ms, now_ms, TOKENS_DOUBT_MS)
        return LogTime(self.index, now_ms, certificates, tokens, self.void_until_ms)


LOG_TIME: Single[LogTime | None] = Single(Layout("log_time", LogTime), place=60, default=None)


def settled_ms(state: State, now_ms: int) -> int:
    """The settled time of certificates, as last written. A log without one goes by `now_ms`."""
    row = state[LOG_TIME]
    return min(now_ms, row.certificates.time_ms) if row else now_ms


def is_ahead(time_ms: int, now_ms: int) -> bool:
    """Whether a time lies further in the future than two good clocks can differ."""
    return time_ms > now_ms + SKEW_MS
