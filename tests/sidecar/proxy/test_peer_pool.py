"""Calls to another cluster: gateways that die or fall silent, and direct paths."""

import asyncio
from dataclasses import astuple, replace

import pytest

from sidecar.config.traffic import EjectionPolicy, Gateway, RetryOn, RetryPolicy
from sidecar.policy.pins import Pin
from sidecar.proxy import peer_connector
from tests.support.data_plane.cross_cluster_proxies import ANY, WEST, Border, served_by
from tests.support.data_plane.proxy_engines import NOWHERE, outbound_port
from tests.support.data_plane.scripted import Calls, Peer, refuses, serves, silent, status_of
from tests.support.protocols.wire import HEAD_OK, dial
from tests.support.waiting import until
from weft.protocol.rows import UNLIKE_ANY

RETRY = RetryPolicy(2, frozenset((RetryOn.UNAVAILABLE,)))
TOUCHY = EjectionPolicy(consecutive_failures=1, max_percent=100)


async def west(border: Border, count: int = 1, **settings):
    peers = await border.instances(border.west, count)
    return peers, await border.imported([it.port for it in peers], **settings)


@pytest.mark.invariant("failover")
async def test_caller_load_balances_over_healthy_instances_behind_gateway(border: Border) -> None:
    peers, target = await west(border, 3, gateways=1, at=NOWHERE.port, balance="round_robin")
    first, *rest = target.instances
    calls = await border.call(replace(target, instances=(replace(first, healthy=False), *rest)))
    assert served_by(await calls.many(20)) == {"west": 20}
    assert [len(it.seen) for it in peers] == [0, 10, 10]


@pytest.mark.parametrize("fault", ["refuses", "closes", "is silent"])
async def test_dead_gateway_causes_no_failure_or_retry(border: Border, fault: str) -> None:
    _, target = await west(border, 2, ejection=TOUCHY)
    bad, good = border.relays
    bad.dead = fault == "closes"
    bad.flowing.clear()
    gateways = Gateway(NOWHERE if fault == "refuses" else bad.address), Gateway(good.address, healthy=False)
    calls = await border.call(replace(target, gateways=gateways))
    assert served_by(await calls.many(10)) == {"west": 10}
    pool = border.web.pools[WEST]
    assert (pool.series.retries, pool.series.ejections, pool.series.connect_failures) == (0, 0, 0)
    assert [it["suspect"] for it in pool.status()["gateways"]] == [True, False]


@pytest.mark.parametrize("retry", [RETRY, None])
async def test_gateway_dying_mid_request_ejects_no_instance(border: Border, retry) -> None:
    peers, target = await west(border, 2, ejection=TOUCHY)
    doomed, spare = target.gateways
    calls = await border.call(replace(target, gateways=(doomed,)), retry=retry)
    for peer in peers:
        peer.answer = silent
    begun = [calls.begin() for _ in range(30)]
    await until(lambda: sum(len(it.seen) for it in peers) == 30, "all requests arrive")
    for peer in peers:
        peer.answer = serves("west")
    border.change(target, gateways=(doomed, spare))
    border.relays[0].kill()
    assert served_by([await calls.wire.over(it) for it in begun]) == {"west" if retry else "14": 30}
    assert await calls.status() == "0"
    assert border.web.pools[WEST].series.ejections == 0


@pytest.mark.parametrize("listed", [True, False])
async def test_connections_move_off_draining_gateway(border: Border, listed: bool) -> None:
    _, target = await west(border)
    calls = await border.call(target)
    await calls.make()
    used = border.relay_in_use()
    gateways = [replace(it, healthy=it.address != used.address) for it in target.gateways]
    border.change(target, gateways=tuple(it for it in gateways if listed or it.healthy))
    assert border.via() == []
    used.kill()
    assert await calls.status() == "0"


async def test_unresponsive_gateway_is_replaced_even_when_idle(border: Border) -> None:
    _, target = await west(border)
    calls = await border.call(target)
    await calls.make()
    used = border.relay_in_use()
    used.flowing.clear()
    await until(lambda: border.tick() or str(used.address) not in border.via(), "the gateway is left")
    await until(border.via, "another gateway is in use")
    assert await calls.status() == "0"


