"""Supervises the processes of one service instance: its sidecar and, optionally, its application.

The supervisor registers the instance, starts the sidecar, waits for the upstreams and starts the application.
It then reports to the registry whether the application is ready. On a signal, it drains the
instance, stops both processes and deregisters. It restarts a sidecar that dies. When the application exits,
it stops everything.

Without an application, it serves the socket of `updates`. There, the application's systemd unit asks for a
drain, and a reload for a `hot_restart`.
"""

import asyncio
import contextlib
import itertools
import math
import os
import signal
import time
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import structlog

from weft.kernel import shared_network, systemd
from weft.kernel.aio import Tasks, next_tick, run_until_first
from weft.kernel.blocking import on_disk
from weft.kernel.credential import SUPERVISED_FILE
from weft.kernel.errors import EnvironmentProblem, Unavailable, WeftError
from weft.kernel.probe_results import ProbeResult
from weft.kernel.programs import own_command
from weft.kernel.readiness import APP_BUSY, APP_FROZEN, CERTIFICATE_EXPIRED, healthy_marker
from weft.kernel.saver import save_ready_file
from weft.kernel.troubles import TROUBLES

from ..client.api import ApiError
from ..options.sidecar import SUPERVISOR_VARIABLE
from . import exposure, hot_restart, status, updates
from .application import FORWARDED, Application, Program
from .application_check import (
    LOOPBACK,
    Checks,
    HealthResult,
    check,
    check_listening,
    exposed_addresses,
    foreign_listeners,
    listeners_at,
)
from .child_process import SIGNALLED, Child, OwnProcess, reap
from .claim import Claim
from .credential import CredentialFile
from .fork import Fork
from .instance import TTL_S, Instance, Registration
from .process_tree import catches_signal, is_stopped
from .scratch import Scratch
from .status import Status
from .updates import Inheritance, Reply, Request, Step, Update, UpdateOutcome
from .upstream_readiness import (
    UPSTREAMS_S,
    fetch_unready_upstreams,
    get_admin_json,
    is_dialed_directly,
    listener_problem,
    public_port,
)

if TYPE_CHECKING:
    from ..redirect.controller import RedirectController

MESH_GATEWAY = "mesh-gateway"
POLL_S = 0.25  # the poll interval during the start
WATCH_S = 1.0  # the check interval once the application listens
REPORT_S = TTL_S / 3
STARTS_MAX = 3  # attempts to start a sidecar that has never served
RETRY_DELAY_S = 1.0  # the pause before restarting a sidecar that died early
STEADY_S = 5.0  # a sidecar that ran this long restarts without a pause
CONNECTED_S = 2.0  # how often to ask a sidecar that is not well for its state
RECONNECT_TIMEOUT_S = 30.0  # the time a sidecar gets to reach live servers; it dials at least every 10 s
# The longest wait for the registry's health probe of a new sidecar to pass. The probe runs once a second.
PROBED_S = 3.0
SILENT_S = 10.0  # log a warning if the application does not listen by then
UPDATE_S = 15.0  # the longest wait for the sidecar to listen on new upstreams
NOTICE_S = 1.0  # the time for callers, including peers, to learn that an instance is leaving
LAST_BYTES_S = 4.0  # a stopping sidecar gets this long even if the drain has used up its time

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SupervisorSettings:
    """The settings of InstanceSupervisor. `application` is None if the user starts the application. `sidecar`
    holds the flags for `weft sidecar`. `reread` applies changed variables to the instance, and returns None
    if they need a restart."""

    sidecar: tuple[str, ...]
    application: Program | None
    environment: Mapping[str, str]
    drain_s: float
    ready_file: Path | None
    state_dir: Path | None
    checks: Checks
    reread: Callable[[Instance, Mapping[str, str]], tuple[Instance, Checks] | None]
    is_successor: bool = False  # it replaces the supervisor that runs in `state_dir`
    fork: Fork | None = None  # becomes the first sidecar


