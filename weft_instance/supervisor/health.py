"""Runs the health checks of a supervised instance, and reports the result to the registry."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import cache

import structlog

from weft.api_client.client import ApiError
from weft.host.listening import listeners
from weft.kernel.errors import Unavailable
from weft.probing.rules import ProbeResult
from weft.protocol.check_outputs import with_exposure
from weft.protocol.readiness import APP_BUSY, APP_FROZEN

from . import plaintext_ports
from .application_check import check, check_listening, exposed_addresses, listeners_at
from .core import Core, HealthResult
from .instance import Registration
from .live_settings import LiveSettings
from .own_sidecar import OwnSidecar

STOP_S = 1.0  # the pause after stopping a sidecar whose instance the registry has forgotten

log = structlog.get_logger(__name__)


class Health:
    """Checks one instance's health, and reports it to the registry.

    The lock `changing` is held during a settings update, a drain or a hot restart.
    """

    def __init__(
        self,
        registration: Registration,
        sidecar: OwnSidecar,
        settings: LiveSettings,
        core: Core,
        changing: asyncio.Lock,
    ) -> None:
        self._registration = registration
        self._sidecar = sidecar
        self._settings = settings
        self._core = core
        self._changing = changing
        self.foreign_listeners: frozenset[int] = frozenset()
        self._was_healthy = False
        self._refusal = ""  # why the registry refused the last report

    def note_foreign_listeners(self, passed: frozenset[int]) -> None:
        """Records the sockets that already listen on the application's ports, so that checks ignore them.

        Call it before the application starts. That inherits the sockets with the inodes `passed`.
        """
        if port := self._registration.instance.port:
            found = map(listeners, (port, *self._settings.checks.other_ports))
            self.foreign_listeners = frozenset(listener.inode for its in found for listener in its) - passed

    async def is_listening(self) -> bool:
        return (await check_listening(self._registration.instance.port, self.foreign_listeners)).is_healthy

    async def check(
        self, amend: Callable[[HealthResult], Awaitable[HealthResult]] | None = None
    ) -> HealthResult:
        """`amend` may hold back an application that passes the checks."""
        instance = self._registration.instance
        if problem := self._core.redirect_problem:
            return HealthResult(
                is_healthy=False, note=f"its redirect has failed: {problem}", is_misconfigured=True
            )
        if instance.kind:
            return HealthResult(self._sidecar.is_serving)
        if not instance.port:
            return HealthResult(is_healthy=True)
        if self._sidecar.is_app_frozen:
            return HealthResult(is_healthy=False, note=APP_FROZEN)
        of_sidecar = (
            listeners_at(upstream.host, upstream.port) for upstream in instance.upstreams_on_own_ports
        )
        checks = self._settings.checks
        find = cache(listeners)
        plaintext = plaintext_ports.sidecar_listeners(self._sidecar.readiness(), instance.ports, find)
        foreign = self.foreign_listeners.union(plaintext, *of_sidecar)
        verdict = await check(instance.port, checks, foreign, find)
        if amend is not None:
            verdict = await amend(verdict)
        if verdict.is_healthy and not self._was_healthy:
            await plaintext_ports.wait_until_open(self._sidecar.readiness())
        self._was_healthy = verdict.is_healthy
        if not (verdict.is_healthy or verdict.is_misconfigured):
            return verdict
        # The sidecar may listen at the machine's address, with the number of an application's port.
        private = set(instance.ports) - checks.public_ports - {instance.sidecar_port}
        return verdict._replace(exposed=exposed_addresses(private, foreign, find))

    def is_due_to_load(self, failure: ProbeResult) -> bool:
        """Whether the check has failed only because the application is busy, which the sidecar can see."""
        if failure is ProbeResult.FAILED:
            return False
        return failure.is_due_to_load(is_busy=bool(self._sidecar.readiness().get(APP_BUSY)))

    async def report(self, verdict: HealthResult) -> None:
        """Sends a health result to the registry, re-registering if needed. Tells the core how that went."""
        registration = self._registration
        try:
            if self._core.must_resume:
                await asyncio.to_thread(registration.resume, self._sidecar.public_port)
                self._core.on_resumed()
            if verdict.host:
                await self._settings.follow_application(verdict.host)
            output = with_exposure(verdict.note, verdict.exposed)
            await asyncio.to_thread(registration.report_health, verdict.is_healthy, output)
            if self._core.must_end_maintenance:  # only now: the last report may be of the old application
                await self._end_maintenance()
        except ApiError as error:
            if str(error) != self._refusal:
                log.warning("failed to report the instance's health", error=str(error))
            self._refusal = str(error)
            self._core.on_report_failed(str(error), is_refusal=error.status == 403)
            if error.status == 404:
                await self._register_again()
        except Unavailable:
            self._core.on_report_failed(f"no answer from {registration.api.registry}")
        else:
            self._refusal = ""
            self._core.on_reported(verdict, time.monotonic())

    async def _end_maintenance(self) -> None:
        if not self._changing.locked():  # or else at the next report
            async with self._changing:
                await asyncio.to_thread(self._registration.end_maintenance, self._core.own_maintenance)
                self._core.on_maintenance_ended()

    async def _register_again(self) -> None:
        """Stops the sidecar, so that the supervisor registers the instance again and starts a new one.
        During an outage, leaves the sidecar running, and lets a later report re-register."""
        if await asyncio.to_thread(self._registration.detect_outage):
            self._core.on_forgotten()
        elif self._sidecar.is_serving:
            self._sidecar.restart()
            await asyncio.sleep(STOP_S)
