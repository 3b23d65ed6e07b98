"""Targets: how an instance is chosen, and what bounds the load on it."""

import asyncio
import dataclasses
from collections import Counter

import pytest

from sidecar.config.traffic import HashInput, HashKind, HealthCheck, Locality, ProbeKind
from tests.sidecar.proxy.engine_with_peers import EngineWithPeers, health, world
from tests.support.data_plane.proxy_engines import outbound_port, to
from tests.support.data_plane.scripted import Calls, Peer, get, serves, silent, status_of
from tests.support.faults.shortage import no_descriptors
from tests.support.protocols.wire import dial
from tests.support.waiting import until
from weft.protocol.instance_states import State

__all__ = ["world"]
USER = (HashInput(HashKind.HEADER, "x-user"),)


@pytest.mark.parametrize("balance", ["ring_hash", "maglev"])
async def test_hash_affinity_survives_removal_of_another_instance(
    world: EngineWithPeers, balance: str
) -> None:
    calls = await world.calls(
        serves("0"), serves("1"), serves("2"), balance=balance, hash=USER, ring_size_min=1024
    )
    before = {user: (await calls.make(get(x_user=user))).data for user in range(60)}
    assert len(set(before.values())) == 3
    assert {user: (await calls.make(get(x_user=user))).data for user in range(60)} == before
    old = world.engine.snapshot
    target = world.destination.target
    fewer = dataclasses.replace(target, instances=target.instances[:2])
    world.engine.swap_snapshot(dataclasses.replace(old, targets={target.id: fewer}))
    after = {user: (await calls.make(get(x_user=user))).data for user in range(60)}
    kept = [user for user in before if before[user] != b"2"]
    moved = sum(after[user] != before[user] for user in kept)
    assert moved <= len(kept) // (20 if balance == "ring_hash" else 4)


async def test_generated_cookie_pins_client_to_instance(world: EngineWithPeers) -> None:
    cookie = HashInput(HashKind.COOKIE, "side", cookie_generate=True, cookie_ttl_s=60, cookie_path="/")
    calls = await world.calls(serves("0"), serves("1"), serves("2"), balance="ring_hash", hash=(cookie,))
    for _ in range(12):
        first = await calls.make(get())
        made = first.blocks[0]["set-cookie"]
        assert made.endswith("; Max-Age=60; Path=/; HttpOnly")
        pair = made.partition(";")[0]
        again = await calls.make(get(cookie=f"a=b; {pair}"))
        assert again.data == first.data and "set-cookie" not in again.blocks[0]


async def test_hash_can_use_source_address_or_query_parameter(world: EngineWithPeers) -> None:
    both = (HashInput(HashKind.QUERY, "q", terminal=True), HashInput(HashKind.SOURCE))
    calls = await world.calls(serves("0"), serves("1"), serves("2"), balance="ring_hash", hash=both)
    assert len({(await calls.make(get("/"))).data for _ in range(12)}) == 1
    assert len({(await calls.make(get(f"/?q={number}"))).data for number in range(30)}) == 3


async def test_non_hash_balancers_reach_every_instance(world: EngineWithPeers) -> None:
    for settings in ({"balance": "random"}, {"choice_count": 3}, {"balance": "round_robin"}):
        calls = await world.calls(serves("0"), serves("1"), serves("2"), **settings)
        assert len({heard.data for heard in await calls.many(60)}) == 3


async def test_weights_are_respected(world: EngineWithPeers) -> None:
    calls = await world.calls(serves("0"), serves("1"), balance="random")
    target = world.destination.target
    heavy = dataclasses.replace(
        target, instances=(dataclasses.replace(target.instances[0], weight=9), target.instances[1])
    )
    world.engine.swap_snapshot(dataclasses.replace(world.engine.snapshot, targets={target.id: heavy}))
    count = Counter(heard.data for heard in await calls.many(400))
    assert 330 <= count[b"0"] <= 390, count


