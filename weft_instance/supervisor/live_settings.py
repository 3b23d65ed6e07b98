"""The settings of an instance that can change while its sidecar serves."""

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import replace

import structlog

from weft.kernel.errors import EnvironmentProblem, Unavailable

from .application_check import LOOPBACK, Checks
from .instance import Instance, Registration
from .own_sidecar import OwnSidecar
from .updates import Update, UpdateOutcome
from .upstream_readiness import listener_problem

POLL_S = 0.05
UPDATE_S = 15.0  # the longest wait for the sidecar to listen on new upstreams

Reread = Callable[[Instance, Mapping[str, str]], tuple[Instance, Checks] | None]
"""Applies changed variables to the instance. Returns None if they need a restart."""

log = structlog.get_logger(__name__)


class LiveSettings:
    def __init__(
        self, registration: Registration, sidecar: OwnSidecar, checks: Checks, reread: Reread
    ) -> None:
        self.checks = checks
        self._registration = registration
        self._sidecar = sidecar
        self._reread = reread
        self._updated: dict[str, str] = {}  # the variables that have changed since the start
        self._registering = asyncio.Lock()

    async def follow_application(self, host: str) -> None:
        """Registers the loopback address at which the application listens. Raises ApiError, Unavailable."""
        if host != (self._registration.instance.local_address or LOOPBACK[0]):
            await self.change(lambda instance: replace(instance, local_address=host))

    async def change(self, changed: Callable[[Instance], Instance]) -> None:
        """Registers what `changed` makes of the instance. Raises ApiError, Unavailable."""
        registration = self._registration
        async with self._registering:
            await asyncio.to_thread(registration.update, changed(registration.instance))

    async def apply(self, update: Update) -> UpdateOutcome:
        """Applies new settings and a new token to the running instance, unless they need a restart.

        Raises WeftError, and then keeps the old settings.
        """
        registration = self._registration
        variables = self._updated | update.variables
        async with self._registering:
            before = registration.instance, registration.api
            wanted = await asyncio.to_thread(self._reread, registration.instance, variables)  # it may resolve
            if wanted is None:
                return UpdateOutcome.NEEDS_RESTART
            instance, checks = wanted
            if (instance, update.token, checks) == (
                registration.instance,
                registration.api.token,
                self.checks,
            ):
                return UpdateOutcome.UNCHANGED
            if outage := await asyncio.to_thread(registration.detect_outage):
                raise Unavailable(f"cannot update the sidecar while the servers are unavailable: {outage}")
            api = await asyncio.to_thread(registration.client_with, update.token)
            await asyncio.to_thread(registration.update, instance, api)
            ends = time.monotonic() + UPDATE_S
            while problem := await self._listener_problem(instance):
                if time.monotonic() >= ends:
                    await asyncio.to_thread(registration.update, *before)
                    raise EnvironmentProblem(problem)
                await asyncio.sleep(POLL_S)
        self.checks = checks
        self._updated = variables
        log.info("applied new settings", instance=instance.id)
        return UpdateOutcome.APPLIED

    async def relabel(self, variables: Mapping[str, str]) -> bool:
        """Takes new metadata, also in an outage, and returns whether it differs. The caller registers it.

        Raises EnvironmentProblem.
        """
        registration = self._registration
        async with self._registering:
            updated = {**self._updated, **variables}
            wanted = await asyncio.to_thread(self._reread, registration.instance, updated)
            if wanted is None:
                raise EnvironmentProblem("the sidecar cannot take this metadata")
            before = registration.instance
            registration.instance = replace(before, meta=wanted[0].meta)
            self._updated = updated
            return registration.instance != before

    async def _listener_problem(self, instance: Instance) -> str:
        status = await self._sidecar.switch_status()
        return listener_problem(self._sidecar.snapshot, status, instance.all_upstreams)
