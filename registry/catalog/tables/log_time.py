"""Settled time: a lower bound of the real time that holds even if the wall clock jumps ahead.

A server cannot distinguish such a jump from an outage. So it uses the wall clock to refuse expired tokens and
certificates, but settled time to delete them. Settled time advances only while the servers run. It catches up
with a jump once everything issued before the jump would have expired even without the jump.
"""

from dataclasses import dataclass

from weft.kernel.limits import CLOCK_SKEW_S

from ..columns import Layout
from ..state import State
from ..table import Single

SKEW_MS = CLOCK_SKEW_S * 1000

TOKENS_GRACE_MS = 7 * 24 * 60 * 60 * 1000
"""After a clock jump, expired tokens are kept for this long. It exceeds the TTLs of ACL tokens and sessions,
and gives an operator time to notice a wrong clock."""


@dataclass(frozen=True, slots=True)
class Settled:
    """A lower bound of the real time, which follows a forward jump of the wall clock only after a delay.

    The jump (`jump_ms`) is added to `time_ms` once that reaches `doubt_until_ms`.
    """

    time_ms: int
    jump_ms: int = 0
    doubt_until_ms: int = 0

    def advance(self, ran_ms: int, now_ms: int, doubt_ms: int) -> Settled:
        """Returns this time advanced by `ran_ms`, the time that the servers have run since.

        If the wall clock (`now_ms`) has jumped ahead, the jump counts only after they have run `doubt_ms`
        more.
        """
        time_ms = self.time_ms + ran_ms
        jump_ms = self.jump_ms
        if time_ms >= self.doubt_until_ms:
            time_ms = time_ms + jump_ms
            jump_ms = 0
        lag_ms = now_ms - time_ms
        if lag_ms <= SKEW_MS:
            return Settled(now_ms)
        if jump_ms:
            return Settled(time_ms, min(jump_ms, lag_ms), self.doubt_until_ms)
        return Settled(time_ms, lag_ms, time_ms + doubt_ms)


@dataclass(frozen=True, slots=True)
class LogTime:
    """The clocks by which certificates and tokens expire, as the last SettleTime command set them.

    `index` and `time_ms` are that command's. Certificates have a clock of their own, because they may last
    seconds and pile up fast. `void_until_ms` is the latest expiry of the leaves that were signed while the
    wall clock was ahead.
    """

    index: int
    time_ms: int
    certificates: Settled
    tokens: Settled
    void_until_ms: int = 0

    def advance(self, ran_ms: int, now_ms: int, leaf_ttl_ms: int) -> LogTime:
        certificates = self.certificates.advance(ran_ms, now_ms, leaf_ttl_ms + SKEW_MS)
        tokens = self.tokens.advance(ran_ms, now_ms, TOKENS_GRACE_MS)
        return LogTime(self.index, now_ms, certificates, tokens, self.void_until_ms)


LOG_TIME: Single[LogTime | None] = Single(Layout("log_time", LogTime), place=60, default=None)


def settled_ms(state: State, now_ms: int) -> int:
    row = state[LOG_TIME]
    return min(now_ms, row.certificates.time_ms) if row else now_ms


def is_ahead(time_ms: int, now_ms: int) -> bool:
    return time_ms > now_ms + SKEW_MS
