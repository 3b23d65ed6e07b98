"""The sessions of a shared proxy have one channel, and move to another server together."""

import asyncio
from contextlib import AsyncExitStack, suppress
from dataclasses import replace

import pytest

from tests.support.control_plane.mesh_streams import ORDERS, WEB
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until
from weft import __version__
from weft.kernel.aio import Tasks
from weft.mesh_client.errors import RegistryUnreachable
from weft.mesh_client.links import Links
from weft.mesh_client.session import Session
from weft.pb.mesh.v1 import mesh_pb2 as pb

DEAD = "127.0.0.1:1", "127.0.0.1:2"


@pytest.fixture
async def client():
    async with running_registry() as client:
        yield client


async def follow(session, names):
    async def take(delta):
        names.extend(it.proxy.instance_key for it in delta.upserts if it.name == "proxy")
        return pb.Ack(nonce=delta.nonce)

    while True:
        with suppress(RegistryUnreachable):
            await session.subscribe(pb.Hello(sidecar_version=__version__), take)
        await session.next_address()


async def test_sessions_meet_on_one_channel_and_each_gets_its_own_configuration(client):
    links, tasks = Links(), Tasks()
    got = {}
    async with AsyncExitStack() as stack:
        for definition in (WEB, ORDERS):
            credential = await client.credential(definition)
            credential = replace(credential, registry_addresses=(*DEAD, *credential.registry_addresses))
            got[session := Session(credential, shared=links)] = []
            stack.push_async_callback(session.close)
        stack.push_async_callback(tasks.close)
        web, orders = got
        following = [tasks.spawn(follow(*pair), "follow") for pair in got.items()]
        await until(lambda: all(got.values()), "both are configured")
        assert [[key.split("/")[-1] for key in keys] for keys in got.values()] == [["web"], ["orders"]]
        link = web._link
        assert (orders._link, link.sessions) == (link, 2)
        following[0].cancel()
        await web.close()
        await asyncio.sleep(0.05)
        assert (link.is_open, link.sessions, len(got[orders])) == (True, 1, 1)
    assert not (link.is_open or links.chosen)
