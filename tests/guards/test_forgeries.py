"""What the application receives agrees with the model, whichever way the caller takes."""

import asyncio
from contextlib import AsyncExitStack, suppress
from itertools import product

import pytest

from registry.mesh.compile import ProxyCompiler, Settings
from registry.mesh.unread_ports import unread_ports
from tests.guards.draws import CHECK, forged_headers, received_in, upstream_to
from tests.guards.model import FORGED, FORGERIES, WAYS, Model
from tests.support.http1 import calling
from tests.support.ingress import definition
from tests.support.listener import listening
from tests.support.processes import free_port
from tests.support.registry import running_registry
from tests.traffic.mesh import Mesh

PLACES = ("orders", "orders:admin")
OPEN = {("default-intention", "*"): {"Action": "allow"}}


class Site:
    def __init__(self):
        self.received = None
        self.ports = {it: free_port() for it in product(PLACES, WAYS)}

    async def start(self, mesh):
        servers = self._application, self._application, self._authorizer
        http, admin, auth = [await mesh.stack.enter_async_context(listening(it)) for it in servers]
        await mesh.start(definition("orders", http=http, admin=admin) | {"ID": "orders"})
        await mesh.start(definition("auth", auth) | {"ID": "auth"})
        for way in WAYS:
            upstreams = [upstream_to(it, way, self.ports[it, way]) for it in PLACES]
            await mesh.start(definition("web", 1, upstreams) | {"ID": f"web-{way}"})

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

    async def receives(self, forgery):
        self.received = None
        lines = "".join(f"{name}: {it}\r\n" for name, it in forged_headers(forgery).items())
        with suppress(ConnectionError, asyncio.IncompleteReadError):
            async with calling(self.ports[forgery.call.place, forgery.way]) as (reader, writer):
                writer.write(f"GET / HTTP/1.1\r\nHost: orders\r\n{lines}\r\n".encode())
                await reader.readuntil(b"\r\n\r\n")
        return self.received


@pytest.mark.parametrize("protocol", ["", "tcp", "http"])
@pytest.mark.parametrize("admin", [{}, CHECK, {"Protocol": "tcp"}], ids=["plain", "authorizer", "tcp"])
async def test_trap_64_only_the_called_side_lets_forged_headers_pass(tmp_path, protocol, admin):
    defaults = {"Protocol": protocol, "Ports": [{"Name": "admin", **admin}]}
    model, site = Model(OPEN | {("service-defaults", "orders"): defaults}), Site()
    forgeries = [it for it in FORGERIES if it.call.caller == "web" and it.call.place in PLACES]
    async with running_registry() as client, AsyncExitStack() as stack:
        await site.start(mesh := Mesh(client, tmp_path, stack))
        await mesh.write({"Kind": "service-defaults", "Name": "orders", **defaults})
        for it in forgeries:
            assert await site.receives(it) == model.receives(it), it
        compiled = ProxyCompiler(Settings(True)).inbound(client.registry.log.view(), "dc1/n1/orders")
    unsafe = {it.call.place for it in forgeries if model.receives(it) == FORGED}
    assert set(unread_ports(*compiled, cleans_tunnels=True)) == unsafe
