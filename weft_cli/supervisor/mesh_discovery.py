"""Runs the view of `--mesh-discovery`, and keeps its promise: a port that it has named leads to one service.

The ports are ordinary upstreams of the registration, so `upstream_sockets` holds them between two sidecars.
Only a supervisor with the flag imports this module.
"""

import asyncio
import contextlib
import os
import pwd
import socket
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import structlog
from msgspec import structs

from weft.host.own_address import address_family, is_local_address
from weft.kernel.addresses import is_ip, is_loopback, split_host_port
from weft.kernel.aio import Tasks, run_until_first
from weft.kernel.blocking import on_disk_or
from weft.kernel.errors import EnvironmentProblem, Unavailable, WeftError
from weft.kernel.saver import saver_of

from ..client.api import ApiError
from ..client.instances import remove_instance
from ..discovery import own_rows, warm_up
from ..discovery.registration import Own, lasting_checks
from ..discovery.relay import Relay
from ..discovery.state import SERVICES_MAX, Registered, State, restore
from ..discovery.supervised import Replaced
from ..discovery.view import View
from .application_check import LOOPBACK
from .core import Core, HealthResult
from .instance import SHORT_TIMEOUT_S, Instance, Registration, Upstream
from .live_settings import LiveSettings
from .picked_ports import pick_port
from .sidecar_process import SidecarProcess
from .upstream_readiness import fetch_listeners, fetch_unready_upstreams

FILE_NAME = "discovery.json"
INVALID = 400
UPSTREAM_S = 10.0  # the longest wait for the sidecar to listen on a new upstream
INSTANCE_S = 2.0  # the longest wait for it to learn of an instance that the catalog has
POLL_S = 0.02  # at first; it doubles
POLL_MAX_S = 0.5

log = structlog.get_logger(__name__)


