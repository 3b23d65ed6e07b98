"""Starts, watches and stops the sidecar of a supervised instance, which runs in the supervisor's process."""

import asyncio
import contextlib
import math
import socket
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine
from pathlib import Path
from typing import Any

import structlog

from sidecar import app
from sidecar.config.options import SidecarConfig
from sidecar.config.snapshot import Snapshot
from sidecar.lifecycle.row_readiness import readiness_of
from sidecar.lifecycle.serving import status_of
from sidecar.lifecycle.sockets import Sockets
from weft.host.private_socket import PrivateSocket
from weft.identity.credential import Credential
from weft.kernel.aio import Tasks, next_tick, run_until_first
from weft.kernel.codes import Code
from weft.protocol.readiness import not_ready_code
from weft.protocol.rows import Readiness, Rows

from .core import WATCH_S, Core, Phase
from .credential import CredentialFile
from .home import Home
from .instance import Registration
from .upstream_sockets import UpstreamSockets

RECONNECT_TIMEOUT_S = 30.0  # the time a sidecar gets to reach live servers; it dials at least every 10 s
END_S = 5.0  # the time to close once its calls are cut

log = structlog.get_logger(__name__)


class OwnSidecar:
    """Runs one sidecar at a time, and is its `Supervisor`. While none runs, the queries find nothing."""

    def __init__(
        self,
        sockets: UpstreamSockets,
        on_serving: Callable[[], None] = lambda: None,
        home: Home | None = None,
    ) -> None:
        self._home = home or Home()
        self._sockets = sockets
        self._on_serving = on_serving
        self._credential: CredentialFile | None = None
        self._sidecar: app.Sidecar | None = None
        self._lent: Sockets | None = None
        self._error: Exception | None = None
        self._tasks = Tasks()  # its own, because it outlasts the supervisor's other work
        self._is_serving = asyncio.Event()
        self._has_ended = asyncio.Event()
        self._has_ended.set()
        self.starts = 0
        self.admin_address = ""
        self.get_rows: Callable[[], Rows] | None = None  # set by mesh discovery
        self.follow_snapshot: Callable[[Snapshot], Awaitable[None]] | None = None  # set for closed ports

    # --- for the sidecar ---

    @property
    def credential(self) -> Credential:
        assert self._credential is not None  # for the type checker
        return self._credential.current

    @property
    def rows(self) -> Rows | None:
        return self.get_rows() if self.get_rows else None

    async def save_roots(self, pem: str) -> bool:
        assert self._credential is not None  # for the type checker
        return await self._credential.save_roots(pem)

    def handover_socket(self, state_dir: Path) -> PrivateSocket:
        return self._home.handover_socket(state_dir)

    async def before_takeover(self) -> None:
        await self._home.before_takeover()

    def lend(self, sockets: Sockets) -> None:
        self._lent = sockets
        self._sockets.lend(sockets)

    async def on_snapshot(self, snapshot: Snapshot) -> None:
        if self.follow_snapshot:
            await self.follow_snapshot(snapshot)

    def on_serving(self, admin_address: str) -> None:
        self.admin_address = admin_address
        self._is_serving.set()
        self._sockets.on_serving()
        self._on_serving()

    def take_back(self) -> None:
        self._sockets.take_back()

    # --- start and end ---

    def start(self, credential: CredentialFile, config: SidecarConfig) -> None:
        """Does not wait until the sidecar serves. Raises WeftError."""
        self._credential = credential
        self._sockets.on_sidecar_starts()
        self._sidecar = sidecar = app.make_sidecar(config, self)
        self.starts += 1
        self._error = None
        self._has_ended.clear()
        self._tasks.spawn(self._run(sidecar), "sidecar")

    async def _run(self, sidecar: app.Sidecar) -> None:
        try:
            await sidecar.run()
        except Exception as error:
            self._error = error
        finally:
            self._sidecar = None
            self._is_serving.clear()
            self._has_ended.set()

    async def wait(self) -> Exception | None:
        """Returns once no sidecar runs, with the error that has ended the last one."""
        await self._has_ended.wait()
        return self._error

    def restart(self) -> None:
        """Lets the sidecar drain and end. The supervisor then starts the next one."""
        if self._sidecar is not None and not self._sidecar.is_stopping:
            self._sidecar.stop()

    def cut(self) -> None:
        """Ends the sidecar with its open calls."""
        self.restart()
        if self._sidecar is not None:
            self._sidecar.stop()

    async def abandon(self) -> None:
        """Like `restart`, but the next sidecar is another process's, and may start at once."""
        if self._sidecar is not None:
            await self._sidecar.abandon()

    async def stop(
        self,
        drain_s: float,
        skip_wait: asyncio.Event,
        drained: Callable[[], Coroutine[None, None, object]] | None = None,
    ) -> None:
        """Lets the sidecar drain for `drain_s`, until `drained` returns, or until `skip_wait` is set."""
        self.restart()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(drain_s):
                await run_until_first(self.wait(), skip_wait.wait(), (drained or self.wait)())
        self.cut()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.wait(), END_S)
        await self._tasks.close()

    # --- while it runs ---

    @property
    def is_serving(self) -> bool:
        """Whether a sidecar has begun to serve, and has not ended. It may be draining."""
        return self._is_serving.is_set()

    async def wait_until_serving(self) -> None:
        await self._is_serving.wait()

    @property
    def is_accepting(self) -> bool:
        return self.is_serving and self._sidecar is not None and not self._sidecar.is_stopping

    @property
    def snapshot(self) -> Snapshot | None:
        return self._sidecar.serving.snapshot if self._sidecar else None

    @property
    def upstream_listeners(self) -> list[socket.socket]:
        """With those of mesh discovery. Do not close them."""
        return [it for name in self._lent.kept for it in self._lent.kept_at(name)] if self._lent else []

    def report_other_user(self, uid: int, port: int) -> None:
        if self._sidecar is not None:
            self._sidecar.serving.report_other_user(uid, port)

    @property
    def public_port(self) -> int:
        return self.snapshot.inbound.listen.port if self.snapshot else 0

    def readiness(self) -> dict[str, Any]:
        """The content of `/ready`."""
        return self._sidecar.pages.readiness() if self._sidecar else {}

    @property
    def is_app_frozen(self) -> bool:
        """According to the sidecar's probes."""
        return not_ready_code(self.readiness()) is Code.APP_FROZEN

    async def switch_status(self) -> dict[str, Any]:
        switch = self._sidecar.serving.switch if self._sidecar else None
        return await status_of(switch) if switch else {}

    async def ask_about_rows(self, hosts: Collection[str]) -> Readiness | None:
        """Gives the sidecar the newest rows, and asks about `hosts`. Returns None while none accepts."""
        if (sidecar := self._sidecar) is None or sidecar.is_stopping or (rows := self.rows) is None:
            return None
        await sidecar.use_rows(rows)
        status = await self.switch_status()
        if self.snapshot:
            await self.on_snapshot(self.snapshot)  # a new listener gets its guard before a name leads there
        return readiness_of(self.snapshot, status, hosts) if self.snapshot and status else None

    def turn_callers_away(self) -> None:
        """Makes the sidecar ask callers to avoid this instance for a few seconds."""
        if self._sidecar is not None:
            self._sidecar.serving.turn_callers_away()

    def reopen_logs(self) -> None:
        if self._sidecar is not None:
            self._sidecar.reopen_logs()

    async def watch_connection(
        self, registration: Registration, credential: CredentialFile, core: Core
    ) -> None:
        """Watches the sidecar's registry connection. While it is down, updates the saved server addresses.
        Restarts a sidecar that stays disconnected and has no valid certificate, because the servers may now
        have another root CA."""
        replace_at = math.inf
        while True:
            await next_tick(WATCH_S)
            state = self.readiness()
            is_connected = state.get("registry_connected", True)
            core.on_sidecar_state(None if is_connected and state.get("ready") else state)
            if is_connected:
                replace_at = math.inf
                continue
            await credential.refresh_server_addresses()
            has_expired = not_ready_code(state) is Code.CERTIFICATE_EXPIRED
            is_overdue = not self.is_serving and (credential.is_old or core.phase > Phase.WAITING)
            is_lost = has_expired or is_overdue
            if not is_lost or await asyncio.to_thread(registration.detect_outage) is not None:
                replace_at = math.inf
            elif time.monotonic() >= (replace_at := min(replace_at, time.monotonic() + RECONNECT_TIMEOUT_S)):
                log.warning("sidecar failed to connect although the registry is up; restarting it")
                self.cut()
                replace_at = math.inf
            await next_tick(WATCH_S)  # it asks the agent only every other second