async def test_nearest_locality_with_healthy_instance_is_used(world: EngineWithPeers) -> None:
    calls = await world.calls(serves("zone"), serves("region"), serves("far"), by_locality=True)
    target = world.destination.target
    places = (Locality("eu", "a"), Locality("eu", "b"), Locality("us", "a"))
    here = [dataclasses.replace(it, locality=at) for it, at in zip(target.instances, places, strict=True)]
    snapshot = dataclasses.replace(world.engine.snapshot, locality=Locality("eu", "a"))
    for gone, expected in ((0, b"zone"), (1, b"region"), (2, b"far")):
        there = tuple(dataclasses.replace(it, healthy=number >= gone) for number, it in enumerate(here))
        placed = dataclasses.replace(target, instances=there)
        world.engine.swap_snapshot(dataclasses.replace(snapshot, targets={target.id: placed}))
        assert {heard.data for heard in await calls.many(20)} == {expected}


async def test_panic_mode_routes_to_unhealthy_instances_too(world: EngineWithPeers) -> None:
    calls = await world.calls(serves("0"), serves("1"), serves("2"), panic_percent=50)
    target = world.destination.target

    def with_healthy(count: int) -> None:
        instances = tuple(
            dataclasses.replace(it, healthy=number < count) for number, it in enumerate(target.instances)
        )
        changed = dataclasses.replace(target, instances=instances)
        world.engine.swap_snapshot(dataclasses.replace(world.engine.snapshot, targets={target.id: changed}))

    with_healthy(2)
    assert {heard.data for heard in await calls.many(40)} == {b"0", b"1"}
    with_healthy(1)
    assert {heard.data for heard in await calls.many(40)} == {b"0", b"1", b"2"}


def list_instances(world: EngineWithPeers, *ports: int) -> None:
    """Lists the instances orders-0, orders-1 and so on. A port of 0 leaves that one out."""
    target = world.mesh.target("orders", ports)
    listed = dataclasses.replace(target, instances=tuple(it for it in target.instances if it.address.port))
    world.engine.swap_snapshot(to(world.engine.snapshot, world.destination._replace(target=listed)))


async def test_entry_of_a_dead_instance_sends_no_call_to_its_successor(world: EngineWithPeers) -> None:
    calls = await world.calls(serves("unmarked"))
    successor = await Peer(world.mesh, serves("successor"), instance_key="dc1/other/orders-1").start()
    world.peers.append(successor)
    list_instances(world, world.peers[0].port, successor.port)
    assert {heard.data for heard in await calls.many(20)} == {b"unmarked"}
    assert not successor.seen


async def test_instances_behind_one_address_answer_for_each_other(world: EngineWithPeers) -> None:
    calls = await world.calls(serves("old"))
    second = await Peer(world.mesh, serves("second"), instance_key="dc1/n/orders-1").start()
    world.peers.append(second)
    list_instances(world, second.port, second.port)
    assert {heard.data for heard in await calls.many(20)} == {b"second"}
    assert not world.pool.series.connect_failures


async def test_successor_that_is_taken_out_gets_no_call_through_a_dead_entry(world: EngineWithPeers) -> None:
    calls = await world.calls(serves("well"))
    successor = await Peer(world.mesh, serves("successor"), instance_key="dc1/n/orders-2").start()
    world.peers.append(successor)
    list_instances(world, world.peers[0].port, successor.port, successor.port)
    assert {heard.data for heard in await calls.many(20)} == {b"well", b"successor"}
    list_instances(world, world.peers[0].port, successor.port)
    assert {heard.data for heard in await calls.many(20)} == {b"well"}


async def test_call_waits_for_the_entry_of_a_successor_at_the_same_address(world: EngineWithPeers) -> None:
    calls = await world.calls(serves("old"))
    successor = await Peer(world.mesh, serves("successor"), instance_key="dc1/n/orders-1").start()
    world.peers.append(successor)
    list_instances(world, successor.port)
    stream = calls.begin()
    await until(lambda: world.pool.series.connect_failures)
    list_instances(world, 0, successor.port)
    assert (await calls.wire.over(stream)).data == b"successor"


