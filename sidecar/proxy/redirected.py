"""The transparent listener: it hands a redirected connection to the upstream that the application dialled."""

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable, Mapping
from typing import cast

from weft.kernel.aio import Tasks
from weft.protocol.ports import without_port

from ..config.snapshot import Snapshot
from ..telemetry.stats import ConnectionSeries
from .connection_manager import ConnectionManager
from .socket_options import original_destination

Upstreams = Mapping[str, str]
"""The names of upstreams by original destination: `address:port`, or a bare address for all other ports."""


def upstreams_by_destination(snapshot: Snapshot) -> dict[str, str]:
    return {
        at: name for name, upstream in snapshot.upstreams.items() for at in upstream.original_destinations
    }


def _lookup(by_destination: Upstreams, transport: asyncio.BaseTransport) -> str | None:
    host, port = original_destination(transport.get_extra_info("socket")) or ("", 0)
    return by_destination.get(f"{host}:{port}") or by_destination.get(host)


def close_misrouted(managers: Mapping[str, ConnectionManager], old: Snapshot, new: Snapshot) -> None:
    """Ends the connections whose destination has become another port of their service. An application may
    dial a port before any instance has registered it, and would then stay at the default port."""
    now = upstreams_by_destination(new)
    moved = {without_port(name) for _, name in now.items() - upstreams_by_destination(old).items()}
    for name in (name for name in old.upstreams if without_port(name) in moved):
        managers[name].abort_undetected()
        for conn in list(managers[name].connections):
            if conn.aio is not None and not conn.closing and _lookup(now, conn.aio) not in (name, None):
                conn.abort_with("port_changed", destination=name)


class Redirected(asyncio.Protocol):
    """Hands a redirected connection to the upstream that the application dialled.

    Refuses direct connections, so that a stranger cannot use the service's identity.
    """

    def __init__(
        self, upstreams: Upstreams, accept: Callable[[str], asyncio.BaseProtocol], counted: ConnectionSeries
    ) -> None:
        self._upstreams = upstreams
        self._accept = accept
        self._counted = counted

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        upstream = _lookup(self._upstreams, transport)
        if upstream is None:
            self._counted.count_refusal("unknown_destination")
            cast(asyncio.Transport, transport).abort()
            return
        protocol = self._accept(upstream)
        transport.set_protocol(protocol)
        protocol.connection_made(transport)


class Delayed(asyncio.Protocol):
    """Leaves a connection unread until `ready` is done, and then gives it to `accept`.

    Meanwhile its task is in `waiting`.
    """

    def __init__(
        self,
        ready: Awaitable[None],
        accept: Callable[[], asyncio.BaseProtocol],
        tasks: Tasks,
        waiting: set[asyncio.Task[None]],
    ) -> None:
        self._ready = ready
        self._accept = accept
        self._tasks = tasks
        self._waiting = waiting

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop starts to read after this call even if it pauses. So the socket gets a new transport later.
        held = socket.socket(fileno=os.dup(transport.get_extra_info("socket").fileno()))
        cast(asyncio.Transport, transport).abort()
        task = self._tasks.spawn(self._resume(held), "first connection to an upstream")
        self._waiting.add(task)
        task.add_done_callback(self._waiting.discard)

    async def _resume(self, held: socket.socket) -> None:
        with held:
            await self._ready
            await asyncio.get_running_loop().connect_accepted_socket(self._accept, held.dup())
