"""Starts, watches and stops the sidecar process of a supervised instance."""

import asyncio
import contextlib
import math
import os
import signal
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from pathlib import Path

import structlog

from weft.host.programs import own_command
from weft.kernel.aio import next_tick, run_until_first
from weft.kernel.blocking import on_disk
from weft.kernel.codes import Code
from weft.protocol.readiness import healthy_marker, not_ready_code

from ..options.sidecar import SUPERVISOR_VARIABLE
from ..options.sidecar_environment import sidecar_environment
from .child_process import Child, OwnProcess
from .core import Core, Phase
from .credential import CredentialFile
from .fork import Fork
from .instance import Registration
from .process_tree import catches_signal, is_stopped
from .scratch import Scratch
from .upstream_readiness import get_admin_json

POLL_S = 0.05  # for the ready file
WATCH_S = 1.0  # how often to check that the sidecar is still ready and connected
CONNECTED_S = 2.0  # how often to query a sidecar that is not ready, or not connected
RECONNECT_TIMEOUT_S = 30.0  # the time a sidecar gets to reach live servers; it dials at least every 10 s
END_S = 1.0  # the time to exit after the second SIGTERM

log = structlog.get_logger(__name__)


class SidecarProcess:
    """Runs one sidecar process at a time. `fork`, if given, becomes the first.

    Until the first `start`, `signal` and `kill` have no effect.
    """

    def __init__(self, fork: Fork | None = None) -> None:
        self._fork = fork
        self._scratch = Scratch()
        self._process: OwnProcess | None = None
        self.is_app_frozen = False  # according to the sidecar's probes

    def open(self) -> None:
        """Makes the folder for the sidecar's files. Raises EnvironmentProblem."""
        self._folder = self._scratch.folder_with_room()

    def close(self) -> None:
        self._scratch.close()

    @property
    def ready_file(self) -> Path:
        return self._folder / "ready"

    @property
    def is_started(self) -> bool:
        return self._process is not None

    @property
    def pid(self) -> int:
        return self._process.pid if self._process else 0

    @property
    def _has_ended(self) -> bool:
        return self._process is not None and self._process.has_ended

    @property
    def is_frozen(self) -> bool:
        return not self._has_ended and self._process is not None and is_stopped(self._process.pid)

    async def is_serving(self) -> bool:
        return await asyncio.to_thread(self.ready_file.exists)

    async def wait_until_serving(self) -> None:
        has_warned = False
        while not await self.is_serving():
            if self.is_frozen and not has_warned:  # any other sidecar logs what it waits for
                log.warning("sidecar failed to start; waiting", error="it is frozen; send it SIGCONT")
                has_warned = True
            await asyncio.sleep(POLL_S)

    async def start(
        self, credential: CredentialFile, flags: Sequence[str], environment: Mapping[str, str]
    ) -> None:
        """Starts a sidecar with a copy of the credential, without waiting until it serves.

        Raises EnvironmentProblem.
        """
        self._folder = await on_disk(self._folder, self._scratch.folder_with_room)
        copy = await credential.copy_into(self._folder)
        arguments = ("sidecar", *flags, "--credential", str(copy), "--ready-file", str(self.ready_file))
        environment = {**sidecar_environment(environment), SUPERVISOR_VARIABLE: str(os.getpid())}
        if self._process is None and self._fork is not None:
            self._process = self._fork
            await self._fork.run(arguments, environment)
        else:
            self._process = Child((*own_command(), *arguments), environment)

    async def wait(self) -> int:
        assert self._process is not None
        return await self._process.wait()

    def remove_markers(self) -> None:
        """Forgets that the last sidecar has served. If the disk refuses, the next one gets a new folder."""
        try:
            self.ready_file.unlink(missing_ok=True)
            healthy_marker(self.ready_file).unlink(missing_ok=True)
        except OSError:
            self._scratch.abandon()
            self._folder /= "abandoned"  # does not exist, and so has no marker

    def signal(self, number: int) -> None:
        if self._process is not None:
            self._process.signal(number)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()

    def turn_callers_away(self) -> None:
        """Sends the sidecar SIGUSR1, which makes it ask callers to avoid this instance for a few seconds.

        Does nothing if the sidecar has no handler: the signal would kill one that is starting.
        """
        if self._process is not None and catches_signal(self._process.pid, signal.SIGUSR1):
            self.signal(signal.SIGUSR1)

    async def stop(
        self,
        drain_s: float,
        skip_wait: asyncio.Event,
        drained: Callable[[], Coroutine[None, None, None]] | None = None,
    ) -> None:
        """Lets the sidecar drain for `drain_s`, or until `drained` returns.

        Kills it if it does not exit then, or once `skip_wait` is set.
        """
        if (process := self._process) is None:
            return
        process.signal(signal.SIGTERM)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(drain_s):
                await run_until_first(process.wait(), skip_wait.wait(), (drained or process.wait)())
        if not (process.has_ended or skip_wait.is_set()):
            process.signal(signal.SIGTERM)  # ends its drain
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(process.wait(), END_S)
        if process.has_ended:
            return
        if skip_wait.is_set():
            log.warning("not waiting for the process to stop; killing it", program="sidecar")
        else:
            log.warning("process failed to stop in time; killing it", program="sidecar")
        process.kill()

    async def watch_connection(
        self, registration: Registration, credential: CredentialFile, core: Core
    ) -> None:
        """Watches the sidecar's registry connection. While it is down, updates the saved server addresses.
        Restarts a sidecar that stays disconnected and has no valid certificate, because the servers may now
        have another root CA."""
        replace_at = math.inf
        while True:
            await next_tick(CONNECTED_S)
            while healthy_marker(self.ready_file).exists():
                self.is_app_frozen = False
                core.on_sidecar_state(None)
                replace_at = math.inf
                await next_tick(WATCH_S)
            state = await asyncio.to_thread(get_admin_json, self.ready_file, "/ready")
            self.is_app_frozen = not_ready_code(state) is Code.APP_FROZEN
            core.on_sidecar_state(state)
            is_serving = await self.is_serving()
            if self._has_ended or state.get("registry_connected", is_serving):
                replace_at = math.inf
                continue
            await credential.refresh_server_addresses()
            has_expired = not_ready_code(state) is Code.CERTIFICATE_EXPIRED
            is_lost = has_expired or (not is_serving and (credential.is_old or core.phase > Phase.WAITING))
            if not is_lost or await asyncio.to_thread(registration.detect_outage) is not None:
                replace_at = math.inf
                continue
            replace_at = min(replace_at, time.monotonic() + RECONNECT_TIMEOUT_S)
            if time.monotonic() >= replace_at and self.is_started:
                log.warning("sidecar failed to connect although the registry is up; restarting it")
                self.kill()
                replace_at = math.inf
