"""Supervises the processes of one service instance: its sidecar and, optionally, its application.

The supervisor registers the instance, starts the sidecar, waits for the upstreams and starts the application.
It then reports to the registry whether the application is ready. On a signal, it drains the
instance, stops both processes and deregisters. It restarts a sidecar that dies. When the application exits,
it stops everything. Once a sidecar has served, a failure only takes the instance out of service, and the
failed step is repeated.

Without an application, it serves the control socket of `updates`. Through it, the application's systemd unit
requests a drain, and `systemctl reload` requests a hot restart (`hot_restart`).

This module is the driver of `core`, which has the state and decides. It orders the steps, and
`sidecar_process`, `application`, `health`, `drain`, `upstream_sockets`, `live_settings` and `token_follower`
do them.
"""

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from weft.host import open_files, shared_network, systemd
from weft.identity.credential import SUPERVISED_FILE
from weft.kernel.aio import Tasks, next_tick, run_until_first
from weft.kernel.codes import Code
from weft.kernel.errors import EnvironmentProblem, WeftError
from weft.kernel.saver import save_ready_file, saver_of
from weft.kernel.troubles import TROUBLES

from ..client.api import ApiError
from ..client.dev_mesh import is_dev_mesh
from . import exposure, hot_restart, status, updates
from .application import FORWARDED, Application, Program
from .application_check import Checks
from .child_process import SIGNALLED, reap
from .claim import Claim
from .core import CUT_OFF, IN_SERVICE, WATCH_S, Core, HealthResult
from .credential import CredentialFile
from .drain import Drain
from .fork import Fork
from .health import Health
from .instance import Registration
from .live_settings import LiveSettings, Reread
from .sidecar_process import SidecarProcess
from .status import Status
from .token_follower import TokenFollower
from .updates import Reply, Request, Step, Update, UpdateOutcome
from .upstream_readiness import (
    UPSTREAMS_S,
    fetch_unready_upstreams,
)
from .upstream_sockets import UpstreamSockets

if TYPE_CHECKING:
    from ..redirect.controller import RedirectController
    from .mesh_discovery import MeshDiscovery

MESH_GATEWAY = "mesh-gateway"
POLL_S = 0.25  # the poll interval during the start
# The longest wait for the registry's health probe of a new sidecar to pass. The probe runs once a second.
PROBED_S = 3.0

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SupervisorSettings:
    """The settings of InstanceSupervisor. `application` is None if the user starts the application. `sidecar`
    holds the flags for `weft sidecar`."""

    sidecar: tuple[str, ...]
    application: Program | None
    environment: Mapping[str, str]
    drain_s: float
    ready_file: Path | None
    state_dir: Path | None
    checks: Checks
    reread: Reread
    is_successor: bool = False  # a hot restart: it replaces the supervisor that runs in `state_dir`
    fork: Fork | None = None  # becomes the first sidecar
    discovery_address: str = ""  # of --mesh-discovery
    port_spellings: Mapping[int, str] = field(default_factory=dict)  # `env:VAR`, for each picked port