async def test_idle_connection_stays_open_while_probes_are_answered(border: Border) -> None:
    _, target = await west(border)
    await (await border.call(target)).make()
    (conn,) = border.web.pools[WEST].endpoints[target.instances[0].key].conns
    for _ in range(4):
        border.tick()
        border.tick()
        await until(lambda: conn.received_since_tick, "the probe is answered")
    assert not conn.retired


async def test_network_stall_fails_pending_call_but_not_established_stream(border: Border) -> None:
    asked = []
    (peer,) = await border.instances(border.west, 1, lambda wire, sid: asked.append((wire, sid)))
    caller = (await border.call(await border.imported([peer.port]))).wire
    caller.headers(1, end=True)
    caller.headers(3, end=True)
    await until(lambda: len(asked) == 2, "both calls arrive")
    (app, watch), (_, late) = asked
    app.headers(watch, HEAD_OK)
    await until(lambda: caller.heard(1).blocks, "the watch begins")
    for relay in border.relays:
        relay.flowing.clear()
    for _ in range(20):
        border.tick()
    assert status_of(await caller.over(3)) == "14"
    app.headers(late, HEAD_OK)
    app.data(watch, b"still here")
    for relay in border.relays:
        relay.flowing.set()
    await until(lambda: caller.heard(1).data == b"still here", "the watch goes on")


async def test_broken_link_fails_calls_fast_and_recovers_automatically(border: Border) -> None:
    _, target = await west(border)
    calls = await border.call(target)
    await calls.make()
    pool = border.web.pools[WEST]
    for relay in border.relays:
        relay.flowing.clear()
    caught = calls.begin()
    await until(lambda: border.tick() or calls.wire.heard(caught).blocks, "the open call ends")
    pool.wait_for_instance = None  # nothing may wait
    refused = await calls.make()
    assert status_of(refused) == "14"
    assert "no connection to orders@west: mesh gateway 127.0.0.1:" in refused.blocks[0]["grpc-message"]
    assert pool.series.unreachable == 1
    for relay in border.relays:
        relay.flowing.set()
    await until(lambda: pool.live, "a probe finds the link healed")
    assert (await calls.status(), pool.series.unreachable) == ("0", 0)


async def test_call_does_not_try_every_peer_instance_during_network_partition(border: Border) -> None:
    (peer,) = await border.instances(border.west, 1)
    target = await border.imported([peer.port] * 100, gateways=1, connect_timeout_s=0.05)
    border.relays[0].flowing.clear()
    calls = await border.call(target)
    assert "no answer in 0.05 s" in (await calls.make()).blocks[0]["grpc-message"]
    pool = border.web.pools[WEST]
    assert pool.series.connect_failures < 50
    border.change(target, connect_timeout_s=5.0)
    border.relays[0].flowing.set()
    await until(lambda: len(pool.live) > 50, "one handshake brings back those that were not tried")


async def test_dead_instance_behind_gateway_fails_no_request(border: Border) -> None:
    (peer,) = await border.instances(border.west, 1)
    calls = await border.call(await border.imported([NOWHERE.port] * 4 + [peer.port]))
    assert served_by(await calls.many(20)) == {"west": 20}


async def test_call_waits_until_gateway_has_received_its_route(border: Border) -> None:
    _, target = await west(border)
    routes = dict(border.routes)
    border.routes.clear()
    calls = await border.call(target)
    begun = calls.begin()
    assert "no route" in await until(border.web.pools[WEST].unreachable_reason, "the gateways refuse")
    border.routes.update(routes)
    border.tick()
    assert status_of(await calls.wire.over(begun)) == "0"


async def test_verified_direct_connection_bypasses_gateways_until_disabled(border: Border) -> None:
    (peer,), target = await west(border, try_direct=True)
    calls = await border.call(target)
    assert await calls.status() == "0"
    await until(lambda: border.via() == [f"127.0.0.1:{peer.port}"], "the direct path is in use")
    border.change(target, try_direct=False)
    assert await calls.status() == "0"
    assert border.relay_in_use()


