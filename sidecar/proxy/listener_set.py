"""Keeps the listeners of a process equal to those that its configuration wants."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple

import structlog

from weft.host import open_files
from weft.kernel.aio import Tasks
from weft.kernel.errors import PortTaken, WeftError
from weft.kernel.tenant import TENANT

from ..config.snapshot import Address
from ..lifecycle.sockets import Binder
from ..telemetry.stats import Telemetry
from .cuts import report_fd_limit
from .listener import Listener, Refused

INBOUND = ""
"""The name of the listener for other sidecars. It keeps its old address until a new one is bound."""
PLAINTEXT = "(plaintext)"
"""Begins the name of each listener for callers outside the mesh. The sidecar starts without them."""
ROWS = "(rows)"
"""Begins the name of each listener of mesh discovery. The sidecar starts without them too."""

log = structlog.get_logger(__name__)


class ListenerSpec(NamedTuple):
    address: Address
    accept: Callable[[], asyncio.BaseProtocol]
    tls: bool = False  # its callers are proxies
    shared: bool = False  # another sidecar of this machine may serve the port in our place


class ListenerSet:
    def __init__(self, binder: Binder, tasks: Tasks, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._binder = binder
        self._tasks = tasks
        self._wanted: Mapping[str, ListenerSpec] = {}
        self._bound: dict[str, Listener] = {}
        self._unbound: dict[str, str] = {}  # maps a listener's name to its bind error
        self._binding = asyncio.Lock()
        self._closed = False

    async def start(self, wanted: Mapping[str, ListenerSpec]) -> None:
        """Binds all listeners. On PortTaken or EnvironmentProblem, closes them all and raises the error."""
        self._wanted = wanted
        async with self._binding:  # an update may come meanwhile
            for name, spec in wanted.items():
                try:
                    await self._listen(name, spec)
                except WeftError as error:
                    is_optional = name.startswith((PLAINTEXT, ROWS))
                    if not (is_optional or (spec.shared and isinstance(error, PortTaken))):
                        self.close()
                        raise
                    self._on_bind_failed(name, error)

    def update(self, wanted: Mapping[str, ListenerSpec]) -> None:
        """Closes unwanted listeners now, and binds new ones in the background."""
        if self._closed:
            return
        self._wanted = wanted
        self._close_unwanted()
        self._tasks.spawn(self._rebind(), "bind listeners")

    def retry_binds(self) -> None:
        if self._unbound and not self._binding.locked():
            self._tasks.spawn(self._rebind(), "bind listeners again")

    def close(self) -> None:
        """Closes all listeners. Existing connections stay open."""
        self._closed = True
        self._wanted = {}
        self._close_unwanted()

    async def close_for_drain(self) -> list[asyncio.Task[None]]:
        """Closes all listeners. Returns tasks that last until all accepted connections have ended.

        That includes those which no connection manager knows yet, as during a TLS handshake.
        """
        servers = [server for listener in self._bound.values() for server in listener.servers]
        ends = [self._tasks.spawn(server.wait_closed(), "accepted connections") for server in servers]
        await asyncio.sleep(0)  # uvloop waits only if `wait_closed` begins before `close`
        self.close()
        return ends

    def bound_addresses(self) -> dict[str, str]:
        return {name: str(listener.address) for name, listener in self._bound.items()}

    def unbound_addresses(self) -> dict[str, str]:
        return {name: str(self._wanted[name].address) for name in self._unbound}

    def _close_unwanted(self) -> None:
        for name in self._bound.keys() - self._wanted.keys():
            self._bound.pop(name).close()
        for name in self._unbound.keys() - self._wanted.keys():
            del self._unbound[name]

    async def _rebind(self) -> None:
        async with self._binding:
            wanted = self._wanted
            for name, listener in list(self._bound.items()):
                if name != INBOUND and listener.declared != wanted[name].address:
                    self._bound.pop(name).close()  # close before binding, as two listeners may swap addresses
            for name, spec in wanted.items():
                if self._wanted is not wanted:
                    return
                try:
                    await self._listen(name, spec)
                    self._unbound.pop(name, None)
                except WeftError as error:
                    self._on_bind_failed(name, error)

    async def _listen(self, name: str, wanted: ListenerSpec) -> None:
        if existing := self._bound.get(name):
            existing.accept = partial(self._accept, wanted.accept)
            if existing.declared == wanted.address:
                return
        listener = Listener(wanted.address, partial(self._accept, wanted.accept), self._binder)
        await listener.start(tls=wanted.tls)
        if existing:
            existing.close()
        if name in self._wanted:
            self._bound[name] = listener
        else:
            listener.close()

    def _accept(self, accept: Callable[[], asyncio.BaseProtocol]) -> asyncio.BaseProtocol:
        """Refuses connections near the limit of open files, before the loop drops them silently."""
        if open_files.is_near_limit(tenant := TENANT.get()):
            report_fd_limit(self._telemetry)
            return Refused()
        if tenant:
            tenant.connections += 1
        return accept()

    def _on_bind_failed(self, name: str, error: WeftError) -> None:
        if name not in self._wanted or self._unbound.get(name) == str(error):
            return
        self._unbound[name] = str(error)
        if self._wanted[name].shared:
            log.info("failed to bind the forward proxy; another sidecar may serve it", error=str(error))
        elif name.startswith(PLAINTEXT):
            log.warning(
                "failed to open the plaintext port; retrying. If the application holds it, "
                "its callers bypass the sidecar: bind it to 127.0.0.1",
                address=str(self._wanted[name].address),
                error=str(error),
            )
        elif name == INBOUND:
            log.error("failed to bind the new inbound listener; keeping the old one", error=str(error))
        else:
            log.error("failed to bind a listener; retrying", upstream=name, error=str(error))
