"""Supervises one service instance: registers it, runs its sidecar, and reports its application's health.

It never runs the application. That belongs to a runner, to a systemd unit or to the user, which ask for the
steps of `Step`: a runner over its channel, and the others over the control socket of `updates`. On a signal,
the supervisor drains the instance, stops the sidecar and deregisters. It restarts a sidecar that ends. Once
one has served, a failure only takes the instance out of service, and the failed step is repeated.

This module is the driver of `core`, which has the state and decides. It orders the steps, and `own_sidecar`,
`health`, `drain`, `closed_ports`, `upstream_sockets`, `live_settings`, `token_follower` and `hot_restart`
do them.
"""

import asyncio
import contextlib
import signal
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import msgspec
import orjson
import structlog

from weft.api_client.client import ApiError
from weft.api_client.dev_mesh import is_dev_mesh
from weft.host import open_files, shared_network
from weft.identity.credential import SUPERVISED_FILE
from weft.kernel.aio import Tasks, next_tick, run_until_first
from weft.kernel.errors import EnvironmentProblem, WeftError
from weft.kernel.saver import save_ready_file, saver_of
from weft.kernel.troubles import TROUBLES

from ..runner.steps import Step
from . import exposure, hot_restart, status, updates
from .claim import Claim
from .closed_ports import ClosedPorts
from .core import WATCH_S, Core, HealthResult
from .credential import CredentialFile
from .drain import Drain
from .health import Health
from .home import Home
from .instance import Registration
from .live_settings import LiveSettings, Reread
from .own_sidecar import OwnSidecar
from .plan import Settings
from .routing import fetch_routing
from .runner_link import RunnerLink
from .status import Status
from .token_follower import TokenFollower
from .updates import Inheritance, Reply, Request, Update, UpdateOutcome
from .upstream_readiness import unready_upstreams
from .upstream_sockets import UpstreamSockets

if TYPE_CHECKING:
    from .mesh_discovery import MeshDiscovery

MESH_GATEWAY = "mesh-gateway"
POLL_S = 0.25  # the poll interval during the start
# The longest wait for the registry's health probe of a new sidecar to pass. The probe runs once a second.
PROBED_S = 3.0
ORPHAN_S = 5.0  # for the open calls after the runner's death
# The notes that a runner keeps for the next process:
_STATE = "state"
_DISCOVERY = "discovery"

log = structlog.get_logger(__name__)