async def test_a_closed_pool_ticks_although_it_avoided_an_instance(world: EngineWithPeers) -> None:
    """It ticks while its connections drain. An error there would stop the probes of all other pools."""
    calls = await world.calls(serves("a"), serves("b"))
    await calls.many(10)
    pool = world.pool
    pool.on_report(next(iter(pool.endpoints.values())), State.NOT_RESPONDING)
    assert len(pool.live) == 1
    pool.close()
    pool.tick(0.0)
    assert not pool.endpoints


async def test_slow_start_ramps_up_traffic_to_new_instance(world: EngineWithPeers) -> None:
    calls = await world.calls(serves("old"), slow_start_s=60.0, balance="random")
    await calls.make()
    new = await Peer(world.mesh, serves("new")).start()
    world.peers.append(new)
    both = world.mesh.target("orders", [world.peers[0].port, new.port], slow_start_s=60.0, balance="random")
    world.engine.swap_snapshot(to(world.engine.snapshot, world.destination._replace(target=both)))
    count = Counter(heard.data for heard in await calls.many(300))
    assert 5 <= count[b"new"] <= 60, count  # a tenth of a share: 27
    for endpoint in world.pool.endpoints.values():
        endpoint.joined_at -= 60.0
    world.pool.tick(world.engine.outbox.clock())
    count = Counter(heard.data for heard in await calls.many(300))
    assert 100 <= count[b"new"] <= 200, count


# --- circuit breakers --------------------------------------------------------------------------------


async def test_concurrent_requests_are_limited(world: EngineWithPeers) -> None:
    calls = await world.calls(silent, requests_max=3)
    sids = [calls.begin() for _ in range(5)]
    await until(lambda: sum(calls.wire.heard(sid).ended for sid in sids) == 2, "two are refused")
    refused = [calls.wire.heard(sid).blocks[0] for sid in sids if calls.wire.heard(sid).ended]
    assert {block["grpc-status"] for block in refused} == {"14"}
    assert "too many requests are under way to orders" in refused[0]["grpc-message"]
    assert await calls.status(get()) == "503"
    assert world.pool.series.overflows == {"requests": 3}
    behind = world.peers[0].wires[0]
    for sid in behind.requests():
        serves()(behind, sid)
    for sid in sids:
        await calls.wire.over(sid)
    world.check_nothing_left()
    assert not calls.wire.heard(calls.begin()).ended


async def test_waiting_requests_are_bounded(world: EngineWithPeers) -> None:
    calls = await world.calls(serves(), pending_max=2)
    heard = await calls.many(5)  # before there is a connection
    assert sorted(map(status_of, heard)) == ["0", "0", "14", "14", "14"]
    assert world.pool.series.overflows == {"pending": 3}
    world.check_nothing_left()


async def test_full_queue_evicts_requests_of_heaviest_client(world: EngineWithPeers) -> None:
    calls = await world.calls(serves(), pending_max=4)
    await calls.make()
    (endpoint,) = world.pool.endpoints.values()
    (conn,) = endpoint.conns
    conn.stream_limit, endpoint.connecting = 0, True
    flood = [calls.begin() for _ in range(6)]
    await until(lambda: world.pool.series.overflows.get("pending") == 2, "they are too many")
    world.wires.append(await dial(outbound_port(world.engine)))
    other = Calls(world.wires[-1])
    patient = other.begin()
    await until(lambda: world.pool.series.overflows["pending"] == 3, "one more than may wait")
    conn.stream_limit, endpoint.connecting = 10, False
    world.pool.connector.dispatch_pending(endpoint)
    world.engine.outbox.flush()
    assert status_of(await other.wire.over(patient)) == "0"
    ended = [status_of(await calls.wire.over(sid)) for sid in flood]
    assert ended == ["0", "0", "0", "14", "14", "14"]
    world.check_nothing_left()


async def test_requests_share_connection_at_max_connections_limit(world: EngineWithPeers) -> None:
    calls = await world.calls(serves("0"), serves("1"), serves("2"), connections_max=1)
    heard = await calls.many(30)
    assert {status_of(it) for it in heard} == {"0"} and len({it.data for it in heard}) == 1
    assert sum(len(peer.wires) for peer in world.peers) == 1
    assert world.pool.series.overflows["connections"] > 0
    world.check_nothing_left()


