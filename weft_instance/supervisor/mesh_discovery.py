"""Runs the HTTP API of `--mesh-discovery`, and keeps each address that it gives out tied to one catalog row.

Each service that the application finds becomes an upstream of the registration. Its rows do not.
If the registration is full, services that have gone make room.
Only a supervisor with the flag imports this module.
"""

import asyncio
import contextlib
import os
import socket
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import structlog
from msgspec import structs

from weft.api_client.client import ApiError
from weft.api_client.instances import remove_instance
from weft.host.own_address import address_family, is_local_address
from weft.kernel.addresses import is_ip, is_loopback, split_host_port
from weft.kernel.aio import Tasks, run_until_first
from weft.kernel.blocking import on_disk_or
from weft.kernel.errors import ConfigError, EnvironmentProblem, Unavailable, WeftError
from weft.kernel.saver import saver_of
from weft.protocol.rows import LISTENER_HOST

from ..discovery import own_rows, warm_up
from ..discovery.answers import Found
from ..discovery.registration import Own, lasting_checks
from ..discovery.relay import Relay, Sender
from ..discovery.state import SERVICES_MAX, Registered, State, restore
from ..discovery.supervised import Replaced
from ..discovery.view import View
from .application_check import LOOPBACK
from .core import Core, HealthResult
from .gone_services import GoneServices
from .instance import SHORT_TIMEOUT_S, Instance, Registration, Upstream
from .live_settings import LiveSettings
from .own_sidecar import OwnSidecar
from .picked_ports import pick_port, release_port
from .row_addresses import RowAddresses
from .upstream_sockets import UpstreamSockets

FILE_NAME = "discovery.json"
INVALID = 400
WATCHED_FROM = SERVICES_MAX // 2  # with more upstreams, each new one first notes which services have gone

log = structlog.get_logger(__name__)


