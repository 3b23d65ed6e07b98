"""Takes an instance out of use before it stops, or while systemd restarts its application.

The core decides the steps, by whether the callers have another instance. This module does them.

A stop of Weft's unit may be a restart, whose new sidecar starts only after the old one has exited. So there
the sidecar accepts connections for as long as it waits for open ones, and then exits within seconds.
"""

import asyncio
import contextlib
import math
import os
import time
from collections.abc import Callable, Coroutine
from typing import Any

import structlog

from weft.host.import_path import without_working_directory
from weft.host.programs import own_command
from weft.host.systemd import child_environment
from weft.kernel.aio import Tasks, next_tick, run_until_first
from weft.kernel.errors import EnvironmentProblem, WeftError

from ..runner.children import Child
from .application_check import check_listening
from .core import Core, DrainOrder, DrainStep
from .instance import Registration
from .other_instances import find_spare, has_instance_outside
from .own_sidecar import OwnSidecar
from .upstream_readiness import workers_of

POLL_S = 0.25
SPARE_S = 1.0  # how often a draining instance checks that its callers still have another one
LEAVING_S = 3.0  # the time for clients of the catalog to move to instances outside the mesh
LAST_BYTES_S = 4.0  # a stopping sidecar gets this long even if the drain has used up its time
LAST_TCP_S = 0.5  # of those, what TCP connections get if a new sidecar may be waiting

log = structlog.get_logger(__name__)


class Drain:
    """Drains one instance, before its sidecar or its application stops."""

    def __init__(
        self,
        registration: Registration,
        sidecar: OwnSidecar,
        core: Core,
        tasks: Tasks,
        timeout_s: float,
    ) -> None:
        self._registration = registration
        self._sidecar = sidecar
        self._core = core
        self._tasks = tasks
        self._timeout_s = timeout_s
        self._spent_s = 0.0  # the time that the drain before the shutdown took
        self._may_restart = False
        self.skip_wait = asyncio.Event()  # set by a second signal

    async def before_end(self, *, may_restart: bool = False) -> None:
        self._may_restart = may_restart
        instance = self._registration.instance
        takes_calls = self._core.has_calls_to_drain and (instance.port or instance.kind)
        if not (self._sidecar.starts and self._timeout_s):
            return
        began = time.monotonic()
        if takes_calls:
            await self._drain(stops_application=False)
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

    async def for_application(self, *, for_good: bool, on_begin: Callable[[], None]) -> None:
        """Drains the instance because its application stops.

        An application that no longer listens has no requests, so its restart does not wait for a drain.
        """
        port = self._registration.instance.port
        may_have_requests = port and self._timeout_s and self._core.has_calls_to_drain
        if not (may_have_requests and (for_good or (await check_listening(port)).is_healthy)):
            return
        self._core.on_unit_stops(for_good=for_good)
        on_begin()
        began = time.monotonic()
        # Skip ids that an operator has put into maintenance, which must outlast the application's restart.
        ids = [] if for_good else await asyncio.to_thread(self._registration.ids_in_use)
        await self._drain(stops_application=True)
        self._spent_s = (time.monotonic() - began) * for_good
        self._core.on_unit_drained(ids)

    async def _drain(self, *, stops_application: bool) -> None:
        """Takes the instance out of use and waits for open requests. A second signal ends the wait."""
        core = self._core
        spare = await asyncio.to_thread(find_spare, self._registration)
        snapshot = self._sidecar.snapshot
        is_member = snapshot is not None and snapshot.inbound.app_policy.dialed_directly
        core.on_drain(
            spare, time.monotonic(), self._timeout_s, stops_application=stops_application, is_member=is_member
        )
        has_served_on = False
        while order := core.drain:
            match order.step:
                case DrainStep.MOVE_ALL:
                    await self._move_all(order)
                case DrainStep.SERVE_ON:
                    has_served_on = True
                    await self._serve_on(order)
                case DrainStep.CLOSE:
                    await self._close(order)
        # The sidecar stops now, and by itself ends idle TCP connections only in maintenance.
        if has_served_on and not (stops_application or self._may_restart):
            with contextlib.suppress(WeftError):
                await asyncio.to_thread(
                    self._registration.enter_maintenance, self._registration.instance.ids[1]
                )

    async def _move_all(self, order: DrainOrder) -> None:
        """Runs `weft drain`, for as long as all callers have another instance."""
        try:
            command = self._start_drain_command()
        except (OSError, EnvironmentProblem) as error:
            log.warning("failed to begin maintenance", error=str(error))
            self._core.on_drain_step_ended(time.monotonic(), has_failed=True)
            return
        await run_until_first(command.wait(), self.skip_wait.wait(), self._watch_spare(order))
        code = command.kill()
        if self._core.drain is order:
            self._core.on_drain_step_ended(
                time.monotonic(), has_failed=bool(code) and not self.skip_wait.is_set()
            )
        else:
            with contextlib.suppress(WeftError):
                await asyncio.to_thread(self._registration.end_maintenance, self._registration.instance.ids)

    def _start_drain_command(self) -> Child:
        instance = self._registration.instance.id
        words = ("drain", instance, "--keep", "--only-requests", "--wait", f"{self._timeout_s:g}s")
        progress, output = os.pipe()
        self._tasks.spawn(asyncio.to_thread(_log_lines, progress), "progress")
        try:
            environment = without_working_directory(child_environment(os.environ))
            environment |= self._registration.api.environment()
            return Child((*own_command(), *words), environment, stdout=output, stderr=output)
        finally:
            os.close(output)

    async def _watch_spare(self, order: DrainOrder) -> None:
        while self._core.drain is order:
            await next_tick(SPARE_S)
            self._core.on_spare(await asyncio.to_thread(find_spare, self._registration))

    async def _serve_on(self, order: DrainOrder) -> None:
        log.info("serving the callers without another instance until the open requests have ended")
        if self._core.must_turn_callers_away:  # at once; the supervisor repeats it
            self._sidecar.turn_callers_away()
        await self._wait(order, self._await_leaving)
        self._core.on_drain_step_ended(time.monotonic())

    async def _close(self, order: DrainOrder) -> None:
        with contextlib.suppress(WeftError):
            await asyncio.to_thread(self._registration.enter_maintenance)
            await self._wait(order, self._await_open_requests)
        self._core.on_drain_step_ended(time.monotonic())

    async def _wait(self, order: DrainOrder, ended: Callable[[], Coroutine[None, None, None]]) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.skip_wait.wait(), order.notice_s)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(order.until - time.monotonic()):
                await run_until_first(ended(), self.skip_wait.wait())

    async def _await_leaving(self) -> None:
        """Lets the catalog's clients move to instances outside the mesh, and waits for the open requests."""
        may_announce = (self._core.is_ending or self._core.is_leaving) and not self._core.is_outage
        with contextlib.suppress(WeftError):
            if may_announce and await asyncio.to_thread(has_instance_outside, self._registration):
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
        while self._sidecar.is_serving:
            waited_s = max(0.0, time.monotonic() - began)
            if (status := await self._sidecar.switch_status()) and max(
                map(age_s, workers_of(status))
            ) <= waited_s:
                return
            await asyncio.sleep(POLL_S)


def _log_lines(descriptor: int) -> None:
    with os.fdopen(descriptor, errors="replace") as lines:
        for line in lines:
            log.info("draining", progress=line.strip())
