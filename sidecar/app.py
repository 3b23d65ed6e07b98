"""The composition root of `weft sidecar`.

The sidecar loads its credential, gets a certificate and a snapshot, and starts the data plane. Then each
configuration delta swaps the snapshot, and each new certificate rotates the TLS contexts. On SIGTERM the
sidecar drains and exits with 0. If its credential is revoked, it exits at once. If the credential is only
suspended, the sidecar starts afresh, and waits until it is resumed.

Under a supervisor, the sidecar is only an object of its process, which may hold several in turn.
"""

import asyncio
import json
import random
import signal
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Self

import structlog

from weft.host import memory, open_files, shared_network, systemd
from weft.host.private_socket import PrivateSocket, handover_socket
from weft.identity import credential as credentials
from weft.kernel.aio import Tasks
from weft.kernel.blocking import on_disk, on_disk_or
from weft.kernel.clock import Clock, SystemClock
from weft.kernel.errors import EnvironmentProblem
from weft.kernel.event_loop import EventLoop
from weft.kernel.tenant import TENANT
from weft.kernel.troubles import is_out_of_space
from weft.mesh_client import links
from weft.mesh_client.errors import CredentialRejected, CredentialSuspended, RegistryUnreachable
from weft.mesh_client.identity import Identity, Svid
from weft.mesh_client.renewal import backoff_s
from weft.mesh_client.session import Session
from weft.protocol.rows import Rows
from weft.protocol.scraping import Source

from .admin.agent_socket import serve_agent_metrics
from .admin.pages import Pages
from .admin.server import Admin
from .compiled import describe_mode
from .config.options import MetricsEndpoint, SidecarConfig
from .config.snapshot import Address, Snapshot
from .config.state_dir import StateDir, StateWriter
from .control_plane.drain_reports import DrainReports
from .control_plane.identity import TlsContexts
from .control_plane.load_reports import LoadReporter
from .control_plane.subscription import Subscription, version_of
from .gateways.placeholder_cert import sign_or_placeholder
from .lifecycle.handover import Handover, Takeover, inherit_sockets
from .lifecycle.relatives import Relatives
from .lifecycle.serving import MakeSwitch, Serving, Switch, make_engine
from .lifecycle.sockets import Binder, Sockets
from .lifecycle.successor import Successor
from .lifecycle.supervised import Supervisor
from .policy.compile import compile_snapshot
from .telemetry.exporters import Exporters
from .telemetry.sinks import Sinks
from .telemetry.stats import Telemetry
from .telemetry.tap_feed import Feed, open_feed

if TYPE_CHECKING:
    from .admin.application_metrics import ApplicationMetrics
    from .workers.supervisor import WorkerPool

# How long a starting sidecar waits for the registry before it falls back to its cached state.
CACHE_FALLBACK_S = 3.0
LINGER_MIN_S = 5.0  # for the calls that a replaced process has just accepted, even with --drain-timeout=0
UNCLAIMED_S = 10.0  # inherited listeners close if no configuration claims them within this time

log = structlog.get_logger(__name__)


def run(config: SidecarConfig) -> None:
    """Runs a sidecar on uvloop until SIGTERM or SIGINT. Raises WeftError."""
    open_files.raise_limit()
    with asyncio.Runner(loop_factory=EventLoop) as runner:
        runner.run(serve(partial(make_sidecar, config)))


def make_sidecar(config: SidecarConfig, supervisor: Supervisor | None = None) -> Sidecar:
    make_switch = make_engine if config.workers == 1 else partial(make_worker_pool, config)
    return Sidecar(config, SystemClock(), random.Random(), make_switch, supervisor)


