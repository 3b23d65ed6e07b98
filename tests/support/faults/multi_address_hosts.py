"""Names with several addresses on loopback, and addresses that stay silent. Nothing here needs root."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import uvloop

NAME = "several.test"
LIVE = "127.0.0.1"
SILENT, CLOSED = "127.0.77.2", "127.0.77.3"
"""No other test may bind these addresses: a port that the kernel picks at LIVE must be free here too."""


def resolve(monkeypatch: pytest.MonkeyPatch, *addresses: str, name: str = NAME) -> None:
    """Gives the name these addresses in this order, for blocking code and on both loops."""
    real = socket.getaddrinfo

    def look_up(host: str, *more: Any, **named: Any) -> list[Any]:
        return [found for it in (addresses if host == name else [host]) for found in real(it, *more, **named)]

    async def look_up_on_loop(_loop: object, host: str, port: int, **named: Any) -> list[Any]:
        return look_up(host, port, **named)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(uvloop.Loop, "getaddrinfo", look_up_on_loop)


@contextmanager
def silent(port: int, address: str = SILENT) -> Iterator[int]:
    """A listener whose backlog is full: the kernel drops each further SYN. Yields its port."""
    listener = socket.create_server((address, port), backlog=0)
    with listener, socket.create_connection(listener.getsockname()):
        yield listener.getsockname()[1]