class InstanceSupervisor:
    def __init__(
        self, registration: Registration, plan: SupervisorSettings, holder: "RedirectController | None" = None
    ) -> None:
        self._holder = holder
        self._registration = registration
        self._plan = plan
        self._tasks = Tasks()
        self._claim = Claim(registration)
        self._scratch = Scratch()
        self._credential: CredentialFile | None = None  # set once the id and the state directory are locked
        self._sidecar: OwnProcess | None = None
        self._application = Application(plan.application) if plan.application else None
        self._skip_wait = asyncio.Event()
        self._announced = False
        self._is_ready = False  # the announcement is complete
        self._updated: dict[str, str] = {}  # the variables that have changed since the start
        self._registering = asyncio.Lock()
        self._is_job = plan.application is not None and not registration.instance.port
        self._signal = 0  # the signal that began the shutdown
        self._foreign_listeners: frozenset[int] = frozenset()
        self._has_served = False
        self._must_resume = False  # re-register, because the registry's record may be missing or outdated
        self._refusal = ""  # why the registry refused the last health report
        self._is_outage = False  # no leader responded when the drain began
        self._is_frozen = False  # according to the sidecar's probes
        self._drained_s = 0.0
        self._status = Status()
        self._verdict = HealthResult(is_healthy=False)
        self._sidecar_state: Mapping[str, Any] | None = None  # its `/ready`, or None while it is well
        self._report_error = ""  # why the last health report failed
        self._changing = asyncio.Lock()  # held for an update, a drain or a hot restart
        self._is_drained = False  # the application's unit is stopping, or has stopped
        self._own_maintenance: list[str] = []  # the ids that such a drain has put into maintenance
        self._replacement = hot_restart.Replacement()
        self._is_owner = not plan.is_successor  # only the owner changes the registration

    async def run(self) -> int:
        """Runs the instance until it ends. Returns the application's exit code. Raises WeftError. After stop
        signal N, returns 0 for a service, and -N for an interrupted job (a program with no port)."""
        loop = asyncio.get_running_loop()
        self._exit: asyncio.Future[int | None] = loop.create_future()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._on_stop_signal, number)
        for forwarded in FORWARDED:
            loop.add_signal_handler(forwarded, self._forward_signal, forwarded)
        if os.getpid() == 1:
            loop.add_signal_handler(signal.SIGCHLD, reap)  # Application replaces this handler when it starts
        with contextlib.closing(self._scratch), contextlib.closing(self._claim):
            self._folder = self._scratch.folder_with_room()
            self._spawn(self._start(), "start")
            self._spawn(shared_network.watch(), "shared network")
            try:
                code = await self._exit
                if self._replacement.successor_pid:
                    return await self._retire()
                return await self._shut_down() if code is None else code
            except shared_network.NetworkLost:
                self._skip_wait.set()  # no open request can finish
                raise
            finally:
                await self._clean_up()

    def _on_stop_signal(self, number: int) -> None:
        """The first signal begins the shutdown. Each further signal skips the current wait."""
        if not self._exit.done():
            self._signal = number
            self._exit.set_result(None)
            return
        self._skip_wait.set()
        if self._application is not None:
            self._application.kill_if_stopping()

    def _forward_signal(self, number: int) -> None:
        if number == signal.SIGHUP and self._sidecar is not None and self._ready_file.exists():
            self._sidecar.signal(number)  # the sidecar reopens its access log
        if self._application is not None and self._application.is_started:
            self._application.forward_signal(number)
        elif number == signal.SIGQUIT:
            self._on_stop_signal(number)
        elif number in (signal.SIGUSR1, signal.SIGUSR2):
            log.warning(
                "signal ignored: no application process to forward it to", signal=signal.Signals(number).name
            )

    def _spawn(self, work: Coroutine[Any, Any, int | None], name: str) -> None:
        """Starts a task. The supervisor stops if the task raises WeftError or returns an exit code."""

        async def run_task() -> None:
            try:
                code = await work
            except WeftError as error:
                if not self._exit.done():
                    self._exit.set_exception(error)
            else:
                if code is not None and not self._exit.done():
                    self._exit.set_result(code)

        self._tasks.spawn(run_task(), name)

    # --- start ---

    async def _start(self) -> None:
        credential = await (self._start_anew() if self._is_owner else self._start_as_successor())
        # A successor registers again, because its version or its settings may describe the instance anew.
        self._has_served, self._must_resume = True, credential.is_old or self._plan.is_successor
        if self._holder is not None:
            self._holder.update()
            self._spawn(self._holder.watch_sidecar(), "redirect")
        if self._application is not None:
            await self._await_upstreams()
            if self._exit.done():
                return
            if port := self._registration.instance.port:
                others = map(foreign_listeners, self._plan.checks.other_ports)
                self._foreign_listeners = foreign_listeners(port).union(*others)
            self._application.start(is_job=self._is_job, locks=self._claim.for_application)
            self._spawn(self._watch_application(self._application), "application")
        else:
            if self._registration.instance.kind and not credential.is_old:
                await self._send_health(HealthResult(is_healthy=True))
            if self._plan.state_dir:
                self._spawn(updates.serve(self._plan.state_dir, self._answer), "updates")
            self._announce_ready()  # report readiness now: the application's systemd unit may wait for ours
        self._spawn(self._report_health_loop(), "health")
        if self._registration.instance.port:
            self._spawn(self._warn_callers_loop(), "callers")

    async def _start_anew(self) -> CredentialFile:
        """Registers the instance, and returns once its sidecar serves."""
        if not await self._claim.acquire():
            self._plan = replace(self._plan, state_dir=None)
        self._occupy()
        path = self._plan.state_dir / SUPERVISED_FILE if self._plan.state_dir else None
        self._credential = credential = CredentialFile(self._registration, path)
        await credential.obtain(lambda reason: self._set_status(status.STARTING, reason))
        if credential.is_old:
            self._set_status(status.STARTING, "no server answers; serving if the saved certificate is valid")
        self._spawn(self._supervise_sidecar(credential), "sidecar")
        self._spawn(self._watch_connection(credential), "servers")
        await self._await_sidecar()
        return credential

    async def _start_as_successor(self) -> CredentialFile:
        """Returns once our sidecar serves, and the old supervisor has let go of the instance."""
        if (state_dir := self._plan.state_dir) is None:
            raise EnvironmentProblem("a hot restart needs --state-dir")
        old = await hot_restart.inherit(state_dir, self._registration)
        self._is_drained, self._own_maintenance = old.is_drained, old.own_maintenance
        self._is_outage = old.is_outage
        self._credential = credential = CredentialFile(self._registration, state_dir / SUPERVISED_FILE)
        credential.adopt(old.credential, is_old=old.is_credential_old)
        self._spawn(self._supervise_sidecar(credential), "sidecar")
        await self._await_sidecar()
        await hot_restart.take_over(state_dir)
        await self._claim.inherit()
        self._is_owner = True
        self._occupy()
        self._tasks.spawn(systemd.feed_watchdog(), "watchdog")  # it is armed already
        self._spawn(self._watch_connection(credential), "servers")
        return credential

    def _occupy(self) -> None:
        instance = self._registration.instance
        address = status.socket_address(self._registration.api.registry, instance.service, instance.id)
        self._spawn(status.serve(address, self._full_status), "status")
        if self._plan.state_dir:
            self._claim.lock_directory(self._plan.state_dir)

    async def _await_sidecar(self) -> None:
        while not await asyncio.to_thread(self._ready_file.exists):  # noqa: ASYNC110 - another process makes it
            await asyncio.sleep(POLL_S / 5)

    @property
    def _ready_file(self) -> Path:
        return self._folder / "ready"

    @property
    def _healthy_file(self) -> Path:
        return healthy_marker(self._ready_file)

    async def _supervise_sidecar(self, credential: CredentialFile) -> None:
        for starts in itertools.count(1):
            self._folder = await on_disk(self._folder, self._scratch.folder_with_room)
            copy = await credential.copy_into(self._folder)
            flags = ["--credential", str(copy), "--ready-file", str(self._ready_file)]
            if self._plan.state_dir is not None:
                flags.append(f"--state-dir={self._plan.state_dir}")
            if not self._is_owner:
                flags.append("--takeover")
            arguments = ("sidecar", *self._plan.sidecar, *flags)
            environment = {**self._plan.environment, SUPERVISOR_VARIABLE: str(os.getpid())}
            if starts == 1 and (fork := self._plan.fork):
                self._sidecar = fork
                await fork.run(arguments, environment)
            else:
                self._sidecar = Child((*own_command(), *arguments), environment)
            begun = time.monotonic()
            if await self._sidecar.wait() == 2:
                raise EnvironmentProblem("the sidecar rejected its settings; see the line above")
            await self._replacement.is_idle.wait()  # a sidecar that was replaced must not start again
            if not self._is_owner:
                raise EnvironmentProblem("the new sidecar failed to start; see the line above")
            if not credential.is_old and not self._announced:
                if self._registration.instance.kind:
                    raise EnvironmentProblem("the gateway failed to start; see the line above")
                if not self._has_served and starts >= STARTS_MAX:
                    raise EnvironmentProblem("the sidecar failed to start; see the line above")
            self._ready_file.unlink(missing_ok=True)
            self._healthy_file.unlink(missing_ok=True)
            log.error("sidecar exited; restarting it")
            if time.monotonic() - begun < STEADY_S:
                await asyncio.sleep(RETRY_DELAY_S)
            await credential.replace()

    async def _watch_connection(self, credential: CredentialFile) -> None:
        """Watches the sidecar's registry connection. While it is down, updates the saved server addresses.
        Restarts a sidecar that stays disconnected and has no valid certificate, because the servers may now
        have another root CA."""
        replace_at = math.inf
        while True:
            await next_tick(CONNECTED_S)
            while self._healthy_file.exists():
                self._is_frozen, self._sidecar_state, replace_at = False, None, math.inf
                await next_tick(WATCH_S)
            state = await asyncio.to_thread(get_admin_json, self._ready_file, "/ready")
            self._is_frozen = state.get("reason") == APP_FROZEN
            self._sidecar_state = state if self._is_ready else None
            is_serving = await asyncio.to_thread(self._ready_file.exists)
            if state.get("registry_connected", is_serving):
                replace_at = math.inf
                continue
            await credential.refresh_server_addresses()
            has_expired = state.get("reason") == CERTIFICATE_EXPIRED
            is_lost = has_expired or (not is_serving and (credential.is_old or self._has_served))
            if not is_lost or await asyncio.to_thread(self._registration.detect_outage) is not None:
                replace_at = math.inf
                continue
            replace_at = min(replace_at, time.monotonic() + RECONNECT_TIMEOUT_S)
            if time.monotonic() >= replace_at and self._sidecar is not None:
                log.warning("sidecar failed to connect although the registry is up; restarting it")
                self._sidecar.kill()
                replace_at = math.inf

    async def _await_upstreams(self) -> None:
        """Waits until each upstream has an instance, so that the application's first call succeeds."""
        ends = time.monotonic() + UPSTREAMS_S
        while missing := await asyncio.to_thread(fetch_unready_upstreams, self._ready_file):
            if time.monotonic() > ends:
                log.warning("upstreams have no healthy instance; starting anyway", upstreams=missing)
                return
            await asyncio.sleep(POLL_S)

    # --- while it runs ---

    async def _watch_application(self, application: Application) -> int:
        code = await application.wait_for_exit()
        if self._exit.done():
            return code
        log.info("application exited", exit_code=code)
        if code and not self._announced and (shared := self._registration.instance.upstreams_on_own_ports):
            log.warning(
                "the application may have failed to bind its port",
                error=f"the upstream {shared[0].service} has {shared[0].address}, so nothing can listen on "
                f"all addresses of port {shared[0].port}; bind the application to 127.0.0.1",
            )
        left = ", ".join(await application.leftover_processes(is_job=self._is_job))
        if left and not self._exit.done():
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
        """Whether the remaining processes are the service itself, rather than leftover helpers."""
        port = self._registration.instance.port
        return bool(port) and (
            not self._announced or (await check_listening(port, self._foreign_listeners)).is_healthy
        )

    async def _report_health_loop(self) -> None:
        """Reports the application's health on each change, and often enough to renew the TTL check."""
        reported = seen = None
        exposed: tuple[str, ...] = ()  # what was logged last
        reported_at, complain_at = 0.0, time.monotonic() + SILENT_S
        while True:
            verdict = await self._check_health()
            if not verdict.is_healthy and seen is not None and await self._is_due_to_load(verdict.failure):
                verdict = seen
            if verdict.exposed and verdict.exposed != exposed:
                exposed = verdict.exposed
                problem = f"the application {exposure.describe(exposed)}"
                log.warning("application is reachable past the mesh", error=problem)
            self._verdict = verdict
            self._update_status()
            now = time.monotonic()
            is_starting = (
                not (verdict.host or verdict.is_misconfigured or verdict.is_healthy) and now < complain_at
            )
            if verdict != seen and not is_starting:
                seen = verdict
                if not (verdict.is_healthy or self._exit.done() or self._registration.instance.kind):
                    log.warning("the application is not ready", error=verdict.note)
            if self._must_resume and verdict.is_healthy and not self._announced:
                self._announce_ready()  # report readiness despite the outage; callers still know the instance
            is_due = now - reported_at >= REPORT_S - WATCH_S / 2  # a beat may come a little early
            is_due |= self._must_end_maintenance
            if (verdict != reported or is_due) and await self._send_health(verdict):
                if verdict.is_healthy and not self._announced:
                    self._announce_ready()
                reported, reported_at = verdict, now
            self._update_status()
            await next_tick(WATCH_S if verdict.is_healthy or verdict.host else POLL_S)

    async def _warn_callers_loop(self) -> None:
        """Callers use an instance whose agent is lost. So the sidecar tells them what the registry cannot."""
        while True:
            await next_tick(WATCH_S)
            is_cut_off = bool(self._report_error) or self._sidecar_state is not None
            if self._is_outage or (self._is_ready and is_cut_off and not self._verdict.is_healthy):
                self._turn_callers_away()

    def _turn_callers_away(self) -> None:
        """The signal would kill a sidecar that is still starting, or is of an older version."""
        sidecar = self._sidecar
        if sidecar is not None and catches_signal(sidecar.pid, signal.SIGUSR1):
            sidecar.signal(signal.SIGUSR1)

    async def _send_health(self, verdict: HealthResult) -> bool:
        registration = self._registration
        try:
            if self._must_resume:
                port = await asyncio.to_thread(public_port, self._ready_file)
                await asyncio.to_thread(registration.resume, port)
                self._must_resume = False
            if verdict.host and verdict.host != (registration.instance.local_address or LOOPBACK[0]):
                async with self._registering:
                    moved = replace(registration.instance, local_address=verdict.host)
                    await asyncio.to_thread(registration.update, moved, registration.api.token)
            output = exposure.check_output(verdict.note, verdict.exposed)
            await asyncio.to_thread(registration.report_health, verdict.is_healthy, output)
            if self._must_end_maintenance:  # only now: the last report may be of the stopped application
                await self._end_maintenance()
        except ApiError as error:
            if str(error) != self._refusal:
                log.warning("failed to report the instance's health", error=str(error))
            self._refusal = self._report_error = str(error)
            if error.status == 404:
                await self._register_again()
            return False
        except Unavailable:
            self._report_error = f"no answer from {registration.api.registry}"
            return False
        self._refusal = self._report_error = ""
        return True

    async def _register_again(self) -> None:
        """Stops the sidecar, so that `_supervise_sidecar` registers the instance again and starts a new one.
        During an outage, leaves the sidecar running, and lets a later health report re-register."""
        sidecar = self._sidecar
        if await asyncio.to_thread(self._registration.detect_outage):
            self._must_resume = True
        elif sidecar is not None and await asyncio.to_thread(self._ready_file.exists):
            sidecar.signal(signal.SIGTERM)
            await asyncio.sleep(RETRY_DELAY_S)

    async def _update(self, update: Update) -> UpdateOutcome:
        """Applies new settings while the sidecar serves. Raises WeftError, and then keeps the old ones."""
        registration, variables = self._registration, self._updated | update.variables
        async with self._registering:
            before = registration.instance, registration.api.token
            wanted = self._plan.reread(registration.instance, variables)
            if wanted is None:
                return UpdateOutcome.NEEDS_RESTART
            instance, checks = wanted
            if (instance, update.token, checks) == (*before, self._plan.checks):
                return UpdateOutcome.UNCHANGED
            if outage := await asyncio.to_thread(registration.detect_outage):
                raise Unavailable(f"cannot update the sidecar while the servers are unavailable: {outage}")
            await asyncio.to_thread(registration.update, instance, update.token)
            ends = time.monotonic() + UPDATE_S
            while problem := await asyncio.to_thread(listener_problem, self._ready_file, instance.upstreams):
                if time.monotonic() >= ends:
                    await asyncio.to_thread(registration.update, *before)
                    raise EnvironmentProblem(problem)
                await asyncio.sleep(POLL_S / 5)
        self._plan, self._updated = replace(self._plan, checks=checks), variables
        log.info("applied new settings", instance=instance.id)
        return UpdateOutcome.APPLIED

    async def _check_health(self) -> HealthResult:
        instance = self._registration.instance
        if instance.kind:
            return HealthResult(self._ready_file.exists())
        if not instance.port:
            return HealthResult(is_healthy=True)
        if self._is_frozen:
            return HealthResult(is_healthy=False, note=APP_FROZEN)
        of_sidecar = (listeners_at(it.host, it.port) for it in instance.upstreams_on_own_ports)
        checks, foreign = self._plan.checks, self._foreign_listeners.union(*of_sidecar)
        verdict = await check(instance.port, checks, foreign)
        # The sidecar may listen at the machine's address, with the number of an application's port.
        private = set(instance.ports) - checks.public_ports - {instance.sidecar_port}
        return (
            verdict._replace(exposed=exposed_addresses(private, foreign)) if verdict.is_healthy else verdict
        )

    async def _is_due_to_load(self, failure: ProbeResult) -> bool:
        """Whether the check has failed only because the application is busy, which the sidecar can see."""
        if failure is ProbeResult.FAILED:
            return False
        state = await asyncio.to_thread(get_admin_json, self._ready_file, "/ready")
        return failure.is_due_to_load(is_busy=bool(state.get(APP_BUSY)))

    def _announce_ready(self) -> None:
        self._announced = True
        ready = self._ready_file.read_bytes() if self._plan.ready_file else b""
        self._spawn(self._notify_ready(ready), "announcement")

    async def _notify_ready(self, ready: bytes) -> None:
        """Announces readiness once the registry's probe of the sidecar passes, since calls come only then."""
        instance, ends = self._registration.instance, time.monotonic() + PROBED_S
        while instance.port and not instance.kind and not self._must_resume and time.monotonic() < ends:
            if await asyncio.to_thread(self._registration.seems_alive):
                break
            await asyncio.sleep(POLL_S)
        if self._exit.done():
            return
        log.info("in service", instance=instance.id)
        self._is_ready = True
        self._update_status()
        systemd.notify("READY=1")
        if not self._plan.is_successor:
            self._tasks.spawn(systemd.feed_watchdog(), "watchdog")
        if self._plan.ready_file is not None:
            await save_ready_file(self._plan.ready_file, ready)

    # --- requests on the socket ---

    async def _answer(self, message: Update | Request) -> Reply:
        """Raises WeftError. An empty reply says that only a restart helps."""
        instance, done = self._registration.instance, Reply(UpdateOutcome.APPLIED)
        if isinstance(message, Update):
            async with self._changing:
                return Reply() if instance.kind else Reply(await self._update(message))
        match message.step:
            case _ if not self._is_owner:
                done.waits_for = "the new supervisor does not answer"
            case Step.AWAIT_UPSTREAMS:
                done.waits_for = await self._upstream_problem()
            case Step.DRAIN:
                await self._drain_for_unit()
            case Step.ADMIT:
                done.waits_for = await self._admit()
            case Step.RELOAD if instance.kind == MESH_GATEWAY:
                return Reply()  # it cannot tell callers to leave the old process; only a drain moves them
            case Step.RELOAD:
                await self._reload(message.environment)
            case Step.INHERIT if not self._replacement.is_idle.is_set():
                done.inheritance = self._inheritance()
            case Step.TAKE_OVER:
                self._replacement.on_take_over()
        return done

    async def _upstream_problem(self) -> str:
        if not await asyncio.to_thread(self._ready_file.exists):
            return "the sidecar is not ready"
        missing = await asyncio.to_thread(fetch_unready_upstreams, self._ready_file)
        return f"no healthy instance of {', '.join(missing)}" if missing else ""

    async def _drain_for_unit(self) -> None:
        """Drains until `_admit`. An application that has died has no requests, and restarts without delay."""
        port = self._registration.instance.port
        async with self._changing:
            if self._is_drained or not (
                port and self._plan.drain_s and (await check_listening(port)).is_healthy
            ):
                return
            self._is_drained = True
            # A maintenance of the operator must outlast the application's restart.
            self._own_maintenance += await asyncio.to_thread(self._registration.ids_in_use)
            await self._drain(stops_application=True)

    async def _admit(self) -> str:
        """Ends the drain. Returns why the instance gets no calls yet, or ""."""
        async with self._changing:
            self._is_drained = self._is_outage = False
        if self._must_end_maintenance and not self._report_error:
            return "it is in maintenance"
        return "" if self._status.state in (status.IN_SERVICE, status.CUT_OFF) else str(self._status)

    @property
    def _must_end_maintenance(self) -> bool:
        return bool(self._own_maintenance) and not self._is_drained

    async def _end_maintenance(self) -> None:
        if not self._changing.locked():  # or else at the next report
            async with self._changing:
                await asyncio.to_thread(self._registration.end_maintenance, self._own_maintenance)
                self._own_maintenance = []

    async def _reload(self, environment: Mapping[str, str]) -> None:
        async with self._changing:
            if self._exit.done():
                raise EnvironmentProblem("the sidecar is stopping")
            try:
                await self._replacement.run(environment)
            except EnvironmentProblem:
                if self._sidecar is not None and not await asyncio.to_thread(self._ready_file.exists):
                    self._sidecar.kill()  # it has given its sockets to a sidecar that is gone
                raise
            self._is_owner = False
            if not self._exit.done():
                self._exit.set_result(0)

    def _inheritance(self) -> Inheritance:
        instance, api, credential = self._registration.instance, self._registration.api, self._credential
        assert credential is not None
        return Inheritance(
            registry=api.registry,
            token=api.token,
            credential=credential.text,
            is_credential_old=credential.is_old,
            instance_id=instance.id,
            port=instance.port,
            address=instance.address,
            sidecar_port=instance.sidecar_port,
            local_address=instance.local_address,
            is_drained=self._is_drained,
            is_outage=self._is_outage,
            own_maintenance=self._own_maintenance,
        )

    # --- status ---

    def _update_status(self) -> None:
        sidecar, verdict = self._sidecar_state, self._verdict
        if not self._is_ready:
            self._set_status(status.STARTING, verdict.note if not verdict.is_healthy else "")
        elif self._exit.done():
            return
        elif self._sidecar is not None and is_stopped(self._sidecar.pid):
            self._set_status(status.OUT_OF_SERVICE, "its sidecar is frozen")
        elif sidecar is not None and not sidecar.get("ready"):
            self._set_status(status.OUT_OF_SERVICE, sidecar.get("reason") or "its sidecar does not answer")
        elif not verdict.is_healthy:
            self._set_status(status.OUT_OF_SERVICE, verdict.note)
        elif self._report_error:
            self._set_status(status.CUT_OFF, f"failed to report its health: {self._report_error}")
        elif sidecar is not None and not sidecar.get("registry_connected"):
            self._set_status(status.CUT_OFF, "its sidecar reaches no server, and gets no changes")
        else:
            self._set_status(status.IN_SERVICE)

    def _set_status(self, state: str, reason: str = "") -> None:
        if (now := Status(state, reason)) != self._status:
            self._status = now
            systemd.notify(f"STATUS={now}")

    def _full_status(self) -> Status:
        key = self._credential.instance_key if self._credential else ""
        is_gateway = bool(self._registration.instance.kind)
        state, reason = self._status.state, self._status.reason
        return Status(state, reason, key, is_gateway, TROUBLES.current(), self._verdict.exposed)

    # --- end ---

    async def _retire(self) -> int:
        """Leaves the instance to the successor, and waits while the old sidecar lingers, or for a signal."""
        await self._tasks.close()
        systemd.notify(f"MAINPID={self._replacement.successor_pid}")
        self._claim.close()
        log.info("hot restart complete; the new supervisor has taken over")
        assert self._sidecar is not None
        await run_until_first(self._sidecar.wait(), self._skip_wait.wait())
        return 0

    async def _shut_down(self) -> int:
        systemd.notify("STOPPING=1")
        self._set_status(status.STOPPING)
        instance = self._registration.instance
        takes_calls = self._is_owner and not self._is_drained and (instance.port or instance.kind)
        if self._sidecar is not None and self._plan.drain_s and takes_calls:
            began = time.monotonic()
            await self._drain(stops_application=self._application is not None)
            self._drained_s = time.monotonic() - began
        application = self._application
        if application is None or not self._is_job:
            return await self._stop_application()
        if self._signal == signal.SIGINT:
            application.use_sigint()
        code = await self._stop_application()
        if code or (application.is_started and not application.is_cut_short):
            return code
        # After SIGQUIT, return a plain exit code, because dying by that signal would dump core.
        return SIGNALLED + self._signal if self._signal == signal.SIGQUIT else -self._signal

    async def _stop_application(self) -> int:
        application = self._application
        return await application.stop() if application is not None and application.is_started else 0

    async def _drain(self, *, stops_application: bool) -> None:
        """Takes the instance out of use and waits for open requests. A second signal ends the wait."""
        # During an outage, callers can learn of the drain only from the sidecar.
        if await asyncio.to_thread(self._registration.detect_outage):
            self._is_outage = True
            if stops_application:
                self._turn_callers_away()
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._skip_wait.wait(), NOTICE_S)
            return
        # A gateway drains its connections itself. Callers of a single instance stay until it dismisses them.
        is_member = await asyncio.to_thread(is_dialed_directly, self._ready_file)
        if self._registration.instance.kind or (stops_application and is_member):
            with contextlib.suppress(WeftError, TimeoutError):
                await asyncio.to_thread(self._registration.enter_maintenance)
                await asyncio.wait_for(self._skip_wait.wait(), NOTICE_S)
            return
        instance = self._registration.instance.id
        words = ("drain", instance, "--keep", "--only-requests", "--wait", f"{self._plan.drain_s:g}s")
        progress, output = os.pipe()
        self._tasks.spawn(asyncio.to_thread(_log_lines, progress), "progress")
        try:
            environment = {**self._plan.environment, **self._registration.api.environment()}
            drain = Child((*own_command(), *words), environment, stdout=output)
        finally:
            os.close(output)
        hurried = self._tasks.spawn(self._skip_wait.wait(), "hurried")
        done = self._tasks.spawn(drain.wait(), "drain")
        await asyncio.wait((done, hurried), return_when=asyncio.FIRST_COMPLETED)
        hurried.cancel()
        drain.kill()

    async def _stop_sidecar(self, sidecar: OwnProcess) -> None:
        sidecar.signal(signal.SIGTERM)
        ending = self._tasks.spawn(sidecar.wait(), "end")
        hurried = self._tasks.spawn(self._skip_wait.wait(), "hurried")
        drain_s = self._plan.drain_s
        left_s = min(drain_s + 1, max(drain_s + 1 - self._drained_s, LAST_BYTES_S))
        await asyncio.wait((ending, hurried), timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
        if not (ending.done() or hurried.done()):
            sidecar.signal(signal.SIGTERM)  # ends its drain
            await asyncio.wait((ending,), timeout=RETRY_DELAY_S)
        if not ending.done():
            log.warning("process failed to stop in time; killing it", program="sidecar")
            sidecar.kill()

    async def _clean_up(self) -> None:
        await self._tasks.close()
        await self._stop_application()
        if self._sidecar is not None:
            await self._stop_sidecar(self._sidecar)
        if self._credential is not None and self._is_owner:
            await self._credential.deregister(is_outage=self._is_outage)
        await self._tasks.close()


def _log_lines(descriptor: int) -> None:
    with os.fdopen(descriptor, errors="replace") as lines:
        for line in lines:
            log.info("draining", progress=line.strip())