async def serve(make_sidecar: Callable[[], Sidecar]) -> None:
    """Runs a sidecar, and starts a new one each time that its credential is suspended."""
    is_resuming = False
    sidecar = make_sidecar()
    while True:
        try:
            return await sidecar.run(is_resuming=is_resuming)
        except CredentialSuspended as error:
            if sidecar.is_stopping:
                raise
            log.error("credential suspended; serving nothing until it is resumed", error=str(error))
            systemd.notify("STATUS=waiting for the agent to register the instance again")
        is_resuming = True
        sidecar = make_sidecar().with_servers_of(sidecar)


def make_worker_pool(
    config: SidecarConfig,
    snapshot: Snapshot,
    tls: TlsContexts,
    telemetry: Telemetry,
    _sinks: Sinks,
    sockets: Binder,
) -> Switch:
    from .workers.supervisor import WorkerPool

    assert isinstance(sockets, Sockets)  # for the type checker
    style = config.log_level, config.log_format
    return WorkerPool(config.workers, style, snapshot, tls, telemetry, sockets)


def _application_metrics(endpoint: MetricsEndpoint) -> ApplicationMetrics:
    from .admin.application_metrics import ApplicationMetrics  # few sidecars need it

    return ApplicationMetrics(endpoint)


class Sidecar:
    """Wires and runs one sidecar.
    Raises ConfigError on an unusable credential, DataDirProblem on an unusable state directory."""

    def __init__(
        self,
        config: SidecarConfig,
        clock: Clock,
        rng: random.Random,
        make_switch: MakeSwitch,
        supervisor: Supervisor | None = None,
    ) -> None:
        self._config = config
        self._clock = clock
        self._rng = rng
        self._supervisor = supervisor
        self._credential = supervisor.credential if supervisor else credentials.load(self._credential_file)
        key = self._credential.instance_key
        self._state = StateDir(config.state_dir, key) if config.state_dir else None
        self._writer = StateWriter(self._state) if self._state else None
        self._telemetry = Telemetry()
        shared = links.SHARED if TENANT.get() else None
        credential = self._state.with_saved_roots(self._credential) if self._state else self._credential
        self._session = Session(credential, config.registry, self._newest_servers, self._save_servers, shared)
        if supervisor:
            self._session.roots.save = supervisor.save_roots
        elif self._writer:
            self._session.roots.save = partial(self._writer.save_roots, self._credential)
        if self._state:
            self._session.begin_with(self._state.load_servers(self._credential))
        sign = partial(sign_or_placeholder, self._session.sign, clock)
        self._identity = Identity(sign, clock, rng, self._telemetry, self._session.next_address)
        self._sinks = Sinks(self._telemetry, clock)
        self._takeover = self._inherit_sockets()
        inherited = self._takeover.sockets if self._takeover else ()
        self._relatives = Relatives(self._session.send_heartbeat)
        self._session.other_processes = self._relatives.count
        self._sockets = Sockets(config.workers, inherited)
        self._successor = Successor()
        self._handover: Handover | None = None
        self.serving = Serving(
            make_switch, self._telemetry, self._sinks, clock, self._sockets, config.upstream_users
        )
        self.pages = Pages(key, self.serving, self._telemetry, self._sockets)
        self._admin = Admin(
            {"/ready": self.pages.ready, "/metrics": self.pages.metrics, "/config": self.pages.config},
            {"/tap": self._open_tap},
        )
        self._tasks = Tasks(self._fail)
        self._exporters = Exporters(self._sinks, self._telemetry, self._tasks)
        self._drain_reports = DrainReports(self._telemetry, self._session.report_open)
        self._app_metrics = _application_metrics(config.app_metrics) if config.app_metrics else None
        scrape_app = self._app_metrics.scrape if self._app_metrics else None
        self._reporter = LoadReporter(
            self._session, self._telemetry, self._open_tap, rng, self.pages.scrape, scrape_app
        )
        self._stop_requests = 0
        self._grace_s = config.drain_timeout_s
        self._is_orphan = False
        self._ended = asyncio.get_running_loop().create_future()
        self._force_stop = asyncio.Event()

    @property
    def _credential_file(self) -> Path:
        assert self._config.credential is not None  # for the type checker
        return self._config.credential

    async def _newest_servers(self) -> tuple[str, ...]:
        if self._supervisor:
            return self._supervisor.credential.registry_addresses
        file = self._credential_file
        return await on_disk_or((), file.parent, credentials.read_addresses, file)

    def with_servers_of(self, previous: Sidecar) -> Self:
        """Takes the servers that this process's last sidecar has learned, unless the credential is new."""
        if previous._credential.secret == self._credential.secret:
            self._session.begin_with(previous._session.learned)
            self._session.roots.pem = previous._session.roots.pem
        return self

    async def run(self, *, is_resuming: bool = False) -> None:
        """Runs until `stop`. Raises any error that makes serving impossible. `is_resuming` says
        that the last sidecar of this process has ended with a suspended credential."""
        try:
            address = "" if self._takeover else await self._open_admin()
            self._tasks.spawn_vital(partial(self._serve, address, is_resuming), "start")
            if is_resuming:  # systemd's watchdog is armed already
                self._tasks.spawn_loop(systemd.feed_watchdog, "watchdog")
            if not self._supervisor:
                self._listen_for_signals()
                self._tasks.spawn_vital(shared_network.watch, "shared network")
            await self._ended
            await self._drain()
            await self._reporter.finish()
            if self._writer:
                await self._writer.flush()
        except CredentialRejected as error:
            await self._on_credential_revoked(is_suspended=isinstance(error, CredentialSuspended))
            raise
        finally:
            await self._close()

    @property
    def is_stopping(self) -> bool:
        return self._stop_requests > 0

    def stop(self) -> None:
        """The first call begins to drain. A second call cuts the drain short."""
        self._stop_requests += 1
        if self._stop_requests > 1:
            self._force_stop.set()
        elif not self._ended.done():
            self._ended.set_result(None)

    async def abandon(self) -> None:
        """Stops, and frees the state directory and the admin port at once, which the next process needs."""
        self._is_orphan = True
        self._abandon_state()
        if not self._stop_requests:
            self.stop()
        self._sockets.release(Address(self._config.admin_host, self._config.admin_port))
        await self._admin.close()

    async def use_rows(self, rows: Rows) -> None:
        await self.serving.use_rows(rows)
        self._keep_sockets()

    def _listen_for_signals(self) -> None:
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, self.stop)
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, self.reopen_logs)
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, self.serving.turn_callers_away)
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, self._hot_restart)

    def _worker_pool(self) -> WorkerPool | None:
        if self._config.workers == 1:
            return None
        from .workers.supervisor import WorkerPool

        switch = self.serving.switch
        return switch if isinstance(switch, WorkerPool) else None

    def _open_tap(self, query: str) -> AbstractContextManager[Feed]:
        pool = self._worker_pool()
        return open_feed(self._sinks, query) if pool is None else pool.open_tap(query)

    def reopen_logs(self) -> None:
        if (pool := self._worker_pool()) is not None:
            pool.reopen_logs()
        self._tasks.spawn(self._exporters.reopen(), "reopen the access log")

    def _fail(self, error: Exception) -> None:
        """Makes `run` raise the error of a vital task."""
        if not self._ended.done():
            self._ended.set_exception(error)
        elif self._grace_s > self._config.drain_timeout_s:  # it must not linger deaf to a denial
            log.warning("the old process failed; ending its connections", error=str(error))
            self._force_stop.set()

    async def _open_admin(self) -> str:
        return await self._admin.start(self._config.admin_host, self._config.admin_port, self._sockets)

    # --- another process takes over ---

    def _handover_socket(self, state_dir: Path) -> PrivateSocket:
        return self._supervisor.handover_socket(state_dir) if self._supervisor else handover_socket(state_dir)

    def _inherit_sockets(self) -> Takeover | None:
        if not (self._config.takeover and self._config.state_dir):
            return None
        takeover = inherit_sockets(self._handover_socket(self._config.state_dir))
        if takeover is None:
            log.info("no running sidecar to take over from", state_dir=str(self._config.state_dir))
        return takeover

    def _hot_restart(self) -> None:
        """Starts a successor from the program now on disk. The successor takes over once it serves."""
        if self._handover is None:
            log.error("hot restart failed", error="it needs --state-dir and a sidecar that is ready")
        elif not self._stop_requests:
            self._tasks.spawn(self._successor.run(), "successor")

    def _on_replaced(self) -> None:
        """Called once the successor serves. This process drains, and stops writing the state directory."""
        log.info("hot restart complete; the new process is serving")
        if self._successor.pid:
            systemd.notify(f"MAINPID={self._successor.pid}")
        self._abandon_state()
        self._drain_reports.silence()
        self._return_sockets()
        assert self._handover is not None
        self._grace_s = max(self._grace_s, self._handover.linger_s, LINGER_MIN_S)
        self._tasks.spawn(self._linger(self._handover), "linger")
        self.stop()

    async def _linger(self, handover: Handover) -> None:
        drained_at = self._clock.monotonic() + self._config.drain_timeout_s
        await self._admin.close()
        self._sockets.close()  # or callers would hang at a port that the successor gives up
        await handover.wait_until_outdated()
        await asyncio.sleep(max(0.0, drained_at - self._clock.monotonic()))
        log.warning("too many old processes linger; the oldest ends its connections")
        self._force_stop.set()

    def _abandon_state(self) -> None:
        """Stops saving to the state directory, and drops the writes that are still pending.

        A retried write must not overwrite the files of the next sidecar.
        """
        if self._writer:
            self._writer.abandon()
        self._writer = None

    def _take_over(self) -> None:
        """Called once this process serves. Listens for a successor, and releases the predecessor."""
        if self._config.state_dir is not None:
            succeed = _refuse_reload if self._supervisor else self._successor.run
            place = self._handover_socket(self._config.state_dir)
            self._handover = Handover(place, self._sockets, self._relatives, self._on_replaced, succeed)
            self._handover.start()
        if self._takeover is not None:
            self._sockets.take_over()
            self._takeover.notify_serving(self._config.linger_s)
            self._tasks.spawn(self._release_unclaimed(), "listeners of the predecessor")

    async def _release_unclaimed(self) -> None:
        await asyncio.sleep(UNCLAIMED_S)
        self._sockets.release_unclaimed()

    # --- start ---

    async def _serve(self, admin_address: str, is_resuming: bool) -> None:
        if self._supervisor and (rows := self._supervisor.rows):  # the first listeners serve those given out
            await self.use_rows(rows)
        stored = self._state.load_config() if self._state and not is_resuming else None
        cached = compile_snapshot(*stored) if stored else None
        svid, fresh = await self._first_svid(cached is not None, is_resuming)
        self._apply_svid(svid, save=fresh)
        self._subscribe(svid, cached)
        if cached:
            await self._fall_back_to_cache(cached, timeout_s=CACHE_FALLBACK_S if fresh else 0.0)
        await self.serving.started.wait()
        if self._config.catches_catalog:
            from .lifecycle.address_feed import feed_addresses

            self._tasks.spawn_loop(partial(feed_addresses, self.serving), "addresses for the redirect")
        self._exporters.start()
        self._tasks.spawn_vital(self._reporter.run, "observation")
        self._tasks.spawn_loop(self._serve_agent_metrics, "metrics for the agent")
        self._tasks.spawn_loop(self._drain_reports.run, "reports of a drain")
        address = admin_address or await self._open_admin()
        if self._supervisor and self._takeover:
            await self._supervisor.before_takeover()
        self._take_over()
        log.info("ready", admin=address, instance=self._credential.instance_key, hot_path=describe_mode())
        if self._supervisor:
            self._supervisor.on_serving(address)
            return
        if not is_resuming:
            self._tasks.spawn_loop(systemd.feed_watchdog, "watchdog")
        await self._announce_ready(address)

    async def _serve_agent_metrics(self) -> None:
        pages = {Source.SIDECAR.value: self.pages.metrics}
        if self._app_metrics:
            pages[Source.APPLICATION.value] = self._app_metrics.page
        await serve_agent_metrics(self._credential.instance_key, pages, self._admin.closed)

    def _subscribe(self, svid: Svid, cached: Snapshot | None) -> None:
        self._session.has_unsaved_rules = self._has_unsaved_rules
        if self._takeover:
            self._takeover.introduce_to(self._relatives)
        if self._writer:
            self._writer.call_when_rules_are_saved(self._session.send_heartbeat)
        on_demand = self._config.workers == 1  # workers do not report their upstreams
        subscription = Subscription(
            self._session,
            self._apply_snapshot,
            self._rng,
            self._telemetry,
            cached,
            on_demand=on_demand,
            has_rows=self._supervisor is not None and self._supervisor.rows is not None,
            has_app_metrics=self._app_metrics is not None,
            catches_catalog=self._config.catches_catalog,
        )
        self._sinks.use_upstream = subscription.called.mark_used
        self._tasks.spawn_vital(subscription.run, "subscription")
        self._tasks.spawn_vital(partial(self._identity.renew_forever, svid, self._apply_svid), "certificate")

    async def _first_svid(self, have_config: bool, is_resuming: bool) -> tuple[Svid, bool]:
        """Returns a certificate, and whether it is new. Uses the cache if the registry does not answer."""
        cached = self._state.load_svid(self._clock.wall()) if self._state and have_config else None
        failures = 0
        while True:
            try:
                async with asyncio.timeout(CACHE_FALLBACK_S if cached else None):
                    return await self._identity.obtain(), True
            except (RegistryUnreachable, TimeoutError) as error:
                log.warning("failed to reach the registry", error=str(error) or "timed out")
                if cached:
                    return cached, False
            except CredentialSuspended:
                if not is_resuming:
                    raise
            failures += 1
            await self._session.next_address()
            await asyncio.sleep(backoff_s(failures, self._rng.random()))

    async def _fall_back_to_cache(self, snapshot: Snapshot, timeout_s: float) -> None:
        try:
            async with asyncio.timeout(timeout_s):
                await self.serving.started.wait()
        except TimeoutError:
            log.warning("serving the cached configuration", index=snapshot.index)
            self._borrow_sockets()
            await self.serving.use_cached(snapshot)
            self._keep_sockets()
            await self._configure_exporters(self.serving.snapshot or snapshot)
            if not self._telemetry.deltas_applied:
                self._telemetry.config_index = snapshot.index
                self._telemetry.config_version = version_of(snapshot.source)

    async def _announce_ready(self, admin_address: str) -> None:
        memory.trim_after_startup()
        systemd.notify("READY=1", "STATUS=serving")
        if path := self._config.ready_file:
            try:
                await on_disk(path.parent, _write_whole, path, json.dumps({"admin": admin_address}) + "\n")
            except OSError as error:
                if not is_out_of_space(error):
                    raise EnvironmentProblem(f"--ready-file {path}: {error.strerror}") from error
                log.warning("failed to write the ready file", error=error.strerror)

    # --- changes ---

    async def _apply_snapshot(self, snapshot: Snapshot) -> None:
        self._borrow_sockets()
        await self.serving.use_snapshot(snapshot)
        self._keep_sockets()
        if self._supervisor:
            await self._supervisor.on_snapshot(snapshot)
        await self._configure_exporters(snapshot)
        self._check_signing_root()
        self._drain_reports.set_draining(snapshot.draining)
        if self._writer:
            self._writer.queue_config(snapshot.source, snapshot.index)

    def _keep_sockets(self) -> None:
        """Keeps the sockets of exactly the upstreams and the rows for the supervisor's next sidecar."""
        if self._supervisor and (snapshot := self.serving.snapshot):
            addresses = [upstream.listen for upstream in snapshot.upstreams.values() if upstream.has_listener]
            self._sockets.keep({str(address) for address in (*addresses, *snapshot.row_listeners)})

    def _borrow_sockets(self) -> None:
        if self._supervisor and not self._stop_requests:
            self._supervisor.lend(self._sockets)

    def _return_sockets(self) -> None:
        if self._supervisor:
            self._supervisor.take_back()

    def _has_unsaved_rules(self) -> bool:
        """An orphan saves nothing. Neither does a replaced process, but its successor answers for that."""
        return self._writer.has_unsaved_rules if self._writer else self._is_orphan

    async def _configure_exporters(self, snapshot: Snapshot) -> None:
        self._telemetry.limits_requests = snapshot.inbound.limits_requests
        self._telemetry.recent.methods.keep_totals(snapshot.telemetry.method_metrics)
        if self._config.workers == 1:  # otherwise each worker runs its own exporters
            await self._exporters.configure(snapshot)

    def _apply_svid(self, svid: Svid, save: bool = True) -> None:
        self.serving.use_svid(svid)
        self._check_signing_root()
        if self._writer and save:
            self._writer.queue_svid(svid)

    def _save_servers(self, addresses: tuple[str, ...]) -> None:
        if set(addresses) != set(self._credential.registry_addresses):
            log.info("the servers differ from those in the credential", servers=addresses)
        if self._writer:
            self._writer.queue_servers(self._credential, addresses)

    def _check_signing_root(self) -> None:
        svid = self.serving.svid
        snapshot = self.serving.snapshot
        if svid is not None and snapshot is not None:
            self._identity.on_signing_root(svid, snapshot.signing_key_id)
            self._identity.on_revocations(svid, snapshot.revoked)
            self._identity.on_peer_age_limits(svid, snapshot.peers)

    # --- end ---

    async def _drain(self) -> None:
        log.info("draining", grace_s=self._grace_s)
        self.pages.draining = True
        if self._handover is not None:
            await self._handover.close()  # a draining sidecar accepts no successor
        self._return_sockets()
        if not (self._supervisor or self._successor.pid):
            systemd.notify("STOPPING=1")
        drain = self._tasks.spawn(self.serving.drain(self._grace_s), "drain")
        hurried = self._tasks.spawn(self._force_stop.wait(), "hurried")
        await asyncio.wait((drain, hurried), return_when=asyncio.FIRST_COMPLETED)
        if not drain.done():
            await self.serving.drain(0.0)

    async def _on_credential_revoked(self, *, is_suspended: bool) -> None:
        """Cuts all traffic and clears the cache, because the registry withdrew our credential."""
        self.pages.draining = True
        await self.serving.drain(0.0)
        if self._writer:
            await self._writer.clear(keeps_servers=is_suspended)

    async def _close(self) -> None:
        if self._handover is not None:
            await self._handover.close()
        if self._takeover is not None:
            self._takeover.close()
        await self._tasks.close()
        self._return_sockets()
        if not self.pages.draining:  # an error has ended it, and the process may go on
            await self.serving.drain(0.0)
        await self._exporters.close()
        await self._admin.close()
        await self._session.close()
        self._sockets.close()
        self._relatives.close()
        log.info("stopped")


async def _refuse_reload(_environment: Mapping[str, str]) -> str:
    return "it has a supervisor; use `weft unit reload`"


def _write_whole(path: Path, text: str) -> None:
    """Writes `text` to `path`. A new file appears atomically, so no reader sees a part of it.

    An existing file is written in place, because it may be a pipe.
    """
    if path.exists():
        path.write_text(text)
    else:
        (unfinished := path.with_name(f".{path.name}.new")).write_text(text)
        unfinished.replace(path)