class InstanceSupervisor:
    def __init__(
        self,
        registration: Registration,
        options: SupervisorSettings,
        redirect: RedirectController | None = None,
    ) -> None:
        self._redirect = redirect
        self._registration = registration
        self._options = options
        self._tasks = Tasks(self._fail)
        self._claim = Claim(registration)
        self._credential: CredentialFile | None = None  # set once the id and the state directory are locked
        self._core = core = Core(
            is_gateway=bool(registration.instance.kind), is_successor=options.is_successor
        )
        self._sidecar = sidecar = SidecarProcess(options.fork)
        self._drain = Drain(registration, sidecar, core, self._tasks, options.drain_s, options.environment)
        self._settings = LiveSettings(registration, sidecar, options.checks, options.reread)
        self._changing = asyncio.Lock()  # held for an update, a drain or a hot restart
        self._health = Health(registration, sidecar, self._settings, core, self._changing)
        self._follower = TokenFollower(registration, sidecar, core, self._changing)
        helpers = redirect.process_groups if redirect else set[int]
        self._application = Application(options.application, helpers) if options.application else None
        self._is_job = options.application is not None and not registration.instance.port
        self._status = Status()  # as it was last shown
        self._replacement = hot_restart.Replacement()
        user = options.application.user if options.application else None
        self._sockets = UpstreamSockets(lambda: sidecar.pid, self._replacement.is_idle.wait, user)
        self._discovery: MeshDiscovery | None = None

    async def run(self) -> int:
        """Runs the instance until it ends. Returns the application's exit code. Raises WeftError. After stop
        signal N, returns 0 for a service, and -N for an interrupted job (a program with no port)."""
        open_files.raise_limit()  # it holds a socket for each upstream and worker
        loop = asyncio.get_running_loop()
        self._exit: asyncio.Future[int | None] = loop.create_future()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._on_stop_signal, number)
        for forwarded in FORWARDED:
            loop.add_signal_handler(forwarded, self._forward_signal, forwarded)
        if os.getpid() == 1:
            loop.add_signal_handler(signal.SIGCHLD, reap)  # Application replaces this handler when it starts
        with contextlib.closing(self._sidecar), contextlib.closing(self._claim):
            self._sidecar.open()
            self._sockets.open()
            self._tasks.spawn_vital(self._start, "start")
            self._tasks.spawn_vital(shared_network.watch, "shared network")
            try:
                code = await self._exit
                if self._replacement.successor_pid:
                    return await self._retire()
                return await self._shut_down() if code is None else code
            except shared_network.NetworkLost:
                self._drain.skip_wait.set()  # no open request can finish
                raise
            finally:
                await self._clean_up()

    def _on_stop_signal(self, number: int) -> None:
        """Begins the shutdown at the first signal.

        A further signal skips the wait for the drain, or kills the application if it is already stopping.
        """
        if self._core.on_end(number):
            self._exit.set_result(None)
            return
        self._drain.skip_wait.set()
        if self._application is not None:
            self._application.kill_if_stopping()

    def _forward_signal(self, number: int) -> None:
        if number == signal.SIGHUP and self._sidecar.ready_file.exists():
            self._sidecar.signal(number)  # the sidecar reopens its access log
        if self._application is not None and self._application.is_started:
            self._application.forward_signal(number)
        elif number == signal.SIGQUIT:
            self._on_stop_signal(number)
        elif number in (signal.SIGUSR1, signal.SIGUSR2):
            log.warning(
                "signal ignored: no application process to forward it to", signal=signal.Signals(number).name
            )

    def _fail(self, error: Exception) -> None:
        """Makes `run` raise the error of a vital task, unless the supervisor is stopping already."""
        if self._core.on_end():
            self._exit.set_exception(error)
        elif not isinstance(error, WeftError):
            log.error("background task failed during the shutdown", exc_info=error)

    # --- start ---

    async def _start(self) -> None:
        credential = await (self._start_anew() if self._core.is_owner else self._start_as_successor())
        self._core.on_sidecar_serves(is_credential_old=credential.is_old)
        self._tasks.spawn_loop(partial(self._follower.run, credential), "token")
        if self._discovery is not None:
            await self._discovery.serve()
        if self._redirect is not None:
            await self._redirect.start()
            self._tasks.spawn_loop(partial(self._watch_redirect, self._redirect), "redirect")
        if self._application is not None:
            await self._await_upstreams()
            if self._core.is_ending:
                return
            self._health.note_foreign_listeners()
            self._application.start(is_job=self._is_job, locks=self._claim.for_application)
            self._tasks.spawn_vital(partial(self._watch_application, self._application), "application")
        else:
            if self._registration.instance.kind and not credential.is_old:
                await self._health.report(HealthResult(is_healthy=True))
            if self._options.state_dir:
                self._tasks.spawn_loop(
                    partial(updates.serve, self._options.state_dir, self._answer), "updates"
                )
            self._announce_ready()  # report readiness now: the application's systemd unit may wait for ours
        self._tasks.spawn_loop(self._report_health_loop, "health")
        if self._registration.instance.port:
            self._tasks.spawn_loop(self._warn_callers_loop, "callers")

    async def _start_anew(self) -> CredentialFile:
        """Registers the instance and starts its sidecar. Returns the credential once the sidecar serves."""
        await self._open_discovery()
        self._listen_for_discovery()
        self._use_store()
        if not await self._claim.acquire(self._sockets.addresses):
            self._options = replace(self._options, state_dir=None)
        self._listen_and_lock_state_dir()
        path = self._options.state_dir / SUPERVISED_FILE if self._options.state_dir else None
        self._credential = credential = CredentialFile(self._registration, path)
        # Weft's unit starts after the agent, so an agent that does not answer is down.
        await credential.obtain(self._wait_for, awaits_agent=not self._sockets.has_store)
        if credential.is_old:
            self._wait_for("no server answers; serving if the saved certificate is valid")
        self._tasks.spawn_vital(partial(self._supervise_sidecar, credential), "sidecar")
        self._tasks.spawn_loop(partial(self._watch_connection, credential), "servers")
        await self._sidecar.wait_until_serving()
        return credential

    async def _start_as_successor(self) -> CredentialFile:
        """Takes the instance over from the old supervisor in a hot restart, and returns the credential.

        Returns once the new sidecar serves, and the old supervisor has freed the instance's locks.
        """
        if (state_dir := self._options.state_dir) is None:
            raise EnvironmentProblem("a hot restart needs --state-dir")
        old = await hot_restart.inherit(state_dir, self._registration, self._core)
        self._follower.source.taken = old.file_token or self._follower.source.taken
        await self._open_discovery(old.discovery)
        self._credential = credential = CredentialFile(self._registration, state_dir / SUPERVISED_FILE)
        credential.adopt(old.credential, is_old=old.is_credential_old)
        self._tasks.spawn_vital(partial(self._supervise_sidecar, credential), "sidecar")
        await self._sidecar.wait_until_serving()
        self._listen_for_discovery()  # as late as possible, because it takes half of the connections
        await hot_restart.take_over(state_dir)
        await self._claim.inherit()
        self._use_store()
        self._listen_and_lock_state_dir()
        self._tasks.spawn_loop(systemd.feed_watchdog, "watchdog")  # it is armed already
        self._tasks.spawn_loop(partial(self._watch_connection, credential), "servers")
        return credential

    async def _open_discovery(self, inherited: str = "") -> None:
        if address := self._options.discovery_address:
            from .mesh_discovery import MeshDiscovery

            parts = (self._registration, self._sidecar, self._settings, self._core)
            user = self._options.application.user if self._options.application else None
            self._discovery = MeshDiscovery(address, *parts, self._replacement.is_idle.wait, user)
            await self._discovery.open(None if self._application else self._options.state_dir, inherited)

    def _listen_for_discovery(self) -> None:
        if self._discovery is not None:
            self._discovery.listen()

    async def _close_discovery(self) -> None:
        if self._discovery is not None:
            await self._discovery.close()

    def _use_store(self) -> None:
        if self._application is None:  # or else the store is the application's
            upstreams = self._registration.instance.all_upstreams
            of_rows = self._discovery.listener_addresses if self._discovery else set()
            self._sockets.use_store({upstream.address for upstream in upstreams} | of_rows)

    def _listen_and_lock_state_dir(self) -> None:
        instance = self._registration.instance
        address = status.socket_address(self._registration.api.registry, instance.service, instance.id)
        self._tasks.spawn_loop(partial(status.serve, address, self._full_status), "status")
        if self._options.state_dir:
            self._claim.lock_directory(self._options.state_dir)

    async def _supervise_sidecar(self, credential: CredentialFile) -> None:
        while True:
            await self._start_sidecar(credential)
            begun = time.monotonic()
            code = await self._sidecar.wait()
            await self._replacement.is_idle.wait()  # a sidecar that was replaced must not start again
            after = self._core.on_sidecar_exit(
                code, time.monotonic() - begun, is_credential_old=credential.is_old
            )
            if after.problem:
                raise EnvironmentProblem(f"{after.problem}; see the line above").with_code(Code.CHILD_FAILED)
            self._sidecar.remove_markers()
            log.error("sidecar exited; restarting it")
            await asyncio.sleep(after.delay_s)
            await self._keep_trying(credential.replace, "instance registration failed; retrying")

    async def _start_sidecar(self, credential: CredentialFile) -> None:
        """Once a sidecar has served, waits out whatever this machine lacks. Raises EnvironmentProblem."""
        flags = list(self._options.sidecar)
        if self._options.state_dir is not None:
            flags.append(f"--state-dir={self._options.state_dir}")
        if not self._core.is_owner:
            flags.append("--takeover")
        of_rows = self._discovery.channel.environment if self._discovery else {}
        environment = {**self._options.environment, **self._sockets.environment, **of_rows}

        async def start() -> None:
            self._sockets.on_sidecar_starts()
            await self._sidecar.start(credential, flags, environment)

        await self._keep_trying(start, "sidecar failed to start; retrying")

    async def _keep_trying(self, step: Callable[[], Awaitable[None]], event: str) -> None:
        """Repeats a step towards the next sidecar until it succeeds. Raises its error at the first start."""
        while True:
            await self._replacement.is_idle.wait()
            api = self._registration.api
            try:
                await step()
                return self._core.on_restart_goes_on()
            except Exception as error:
                retry = self._core.on_restart_failed(str(error), is_refusal=isinstance(error, ApiError))
                if retry is None:
                    raise
                if retry.is_news:
                    log.error(event, error=str(error), exc_info=not isinstance(error, WeftError | OSError))
            ends = time.monotonic() + retry.delay_s
            while time.monotonic() < ends and self._registration.api.token == api.token:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)

    async def _watch_connection(self, credential: CredentialFile) -> None:
        await self._sidecar.watch_connection(self._registration, credential, self._core)

    async def _await_upstreams(self) -> None:
        """Waits until each upstream has an instance, so that the application's first call succeeds."""
        ends = time.monotonic() + UPSTREAMS_S
        while missing := await asyncio.to_thread(fetch_unready_upstreams, self._sidecar.ready_file):
            if time.monotonic() > ends:
                log.warning("upstreams have no healthy instance; starting anyway", upstreams=missing)
                return
            await asyncio.sleep(POLL_S)

    # --- while it runs ---

    async def _watch_redirect(self, redirect: RedirectController) -> None:
        """Keeps the rules loaded. An application must not run without them, so it is frozen meanwhile."""
        application = self._application
        assert application is not None
        while True:
            try:
                redirect.update()
            except Exception as error:
                if not application.is_started:
                    return self._fail(error)
                retry = self._core.on_redirect_failed(str(error))
                if is_frozen := not redirect.is_guarding:
                    application.freeze()
                else:
                    application.thaw()
                if retry.is_news:
                    log.error("redirect failed; retrying", error=str(error), application_frozen=is_frozen)
                await asyncio.sleep(retry.delay_s)
            else:
                self._core.on_redirect_works()
                application.thaw()
                await redirect.pause()

    async def _watch_application(self, application: Application) -> None:
        code = await self._wait_for_application(application)
        if self._core.on_end():
            self._exit.set_result(code)

    async def _wait_for_application(self, application: Application) -> int:
        """Waits until the application and what it has left behind have ended. Returns the exit code."""
        code = await application.wait_for_exit()
        if self._core.is_ending:
            return code
        log.info("application exited", exit_code=code)
        if (
            code
            and not self._core.is_announced
            and (shared := self._registration.instance.upstreams_on_own_ports)
        ):
            log.warning(
                "the application may have failed to bind its port",
                error=f"the upstream {shared[0].service} has {shared[0].address}, so nothing can listen on "
                f"all addresses of port {shared[0].port}; bind the application to 127.0.0.1",
            )
        left = ", ".join(await application.leftover_processes(is_job=self._is_job))
        if left and not self._core.is_ending:
            problem = f"{application.name} has exited and left {left} in the background"
            remedy = "; start a daemon with the option that keeps it in the foreground"
            if code == 0 and await self._is_daemon():
                raise EnvironmentProblem(problem + remedy)
            if self._is_job:
                remedy = "; let the job wait for it, or raise --stop-timeout"
            log.warning("stopping leftover processes", error=problem + ("" if code else remedy))
        await application.stop()
        return -signal.SIGINT if application.is_interrupted and self._is_job else code

    async def _is_daemon(self) -> bool:
        """Whether the application has daemonised.

        That is so if the processes that outlive the main one are the service itself, not leftover helpers.
        """
        has_port = bool(self._registration.instance.port)
        return has_port and (not self._core.is_announced or await self._health.is_listening())

    async def _report_health_loop(self) -> None:
        """Reports the application's health on each change, and often enough to renew the TTL check.

        If the checks cannot run, it raises and is restarted. The last report then stands until its TTL ends.
        """
        core = self._core
        spellings = self._options.port_spellings
        while True:
            result = await self._health.check(self._discovery.hold_back if self._discovery else None)
            if await self._must_refuse(result):
                self._fail(EnvironmentProblem(exposure.refusal(result.exposed, spellings)))
                return
            is_due_to_load = not result.is_healthy and await self._health.is_due_to_load(result.failure)
            warnings = core.on_check(result, time.monotonic(), is_due_to_load=is_due_to_load)
            if warnings.is_exposed:
                problem = f"the application {exposure.describe(core.verdict.exposed, spellings)}"
                log.warning("application is reachable past the mesh", error=problem)
            if warnings.is_not_ready:
                log.warning("the application is not ready", error=core.verdict.note)
            self._publish()  # already now, because a report may take long to fail
            if core.must_report(time.monotonic()):
                await self._health.report(core.verdict)
                self._publish()
            await next_tick(core.check_interval_s)

    async def _must_refuse(self, result: HealthResult) -> bool:
        """Whether an open port fails the start. Only a supervisor that runs the application can close it."""
        if self._application is None or not self._core.is_open_at_start(result):
            return False
        return not await asyncio.to_thread(is_dev_mesh, self._registration.api)

    async def _warn_callers_loop(self) -> None:
        """Makes the sidecar turn callers away while the registry cannot announce a drain or a failed check.

        Callers keep using an instance whose agent is lost, so only its sidecar can warn them.
        """
        while True:
            await next_tick(WATCH_S)
            if self._core.must_turn_callers_away:
                self._sidecar.turn_callers_away()

    def _announce_ready(self) -> None:
        ready = self._sidecar.ready_file.read_bytes() if self._options.ready_file else b""
        self._core.on_announcing()  # only now, so that a failed read is tried again
        self._tasks.spawn_loop(partial(self._notify_ready, ready), "announcement")

    async def _notify_ready(self, ready: bytes) -> None:
        """Announces readiness once the registry's probe of the sidecar passes, since calls come only then."""
        instance = self._registration.instance
        ends = time.monotonic() + PROBED_S
        while instance.port and not instance.kind and not self._core.must_resume and time.monotonic() < ends:
            if await asyncio.to_thread(self._registration.seems_alive):
                break
            await asyncio.sleep(POLL_S)
        if self._core.is_ending:
            return
        log.info("in service", instance=instance.id)
        self._core.on_announced()
        self._publish()
        systemd.notify("READY=1")
        if not self._options.is_successor:
            self._tasks.spawn_loop(systemd.feed_watchdog, "watchdog")
        if (path := self._options.ready_file) is None:
            return
        try:
            await save_ready_file(path, ready)
        except EnvironmentProblem as error:
            if self._application is None:
                self._fail(error)
            else:
                saver_of(path.parent).save(path, ready)  # logs the error, and tries again

    # --- requests on the socket ---

    async def _answer(self, message: Update | Request) -> Reply:
        """Handles one message from the control socket. Raises WeftError.

        An empty reply means that the change needs a restart.
        """
        instance = self._registration.instance
        done = Reply(UpdateOutcome.APPLIED)
        if isinstance(message, Update):
            return Reply() if instance.kind else Reply(await self._update(message))
        match message.step:
            case _ if not self._core.is_owner:
                done.waits_for = "the new supervisor does not answer"
            case Step.AWAIT_UPSTREAMS:
                done.waits_for = await self._upstream_problem()
            case Step.DRAIN:
                async with self._changing:
                    await self._drain.for_unit()
            case Step.ADMIT:
                done.waits_for = await self._admit()
            case Step.RELOAD if instance.kind == MESH_GATEWAY:
                return Reply()  # it cannot tell callers to leave the old process; only a drain moves them
            case Step.RELOAD:
                await self._reload(message.environment)
            case Step.INHERIT if not self._replacement.is_idle.is_set():
                assert self._credential is not None
                discovery = self._discovery.inheritance if self._discovery else ""
                done.inheritance = hot_restart.inheritance(
                    self._registration, self._credential, self._core, self._follower.source.taken, discovery
                )
            case Step.TAKE_OVER:
                self._replacement.on_take_over()
        return done

    async def _update(self, update: Update) -> UpdateOutcome:
        assert self._credential is not None
        async with self._changing:
            outcome = await self._settings.apply(update)
            if outcome is UpdateOutcome.APPLIED:  # whoever has sent a token may delete the old one next
                await self._follower.hand_over(self._credential)
            return outcome

    async def _upstream_problem(self) -> str:
        if not await self._sidecar.is_serving():
            return "the sidecar is not ready"
        missing = await asyncio.to_thread(fetch_unready_upstreams, self._sidecar.ready_file)
        return f"no healthy instance of {', '.join(missing)}" if missing else ""

    async def _admit(self) -> str:
        """Ends the drain. Returns why the instance gets no calls yet, or ""."""
        async with self._changing:
            self._core.on_unit_starts()
        is_serving = self._status.state in (IN_SERVICE, CUT_OFF)
        return self._core.maintenance_problem or ("" if is_serving else str(self._status))

    async def _reload(self, environment: Mapping[str, str]) -> None:
        async with self._changing:
            if self._core.is_ending:
                raise EnvironmentProblem("the sidecar is stopping")
            try:
                await self._replacement.run(environment)
            except EnvironmentProblem:
                if not await self._sidecar.is_serving():
                    self._sidecar.kill()  # it has given its sockets to a sidecar that is gone
                raise
            self._core.on_replaced()
            if self._core.on_end():
                self._exit.set_result(0)

    # --- status ---

    def _publish(self) -> None:
        """Shows the status if it has changed, and announces readiness once that is due."""
        shown = Status(*self._core.status(is_sidecar_frozen=self._sidecar.is_frozen))
        if shown != self._status:
            self._status = shown
            systemd.notify(f"STATUS={shown}")
        if self._core.must_announce:
            self._announce_ready()

    def _wait_for(self, reason: str) -> None:
        self._core.on_waiting(reason)
        self._publish()

    def _full_status(self) -> Status:
        key = self._credential.instance_key if self._credential else ""
        is_gateway = bool(self._registration.instance.kind)
        state = self._status.state
        reason = self._status.reason
        return Status(state, reason, key, is_gateway, TROUBLES.current(), self._core.verdict.exposed)

    # --- end ---

    async def _retire(self) -> int:
        """Ends the old supervisor's part in a hot restart, and returns the exit code 0.

        It hands the instance to the new supervisor, and waits until the old sidecar exits or a signal
        arrives.
        """
        await self._tasks.close()
        await self._sockets.close(removes_files=False)
        systemd.notify(f"MAINPID={self._replacement.successor_pid}")
        self._claim.close()
        await self._close_discovery()  # only now, because the successor's view serves once it has the locks
        log.info("hot restart complete; the new supervisor has taken over")
        await run_until_first(self._sidecar.wait(), self._drain.skip_wait.wait())
        return 0

    async def _shut_down(self) -> int:
        systemd.notify("STOPPING=1")
        self._publish()
        if self._core.is_owner:
            await self._drain.before_end(
                stops_application=self._application is not None, may_restart=self._sockets.has_store
            )
        application = self._application
        number = self._core.stop_signal
        if application is None or not self._is_job:
            return await self._stop_application()
        if number == signal.SIGINT:
            application.use_sigint()
        code = await self._stop_application()
        if code or (application.is_started and not application.is_cut_short):
            return code
        # After SIGQUIT, return a plain exit code, because dying by that signal would dump core.
        return SIGNALLED + number if number == signal.SIGQUIT else -number

    async def _stop_application(self) -> int:
        application = self._application
        return await application.stop() if application is not None and application.is_started else 0

    async def _clean_up(self) -> None:
        await self._tasks.close()
        await self._stop_application()
        await self._close_discovery()  # a stopping application still deregisters itself there
        may_restart = self._sockets.has_store and bool(self._core.stop_signal)  # systemd does not tell
        if not may_restart:
            await self._sockets.close(removes_files=self._core.is_owner)
        await self._drain.stop_sidecar()
        await self._sockets.close(removes_files=self._core.is_owner, leaves_stored=True)
        if self._credential is not None and self._core.is_owner:
            await self._credential.deregister(is_outage=self._core.is_outage)
        await self._tasks.close()
