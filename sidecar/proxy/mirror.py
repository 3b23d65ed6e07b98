"""Copies of requests to another target, whose answers nobody waits for.

A copy is made once the request is here whole, and never before its first answer or its end, and sent some
milliseconds later; so it can neither slow nor fail the request. It goes only where there is room: what the
process holds back, and how many copies are under way, have bounds below those of real requests. What is not
copied is counted.
"""

import asyncio
from collections import deque
from typing import NamedTuple

from weft.kernel.grpc_status import STATUSES

from ..h2.block import Block, Field
from ..h2.outbox import Outbox
from ..h2.stream import RECV_DONE
from ..policy.retry import NEVER_AGAIN
from ..telemetry.counters import MIRRORED
from ..telemetry.stats import CallLabels, Count, Direction, Series, Telemetry
from .cuts import log_rarely
from .endings import outcome_of
from .exchange import Exchange, Plan
from .internal_downstream import InternalDownstream
from .pool import Pool

UNDER_WAY_MAX = 512  # copies at once, of this process
TIME_S = 15.0  # for an answer; Envoy's default for a route
# Copies that go out one after another are less work here and at their destination than each behind its own
# request: what they take of the machine is what could slow real ones. Real ones wait for a turn of the loop.
GATHERED_S = 0.01
SUFFIX = b"-shadow"
_HOSTS = (b":authority", b"host")
HELD_SHARE = 4  # of what the process may hold, a copy may bring it to one part in so many


class MirrorStats(NamedTuple):
    """Counters of one target."""

    answered: Count
    failed: Count
    dropped: Count


class _BufferedRequest(NamedTuple):
    """A request that is to be copied: its plan, its head, and `size` octets of body."""

    plan: Plan
    block: Block
    body: list[bytes]
    size: int
    pool: Pool
    counters: MirrorStats


class MirrorSender:
    """All copies of one process go out by it."""

    def __init__(self, outbox: Outbox, telemetry: Telemetry, source: str) -> None:
        self.downstream = InternalDownstream(outbox, self._ended)
        self._outbox = outbox
        self._telemetry = telemetry
        self._series = Series(CallLabels(Direction.OUTBOUND, source, ""))  # on no page
        self._copies: dict[Exchange, tuple[Series, MirrorStats]] = {}  # with the series of the original
        self._gathered: deque[_BufferedRequest] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def counters(self, destination: str, target: str) -> MirrorStats:
        return MirrorStats(
            *(self._telemetry.count(MIRRORED, destination, target, how) for how in MirrorStats._fields)
        )

    @property
    def under_way(self) -> int:
        """How many copies are to be sent, or to be answered."""
        return len(self._gathered) + len(self._copies)

    def send(self, exchange: Exchange, pool: Pool, counters: MirrorStats) -> None:
        """A copy of the request to `pool`, soon, if it is here whole and there is room. Its answer has not
        been written yet: nothing is done here that can wait."""
        outbox = self._outbox
        body, size = exchange.replay, exchange.replay_bytes
        if (
            body is None
            or not exchange.state & RECV_DONE
            or self.under_way >= UNDER_WAY_MAX
            or outbox.held + size > outbox.held_max // HELD_SHARE
        ):
            problem = "the request was too large or not whole, or too many copies are under way"
            self._fail(exchange.plan.series, counters.dropped, problem)
            return
        outbox.held += size
        self._gathered.append(_BufferedRequest(exchange.plan, exchange.block, body, size, pool, counters))
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(GATHERED_S, self._send_next)

    def _send_next(self) -> None:
        """One copy; the next after everybody else's turn."""
        self._begin(self._gathered.popleft())
        self._outbox.flush()
        self._timer = asyncio.get_running_loop().call_later(0.0, self._send_next) if self._gathered else None

    def _begin(self, gathered: "_BufferedRequest") -> None:
        outbox, pool = self._outbox, gathered.pool
        outbox.held -= gathered.size
        if pool.series.pending >= min(pool.pending_max // 2, UNDER_WAY_MAX) or not pool.live:
            problem = "too many copies wait" if pool.live else "no healthy instance"
            self._fail(gathered.plan.series, gathered.counters.dropped, problem)
            return
        copy = self.downstream.exchange(self._plan(gathered), gathered.block, gathered.body, outbox.clock())
        copy.attempts = NEVER_AGAIN
        self._copies[copy] = gathered.plan.series, gathered.counters
        pool.enqueue(copy, pool.pick(here=True))  # not `send`: its body is here, and waits
        copy.due = copy.started + TIME_S
        outbox.look_at(copy.due)

    def _plan(self, gathered: "_BufferedRequest") -> Plan:
        """One for all copies of requests with one head, so that it is encoded once."""
        was, pool = gathered.plan, gathered.pool
        plan = was.shadows.get(pool)
        if plan is None:
            plan = Plan(_shadowed(was.fields), pool, self._series, was.grpc, was.head_only)
            was.shadows = {**was.shadows, pool: plan}
        return plan

    def close(self) -> None:
        """Sends no more."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._outbox.held -= sum(it.size for it in self._gathered)
        self._gathered.clear()

    def _ended(self, copy: Exchange, body: bytes) -> None:
        series, counters = self._copies.pop(copy)
        if copy.reason or outcome_of(copy, 0.0).is_bad:  # a copy that a sidecar refuses never arrives
            status = STATUSES[copy.grpc_status] if copy.grpc_status > 0 else copy.http_status
            self._fail(series, counters.failed, copy.reason or f"status {status}")
        else:
            counters.answered.value += 1

    def _fail(self, original: Series, count: Count, problem: str) -> None:
        original.failed_mirrors += 1
        count.value += 1
        destination, target, _ = count.labels
        fields = {"destination": destination, "target": target, "problem": problem, "total": count.value}
        log_rarely(self._telemetry, "mirror failed", target, **fields)


class PendingMirrors:
    """Who gets a copy of one request."""

    __slots__ = ("_mirror", "_to")

    def __init__(self, mirror: MirrorSender, to: list[tuple[Pool, MirrorStats]]) -> None:
        self._mirror = mirror
        self._to = to

    def send(self, exchange: Exchange) -> None:
        for pool, counters in self._to:
            self._mirror.send(exchange, pool, counters)


def _shadowed(fields: tuple[Field, ...]) -> tuple[Field, ...]:
    """The host says that it is a copy, as Envoy has it: "-shadow" behind the name, before the port."""
    return tuple((name, _shadow(value)) if name in _HOSTS else (name, value) for name, value in fields)


def _shadow(authority: bytes) -> bytes:
    host, colon, port = authority.rpartition(b":")
    if colon and port.isdigit() and (b":" not in host or host.endswith(b"]")):
        return host + SUFFIX + b":" + port
    return authority + SUFFIX
