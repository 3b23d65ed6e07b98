"""Listening sockets on which nobody accepts, so that connections wait for the next sidecar."""

import contextlib
import os
import socket

from weft.host.connection_owner import mark_guarded
from weft.host.unix_sockets import UNIX

HOLD_S = 15.0  # how long connections wait for a sidecar; a restart takes 2 to 5 s
BACKLOG = 4096  # as the sidecar's
REFUSING = "no sidecar has returned; refusing the application's connections"


class HeldSockets(dict[str, list[socket.socket]]):
    """The sockets of each address."""

    def replace(self, address: str, sockets: list[socket.socket]) -> None:
        for listener in self.pop(address, ()):
            listener.close()
        if sockets:
            self[address] = sockets

    def release(self, address: str, *, removes_file: bool = True) -> None:
        self.replace(address, [])
        if removes_file and address.startswith(UNIX):
            with contextlib.suppress(OSError):
                os.unlink(address.removeprefix(UNIX))  # noqa: PTH108

    def close(self) -> None:
        for address in list(self):
            self.replace(address, [])

    def refuse(self) -> None:
        """Resets the waiting connections, and refuses new ones. TCP ports stay reserved."""
        for address, sockets in list(self.items()):
            if address.startswith(UNIX):
                self.release(address)
                continue
            for listener in sockets:
                with contextlib.suppress(OSError):  # it does not listen
                    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)  # or others could bind
                    mark_guarded(listener, False)  # its guard ends when it stops listening
                    listener.shutdown(socket.SHUT_RD)

    def take(self, address: str) -> list[socket.socket]:
        """Gives the sockets away, listening. Returns none if that fails, and the caller then binds anew."""
        try:
            for listener in () if address.startswith(UNIX) else self.get(address, ()):
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignores closed connections
                listener.listen(BACKLOG)
        except OSError:
            self.replace(address, [])
        return self.pop(address, [])
