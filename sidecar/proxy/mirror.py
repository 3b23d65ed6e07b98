"""Sends copies of requests to a mirror target, and discards the responses.

A complete request is copied when its response begins or it ends, and the copy leaves some milliseconds later.
So a mirror can neither slow nor fail the request. Copies have lower limits for memory and concurrency than
real requests. Dropped copies are counted.
"""

import asyncio
from collections import deque
from typing import NamedTuple

from weft.kernel.grpc_status import STATUSES

from ..errors import ConnectionsFull, PendingFull, RequestsFull
from ..h2.block import Block, Field
from ..h2.outbox import Outbox
from ..h2.stream import RECV_DONE
from ..policy.local_replies import LOCAL_REPLIES
from ..policy.retry import NO_RETRY
from ..telemetry.counters import MIRRORED
from ..telemetry.stats import CallLabels, Count, Direction, Series, Telemetry
from .abnormal_completion import outcome_of
from .cuts import log_throttled
from .exchange import Exchange, Plan
from .internal_downstream import InternalDownstream
from .pool import Pool

IN_FLIGHT_MAX = 512  # concurrent copies per process
TIMEOUT_S = 15.0  # the response time-out; Envoy's default for a route
# Copies are batched for this long, which saves CPU time here and at the mirror. Real requests get a turn of
# the loop between any two copies.
BATCH_DELAY_S = 0.01
SUFFIX = b"-shadow"
_HOSTS = (b":authority", b"host")
_BREAKER_REASONS = frozenset(
    LOCAL_REPLIES[error_type].reason for error_type in (RequestsFull, PendingFull, ConnectionsFull)
)
HELD_SHARE = 4  # copies are dropped once 1/HELD_SHARE of the buffer budget is used


class MirrorStats(NamedTuple):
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
    def __init__(self, outbox: Outbox, telemetry: Telemetry, source: str) -> None:
        self.downstream = InternalDownstream(outbox, self._on_copy_done)
        self._outbox = outbox
        self._telemetry = telemetry
        self._series = Series(CallLabels(Direction.OUTBOUND, source, ""))  # not exported
        self._copies: dict[Exchange, tuple[Series, MirrorStats]] = {}  # the Series is the original call's
        self._queue: deque[_BufferedRequest] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def counters(self, destination: str, target: str) -> MirrorStats:
        return MirrorStats(
            *(self._telemetry.count(MIRRORED, destination, target, how) for how in MirrorStats._fields)
        )

    @property
    def in_flight(self) -> int:
        return len(self._queue) + len(self._copies)

    def send_all(self, to: list[tuple[Pool, MirrorStats]], exchange: Exchange) -> None:
        if exchange.reason in _BREAKER_REASONS:  # the mirror must not get the load that the breaker sheds
            return
        for pool, counters in to:
            self.send(exchange, pool, counters)

    def send(self, exchange: Exchange, pool: Pool, counters: MirrorStats) -> None:
        """Queues a copy of the request, if the request is complete and the limits allow it.

        A timer sends the copy later, so that the real response is not delayed.
        """
        outbox = self._outbox
        body = exchange.replay
        size = exchange.replay_bytes
        if (
            body is None
            or size > exchange.plan.replay_max
            or not exchange.state & RECV_DONE
            or self.in_flight >= IN_FLIGHT_MAX
            or outbox.buffered + size > outbox.buffered_max // HELD_SHARE
        ):
            problem = "the request was too large or incomplete, or too many mirrored requests are open"
            self._record_failure(exchange.plan.series, counters.dropped, problem)
            return
        outbox.buffered += size
        self._queue.append(_BufferedRequest(exchange.plan, exchange.block, body, size, pool, counters))
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(BATCH_DELAY_S, self._send_next)

    def _send_next(self) -> None:
        queued = self._queue.popleft()
        # Set the timer first, so that an error in one copy does not end the mirroring.
        self._timer = asyncio.get_running_loop().call_later(0.0, self._send_next) if self._queue else None
        self._start_copy(queued)
        self._outbox.flush()

    def _start_copy(self, queued: _BufferedRequest) -> None:
        outbox = self._outbox
        pool = queued.pool
        outbox.buffered -= queued.size
        if pool.series.pending >= min(pool.connector.pending_max // 2, IN_FLIGHT_MAX) or not pool.live:
            problem = "too many mirrored requests are queued" if pool.live else "no healthy instance"
            self._record_failure(queued.plan.series, queued.counters.dropped, problem)
            return
        copy = self.downstream.new_exchange(self._get_plan(queued), queued.block, queued.body, outbox.clock())
        copy.attempts = NO_RETRY
        self._copies[copy] = queued.plan.series, queued.counters
        pool.enqueue(copy, pool.pick(here=True))  # `send` would skip the buffered body
        copy.due = copy.started + TIMEOUT_S
        outbox.schedule_timer(copy.due)

    def _get_plan(self, queued: _BufferedRequest) -> Plan:
        """Returns the Plan for a mirrored request. It is cached, so that equal heads are encoded once."""
        was = queued.plan
        pool = queued.pool
        plan = was.mirror_plans.get(pool)
        if plan is None:
            plan = Plan(_with_shadow_host(was.fields), pool, self._series, was.grpc, was.head_only)
            plan.http1_fields = was.http1_fields and _with_shadow_host(was.http1_fields)
            was.mirror_plans = {**was.mirror_plans, pool: plan}
        return plan

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._outbox.buffered -= sum(request.size for request in self._queue)
        self._queue.clear()

    def _on_copy_done(self, copy: Exchange, body: bytes) -> None:
        series, counters = self._copies.pop(copy)
        if copy.reason or outcome_of(copy, 0.0).is_bad:  # a sidecar's refusal is a failure too
            status = STATUSES[copy.grpc_status] if copy.grpc_status > 0 else copy.http_status
            self._record_failure(series, counters.failed, copy.reason or f"status {status}")
        else:
            counters.answered.value += 1

    def _record_failure(self, original: Series, count: Count, problem: str) -> None:
        original.failed_mirrors += 1
        count.value += 1
        destination, target, _ = count.labels
        fields = {"destination": destination, "target": target, "problem": problem, "total": count.value}
        log_throttled(self._telemetry, "mirror failed", target, **fields)


def _with_shadow_host(fields: tuple[Field, ...]) -> tuple[Field, ...]:
    """Appends "-shadow" to the host name, as Envoy does."""
    return tuple((name, _shadow_host(value)) if name in _HOSTS else (name, value) for name, value in fields)


def _shadow_host(authority: bytes) -> bytes:
    host, colon, port = authority.rpartition(b":")
    if colon and port.isdigit() and (b":" not in host or host.endswith(b"]")):
        return host + SUFFIX + b":" + port
    return authority + SUFFIX
