"""The sidecar's own health checks of its application.

While a check fails, `/ready` fails, callers avoid this instance, and new requests get REFUSED_STREAM. Open
streams continue, as the application may be finishing them.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import structlog

from weft.kernel.aio import Tasks
from weft.probing.rules import ProbeResult

from ..config.traffic import Address, HealthCheck, ProbeKind
from ..h2.outbox import Outbox
from .app_liveness import AppLiveness
from .app_outage import is_listening
from .app_pools import AppPools
from .endpoint import Endpoint
from .health_checker import ProbeClient, Streak, result_of_dial
from .internal_downstream import InternalDownstream
from .pool import Pool

log = structlog.get_logger(__name__)


class AppHealth:
    """Runs the application's health checks. Calls `changed` with the reason on failure, "" on recovery."""

    def __init__(
        self,
        app: AppPools,
        liveness: AppLiveness,
        outbox: Outbox,
        tasks: Tasks,
        changed: Callable[[str], None],
    ) -> None:
        self._app = app
        self._liveness = liveness
        self._outbox = outbox
        self._tasks = tasks
        self._changed = changed
        self._configured: tuple[Address | None, tuple[HealthCheck, ...]] = None, ()
        self._clients: list[ProbeClient] = []
        self._running: list[asyncio.Task[None]] = []
        self._failing: set[HealthCheck] = set()
        self.unhealthy_reason = ""

    def configure(self, address: Address, checks: Sequence[HealthCheck]) -> None:
        """Restarts the checks and forgets their results, if the checks or the address have changed."""
        wanted = address, tuple(dict.fromkeys(checks))
        if wanted == self._configured:
            return
        self.close()
        self._configured = wanted
        self._failing.clear()
        self._update_status()
        for check in wanted[1]:
            client = ProbeClient("localhost" if address.path else str(address), check, self._outbox)
            self._clients.append(client)
            name = f"check of the application by {check.kind.value}"
            self._running.append(self._tasks.spawn_loop(partial(self._check_loop, check, client), name))

    def close(self) -> None:
        for task in self._running:
            task.cancel()
        for client in self._clients:
            client.downstream.cancel_all()
        self._running.clear()
        self._clients.clear()

    def downstreams(self) -> Iterator[InternalDownstream]:
        for client in self._clients:
            yield client.downstream

    async def _check_loop(self, check: HealthCheck, client: ProbeClient) -> None:
        record = Streak()
        while True:
            result = await self._run_check(check, client)
            sick = record.add_result(check, result, is_busy=self._liveness.is_under_load)
            if sick is not None:
                (self._failing.add if sick else self._failing.discard)(check)
                self._update_status()
            await asyncio.sleep(check.interval_s)

    async def _run_check(self, check: HealthCheck, client: ProbeClient) -> ProbeResult:
        pool = self._app.http2 if check.kind is ProbeKind.GRPC else self._app.pool_for_http1
        endpoint = _only_endpoint(pool)
        if check.kind is ProbeKind.TCP:
            return result_of_dial(await is_listening(endpoint.address, check.timeout_s))
        return await client.probe(pool, endpoint)

    def _update_status(self) -> None:
        failing = [_format_check(check) for check in self._configured[1] if check in self._failing]
        trouble = f"application unhealthy: {', '.join(failing)}" if failing else ""
        if trouble != self.unhealthy_reason:
            self.unhealthy_reason = trouble
            if trouble:
                log.warning("application unhealthy", failed_checks=failing)
            else:
                log.info("application healthy")
            self._changed(trouble)


def _only_endpoint(pool: Pool) -> Endpoint:
    (endpoint,) = pool.endpoints.values()
    return endpoint


def _format_check(check: HealthCheck) -> str:
    return f"{check.kind.value} {check.what}".strip()