async def test_local_instance_with_same_address_as_peer_instance_gets_no_requests(border: Border) -> None:
    (ours,) = await border.instances(border.east, 1)
    _, target = await west(border, try_direct=True, at=ours.port)
    calls = await border.call(target)
    await calls.make()
    await until(lambda: ours.wires, "the address is tried")
    assert served_by(await calls.many(20)) == {"west": 20}
    assert not ours.seen


async def test_upstream_with_wrong_spiffe_id_behind_gateway_is_rejected(border: Border) -> None:
    (ours,) = await border.instances(border.east, 1)
    calls = await border.call(await border.imported([ours.port]))
    assert "the peer presented spiffe://east.weft" in (await calls.make()).blocks[0]["grpc-message"]
    assert not ours.seen


async def test_failures_during_network_partition_are_forgotten_when_it_heals(border: Border) -> None:
    _, target = await west(border, 2, gateways=1, ejection=TOUCHY, balance="round_robin")
    calls = await border.call(target, retry=RetryPolicy(1, per_try_s=0.05))
    pool = border.web.pools[WEST]
    for endpoint in pool.live:
        assert await pool.connector.ensure_connected(endpoint, 10.0)
    border.relays[0].flowing.clear()
    await calls.many(2)
    assert all(it.is_failing for it in pool.live)
    await until(lambda: border.tick() or pool.series.unreachable == 2, "the silence is noticed")
    border.relays[0].flowing.set()
    await until(lambda: len(pool.live) == 2, "both are back")
    assert not any(it.is_failing for it in pool.live)


async def test_dial_delayed_by_outage_does_not_inflate_rtt(border: Border) -> None:
    _, target = await west(border, gateways=1)
    (relay,) = border.relays
    relay.flowing.clear()
    calls = await border.call(target)
    begun = calls.begin()
    await until(lambda: relay.writers, "the dial waits")
    border.web.outbox.clock = lambda: border.east.clock.monotonic() + 3600
    relay.flowing.set()
    await calls.wire.over(begun)
    relay.flowing.clear()
    await until(lambda: border.tick() or not border.via(), "the next cut is noticed")


@pytest.mark.invariant("failover")
@pytest.mark.parametrize("is_stale", [True, False])
async def test_gateway_picks_substitute_for_unknown_instance(border: Border, is_stale) -> None:
    (kept, gone), target = await west(border, 2, gateways=1, at=NOWHERE.port, balance="round_robin")
    (new,) = await border.instances(border.west, 1)
    del border.routes[target.instances[1].sni]
    border.routes[ANY] = new.port
    calls = await border.call(replace(target, is_stale=is_stale))
    assert served_by(await calls.many(10)) == {"west": 10}
    assert [len(it.seen) for it in (kept, gone, new)] == [5, 0, 5]
    assert [it["stand_in"] for it in border.web.pools[WEST].status()["instances"]] == [False, True]


async def test_gateway_replaces_failing_instance_only_if_imported_endpoints_are_stale(border: Border) -> None:
    (sick,), target = await west(border, gateways=1, at=NOWHERE.port)
    (new,) = await border.instances(border.west, 1)
    border.routes[ANY] = new.port
    sick.answer = refuses(14)
    calls = await border.call(target)
    assert await calls.status() == "14"
    border.tick()
    assert await calls.status() == "14" and not new.seen
    border.change(target, is_stale=True)
    border.tick()
    await until(lambda: border.web.pools[WEST].status()["instances"][0]["stand_in"], "the gateway chooses")
    assert await calls.status() == "0"
    sick.answer = serves("west")
    border.change(target)
    assert await calls.status() == "0" and len(new.seen) == 1, "a fresh import is balanced by the caller"


