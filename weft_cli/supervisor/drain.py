"""Takes an instance out of use before it stops, or while systemd restarts its application.

Maintenance moves the callers to other instances. The last instance would only turn them away by that. So it
serves on, and merely waits for the requests that were open when the drain began.

A stop of Weft's unit may be a restart, whose new sidecar starts only after the old one has exited. So there
the sidecar accepts connections for as long as it waits for open ones, and then exits within seconds.
"""

import asyncio
import contextlib
import math
import os
import time
from collections.abc import Callable, Mapping
from typing import Any

import structlog

from weft.host.programs import own_command
from weft.kernel.aio import Tasks, next_tick, run_until_first
from weft.kernel.errors import WeftError

from .application_check import check_listening
from .child_process import Child
from .core import Core
from .instance import Registration
from .last_instance import has_instance_outside, is_last_instance
from .sidecar_process import SidecarProcess
from .upstream_readiness import get_admin_json, is_dialed_directly

POLL_S = 0.25
SPARE_S = 1.0  # how often a draining instance checks that its callers still have another one
NOTICE_S = 1.0  # the time for callers, including peers, to learn that an instance is leaving
LEAVING_S = 3.0  # the time for clients of the catalog to move to instances outside the mesh
LAST_BYTES_S = 4.0  # a stopping sidecar gets this long even if the drain has used up its time
LAST_TCP_S = 0.5  # of those, what TCP connections get if a new sidecar may be waiting

log = structlog.get_logger(__name__)


