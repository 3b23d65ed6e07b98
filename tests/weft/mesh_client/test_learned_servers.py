"""A session follows the servers that the connected one announces, and the pinned root still decides."""

import asyncio
from dataclasses import replace

import pytest

from tests.support.data_plane.fake_registry import FakeRegistry
from tests.support.identity.pki import csr
from tests.support.waiting import until
from weft.mesh_client.errors import RegistryUnreachable
from weft.mesh_client.session import Session
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.features import SERVERS

A, B, C, D = (f"127.0.0.1:{port}" for port in range(1, 5))


@pytest.fixture(scope="module")
def credential():
    registry = FakeRegistry()
    registry.port = 1
    return registry.credential


@pytest.fixture
async def registry():
    server = FakeRegistry()
    await server.start()
    yield server
    await server.stop()


async def tried(session, count):
    """The addresses that the session tries after each of `count` failures."""
    addresses = []
    for _ in range(count):
        await session.next_address()
        addresses.append(session.address)
    return addresses


async def take(_):
    return pb.Ack()


async def test_announcement_replaces_the_servers(credential):
    saved = []
    session = Session(credential, on_servers=saved.append)
    session._on_announcement([A, B])
    session._on_announcement([B, A])
    assert session.address == A
    assert await tried(session, 1) == [B]
    session._on_announcement([B, C, "unix:///run/x.sock", ""])
    assert await tried(session, 4) == [C, B, C, B]
    assert saved == [(A, B), (B, C)]


async def test_address_of_a_balancer_is_never_forgotten(credential):
    session = Session(replace(credential, registry_addresses=(A, B)), on_servers=pytest.fail)
    session._on_announcement([C])
    assert set(await tried(session, 3)) == {A, B, C}


async def test_saved_servers_come_before_those_in_the_credential(credential):
    session = Session(credential)
    session.begin_with([B])
    assert [session.address, *await tried(session, 2)] == [B, A, B]


async def test_another_source_counts_when_it_changes_but_erases_no_learned_server(credential):
    newest = [A]
    session = Session(credential, newest=lambda: asyncio.sleep(0, newest))
    session.begin_with([B])
    session._on_announcement([B, C])
    assert await tried(session, 2) == [C, B]
    newest[:] = [D]
    assert await tried(session, 3) == [D, C, B]


async def test_fixed_addresses_stay_in_their_order(registry):
    session = Session(registry.credential, (registry.address, B, A))
    session.begin_with([C])
    subscribed = asyncio.ensure_future(session.subscribe(pb.Hello(), take))
    await until(lambda: registry.heard.acks)
    assert SERVERS not in registry.heard.hellos[0].features
    assert await tried(session, 3) == [B, A, registry.address]
    await asyncio.gather(subscribed, return_exceptions=True)


@pytest.mark.invariant("server-identity")
async def test_announced_server_of_another_cluster_is_refused(registry):
    stranger = FakeRegistry()
    await stranger.start()
    session = Session(registry.credential)
    subscribed = asyncio.ensure_future(session.subscribe(pb.Hello(), take))
    try:
        await until(lambda: registry.heard.acks)
        assert SERVERS in registry.heard.hellos[0].features
        registry.announce(registry, stranger)
        await until(lambda: session.learned)
        assert await tried(session, 1) == [stranger.address]
        with pytest.raises(RegistryUnreachable):
            await session.sign(csr())
        assert not stranger.heard.asked
    finally:
        await session.close()
        await stranger.stop()
        await asyncio.gather(subscribed, return_exceptions=True)
