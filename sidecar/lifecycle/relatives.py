"""Counts the other processes of an instance that run after hot restarts. Each of them must confirm a deny.

The connection of a hand-over stays open and silent, so each side notices the other's end. A process also
passes its connections to older processes on to its successor.
"""

import asyncio
import socket
from collections.abc import Callable


class Relatives:
    """Calls `on_change` whenever the count has changed. It keeps copies of the connections that it gets."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self.older: list[socket.socket] = []
        self._newer: list[socket.socket] = []

    def count(self) -> int:
        return len(self.older) + len(self._newer)

    def add_older(self, connection: socket.socket) -> None:
        self._watch(connection.dup(), self.older)

    def add_newer(self, connection: socket.socket) -> None:
        self._watch(connection.dup(), self._newer)

    def _watch(self, connection: socket.socket, among: list[socket.socket]) -> None:
        def on_end() -> None:
            _drop(connection, among)
            self._on_change()

        among.append(connection)
        asyncio.get_running_loop().add_reader(connection.fileno(), on_end)
        self._on_change()

    def close(self) -> None:
        for among in self.older, self._newer:
            for connection in list(among):
                _drop(connection, among)


def _drop(connection: socket.socket, among: list[socket.socket]) -> None:
    asyncio.get_running_loop().remove_reader(connection.fileno())
    among.remove(connection)
    connection.close()