class InstanceSupervisor:
    """`is_successor`: it replaces the supervisor of its state directory in a hot restart.

    A `runner` holds the instance's locks, and starts another supervisor if this one ends.
    """

    def __init__(
        self,
        registration: Registration,
        settings: Settings,
        reread: Reread = lambda *_: None,
        *,
        is_successor: bool = False,
        runner: RunnerLink | None = None,
        home: Home | None = None,
    ) -> None:
        self._home = home = home or Home()
        self._registration = registration
        self._options = settings
        self._state_dir = settings.sidecar.state_dir
        self._runner = runner
        self._ends_with_application = runner is not None  # unless the runner is killed
        self._notify = runner.notify if runner else home.notify
        self._has_store = runner is None and home.has_store
        self._tasks = Tasks(self._fail)
        self._claim = Claim(registration)
        self._credential: CredentialFile | None = None  # set once the id and the state directory are locked
        self._core = core = Core(is_gateway=bool(registration.instance.kind), is_successor=is_successor)
        self._replacement = hot_restart.Replacement(home)
        self._sockets = UpstreamSockets(self._replacement.is_idle.wait, settings.user_id)
        self._sidecar = sidecar = OwnSidecar(self._sockets, self._on_sidecar_serves, home)
        self._drain = Drain(registration, sidecar, core, self._tasks, settings.sidecar.drain_timeout_s)
        self._settings = LiveSettings(registration, sidecar, settings.checks, reread)
        self._changing = asyncio.Lock()  # held for an update, a drain or a hot restart
        self._health = health = Health(registration, sidecar, self._settings, core, self._changing)
        unit_key = "" if runner else home.unit_key(self._state_dir)
        self._follows_routing = bool(unit_key and registration.instance.port)
        self._ports = ClosedPorts(
            registration, sidecar, unit_key, lambda: health.foreign_listeners, settings.sidecar.upstream_users
        )
        sidecar.follow_snapshot = self._ports.follow
        self._follower = TokenFollower(registration, sidecar, core, self._changing)
        self._status = Status()  # as it was last shown
        self._discovery: MeshDiscovery | None = None
        self._is_started = asyncio.Event()
        self._is_checking = False  # under a runner, only from the application's start on

    async def run(self) -> None:
        """Runs the instance until it ends, or until another process goes on with it. Raises WeftError."""
        open_files.raise_limit()
        loop = asyncio.get_running_loop()
        self._exit: asyncio.Future[Callable[[], Awaitable[None]] | None] = loop.create_future()
        self._home.on_signals(self._on_signal, self._evict)
        with contextlib.closing(self._claim):
            if self._runner:
                self._begin_under(self._runner)
            else:
                self._tasks.spawn_vital(self._start, "start")
            self._tasks.spawn_vital(self._home.watch_network, "shared network")
            try:
                if way_out := await self._exit:
                    await way_out()
            except shared_network.NetworkLost:
                self._drain.skip_wait.set()  # no open request can finish
                self._give_up()
                raise
            except Exception:
                if self._runner and self._is_checking and not self._core.has_given_up:
                    self._core.on_replaced()  # the runner starts the next supervisor
                raise
            finally:
                await self._clean_up()

    def _end(self, way_out: Callable[[], Awaitable[None]] | None, stop_signal: int = 0) -> bool:
        """Makes `run` take this way out, and returns True, unless it is ending already."""
        if is_first := self._core.on_end(stop_signal):
            self._exit.set_result(way_out)
        return is_first

    def _on_stop_signal(self, number: int) -> None:
        """A further signal skips the wait for the drain. Only its runner ends an instance that has one."""
        grace_s = self._options.sidecar.drain_timeout_s
        if not self._end(partial(self._leave_instance, grace_s) if self._runner else self._shut_down, number):
            self._drain.skip_wait.set()

    def _on_signal(self, number: int) -> None:
        if number == signal.SIGHUP:
            self._sidecar.reopen_logs()
        elif number in (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT):
            self._on_stop_signal(number)
        elif number in (signal.SIGUSR1, signal.SIGUSR2):
            log.warning(
                "signal ignored: no application process to forward it to", signal=signal.Signals(number).name
            )

    def _evict(self, grace_s: float) -> None:
        self._end(partial(self._leave_instance, grace_s))
        asyncio.get_running_loop().call_later(
            grace_s, self._drain.skip_wait.set
        )  # it may be draining already

    def _fail(self, error: Exception) -> None:
        """Makes `run` raise the error of a vital task, unless the supervisor is stopping already."""
        if self._core.on_end():
            self._exit.set_exception(error)
        elif not isinstance(error, WeftError):
            log.error("background task failed during the shutdown", exc_info=error)

    def _give_up(self) -> None:
        """Has the runner stop the application, because no other supervisor would fare better."""
        self._core.on_giving_up()
        if self._runner:
            self._runner.give_up()

    # --- start ---

    def _begin_under(self, runner: RunnerLink) -> None:
        self._sockets.open(runner.hold, runner.held, runner.hold_s)
        start = self._start
        if state := runner.notes.get(_STATE):  # the application runs already
            old = msgspec.json.decode(state, type=Inheritance)
            hot_restart.adopt(old, self._registration, self._core)
            self._core.on_restarted(has_passed=old.has_passed)
            self._health.foreign_listeners = frozenset(old.foreign_listeners)
            self._is_checking = True
            start = partial(self._start_again, self._adopt_secrets(old), runner.notes.get(_DISCOVERY, ""))
        self._tasks.spawn_vital(start, "start")
        self._tasks.spawn_vital(partial(self._serve_runner, runner), "runner")

    async def _start(self) -> None:
        credential = await (self._start_anew() if self._core.is_owner else self._start_as_successor())
        self._core.on_sidecar_serves(is_credential_old=credential.is_old)
        await self._serve(credential)
        if self._runner:
            return
        if self._registration.instance.kind and not credential.is_old:
            await self._health.report(HealthResult(is_healthy=True))
        if self._state_dir:
            place = self._home.control_socket(self._state_dir)
            self._tasks.spawn_loop(partial(updates.serve, place, self._answer), "updates")
        self._announce_ready()  # report readiness now: the application's systemd unit may wait for ours
        self._begin_checks()

    async def _start_anew(self) -> CredentialFile:
        """Registers the instance and starts its sidecar. Returns the credential once the sidecar serves."""
        if self._runner is None:
            self._sockets.open(self._home.store if self._has_store else None, self._home.stored())
        await self._open_discovery()
        self._listen_for_discovery()
        self._retain_sockets()
        if self._runner is None:
            if not await self._claim.acquire(self._sockets.addresses):
                self._state_dir = None
            self._lock_state_dir()
            self._tasks.spawn(self._ports.begin(is_new=True), "closed ports")  # the registry may take long
        self._serve_status()
        self._credential = credential = self._credential_file()
        # Weft's unit starts after the agent, so an agent that does not answer is down.
        await credential.obtain(self._wait_for, awaits_agent=not self._has_store)
        if credential.is_old:
            self._wait_for("no server answers; serving if the saved certificate is valid")
        elif self._runner is None:
            await self._ports.begin(is_new=True)
        self._tasks.spawn_vital(partial(self._supervise_sidecar, credential), "sidecar")
        self._tasks.spawn_loop(partial(self._watch_connection, credential), "servers")
        await self._sidecar.wait_until_serving()
        return credential

    async def _start_as_successor(self) -> CredentialFile:
        """Takes the instance over from the old supervisor in a hot restart, and returns the credential.

        Returns once the new sidecar serves, and the old supervisor has freed the instance's locks.
        """
        if (state_dir := self._state_dir) is None:
            raise EnvironmentProblem("a hot restart needs --state-dir")
        place = self._home.control_socket(state_dir)
        old = await hot_restart.inherit(place, self._registration, self._core)
        await self._ports.begin(is_successor=True)
        await self._open_discovery(old.discovery)
        credential = self._adopt_secrets(old)
        self._tasks.spawn_vital(partial(self._supervise_sidecar, credential), "sidecar")
        await self._sidecar.wait_until_serving()
        self._listen_for_discovery()  # as late as possible, because it takes half of the connections
        await hot_restart.take_over(place, self._home.proxy)
        await self._claim.inherit()
        self._sockets.use_store(self._home.store if self._has_store else None)
        self._lock_state_dir()
        self._serve_status()
        self._tasks.spawn_loop(partial(self._watch_connection, credential), "servers")
        self._tasks.spawn(credential.save(), "credential")  # the last state directory may be another one
        return credential

    async def _start_again(self, credential: CredentialFile, discovery: str) -> None:
        """Goes on with the instance of a supervisor that has died under its runner."""
        await self._open_discovery(discovery)
        self._listen_for_discovery()
        self._retain_sockets()
        self._serve_status()
        self._tasks.spawn_vital(partial(self._supervise_sidecar, credential, is_restart=True), "sidecar")
        self._tasks.spawn_loop(partial(self._watch_connection, credential), "servers")
        await self._serve(credential)
        await self._ports.begin()
        self._begin_checks()

    async def _serve(self, credential: CredentialFile) -> None:
        self._tasks.spawn_loop(partial(self._follower.run, credential), "token")
        if self._runner is None:
            self._tasks.spawn_loop(self._home.feed_watchdog, "watchdog")
        if self._discovery is not None:
            await self._discovery.serve()
        self._is_started.set()

    def _begin_checks(self) -> None:
        self._is_checking = True
        self._tasks.spawn_loop(self._report_health_loop, "health")
        if self._registration.instance.port:
            self._tasks.spawn_loop(self._warn_callers_loop, "callers")
        if self._follows_routing:
            self._tasks.spawn_loop(self._follow_routing_loop, "routing")
        if self._runner:
            self._leave_note()
            self._tasks.spawn_loop(self._leave_notes_loop, "notes for the next supervisor")

    def _credential_file(self) -> CredentialFile:
        return CredentialFile(self._registration, self._state_dir and self._state_dir / SUPERVISED_FILE)

    def _adopt_secrets(self, old: Inheritance) -> CredentialFile:
        self._follower.source.taken = old.file_token or self._follower.source.taken
        self._credential = self._credential_file()
        self._credential.adopt(old.credential, is_old=old.is_credential_old)
        return self._credential

    async def _open_discovery(self, inherited: str = "") -> None:
        if address := self._options.discovery_address:
            from .mesh_discovery import MeshDiscovery

            parts = (self._registration, self._sidecar, self._sockets, self._settings, self._core)
            users = [user for user in (self._home.user_id, self._options.user_id) if user is not None]
            self._discovery = MeshDiscovery(address, *parts, self._replacement.is_idle.wait, users)
            if self._runner:  # its application ends with it, so nothing is promised beyond that
                self._discovery.on_saved = partial(self._runner.note, _DISCOVERY)
            await self._discovery.open(None if self._runner else self._state_dir, inherited)

    def _listen_for_discovery(self) -> None:
        if self._discovery is not None:
            self._discovery.listen()

    async def _close_discovery(self) -> None:
        if self._discovery is not None:
            await self._discovery.close()

    def _retain_sockets(self) -> None:
        of_upstreams = {upstream.address for upstream in self._registration.instance.all_upstreams}
        self._sockets.retain(
            of_upstreams | (self._discovery.listener_addresses if self._discovery else set())
        )

    def _serve_status(self) -> None:
        instance = self._registration.instance
        address = status.socket_address(self._registration.api.registry, instance.service, instance.id)
        self._tasks.spawn_loop(partial(status.serve, address, self._full_status), "status")

    def _lock_state_dir(self) -> None:
        if self._state_dir:
            self._claim.lock_directory(self._state_dir)
            self._home.on_claimed(self._state_dir)

    # --- the sidecar ---

    async def _supervise_sidecar(self, credential: CredentialFile, *, is_restart: bool = False) -> None:
        async def start() -> None:
            config = replace(
                self._options.sidecar, state_dir=self._state_dir, takeover=not self._core.is_owner
            )
            self._sidecar.start(credential, config)

        while True:
            if is_restart:
                await self._keep_trying(credential.replace, "instance registration failed; retrying")
            await self._keep_trying(start, "sidecar failed to start; retrying")
            begun = time.monotonic()
            error = await self._sidecar.wait()
            await self._replacement.is_idle.wait()  # a sidecar that was replaced must not start again
            code = error.exit_code if isinstance(error, WeftError) else int(error is not None)
            after = self._core.on_sidecar_exit(
                code, time.monotonic() - begun, is_credential_old=credential.is_old
            )
            if after.problem:
                raise error or EnvironmentProblem(after.problem)
            is_bug = error is not None and not isinstance(error, WeftError | OSError)
            log.error("sidecar exited; restarting it", error=str(error or ""), exc_info=is_bug and error)
            await asyncio.sleep(after.delay_s)
            is_restart = True

    def _on_sidecar_serves(self) -> None:
        if self._runner:
            self._runner.send({"serves": True})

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

    # --- the application's health ---

    async def _report_health_loop(self) -> None:
        """Reports the application's health on each change, and often enough to renew the TTL check.

        If the checks cannot run, it raises and is restarted. The last report then stands until its TTL ends.
        """
        core = self._core
        spellings = self._options.port_spellings
        while True:
            result = await self._health.check(self._discovery.hold_back if self._discovery else None)
            await self._ports.refresh()
            result = result._replace(exposed=self._ports.unguarded(result.exposed))
            if obstacle := await self._why_not_closed(result):
                if self._runner:
                    self._give_up()
                    self._fail(EnvironmentProblem(exposure.refusal(result.exposed, obstacle, spellings)))
                    return
                note = exposure.holding_back(obstacle)
                result = result._replace(is_healthy=False, note=note, is_misconfigured=True)
            is_due_to_load = not result.is_healthy and self._health.is_due_to_load(result.failure)
            had_passed = core.has_passed
            warnings = core.on_check(result, time.monotonic(), is_due_to_load=is_due_to_load)
            if core.has_passed and not had_passed:
                self._leave_note()  # before any call comes, since no later supervisor may stop it then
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

    async def _why_not_closed(self, result: HealthResult) -> str:
        """Returns why Weft cannot close a port that keeps the instance from its first pass, or "".

        Without a runner, a port that was open before Weft had to close it holds nothing back.
        """
        if not self._core.is_open_at_start(result):
            return ""
        obstacle = self._ports.obstacle_to(result.exposed)
        if self._runner and not obstacle and not await asyncio.to_thread(is_dev_mesh, self._registration.api):
            return "another program serves there"
        return obstacle

    async def _warn_callers_loop(self) -> None:
        """Makes the sidecar turn callers away while the registry cannot announce a drain or a failed check.

        Callers keep using an instance whose agent is lost, so only its sidecar can warn them.
        """
        while True:
            await next_tick(WATCH_S)
            if self._core.must_turn_callers_away:
                self._sidecar.turn_callers_away()

    async def _follow_routing_loop(self) -> None:
        while True:
            await next_tick(WATCH_S)
            if self._core.must_ask_routing(time.monotonic()):
                await self._ask_routing()

    async def _ask_routing(self) -> None:
        assert self._credential is not None
        routing = await asyncio.to_thread(fetch_routing, self._registration, self._credential.instance_key)
        self._core.on_routing(routing, time.monotonic())
        self._publish()

    def _announce_ready(self) -> None:
        self._core.on_announcing()
        self._tasks.spawn_loop(self._notify_ready, "announcement")

    async def _notify_ready(self) -> None:
        """Announces readiness once the registry's probe of the sidecar passes, since calls come only then."""
        await self._sidecar.wait_until_serving()
        instance = self._registration.instance
        ends = time.monotonic() + PROBED_S
        while instance.port and not instance.kind and not self._core.must_resume and time.monotonic() < ends:
            if await asyncio.to_thread(self._registration.seems_alive):
                break
            await asyncio.sleep(POLL_S)
        if self._core.is_ending:
            return
        self._home.on_in_service()
        log.info("in service", instance=instance.id)
        self._core.on_announced()
        self._publish()
        self._notify("READY=1")
        if (path := self._options.sidecar.ready_file) is None:
            return
        ready = orjson.dumps({"admin": self._sidecar.admin_address}, option=orjson.OPT_APPEND_NEWLINE)
        try:
            await save_ready_file(path, ready)
        except EnvironmentProblem as error:
            if self._runner is None:
                self._fail(error)
            else:
                saver_of(path.parent).save(path, ready)  # logs the error, and tries again

    # --- requests ---

    async def _serve_runner(self, runner: RunnerLink) -> None:
        await runner.serve(self._answer_runner, self._core.on_redirect)
        if self._end(partial(self._leave_instance, ORPHAN_S)):
            self._ends_with_application = False
            log.error("`weft run` has exited; shutting down", grace_s=ORPHAN_S)

    async def _answer_runner(self, request: Request) -> Reply:
        done = Reply(UpdateOutcome.APPLIED)
        match request.step:
            case Step.HURRY:
                self._drain.skip_wait.set()
            case Step.END:
                self._end(None)
            case Step.EXITED:
                done.is_daemon = await self._on_application_exit(request.exit_code)
            case Step.ADMIT if not self._is_checking:
                await self._is_started.wait()
                self._health.note_foreign_listeners(self._options.passed_sockets)
                await self._ports.begin()
                self._begin_checks()
            case _:
                await self._is_started.wait()
                return await self._answer(request)
        return done

    async def _answer(self, message: Update | Request) -> Reply:
        """Handles one message of the control socket. Raises WeftError.

        An empty reply means that the change needs a restart.
        """
        instance = self._registration.instance
        done = Reply(UpdateOutcome.APPLIED, proxy=self._home.proxy, obstacle=self._home.obstacle)
        if isinstance(message, Update):
            return Reply() if instance.kind else Reply(await self._update(message))
        match message.step:
            case _ if not self._core.is_owner:
                done.waits_for = "the new supervisor does not answer"
            case Step.AWAIT_UPSTREAMS:
                done.waits_for = self._upstream_problem()
            case Step.DRAIN:
                async with self._changing:
                    await self._drain.for_application(for_good=message.for_good, on_begin=self._publish)
            case Step.ADMIT:
                done.waits_for = await self._admit()
                if self._follows_routing and not done.waits_for:
                    await self._ask_routing()
                    done.unrouted, done.unserved = self._core.routing
            case Step.RELABEL:
                done.waits_for = await self._relabel(message.environment)
            case Step.RELOAD if instance.kind == MESH_GATEWAY:
                return Reply()  # it cannot tell callers to leave the old process; only a drain moves them
            case Step.RELOAD:
                await self._reload(message.environment)
            case Step.INHERIT if not self._replacement.is_idle.is_set():
                done.inheritance = self._inheritance(self._discovery.inheritance if self._discovery else "")
            case Step.TAKE_OVER:
                self._replacement.on_take_over(message.proxy)
        return done

    async def _update(self, update: Update) -> UpdateOutcome:
        assert self._credential is not None
        async with self._changing:
            outcome = await self._settings.apply(update)
            if outcome is UpdateOutcome.APPLIED:  # whoever has sent a token may delete the old one next
                await self._follower.hand_over(self._credential)
            return outcome

    def _upstream_problem(self) -> str:
        if not (self._sidecar.is_serving and (snapshot := self._sidecar.snapshot)):
            return "the sidecar is not ready"
        missing = unready_upstreams(snapshot)
        return f"no healthy instance of {', '.join(missing)}" if missing else ""

    async def _admit(self) -> str:
        """Ends the drain. Returns why the instance gets no calls yet, or ""."""
        async with self._changing:
            self._core.on_unit_starts()
        self._publish()
        return self._core.maintenance_problem or ("" if self._core.is_serving else str(self._status))

    async def _relabel(self, variables: Mapping[str, str]) -> str:
        """Takes new metadata. Returns why the servers lack it yet, or ""."""
        async with self._changing:
            if await self._settings.relabel(variables):
                self._core.on_relabeled()
        if self._core.must_resume:
            return "the registry has not taken it yet"
        # An agent sends its changes to the servers before it forwards a read.
        return str(await asyncio.to_thread(self._registration.detect_outage) or "")

    async def _on_application_exit(self, code: int) -> bool:
        """Returns whether processes that outlive the main one are the service itself, and not its helpers."""
        instance = self._registration.instance
        if code and not self._core.is_announced and (shared := instance.upstreams_on_own_ports):
            log.warning(
                "the application may have failed to bind its port",
                error=f"the upstream {shared[0].service} has {shared[0].address}, so nothing can listen on "
                f"all addresses of port {shared[0].port}; bind the application to 127.0.0.1",
            )
        return bool(instance.port) and (not self._core.is_announced or await self._health.is_listening())

    # --- the next supervisor ---

    def _inheritance(self, discovery: str = "") -> Inheritance:
        assert self._credential is not None
        parts = self._registration, self._credential, self._core
        return hot_restart.inheritance(
            *parts, self._follower.source.taken, self._health.foreign_listeners, discovery
        )

    def _leave_note(self) -> None:
        if self._runner:
            self._runner.note(_STATE, msgspec.json.encode(self._inheritance()).decode())

    async def _leave_notes_loop(self) -> None:
        while True:
            await next_tick(WATCH_S)
            self._leave_note()

    async def _reload(self, environment: Mapping[str, str]) -> None:
        async with self._changing:
            if self._core.is_ending:
                raise EnvironmentProblem("the sidecar is stopping")
            try:
                await self._replacement.run(environment)
            except EnvironmentProblem:
                if not self._sidecar.is_accepting:
                    self._sidecar.cut()  # it has given its sockets to a sidecar that is gone
                raise
            self._core.on_replaced()
            self._end(None)

    # --- status ---

    def _publish(self) -> None:
        """Shows the status if it has changed, and announces readiness once that is due."""
        shown = Status(*self._core.status())
        if shown != self._status:
            self._status = shown
            self._notify(f"STATUS={shown}")
        if self._core.must_announce:
            self._announce_ready()

    def _wait_for(self, reason: str) -> None:
        self._core.on_waiting(reason)
        self._publish()

    def _full_status(self) -> Status:
        key = self._credential.instance_key if self._credential else ""
        is_gateway = bool(self._registration.instance.kind)
        troubles = () if self._sidecar.is_serving else TROUBLES.current()  # or else its metrics have them
        verdict = self._core.verdict
        return Status(
            self._status.state,
            self._status.reason,
            key,
            is_gateway,
            troubles,
            verdict.exposed,
            is_fault_of_mesh=self._status.reason != verdict.note,
        )

    # --- the ways out ---

    async def _retire(self) -> None:
        """Hands the instance to the new supervisor of a hot restart, and waits until the old sidecar ends or
        a signal arrives."""
        await self._tasks.close()
        await self._ports.end(is_last=False)
        self._sockets.unpin_all()
        await self._sockets.close(removes_files=False)
        await self._home.hand_to(self._replacement.successor_pid, self._replacement.successor_proxy)
        self._claim.close()
        await self._close_discovery()  # only now, because the successor's view serves once it has the locks
        log.info("hot restart complete; the new supervisor has taken over")
        await run_until_first(self._sidecar.wait(), self._drain.skip_wait.wait())

    async def _leave_instance(self, grace_s: float) -> None:
        """Ends only this process. The instance stays registered, for the supervisor that may follow."""
        self._core.on_replaced()
        await self._tasks.close()
        await self._sidecar.abandon()
        await self._close_discovery()
        await self._sockets.close(removes_files=False, leaves_stored=True)
        await self._sidecar.stop(grace_s, self._drain.skip_wait)

    async def _shut_down(self) -> None:
        self._home.notify("STOPPING=1")
        self._publish()
        if self._core.is_owner:
            await self._drain.before_end(may_restart=self._has_store)

    async def _clean_up(self) -> None:
        if self._replacement.successor_pid:
            await self._retire()
        await self._tasks.close()
        is_owner = self._core.is_owner
        # systemd does not tell whether a stop is a restart.
        may_return = (self._has_store and bool(self._core.stop_signal)) or (
            bool(self._runner) and not is_owner
        )
        if not self._runner:
            self._sockets.unpin_all()  # the previous release could not take the view's listener
        await self._close_discovery()
        if not may_return:
            await self._sockets.close(removes_files=is_owner)
        await self._drain.stop_sidecar()
        await self._sockets.close(removes_files=is_owner, leaves_stored=True)
        await self._ports.end(
            is_last=self._credential is not None and is_owner,
            has_application_ended=self._ends_with_application,
        )
        if self._credential is not None and is_owner:
            await self._credential.deregister(is_outage=self._core.is_outage)
        if self._runner and is_owner:
            self._runner.send({"has_left": True})
        await self._tasks.close()
