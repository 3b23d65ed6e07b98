"""Gives each new sidecar the rows of mesh discovery. `sidecar/lifecycle/rows_link.py` has the protocol."""

import asyncio
import contextlib
import json
import secrets
import socket
from collections.abc import Callable, Collection

from weft.host import socket_channel
from weft.kernel.aio import Tasks
from weft.kernel.errors import EnvironmentProblem
from weft.protocol.rows import LINE_BYTES_MAX, NO_ROWS, VARIABLE, Readiness, Rows


class RowsChannel:
    """Talks to one sidecar at a time, the process that `sidecar_pid` names. `rows` returns them all."""

    def __init__(self, sidecar_pid: Callable[[], int], rows: Callable[[], Rows]) -> None:
        self._sidecar_pid = sidecar_pid
        self._rows = rows
        self._listener: socket.socket | None = None
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._sent = NO_ROWS
        self._asking = asyncio.Lock()
        self.environment: dict[str, str] = {}  # tells the sidecar where to ask

    def open(self, tasks: Tasks) -> None:
        """Raises EnvironmentProblem."""
        name = f"weft-rows-{secrets.token_hex(8)}"
        self._listener = listener = socket.socket(socket.AF_UNIX)
        try:
            listener.bind(f"\0{name}")
            listener.listen()
        except OSError as error:
            raise EnvironmentProblem(f"--mesh-discovery needs a Unix socket: {error.strerror}") from None
        listener.setblocking(False)
        self.environment = {VARIABLE: name}
        tasks.spawn_loop(lambda: self._serve(listener), "rows for the sidecar")

    def close(self) -> None:
        self._hang_up()
        if self._listener is not None:
            self._listener.close()

    async def ask(self, hosts: Collection[str]) -> Readiness | None:
        """Sends what has changed, and asks about `hosts`. Returns None while no sidecar runs."""
        async with self._asking:
            if self._streams is None:
                return None
            reader, writer = self._streams
            rows = self._rows()
            writer.write(json.dumps(rows.changes_since(self._sent) | {"hosts": list(hosts)}).encode() + b"\n")
            self._sent = rows
            with contextlib.suppress(ConnectionError):
                if (line := await reader.readline()).endswith(b"\n"):
                    answer = json.loads(line)
                    return Readiness(*(answer[field] for field in Readiness._fields))
            self._hang_up()
            return None

    async def _serve(self, listener: socket.socket) -> None:
        while True:
            channel, _ = await asyncio.get_running_loop().sock_accept(listener)
            if socket_channel.peer_pid(channel) != (self._sidecar_pid() or None):
                channel.close()
                await asyncio.sleep(0)  # a waiting client is accepted without a pause
                continue
            async with self._asking:
                self._hang_up()
                self._streams = await asyncio.open_unix_connection(sock=channel, limit=LINE_BYTES_MAX)
            await self.ask(())

    def _hang_up(self) -> None:
        if self._streams is not None:
            self._streams[1].close()
        self._streams = None
        self._sent = NO_ROWS
