"""`synced` needs evidence, and a server passes on the troubles of its proxies and agents."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from registry.catalog.state import State
from registry.errors import NotReady
from registry.observe.comeback import Comeback
from registry.observe.proxies import ProxyStatus
from registry.push import heartbeats
from registry.push.announcements import Announcements
from registry.push.heartbeats import Heartbeats, interval_s
from registry.push.outbox import Outbox
from tests.support.control_plane.catalog import add_server
from tests.support.control_plane.enrolment import hello
from tests.support.control_plane.mesh_streams import ORDERS, WEB, Sidecar, proxy_hello
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until
from weft.kernel.pacing import STEP_S, LoopLag, in_step
from weft.kernel.troubles import Trouble
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.features import HEARTBEATS, SERVERS


@pytest.fixture
async def client():
    async with running_registry() as client:
        yield client


@pytest.fixture
async def channel(client):
    async with client.channel() as channel:
        yield channel


async def subscribe(client, channel, *features):
    sidecar = Sidecar(channel, (await client.credential(WEB)).metadata())
    await sidecar.call.write(proxy_hello(features=features))
    return sidecar


async def state(client):
    (row,) = (await client.get("/v1/mesh/proxies?service=web"))["Proxies"]
    return row["State"]


async def until_state(client, wanted):
    async def has_it():
        return await state(client) == wanted

    await until(has_it, f"the sidecar is {wanted}")


async def troubles(client):
    return [tuple(it.values()) for it in (await client.get("/v1/agent/condition"))["Troubles"]]


def test_heartbeats_of_a_large_fleet_cost_no_more_than_those_of_a_small_one():
    assert [interval_s(it) for it in (1, 600, 2000, 5000, 10**6)] == [3, 3, 10, 25, 30]


async def test_heartbeats_of_many_streams_come_in_groups():
    due = set()
    for _ in range(100):
        await asyncio.sleep(0.01)
        pause_s = in_step(3.1)
        assert abs(pause_s - 3.1) <= STEP_S / 2 + 1e-6
        due.add(round(time.monotonic() + pause_s, 2))
    assert len(due) <= 5


class Stream:
    def __init__(self):
        self.outbox = Outbox()
        self.status = ProxyStatus("web", "web", "", 0)


async def test_next_heartbeat_follows_the_answer_and_not_an_unasked_one():
    sender = Heartbeats((), LoopLag(), Comeback(time.monotonic))
    with sender.to(stream := Stream()):
        await asyncio.sleep(60)
        assert (len(stream.outbox), stream.status.is_silent) == (1, True)
        for _ in range(2):
            sender.on_answer(stream, pb.Heartbeat())
            await asyncio.sleep(2)
        assert (len(stream.outbox), stream.status.is_silent) == (2, False)
        sender.on_answer(stream, pb.Heartbeat())
    await asyncio.sleep(60)
    assert (len(stream.outbox), stream.status.is_silent) == (2, False)


async def test_streams_of_one_process_share_a_heartbeat_and_fall_silent_together():
    async def run_for(seconds, answering):
        before = sum(len(stream.outbox) for stream in streams)
        for _ in range(seconds * 10):
            for stream in answering:
                if sender.members[stream]:
                    sender.on_answer(stream, pb.Heartbeat())
            await asyncio.sleep(0.1)
        sent = sum(len(stream.outbox) for stream in streams) - before
        return sent, [stream.status.is_silent for stream in streams]

    sender = Heartbeats((), LoopLag(), Comeback(time.monotonic))
    streams = first, second, third = [Stream() for _ in range(3)]
    with sender.to(second), sender.to(third):
        with sender.to(first):
            sent, silent = await run_for(31, streams)
            assert 9 <= sent <= 11 and silent == [False] * 3
            assert await run_for(10, []) == (3, [True] * 3)
            sent, silent = await run_for(31, [first, second])
            assert 9 <= sent <= 11 and silent == [False, False, True]
        assert (await run_for(31, [second, third]))[1] == [False] * 3
        assert (await run_for(10, []))[1] == [False, True, True]


async def test_sidecar_that_answers_no_heartbeat_is_stale_until_it_does(client, channel, monkeypatch):
    monkeypatch.setattr(heartbeats, "HUNG_S", 0.05)
    monkeypatch.setattr(heartbeats, "INTERVAL_MIN_S", 600)
    sidecar = await subscribe(client, channel, HEARTBEATS)
    delta, heartbeat = sorted([await sidecar.call.read() for _ in range(2)], key=lambda it: it.heartbeat_ms)
    assert heartbeat == pb.Delta(heartbeat_ms=30_000)
    await sidecar.ack(delta.nonce)
    await until_state(client, "stale")
    assert await troubles(client) == [("n1", "sidecar", "dc1/n1/web", "process", "hung", "")]

    answer = pb.Heartbeat(troubles=[{"part": "disk", "fault": "full", "subject": "x" * 1000}])
    await sidecar.call.write(pb.SubscribeRequest(heartbeat=answer))
    await until_state(client, "synced")
    assert await troubles(client) == [("n1", "sidecar", "dc1/n1/web", "disk", "full", "x" * 256)]


async def test_servers_are_announced_at_the_start_and_at_each_change(client, channel):
    async def next_servers():
        while not (message := await sidecar.delta(ack=False)).servers:
            pass
        return message

    own = client.registry.grpc
    sidecar = await subscribe(client, channel, SERVERS)
    assert await next_servers() == pb.Delta(servers=[own])
    await client.registry._writer.propose(lambda stamp: add_server(stamp, "127.0.0.1", 1))
    assert await next_servers() == pb.Delta(servers=[own, "127.0.0.1:1"])


async def test_announcements_wait_while_the_catalog_is_empty():
    async def wait(keys, after_index, _timeout_s):
        assert not State().has_changed(keys, after_index), "the loop would never yield"
        raise NotReady("closed")

    with pytest.raises(NotReady):
        await Announcements(SimpleNamespace(view=State, wait=wait), tuple, str).run()


async def test_sidecar_with_fixed_addresses_gets_no_announcement(client, channel):
    sidecar = await subscribe(client, channel)
    assert (await sidecar.delta()).upserts
    await client.registry._writer.propose(lambda stamp: add_server(stamp, "127.0.0.1", 1))
    await client.register(ORDERS)
    assert (await sidecar.delta()).upserts


async def test_sidecar_is_not_synced_while_its_push_is_queued(client, channel, monkeypatch):
    sidecar = await subscribe(client, channel)
    await sidecar.delta()
    await until_state(client, "synced")
    monkeypatch.setattr(client.registry.mesh.pusher.fanout.queue, "pop", lambda: None)
    await client.register(ORDERS)
    assert await state(client) == "waiting"


async def test_sidecar_is_stale_while_its_server_cannot_catch_up(client, channel, monkeypatch):
    sidecar = await subscribe(client, channel)
    await sidecar.delta()
    await until_state(client, "synced")
    monkeypatch.setattr("registry.push.pusher.CHECK_S", 0.01)
    monkeypatch.setattr(client.registry.log, "read_index", asyncio.Event().wait)
    ((connected,), _) = await client.registry.proxies.list_all(checks_state=True)
    assert connected.proxy.state == "stale"


async def test_server_that_is_behind_still_tells_its_condition_and_that_of_its_agents(client, monkeypatch):
    lease = client.registry._agents_port.leases.grant("vm-1", hello(1).hello, 0)
    lease.troubles = (Trouble("log", "hung"),)
    monkeypatch.setattr(client.registry.log, "read_index", asyncio.Event().wait)
    await asyncio.sleep(8)
    behind = ("n1", "server", "", "replica", "behind", "")
    assert await troubles(client) == [behind, ("vm-1", "agent", "", "log", "hung", "")]
    # Consul's Go client decodes this answer as a map of maps.
    assert {type(it) for it in (await client.get("/v1/agent/self")).values()} == {dict}