@pytest.mark.parametrize("has_other", [True, False])
async def test_instance_without_gateway_route_is_dropped_when_imported_endpoints_are_stale(
    border, has_other
) -> None:
    (draining,), target = await west(border, gateways=1, at=NOWHERE.port)
    calls = await border.call(replace(target, is_stale=True))
    assert await calls.status() == "0"
    border.routes.clear()
    if has_other:
        border.routes[ANY] = (await border.instances(border.west, 1))[0].port
    border.tick()

    def state():
        (it,) = border.web.pools[WEST].status()["instances"]
        return it["stand_in"], it["reachable"]

    await until(lambda: state() == (has_other, has_other), "the sidecar leaves the instance")
    if has_other:
        assert await calls.status() == "0" and len(draining.seen) == 1


async def test_connections_are_replaced_when_gateway_behind_load_balancer_is_removed(border: Border) -> None:
    _, target = await west(border, gateways=1)
    first, second = ((*astuple(target.gateways[0].address)[:2], it) for it in (1, 2))
    calls = await border.call(replace(target, replicas=frozenset((first,))))
    await calls.make()
    border.change(target, replicas=frozenset((first, second)))
    assert await calls.status() == "0"
    await asyncio.sleep(2 * peer_connector.PROPAGATION_S)
    assert border.via(), "a new replica costs no connection"
    border.change(target, replicas=frozenset((second,)))
    await until(lambda: not border.via(), "the connection is replaced")
    assert await calls.status() == "0"


async def test_unknown_instances_behind_an_unhealthy_gateway_get_calls_if_they_answer(border: Border) -> None:
    peers, target = await west(border, 4, gateways=1, at=NOWHERE.port)
    for dead in target.instances[1:]:
        del border.routes[dead.sni]
    unknown = tuple(replace(it, healthy=False, is_unknown=True) for it in target.instances)
    gateways = (replace(target.gateways[0], healthy=False),)
    calls = await border.call(replace(target, instances=unknown, gateways=gateways))
    assert served_by(await calls.many(10)) == {"west": 10}
    pool = border.web.pools[WEST]
    assert [it["state"] for it in pool.status()["instances"]] == ["unchecked", *["unknown"] * 3]
    assert (len(peers[0].seen), pool.series.retries, pool.unreachable_reason()) == (10, 0, "")


@pytest.mark.parametrize("is_away_at_first", [False, True])
async def test_call_to_a_row_reaches_its_instance_while_the_agent_is_lost(border: Border, is_away_at_first):
    (chosen, other), target = await west(border, 2, gateways=1, at=NOWHERE.port)
    lost = replace(target.instances[0], healthy=False, is_unknown=True)
    await border.call(replace(target, instances=(lost, target.instances[1])))
    border.web.outbound[target.destination].find_pin = lambda _: Pin(target.destination, lost.key, UNLIKE_ANY)
    wire = await dial(outbound_port(border.web, target.destination))
    border.closing.callback(wire.close)
    calls = Calls(wire)
    if is_away_at_first:
        port = border.routes.pop(lost.sni)
        for _ in range(20):
            assert await calls.status() == "14"
            await asyncio.sleep(1)
        border.routes[lost.sni] = port
        await calls.status()  # it causes a dial
        await asyncio.sleep(0.1)
    assert served_by(await calls.many(10)) == {"west": 10}
    assert len(chosen.seen) >= 10 and not other.seen


@pytest.mark.parametrize("is_stale", [True, False])
async def test_another_instance_gets_calls_only_if_the_gateway_may_choose(border: Border, is_stale) -> None:
    chosen, other = [
        await Peer(border.west, serves(name), instance_key=key).start()
        for name, key in (("chosen", "dc1/n/orders-0"), ("other", "dc1/successor/orders-1"))
    ]
    for peer in chosen, other:
        border.closing.callback(peer.close)
    target = await border.imported([chosen.port, other.port], 1, NOWHERE.port, balance="round_robin")
    border.routes[ANY] = other.port
    calls = await border.call(replace(target, is_stale=is_stale))
    assert served_by(await calls.many(10)) == ({"chosen": 5, "other": 5} if is_stale else {"chosen": 10})
