"""Decides when the plaintext listeners of a permissive service are open.

A listener has the number of its application's port. If it came first, an application that binds all
addresses could not start. So it is open only while the application listens.

A drain does not close it: callers outside the mesh cache addresses, and would be served without the sidecar.
"""

import asyncio
from collections.abc import Callable, Collection
from functools import partial

from weft.kernel.addresses import is_loopback
from weft.kernel.aio import Tasks, next_tick

from ..config.snapshot import Address, Inbound, Snapshot
from .app_outage import is_listening
from .inbound_ports import InboundPorts
from .listener_set import PLAINTEXT, ListenerSpec

STARTING_POLL_S = 0.025  # short, because the catalog sends callers as soon as the application listens
DRAINING_POLL_S = 0.1  # a closed port sends callers on, but an open one without application fails them
RUNNING_POLL_S = 1.0
PROBE_S = 1.0


class PlaintextListeners:
    """Calls `changed` when a listener should open or close."""

    def __init__(self, ports: InboundPorts, tasks: Tasks, changed: Callable[[], None]) -> None:
        self._ports = ports
        self._tasks = tasks
        self._changed = changed
        self._open_ports: list[Inbound] = []
        self._watches: dict[Address, asyncio.Task[None]] = {}  # by the application's address
        self._listening: set[Address] = set()
        self._is_draining = False

    def configure(self, snapshot: Snapshot) -> None:
        inbound = snapshot.inbound
        self._open_ports = [port for port in (inbound, *inbound.other_ports.values()) if port.plaintext]
        watched = {port.app for port in self._open_ports if _may_collide(port)}
        self._listening &= watched
        for app in self._watches.keys() - watched:
            self._watches.pop(app).cancel()
        for app in watched - self._watches.keys():
            self._watches[app] = self._tasks.spawn_loop(partial(self._watch, app), "plaintext port")
        self._is_draining = snapshot.draining

    def specs(self, taken: Collection[Address]) -> dict[str, ListenerSpec]:
        """Returns the listeners that should be open now. `taken` has the addresses of the other listeners."""
        return {
            PLAINTEXT + port.port: ListenerSpec(
                port.plaintext, self._ports.by_name[port.port].accept_plaintext
            )
            for port in self._open_ports
            if port.plaintext and port.plaintext not in taken and self._is_due(port)
        }

    def _is_due(self, port: Inbound) -> bool:
        return port.app in self._listening or not _may_collide(port)

    async def _watch(self, app: Address) -> None:
        while True:
            is_up = await is_listening(app, PROBE_S)
            if is_up != (app in self._listening):
                self._listening ^= {app}
                self._on_changed()
            period_s = DRAINING_POLL_S if self._is_draining else RUNNING_POLL_S
            await (next_tick(period_s) if is_up else asyncio.sleep(STARTING_POLL_S))

    def _on_changed(self) -> None:
        self._changed()
        for port in self._open_ports:
            if not self._is_due(port):
                self._ports.by_name[port.port].drain_plaintext()


def _may_collide(port: Inbound) -> bool:
    app = port.app
    return port.plaintext is not None and app.port == port.plaintext.port and is_loopback(app.host)