class MeshDiscovery:
    """The `Supervised` of the view at `address`. `is_idle` returns once no hot restart is under way.

    `users` are those of the instance and of its application.
    """

    def __init__(
        self,
        address: str,
        registration: Registration,
        sidecar: OwnSidecar,
        sockets: UpstreamSockets,
        settings: LiveSettings,
        core: Core,
        is_idle: Callable[[], Awaitable[object]],
        users: Collection[int] = (),
    ) -> None:
        self.trusted_users = (0, *users)
        self._address = address
        self._registration = registration
        self._settings = settings
        self._core = core
        self._is_idle = is_idle
        self._state = State()
        self._warm_up = warm_up.WarmUp()
        self._gone = GoneServices()
        self._file: Path | None = None
        self._listener: socket.socket | None = None
        self._view: View | None = None
        self._changing = asyncio.Lock()
        self._tasks = Tasks()
        self._is_closing = asyncio.Event()
        self._sockets = sockets
        self._rows = RowAddresses(self, sidecar.ask_about_rows, self._tasks)
        sidecar.get_rows = self._rows.rows
        self.on_saved: Callable[[str], None] | None = None  # gets each new `inheritance`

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
        if not ((inherited and state.address == self._address) or self._address in self._sockets.addresses):
            _listen(self._address, is_shared=False).close()  # or else we could join another instance's view
        taken = self._declared_ports()
        ports = {service: port for service, port in state.ports.items() if port not in taken}
        self._state = structs.replace(state, address=self._address, ports=ports)
        if not inherited:
            await asyncio.to_thread(self._remove_leftovers)
        self._warm_up = warm_up.WarmUp(is_over=state.is_warm)
        registration.instance = self._with_state(registration.instance)

    @property
    def listener_addresses(self) -> set[str]:
        return {f"{LISTENER_HOST}:{port}" for port in self._state.listener_ports}

    def listen(self) -> None:
        """Connections wait from now on until `serve`. Raises EnvironmentProblem."""
        self._listener = self._sockets.pin(self._address, partial(_listen, self._address, is_shared=True))

    async def serve(self) -> None:
        assert self._listener is not None
        if self._state.statuses:  # the agent has them now, and they would be outdated at a later registration
            self._state = structs.replace(self._state, statuses={})
            self._registration.instance = self._with_state(self._registration.instance)
        await self._save()  # also because the last supervisor may have had another state directory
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
    def sender(self) -> Sender:
        api = self._registration.api
        return Sender.with_token(api.secret_in_use, api.spare.secret)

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

    async def addresses(self, found: Sequence[Found]) -> tuple[list[str], Sequence[int]]:
        return await self._rows.addresses(found)

    # --- for `RowAddresses` ---

    @property
    def state(self) -> State:
        return self._state

    @property
    def is_owner(self) -> bool:
        return self._core.is_owner

    def has_upstream(self, service: str) -> bool:
        registered = self._registration.instance.discovered
        return service in self._state.ports and any(upstream.service == service for upstream in registered)

    def pick_port(self, purpose: str, state: State) -> int:
        given = {*self._declared_ports(), *state.ports.values(), *state.listener_ports}
        return pick_port(f"{self._registration.instance.id} to {purpose}", given)

    async def add_upstreams(self, services: Collection[str]) -> None:
        spare = await self._find_spare(services)
        await self._change(partial(self._with_ports, services, spare))

    async def keep(self, changed: Callable[[State], State]) -> None:
        """Saves a change that the registration does not show."""
        async with self._changing:
            await self.settled()
            self._state = changed(self._state)
            await self._save()

    async def _find_spare(self, services: Collection[str]) -> set[str]:
        """Returns the services whose upstreams should make room for these."""
        needed = {*self._declared_services(), *services}
        total = len({*needed, *self._state.ports})
        if total <= WATCHED_FROM:
            return set()
        in_use = needed | self._rows.awaited_services
        others = [service for service in self._state.ports if service not in in_use]
        lacking = max(0, total - SERVICES_MAX)
        api = self._registration.api.fresh_copy(SHORT_TIMEOUT_S)
        try:
            return set(await asyncio.to_thread(self._gone.find_spare, api, others, lacking))
        except WeftError:
            if lacking:
                raise
            return set()

    def _with_ports(self, services: Collection[str], spare: set[str], state: State) -> State:
        state = state.without_services(spare - self._rows.awaited_services)  # one may have returned
        if len({*self._declared_services(), *state.ports, *services}) > SERVICES_MAX:
            raise ConfigError(f"the instance has {SERVICES_MAX} upstreams, and can call no further service")
        for service in services:
            if service not in state.ports:  # or else its registration has failed before
                state = structs.replace(state, ports=state.ports | {service: self.pick_port(service, state)})
        return state

    def _declared_services(self) -> set[str]:
        instance = self._registration.instance
        return {
            *(upstream.service for upstream in instance.upstreams),
            *(name for _, name in instance.caught),
        }

    def _declared_ports(self) -> set[int]:
        instance = self._registration.instance
        of_upstreams = (upstream.port for upstream in instance.upstreams)
        return {*instance.ports, *of_upstreams, instance.sidecar_port, instance.redirect_port}

    async def _change(self, changed: Callable[[State], State]) -> None:
        """Saves and registers the changed state. Takes it back if the registry finds it invalid."""
        async with self._changing:
            await self.settled()
            before = self._state
            self._state = changed(before)
            reserved = {*before.ports.values(), *self._state.ports.values()}
            try:
                await self._settings.change(self._with_state)
            except ApiError as refusal:
                if refusal.status == INVALID:
                    self._state = before
                raise
            finally:
                for port in reserved.difference(self._state.ports.values()):
                    release_port(port)
                await self._save()

    async def _save(self) -> None:
        if self.on_saved is not None:
            self.on_saved(self.inheritance)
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
        own_rows.further_definition(row, own, described.listed_address, statuses)
        for row in registered.further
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