async def test_connection_limit_gives_specific_error(world: EngineWithPeers) -> None:
    calls = await world.calls(serves("0"), connections_max=1)
    world.pool.connector.connections_max = -1
    heard = await calls.make()
    assert heard.blocks[0]["grpc-message"] == "weft: too many connections to orders"
    world.check_nothing_left()


# --- active health checks ----------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [ProbeKind.GRPC, ProbeKind.HTTP])
async def test_instance_failing_health_check_gets_no_requests(
    world: EngineWithPeers, kind: ProbeKind
) -> None:
    states = [[True], [False]]
    what = "s" if kind is ProbeKind.GRPC else "/health"
    check = HealthCheck(kind, what, 0.05, 5.0, unhealthy_threshold=2, healthy_threshold=2)
    calls = await world.calls(*(health(it, kind, n) for n, it in enumerate(states)), health_check=check)
    await until(lambda: len(world.pool.live) == 1, "the second one leaves")
    assert {heard.data for heard in await calls.many(20)} == {b"0"}
    states[0][0], states[1][0] = False, True
    await until(lambda: world.states == ["check_failed", "serving"], "they change")
    assert {heard.data for heard in await calls.many(20)} == {b"1"}
    world.engine.swap_snapshot(
        to(
            world.engine.snapshot,
            world.destination._replace(
                target=dataclasses.replace(world.destination.target, health_check=None)
            ),
        )
    )
    assert len(world.pool.live) == 2  # nobody is sick where nobody asks


async def test_health_check_timeout_marks_instance_unhealthy(world: EngineWithPeers) -> None:
    check = HealthCheck(ProbeKind.HTTP, "/health", 0.05, 0.1, unhealthy_threshold=2)
    await world.calls(silent, serves("1"), health_check=check)
    await until(lambda: world.states == ["check_failed", "serving"], "it is found out")
    world.peers[1].close()
    await until(lambda: world.states == ["check_failed"] * 2, "so is the one that is gone")
    assert len(world.pool.live) == 2, "the registry lists both as passing"
    world.engine.swap_snapshot(to(world.engine.snapshot))
    assert world.engine.outbox.buffered == 0


async def test_tcp_health_check_removes_dead_instance(world: EngineWithPeers) -> None:
    check = HealthCheck(ProbeKind.TCP, "", 0.05, 1.0, unhealthy_threshold=2, healthy_threshold=1)
    calls = await world.calls(serves("0"), serves("1"), health_check=check)
    await until(lambda: all(it.conns for it in world.pool.endpoints.values()), "both are reached")
    world.peers[1].close()
    await until(lambda: len(world.pool.live) == 1, "the one that went is left out")
    assert {heard.data for heard in await calls.many(10)} == {b"0"}


@pytest.mark.parametrize("kind", list(ProbeKind))
async def test_caller_without_descriptors_fails_no_check(world: EngineWithPeers, kind: ProbeKind) -> None:
    await world.calls(serves("0"), serves("1"))
    check = HealthCheck(kind, "s" if kind is ProbeKind.GRPC else "/health", 0.05, 1.0)
    target = dataclasses.replace(world.destination.target, health_check=check)
    with no_descriptors():
        world.engine.swap_snapshot(to(world.engine.snapshot, world.destination._replace(target=target)))
        await asyncio.sleep(2)
        assert world.states == ["serving"] * 2
    world.peers[1].close()
    await until(lambda: world.states[1] == "check_failed", "the checks go on")


async def test_upstream_health_checks_stop_on_proxy_shutdown(world: EngineWithPeers) -> None:
    check = HealthCheck(ProbeKind.HTTP, "/health", 0.02, 5.0)
    await world.calls(silent, health_check=check)
    await until(lambda: world.peers[0].seen, "a question")
    await asyncio.wait_for(world.engine.close(), 5)
    assert world.engine.outbox.buffered == 0
    world.mesh.engines.remove(world.engine)
