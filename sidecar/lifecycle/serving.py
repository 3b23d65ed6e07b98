"""Starts the sidecar's data path, and passes each new certificate and configuration snapshot to it."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, Protocol

from weft.kernel.clock import Clock, SystemClock
from weft.kernel.errors import ConfigError, invariant
from weft.kernel.tenant import TENANT
from weft.mesh_client.identity import Svid
from weft.protocol.rows import NO_ROWS, Rows
from weft.proxy_rules.usable import InvalidResource

from ..config.snapshot import Snapshot
from ..control_plane.identity import TlsContexts, tls_contexts
from ..proxy.upstream_users import report_other_user
from ..telemetry.sinks import Sinks
from ..telemetry.stats import Telemetry
from .sockets import Binder


class Switch(Protocol):
    """The data path. `proxy.engine.Engine` and `workers.supervisor.WorkerPool` implement it."""

    async def start(self) -> None: ...

    def swap_snapshot(self, snapshot: Snapshot) -> None: ...

    def rotate_tls(self, tls: TlsContexts) -> None: ...

    async def drain(self, grace_s: float) -> None: ...

    def turn_callers_away(self) -> None: ...

    def unhealthy_reason(self) -> str: ...

    def status(self) -> dict[str, Any] | Awaitable[dict[str, Any]]: ...

    async def refresh_counters(self) -> None:
        """Brings the telemetry counters up to date."""


async def status_of(switch: Switch) -> dict[str, Any]:
    status = switch.status()
    return await status if isinstance(status, Awaitable) else status


MakeSwitch = Callable[[Snapshot, TlsContexts, Telemetry, Sinks, Binder], Switch]


def make_engine(
    snapshot: Snapshot,
    tls: TlsContexts,
    telemetry: Telemetry,
    sinks: Sinks,
    binder: Binder,
    workers: int = 1,
) -> Switch:
    """Builds the data path in this process. `workers` is the number of such processes."""
    from ..gateways.roles import engine_for  # imported late, as the parent of workers never needs the engines

    return engine_for(snapshot.role)(
        snapshot=snapshot,
        tls=tls,
        telemetry=telemetry,
        clock=SystemClock(),
        rng=random.Random(),
        sinks=sinks,
        binder=binder,
        workers=workers,
    )


class Serving:
    """Starts the data path with the first snapshot, and passes later snapshots and certificates to it."""

    def __init__(
        self,
        make_switch: MakeSwitch,
        telemetry: Telemetry,
        sinks: Sinks,
        clock: Clock,
        binder: Binder,
        upstream_users: frozenset[int] = frozenset(),
    ) -> None:
        self._upstream_users = upstream_users
        self._make_switch = make_switch
        self._binder = binder
        self._telemetry = telemetry
        self._sinks = sinks
        self._clock = clock
        self._changing = asyncio.Lock()
        self._rows = NO_ROWS
        self.svid: Svid | None = None
        self.snapshot: Snapshot | None = None
        self.switch: Switch | None = None
        self.started = asyncio.Event()
        self.changed = asyncio.Event()  # set with each snapshot

    def use_svid(self, svid: Svid) -> None:
        """From now on new connections show this certificate."""
        self.svid = svid
        self._telemetry.certificate_not_after = svid.not_after
        if self.switch is not None and self.snapshot is not None:
            self.switch.rotate_tls(self._build_tls(svid, self.snapshot))

    async def use_snapshot(self, snapshot: Snapshot) -> None:
        """Serves this snapshot. Raises InvalidResource; the first snapshot may also raise PortTaken."""
        async with self._changing:
            await self._use_snapshot(snapshot)

    async def use_rows(self, rows: Rows) -> None:
        """Adds the rows of mesh discovery to the present snapshot, and to all later ones."""
        async with self._changing:
            is_news = rows is not self._rows
            self._rows = rows
            if is_news and self.snapshot is not None:
                await self._use_snapshot(self.snapshot)

    async def use_cached(self, snapshot: Snapshot) -> None:
        """Serves a snapshot from the cache, unless the registry has sent one meanwhile."""
        async with self._changing:
            if self.snapshot is None:
                await self._use_snapshot(snapshot)

    async def drain(self, grace_s: float) -> None:
        if self.switch is not None:
            await self.switch.drain(grace_s)

    def turn_callers_away(self) -> None:
        if self.switch is not None:
            self.switch.turn_callers_away()

    def report_other_user(self, uid: int, port: int) -> None:
        """For a refusal by the rule in the kernel."""
        report_other_user(self._telemetry, uid, port)

    def has_valid_certificate(self) -> bool:
        return self.svid is not None and self.svid.not_after > self._clock.wall()

    async def _use_snapshot(self, snapshot: Snapshot) -> None:
        svid = self.svid
        invariant(svid is not None, "a snapshot came before the first certificate")
        assert svid is not None  # for the type checker
        if svid.identity != snapshot.identity:
            raise InvalidResource(
                "proxy", f"is configured for {snapshot.identity}, but its certificate is for {svid.identity}"
            )
        if TENANT.get() and _names_unix_socket(snapshot):  # it could be a neighbour's
            raise InvalidResource("proxy", "has a Unix socket, which a shared proxy does not open")
        if self._rows is not NO_ROWS:
            snapshot = replace(snapshot, rows=self._rows)
        if self._upstream_users:
            snapshot = replace(snapshot, upstream_users=self._upstream_users)
        if self.switch is None:
            await self._start(svid, snapshot)
        else:
            self._update_switch(self.switch, svid, snapshot)
        self.snapshot = snapshot
        self.changed.set()

    async def _start(self, svid: Svid, snapshot: Snapshot) -> None:
        tls = self._build_tls(svid, snapshot)
        switch = self._make_switch(snapshot, tls, self._telemetry, self._sinks, self._binder)
        await switch.start()
        self.switch = switch
        self.started.set()

    def _update_switch(self, switch: Switch, svid: Svid, snapshot: Snapshot) -> None:
        before = self.snapshot
        if before is not None and type(before.role) is not type(snapshot.role):
            raise InvalidResource("proxy", "is now registered as another service kind; restart this process")
        trust = snapshot.bundles, snapshot.revoked, snapshot.peers
        if before is None or (before.bundles, before.revoked, before.peers) != trust:
            # Update the trust before the routes, so that no new route uses old roots.
            switch.rotate_tls(self._build_tls(svid, snapshot))
        switch.swap_snapshot(snapshot)

    def _build_tls(self, svid: Svid, snapshot: Snapshot) -> TlsContexts:
        try:
            return tls_contexts(svid, snapshot.bundles, snapshot.revoked, self._clock, snapshot.peers)
        except ConfigError as error:
            raise InvalidResource("bundle", f"cannot be used: {error}") from error


def _names_unix_socket(snapshot: Snapshot) -> bool:
    listeners = (upstream.listen for upstream in snapshot.upstreams.values())
    return any(address.path for address in (snapshot.inbound.app, *listeners))