class MeshDiscovery:
    """The `Supervised` of the view at `address`. `is_idle` returns once no hot restart is under way.

    `user` is the application's, if it is not ours.
    """

    def __init__(
        self,
        address: str,
        registration: Registration,
        sidecar: SidecarProcess,
        settings: LiveSettings,
        core: Core,
        is_idle: Callable[[], Awaitable[object]],
        user: pwd.struct_passwd | None = None,
    ) -> None:
        self.trusted_users = (0, os.geteuid(), *([user.pw_uid] if user else ()))
        self._address = address
        self._registration = registration
        self._sidecar = sidecar
        self._settings = settings
        self._core = core
        self._is_idle = is_idle
        self._state = State()
        self._warm_up = warm_up.WarmUp()
        self._file: Path | None = None
        self._listener: socket.socket | None = None
        self._view: View | None = None
        self._served: set[Upstream] = set()  # the sidecar has listened on these
        self._opening: dict[str, asyncio.Task[Exception | None]] = {}  # by service
        self._changing = asyncio.Lock()
        self._tasks = Tasks()
        self._is_closing = asyncio.Event()

    # --- start and end ---

    async def open(self, state_dir: Path | None, inherited: str = "") -> None:
        """Adds to the instance what the last supervisor has promised. Call it before the instance registers.

        Give `state_dir` if the application outlives us. Raises EnvironmentProblem.
        """
        registration = self._registration
        saved = inherited.encode()
        if state_dir:
            self._file = state_dir / FILE_NAME
            saved = saved or await on_disk_or(b"", state_dir, _read, self._file)
        state = restore(saved, registration.name, _uptime_s())
        if not (inherited and state.address == self._address):
            _listen(self._address, is_shared=False).close()  # or else we could join another instance's view
        taken = self._declared_ports()
        ports = {service: port for service, port in state.ports.items() if port not in taken}
        self._state = structs.replace(state, address=self._address, ports=ports)
        if not inherited:
            await asyncio.to_thread(self._remove_leftovers)
        self._warm_up = warm_up.WarmUp(is_over=state.is_warm)
        registration.instance = self._with_state(registration.instance)

    def listen(self) -> None:
        """Connections wait from now on until `serve`. Raises EnvironmentProblem."""
        self._listener = _listen(self._address, is_shared=True)

    async def serve(self) -> None:
        assert self._listener is not None
        if self._state.statuses:  # the agent has them now, and they would be outdated at a later registration
            self._state = structs.replace(self._state, statuses={})
            self._registration.instance = self._with_state(self._registration.instance)
            await self._save()
        api = self._registration.api
        self._view = View(Relay(api.registry, await asyncio.to_thread(api.tls_context)), self)
        await self._view.start(self._listener)
        log.info("mesh discovery listens", address=self._address)

    async def close(self) -> None:
        """After this, nothing here changes the registration."""
        self._is_closing.set()
        view = self._view
        self._view = None
        if view is not None:
            await view.close()
        await self._tasks.close()
        if view is not None and self._core.is_owner:
            if self._file is not None and self.registered.check_ids:
                self._state = structs.replace(self._state, statuses=await asyncio.to_thread(self._statuses))
            await self._save()  # with the uptime, by which the next boot knows that it is outdated
        if self._listener is not None:
            self._listener.close()

    @property
    def inheritance(self) -> str:
        return self._state.to_json().decode()

    def _statuses(self) -> dict[str, str]:
        with contextlib.suppress(WeftError):
            checks = self._registration.api.fresh_copy(SHORT_TIMEOUT_S).get("/v1/agent/checks")
            return {key: checks[key]["Status"] for key in self.registered.check_ids & checks.keys()}
        return {}

    def _remove_leftovers(self) -> None:
        """An instance outlives a supervisor that was killed, or stopped in maintenance."""
        api = self._registration.api.fresh_copy(SHORT_TIMEOUT_S)
        with contextlib.suppress(WeftError):
            check_ids, row_ids = own_rows.leftovers(api.get("/v1/agent/checks"), self.registered, self.own)
            for check_id in check_ids:
                api.call("PUT", f"/v1/agent/check/deregister/{check_id}")
            for row_id in row_ids:
                remove_instance(api, row_id)

    async def hold_back(self, verdict: HealthResult) -> HealthResult:
        """Fails an application that may still warm up, unless the operator has given a check for that."""
        checks = self._settings.checks
        if verdict.is_healthy and (checks.http_path or checks.grpc_service is not None):
            self._warm_up.on_registered()  # such a check says as much
        self._warm_up.on_check(time.monotonic(), is_listening=verdict.is_healthy)
        self._note_warm_up()
        if verdict.is_healthy and not self._warm_up.is_over:
            return verdict._replace(is_healthy=False, note=warm_up.NOTE)
        return verdict

    # --- for the view ---

    @property
    def own(self) -> Own:
        instance = self._registration.instance
        host = (instance.local_address or LOOPBACK[0]) if self._registration.is_local else ""
        return Own(instance.service, instance.id, instance.ports, host, instance.port)

    @property
    def token(self) -> str:
        return self._registration.api.token

    @property
    def registered(self) -> Registered:
        return self._state.registered

    @property
    def is_new_run(self) -> bool:
        return not self._warm_up.is_over

    def definition_with(self, registered: Registered) -> dict[str, Any]:
        definition = _described(self._registration.instance, registered, {}).definition()
        return {key: value for key, value in definition.items() if key not in ("Check", "Checks", "Connect")}

    async def usable_address(self, address: str) -> str:
        if not address or _is_callable(address):
            return address
        registration = self._registration
        usable = registration.instance.address or await asyncio.to_thread(registration.fetch_node_address)
        if usable != address:
            log.warning(
                "the application registers an address that is loopback, or not this machine's",
                address=address[:64],
                instead=usable,
            )
        return usable

    def on_registered(self) -> None:
        self._warm_up.on_registered()
        self._note_warm_up()

    def _note_warm_up(self) -> None:
        if self._warm_up.is_over != self._state.is_warm and self._core.is_owner:
            self._state = structs.replace(self._state, is_warm=self._warm_up.is_over)
            self._tasks.spawn(self._save(), "state")

    async def settled(self) -> None:
        await run_until_first(self._await_idle(), self._is_closing.wait())
        if not self._core.is_owner:
            raise Replaced
        if self._is_closing.is_set():
            raise Unavailable("the sidecar is stopping")

    async def adopt(self, registered: Registered) -> None:
        await self._change(lambda state: structs.replace(state, registered=registered))

    async def upstream(self, service: str) -> tuple[str, int]:
        """Raises Unavailable, and never names a port on which the sidecar has not listened."""
        upstream = self._upstream_to(service)
        if upstream is None or upstream not in self._served:
            if service not in self._opening:
                self._opening[service] = self._tasks.spawn(self._try_to_open(service), "upstream")
            if error := await asyncio.shield(self._opening[service]):
                raise error
            return await self.upstream(service)
        return upstream.host, upstream.port

    async def await_instance(self, service: str) -> None:
        ends = time.monotonic() + INSTANCE_S
        while service in await asyncio.to_thread(fetch_unready_upstreams, self._sidecar.ready_file):
            if time.monotonic() >= ends:
                return
            await asyncio.sleep(POLL_S)

    # --- upstreams ---

    async def _try_to_open(self, service: str) -> Exception | None:
        try:
            await self._open(service)
        except Replaced as error:
            return error
        except WeftError as error:
            log.warning("failed to open an upstream for mesh discovery", service=service, error=str(error))
            return Unavailable(str(error))
        finally:
            del self._opening[service]
        return None

    async def _open(self, service: str) -> None:
        ends = time.monotonic() + UPSTREAM_S
        if self._upstream_to(service) is None:
            await self._change(partial(self._with_port, service))
        upstream = self._upstream_to(service)
        assert upstream is not None
        if upstream.socket_path:
            raise Unavailable(f"the upstream {service} is a Unix socket, which the catalog cannot name")
        pause_s = POLL_S
        while True:
            listeners = await asyncio.to_thread(fetch_listeners, self._sidecar.ready_file)
            if listeners.get(service) == upstream.address:
                self._served.add(upstream)
                return
            if not self._core.is_owner:
                raise Replaced
            if time.monotonic() >= ends:
                break
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, POLL_MAX_S)
        if listeners.get(service) != "":
            raise Unavailable(f"the sidecar has not got its upstream {service}; see: weft proxies")
        await self._change(lambda state: state.without_port(service))  # the next question picks another
        raise Unavailable(f"the sidecar cannot listen on {upstream.address} for {service}")

    def _with_port(self, service: str, state: State) -> State:
        if service in state.ports:  # its registration has failed before
            return state
        if len(state.ports) >= SERVICES_MAX:
            raise Unavailable(f"it leads to {SERVICES_MAX} services already; add --upstream {service}=PORT")
        purpose = f"{self._registration.instance.id} to {service}"
        port = pick_port(purpose, {*self._declared_ports(), *state.ports.values()})
        return structs.replace(state, ports=state.ports | {service: port})

    def _declared_ports(self) -> set[int]:
        instance = self._registration.instance
        of_upstreams = (upstream.port for upstream in instance.upstreams)
        return {*instance.ports, *of_upstreams, instance.sidecar_port, instance.redirect_port}

    def _upstream_to(self, service: str) -> Upstream | None:
        upstreams = self._registration.instance.all_upstreams
        return next((upstream for upstream in upstreams if upstream.service == service), None)

    async def _change(self, changed: Callable[[State], State]) -> None:
        """Saves and registers the changed state. Takes it back if the registry finds it invalid."""
        async with self._changing:
            await self.settled()
            before = self._state
            self._state = changed(before)
            try:
                await self._settings.change(self._with_state)
            except ApiError as refusal:
                if refusal.status == INVALID:
                    self._state = before
                raise
            finally:
                await self._save()

    async def _save(self) -> None:
        if self._file is not None:
            saver = saver_of(self._file.parent)
            saver.save(self._file, structs.replace(self._state, uptime_s=_uptime_s()).to_json())
            await saver.flush()

    def _with_state(self, instance: Instance) -> Instance:
        upstreams = tuple(Upstream(service, port) for service, port in self._state.ports.items())
        return replace(_described(instance, self.registered, self._state.statuses), discovered=upstreams)

    async def _await_idle(self) -> None:
        await self._is_idle()


