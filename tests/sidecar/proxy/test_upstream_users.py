"""An upstream's port admits only the users that the sidecar was given."""

import asyncio
import contextlib
import dataclasses
import os
import socket

import pytest

from tests.support.data_plane.proxy_engines import LOOPBACK, EngineMesh, cuts, outbound_port
from tests.support.waiting import until
from weft.host.connection_owner import mark_guarded

ME = os.geteuid()


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
@pytest.mark.parametrize(("users", "is_admitted"), [([], True), ([ME, ME + 1], True), ([ME + 1], False)])
async def test_only_the_given_users_are_admitted(host, users, is_admitted):
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback((mesh := EngineMesh()).close)
        orders = mesh.upstream("orders", []).at(dataclasses.replace(LOOPBACK, host=host))
        snapshot = mesh.snapshot("web", upstreams=[orders])
        web = await mesh.engine(dataclasses.replace(snapshot, upstream_users=frozenset(users)))
        with contextlib.suppress(ConnectionResetError):
            _, writer = await asyncio.open_connection(host, outbound_port(web))
            stack.callback(writer.close)
        await until(lambda: web.outbound["orders"].sniffing or cuts(web), "it has decided")
        assert bool(web.outbound["orders"].sniffing) == is_admitted
        assert cuts(web) == ({} if is_admitted else {"other_user": 1})


async def test_closed_connection_is_admitted_only_if_it_has_come_under_the_rule():
    def send_and_close():
        with socket.create_connection(("127.0.0.1", outbound_port(web))) as client:
            client.sendall(b"a line for the log\n")

    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback((mesh := EngineMesh()).close)
        snapshot = mesh.snapshot("web", upstreams=[mesh.upstream("orders", [])])
        web = await mesh.engine(dataclasses.replace(snapshot, upstream_users=frozenset([ME + 1])))
        send_and_close()
        for listener in web._listeners._bound["orders"]._sockets:
            mark_guarded(listener, True)
        send_and_close()
        send_and_close()
        await asyncio.sleep(1)
        assert cuts(web) == {"other_user": 1, "malformed": 2}  # the upstream has read those two
