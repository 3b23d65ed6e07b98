"""The applications and the callers of the model's forgeries, without their proxies."""

import asyncio
from contextlib import suppress
from itertools import product

from tests.guards.draws import forged_headers, received_in
from tests.guards.model import WAYS
from tests.support.data_plane.http1 import calling
from tests.support.processes import free_port
from tests.support.protocols.listener import listening

PLACES = ("orders", "orders:admin")
OPEN = {("default-intention", "*"): {"Action": "allow"}}


class CallersAndApps:
    def __init__(self):
        self.received = None
        self.ports = {it: free_port() for it in product(PLACES, WAYS)}

    async def listen(self, stack):
        """Returns the ports of orders, of orders:admin and of the authoriser."""
        servers = self._application, self._application, self._authorizer
        return [await stack.enter_async_context(listening(it)) for it in servers]

    async def _application(self, reader, writer):
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        if head.startswith("GET"):
            self.received = received_in([it.split(": ", 1) for it in head.splitlines()[1:-1]])
        writer.write(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n")

    async def _authorizer(self, reader, writer):
        has_cookie = b"cookie: guest" in await reader.readuntil(b"\r\n\r\n")
        status = 200 if has_cookie else 401
        writer.write(
            b"HTTP/1.1 %d -\r\nx-user: guest\r\ncontent-length: 0\r\nconnection: close\r\n\r\n" % status
        )

    async def receives(self, forgery, address=None):
        """`address` is the (port, host) that a caller without a sidecar dials."""
        address = address or [self.ports[forgery.call.place, forgery.way]]
        self.received = None
        lines = "".join(f"{name}: {it}\r\n" for name, it in forged_headers(forgery).items())
        with suppress(ConnectionError, asyncio.IncompleteReadError):
            async with calling(*address) as (reader, writer):
                writer.write(f"GET / HTTP/1.1\r\nHost: orders\r\n{lines}\r\n".encode())
                await reader.readuntil(b"\r\n\r\n")
        return self.received