def _described(instance: Instance, registered: Registered, statuses: Mapping[str, str]) -> Instance:
    described = replace(
        instance,
        own_address=registered.address,
        own_checks=lasting_checks(registered, statuses),
        own_tags=registered.tags,
        own_meta=tuple(registered.meta.items()),
        own_rest=tuple(registered.rest.items()),
        own_notes=own_rows.notes_on(registered),
    )
    own = Own(instance.service, instance.id, instance.ports, "")
    rows = (
        own_rows.further_definition(it, own, described.listed_address, statuses) for it in registered.further
    )
    return replace(described, further_rows=tuple(rows))


def _is_callable(address: str) -> bool:
    """A host name is taken to be this machine's, as permissive mode takes it."""
    if not is_ip(address):
        return address.lower() != "localhost"
    return not (is_loopback(address) or ip_address(address).is_unspecified) and is_local_address(address)


def _listen(address: str, *, is_shared: bool) -> socket.socket:
    """A shared address is open to the successor of a hot restart too. Raises EnvironmentProblem."""
    host, port = split_host_port(address)
    try:
        return socket.create_server((host, port), family=address_family(host), reuse_port=is_shared)
    except OSError as error:
        problem = f"cannot listen on {address} ({os.strerror(error.errno or 0)})"
        raise EnvironmentProblem(f"{problem}; give another --discovery-addr") from None


def _uptime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _read(path: Path) -> bytes:
    with contextlib.suppress(OSError):
        return path.read_bytes()
    return b""
