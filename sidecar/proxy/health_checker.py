"""Active health checks of a target's instances: grpc.health.v1, HTTP and TCP.

Checks use the same connections as requests, so their results hold for requests. They run off the hot path,
with one task per target and one exchange per check.
"""

import asyncio
from dataclasses import dataclass, field

from weft.host.shortage import is_short
from weft.kernel.aio import Tasks
from weft.probing.grpc_health import request_body, request_fields
from weft.probing.rules import SIDECAR, ProbeResult, failure_of, judge_grpc
from weft.protocol.peers import split_qualified

from ..config.traffic import HealthCheck, ProbeKind
from ..errors import DeadlineExceeded
from ..h2.block import NO_EXTRA, Block, Field, Head, Kind
from ..h2.outbox import Outbox
from ..policy.local_replies import LOCAL_REPLIES
from ..policy.retry import NO_RETRY
from ..telemetry.stats import CallLabels, Direction, Series
from .endpoint import Endpoint
from .exchange import Exchange, Plan
from .internal_downstream import InternalDownstream
from .pool import Pool
from .target_pool import TargetPool

_TIMEOUT = LOCAL_REPLIES[DeadlineExceeded]
CONCURRENCY_MAX = 64  # concurrent checks per target
_USER_AGENT = b"weft-health-check"


@dataclass(slots=True)
class Streak:
    passes: int = 0
    failures: int = 0

    def add_result(self, check: HealthCheck, result: ProbeResult, *, is_busy: bool) -> bool | None:
        """Records a result. Returns whether the instance is sick, or None if no threshold is reached."""
        if result is ProbeResult.NOT_RUN or result.is_due_to_load(is_busy=is_busy):
            return None
        passed = result is ProbeResult.PASSED
        self.passes, self.failures = (self.passes + 1, 0) if passed else (0, self.failures + 1)
        if self.failures >= check.unhealthy_threshold:
            return True
        return False if self.passes >= check.healthy_threshold else None


@dataclass(slots=True)
class _CheckState:
    next_at: float
    record: Streak = field(default_factory=Streak)


class ProbeClient:
    """Sends health checks through the same pools as proxied requests."""

    def __init__(self, authority: str, check: HealthCheck, outbox: Outbox) -> None:
        self.downstream = InternalDownstream(outbox, self._on_probe_done)
        self._check = check
        self._outbox = outbox
        self._waiting: dict[Exchange, asyncio.Future[ProbeResult]] = {}
        self._series = Series(CallLabels(Direction.OUTBOUND, "", authority))  # not exported
        if check.kind is ProbeKind.GRPC:
            self._body = [request_body(check.what)]
            self._fields = request_fields(b"http", authority, _USER_AGENT)
        else:
            self._body = []
            self._fields = _get_fields(authority, check.what)

    def __len__(self) -> int:
        return len(self._waiting)

    def probe(self, pool: Pool, endpoint: Endpoint) -> asyncio.Future[ProbeResult]:
        plan = Plan(self._fields, pool, self._series, self._check.kind is ProbeKind.GRPC, head_only=False)
        block = Block(Head(Kind.REQUEST, self._fields), NO_EXTRA)
        now = self._outbox.clock()
        exchange = self.downstream.new_exchange(plan, block, self._body, now)
        exchange.attempts = NO_RETRY
        exchange.due = now + self._check.timeout_s
        self._outbox.schedule_timer(exchange.due)
        answer = self._waiting[exchange] = asyncio.get_running_loop().create_future()
        pool.enqueue(exchange, endpoint)
        self._outbox.flush()
        return answer

    def _on_probe_done(self, exchange: Exchange, body: bytes) -> None:
        answer = self._waiting.pop(exchange)
        if not answer.done():
            answer.set_result(self._judge(exchange, body))

    def _judge(self, exchange: Exchange, body: bytes) -> ProbeResult:
        if self._check.kind is ProbeKind.GRPC:
            result = judge_grpc(exchange.http_status, exchange.grpc_status, body)
        else:
            result = SIDECAR.judge(exchange.http_status)
        if exchange.responded and result is ProbeResult.PASSED:
            return result
        if exchange.reason:  # a sidecar has answered
            return ProbeResult.UNSERVED if exchange.reason == _TIMEOUT.reason else result_of_dial(False)
        return failure_of(exchange.http_status, exchange.grpc_status)


def result_of_dial(is_connected: bool) -> ProbeResult:
    if is_connected:
        return ProbeResult.PASSED
    return ProbeResult.NOT_RUN if is_short() else ProbeResult.FAILED


class HealthChecker:
    """Checks the instances of one pool until `close`."""

    def __init__(self, pool: TargetPool, check: HealthCheck, outbox: Outbox, tasks: Tasks) -> None:
        self.pool = pool
        self.check = check
        self._client = ProbeClient(split_qualified(pool.name)[0], check, outbox)
        self.downstream = self._client.downstream
        self._outbox = outbox
        self._tasks = tasks
        self._states: dict[Endpoint, _CheckState] = {}
        self._task = tasks.spawn_loop(self._run, f"health checks of {pool.name}")

    def close(self) -> None:
        self._task.cancel()
        self.downstream.cancel_all()
        for endpoint in self._states:
            self.pool.set_check_result(endpoint, sick=False)

    async def _run(self) -> None:
        while True:
            now = self._outbox.clock()
            due = [endpoint for endpoint, state in self._current_states(now) if state.next_at <= now]
            for endpoint in due[: CONCURRENCY_MAX - len(self._client)]:
                self._states[endpoint].next_at = now + self.check.interval_s
                self._tasks.spawn(self._check_endpoint(endpoint), f"health check of {endpoint.key}")
            next_at = min((state.next_at for state in self._states.values()), default=now + 1.0)
            await asyncio.sleep(min(max(next_at - now, 0.01), 1.0))  # new instances are seen within a second

    def _current_states(self, now: float) -> list[tuple[Endpoint, _CheckState]]:
        endpoints = self.pool.endpoints.values()
        for endpoint in self._states.keys() - set(endpoints):
            del self._states[endpoint]
        for endpoint in endpoints:
            if endpoint not in self._states:  # add jitter, as many instances may appear at once
                jitter_s = self.pool.random() * min(1.0, self.check.interval_s)
                self._states[endpoint] = _CheckState(now + jitter_s)
        return list(self._states.items())

    async def _check_endpoint(self, endpoint: Endpoint) -> None:
        if self.check.kind is ProbeKind.TCP:
            result = result_of_dial(
                await self.pool.connector.ensure_connected(endpoint, self.check.timeout_s)
            )
        else:
            result = await self._client.probe(self.pool, endpoint)
        if (state := self._states.get(endpoint)) is None:
            return
        if (sick := state.record.add_result(self.check, result, is_busy=endpoint.health.is_busy)) is not None:
            self.pool.set_check_result(endpoint, sick)


def _get_fields(authority: str, path: str) -> tuple[Field, ...]:
    return (
        (b":method", b"GET"),
        (b":scheme", b"http"),
        (b":path", path.encode()),
        (b":authority", authority.encode()),
        (b"user-agent", _USER_AGENT),
    )