class Drain:
    """Drains one instance, before a shutdown or while its application's systemd unit restarts.

    `environment` is that of Weft's child processes.
    """

    def __init__(
        self,
        registration: Registration,
        sidecar: SidecarProcess,
        core: Core,
        tasks: Tasks,
        timeout_s: float,
        environment: Mapping[str, str],
    ) -> None:
        self._registration = registration
        self._sidecar = sidecar
        self._core = core
        self._tasks = tasks
        self._timeout_s = timeout_s
        self._environment = environment
        self._spent_s = 0.0  # the time that the drain before the shutdown took
        self._may_restart = False
        self.skip_wait = asyncio.Event()  # set by a second signal

    async def before_end(self, *, stops_application: bool, may_restart: bool = False) -> None:
        self._may_restart = may_restart
        instance = self._registration.instance
        takes_calls = not self._core.is_drained and (instance.port or instance.kind)
        if not (self._sidecar.is_started and self._timeout_s):
            return
        began = time.monotonic()
        if takes_calls:
            await self._drain(stops_application=stops_application)
        if may_restart:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(began + self._timeout_s - time.monotonic()):
                    await run_until_first(self._await_open_streams(began), self.skip_wait.wait())
        self._spent_s = time.monotonic() - began

    async def stop_sidecar(self) -> None:
        whole_s = self._timeout_s + 1
        if self._may_restart:
            await self._sidecar.stop(min(whole_s, LAST_BYTES_S), self.skip_wait, self._await_last_requests)
        else:
            await self._sidecar.stop(min(whole_s, max(whole_s - self._spent_s, LAST_BYTES_S)), self.skip_wait)

    async def for_unit(self) -> None:
        """Drains the instance because its application's systemd unit stops.

        Does nothing if the application no longer listens: it has no requests, and can restart without delay.
        """
        port = self._registration.instance.port
        may_have_requests = port and self._timeout_s and not self._core.is_drained
        if not (may_have_requests and (await check_listening(port)).is_healthy):
            return
        self._core.on_unit_stops()
        # Skip ids that an operator has put into maintenance, which must outlast the application's restart.
        ids = await asyncio.to_thread(self._registration.ids_in_use)
        await self._drain(stops_application=True)
        self._core.on_unit_drained(ids)

    async def _drain(self, *, stops_application: bool) -> None:
        """Takes the instance out of use and waits for open requests. A second signal ends the wait."""
        # During an outage, callers can learn of the drain only from the sidecar.
        if await asyncio.to_thread(self._registration.detect_outage):
            self._core.on_outage()
            if stops_application:
                self._sidecar.turn_callers_away()
                await self._give_notice()
            return
        # A gateway drains its connections itself. Callers of a single instance stay until it dismisses them.
        is_member = await asyncio.to_thread(is_dialed_directly, self._sidecar.ready_file)
        if self._registration.instance.kind or (stops_application and is_member):
            with contextlib.suppress(WeftError):
                await asyncio.to_thread(self._registration.enter_maintenance)
                await self._give_notice()
            return
        ends = time.monotonic() + self._timeout_s
        own_id, sidecar_id = self._registration.instance.ids
        if not await self._is_last():
            if not await self._drain_in_maintenance():
                return
            with contextlib.suppress(WeftError):
                await asyncio.to_thread(self._registration.end_maintenance, (own_id, sidecar_id))
        log.info("no other instance is healthy; serving until the open requests have ended")
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ends - time.monotonic()):
                await run_until_first(self._serve_as_last(), self.skip_wait.wait())
        # The sidecar stops now, and by itself ends idle TCP connections only in maintenance.
        if not (stops_application or self._may_restart):
            with contextlib.suppress(WeftError):
                await asyncio.to_thread(self._registration.enter_maintenance, sidecar_id)

    async def _is_last(self) -> bool:
        return await asyncio.to_thread(is_last_instance, self._registration)

    async def _serve_as_last(self) -> None:
        with contextlib.suppress(WeftError):
            if self._core.is_ending and await asyncio.to_thread(has_instance_outside, self._registration):
                await asyncio.to_thread(self._registration.announce_leaving)
                await asyncio.sleep(LEAVING_S)
        await self._await_open_requests()

    async def _await_open_requests(self) -> None:
        """Returns once the callers' requests that are open now have ended."""
        began = time.monotonic()
        await self._await_ages(lambda worker: worker.get("inbound", {}).get("oldest_request_s", 0), began)

    async def _await_open_streams(self, began: float) -> None:
        """Returns once the requests and TCP connections from before `began` have ended, in or out."""
        log.info("serving until the open connections have ended")
        await self._await_ages(lambda worker: worker.get("oldest_stream_s", 0), began)

    async def _await_last_requests(self) -> None:
        await asyncio.sleep(LAST_TCP_S)
        await self._await_ages(lambda worker: worker.get("oldest_request_s", 0), math.inf)

    async def _await_ages(self, age_s: Callable[[Any], float], began: float) -> None:
        """Returns once no worker reports an age from before `began`, or the sidecar has ended."""
        while await self._sidecar.is_serving():
            waited_s = max(0.0, time.monotonic() - began)
            config = await asyncio.to_thread(get_admin_json, self._sidecar.ready_file, "/config")
            if switch := config.get("switch"):
                workers = switch.get("workers") or [switch]
                if max(map(age_s, workers)) <= waited_s:
                    return
            await asyncio.sleep(POLL_S)

    async def _give_notice(self) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.skip_wait.wait(), NOTICE_S)

    async def _drain_in_maintenance(self) -> bool:
        """Runs `weft drain`. Stops it and returns True if the instance becomes the last one meanwhile.

        Its exit code does not count, because a stop must end even if requests stay open.
        """
        instance = self._registration.instance.id
        words = ("drain", instance, "--keep", "--only-requests", "--wait", f"{self._timeout_s:g}s")
        progress, output = os.pipe()
        self._tasks.spawn(asyncio.to_thread(_log_lines, progress), "progress")
        try:
            environment = {**self._environment, **self._registration.api.environment()}
            command = Child((*own_command(), *words), environment, stdout=output, stderr=output)
        finally:
            os.close(output)
        await run_until_first(command.wait(), self.skip_wait.wait(), self._await_being_last())
        is_last = not (command.has_ended or self.skip_wait.is_set())
        command.kill()
        return is_last

    async def _await_being_last(self) -> None:
        await next_tick(SPARE_S)
        while not await self._is_last():
            await next_tick(SPARE_S)


def _log_lines(descriptor: int) -> None:
    with os.fdopen(descriptor, errors="replace") as lines:
        for line in lines:
            log.info("draining", progress=line.strip())
