"""The API's listeners without TLS: on loopback, for containers, and on a Unix socket."""

import asyncio
import errno
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from aiohttp import web

from weft.kernel.addresses import join_host_port
from weft.kernel.errors import ConfigError, PortTaken

from ..api.connection import Connections
from ..api.listener_rewrites import ListenerRewrites
from ..api.server import BACKLOG, SHUTDOWN_S, Api
from ..host import LOOPBACK
from ..ui.settings import UiSettings
from .listener_settings import ListenerSettings, SocketSettings

EVERY_ADDRESS = "0.0.0.0"


class Listeners:
    """The API's listeners without TLS. `plain` has the `host:port` of each one that serves other machines."""

    def __init__(self, settings: ListenerSettings, ui: UiSettings) -> None:
        self.plain: list[str] = []
        self._settings = settings
        self._ui = ui
        self._servers: list[asyncio.Server] = []
        self._connections: list[Connections] = []
        self._file: tuple[Path, os.stat_result] | None = None

    async def start(self, api: Api, loopback: str, port: int) -> str:
        """Starts all listeners, and returns the loopback `host:port`. Raises PortTaken, ConfigError."""
        http = ""
        entrances = ListenerRewrites(self._settings.plain_hosts, self._ui)
        for address in self._settings.plain:
            # Linux cannot bind one port both on loopback and on 0.0.0.0, so one listener serves both.
            is_shared = address in ((LOOPBACK, port), (EVERY_ADDRESS, port)) and port != 0
            entrance = entrances.rewrite_shared if is_shared else entrances.rewrite_plain
            self.plain.append(await self._listen(self._protocol_factory(api, entrance), *address))
            if is_shared:
                http = join_host_port(LOOPBACK, port)
        http = http or join_host_port(loopback, await api.start(loopback, port))
        if wanted := self._settings.socket:
            connections = self._protocol_factory(api, entrances.rewrite_unix)
            bound = _bind(wanted)
            self._file = wanted.path, wanted.path.lstat()
            loop = asyncio.get_running_loop()
            self._servers.append(await loop.create_unix_server(connections, sock=bound, backlog=BACKLOG))
        return http

    def _protocol_factory(
        self, api: Api, entrance: Callable[[web.BaseRequest], Awaitable[web.BaseRequest]]
    ) -> Connections:
        connections = api.with_rewrite(entrance)
        connections.start()
        self._connections.append(connections)
        return connections

    async def _listen(self, connections: Connections, host: str, port: int) -> str:
        try:
            server = await asyncio.get_running_loop().create_server(connections, host, port, backlog=BACKLOG)
        except OSError as error:
            raise PortTaken(
                f"plain HTTP cannot listen on {join_host_port(host, port)} ({error.strerror}): "
                "set --plain-http-address to an address of this machine, and a free port"
            ).at_port(port, error) from error
        self._servers.append(server)
        return join_host_port(host, server.sockets[0].getsockname()[1])

    def ready_info(self) -> dict[str, str]:
        entries = {
            "plain_http": " ".join(self.plain),
            "http_socket": str(self._file[0]) if self._file else "",
        }
        return {key: text for key, text in entries.items() if text}

    async def close(self) -> None:
        if self._file:
            path, ours = self._file
            with suppress(OSError):
                if os.path.samestat(path.lstat(), ours):
                    path.unlink()
        for server in self._servers:
            server.close()
        for connections in self._connections:
            await connections.stop()
            connections.pre_shutdown()
            await connections.shutdown(SHUTDOWN_S)


def _bind(wanted: SocketSettings) -> socket.socket:
    """Binds the Unix socket. Sets its mode and owner before it listens, so that no unauthorised client can
    connect in between. Raises PortTaken, ConfigError."""
    path = wanted.path
    bound = socket.socket(socket.AF_UNIX)
    remedy = "name a file of at most 107 bytes, in a directory that this process may write"
    try:
        _remove_stale(path)
        bound.bind(str(path))
        path.chmod(wanted.mode)
        if (wanted.user, wanted.group) != (-1, -1):
            remedy = "only root can choose any --http-socket-owner; under systemd, set Group= instead"
            os.chown(path, wanted.user, wanted.group, follow_symlinks=False)
    except OSError as error:
        bound.close()
        if error.errno == errno.EADDRINUSE:
            what = "another process listens there" if path.is_socket() else "another file has that name"
            raise PortTaken(f"--http-socket {path}: {what}; choose another path") from error
        raise ConfigError(f"--http-socket {path}: {error.strerror or error}; {remedy}") from error
    return bound


def _remove_stale(path: Path) -> None:
    """Removes a socket file on which nobody listens. A killed process leaves such a file behind."""
    if path.is_socket() and not path.is_symlink():
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            if probe.connect_ex(str(path)) == errno.ECONNREFUSED:
                path.unlink()
