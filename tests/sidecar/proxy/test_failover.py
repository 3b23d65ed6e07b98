"""Fail-over to another cluster: in proportion, and under one retry budget."""

from dataclasses import replace

import pytest

from sidecar.config.traffic import HashInput, HashKind, RetryOn, RetryPolicy
from tests.support.data_plane.cross_cluster_proxies import WEST, Border, served_by
from tests.support.data_plane.scripted import grpc, refuses, resets, serves, silent
from tests.support.waiting import until

RETRY = RetryPolicy(2, frozenset((RetryOn.UNAVAILABLE,)))
REFUSED_STREAM = 7


class FailoverInstances:
    """Three instances at home, which fail over to one in west."""

    async def start(self, border: Border, answer=None, retry=None, **settings) -> FailoverInstances:
        self.border = border
        self.ours = await border.instances(border.east, 3, answer)
        (self.theirs,) = await border.instances(border.west, 1)
        ports = [it.port for it in self.ours]
        self.home = border.east.target(
            "orders", ports, failover=(WEST,), proportional_failover=True, **settings
        )
        self.away = await border.imported([self.theirs.port])
        self.calls = await border.call(self.home, self.away, retry=retry)
        self.pool = border.web.pools[self.home.id]
        return self

    def healthy(self, count: int, *, deregistered: bool = False) -> None:
        marked = tuple(replace(it, healthy=n < count) for n, it in enumerate(self.home.instances))
        self.border.change(self.home, instances=marked[:count] if deregistered else marked)

    async def served(self, count: int):
        return served_by(await self.calls.many(count))

    async def held(self, count: int) -> list[int]:
        begun = [self.calls.begin() for _ in range(count)]
        await until(lambda: sum(len(it.seen) for it in self.ours) == count, "all requests arrive")
        return begun


@pytest.mark.invariant("failover")
@pytest.mark.parametrize("deregistered", [False, True])
async def test_local_traffic_share_follows_local_health(border: Border, deregistered: bool) -> None:
    world = await FailoverInstances().start(border, panic_percent=50)
    for count, within in ((3, 0), (0, 0), (1, 45), (2, 45), (3, 0)):
        world.healthy(count, deregistered=deregistered)
        served = await world.served(300)
        assert served["east"] == pytest.approx(100 * count, abs=within)
        assert served["east"] + served["west"] == 300
    assert world.pool.series.failovers == len(world.theirs.seen)


@pytest.mark.parametrize("attempts_max", [2, 3])
@pytest.mark.parametrize("dying", ["sidecars", "applications"])
async def test_retried_calls_succeed_when_all_local_instances_die(
    border: Border, dying: str, attempts_max: int
) -> None:
    world = await FailoverInstances().start(border, silent, replace(RETRY, attempts_max=attempts_max))
    begun = await world.held(60)
    for peer in world.ours:
        if dying == "sidecars":
            peer.close()
            continue
        peer.answer = resets(REFUSED_STREAM)
        for wire in peer.wires:
            for sid in wire.requests():
                refuses(14)(wire, sid)
    begun += [world.calls.begin() for _ in range(20)]
    assert served_by([await world.calls.wire.over(it) for it in begun]) == {"west": 80}


async def test_first_call_fails_over_before_registry_marks_instances_down(border: Border) -> None:
    world = await FailoverInstances().start(border)
    for peer in world.ours:
        peer.close()
    assert await world.served(1) == {"west": 1}


@pytest.mark.invariant("failover")
async def test_cross_cluster_retries_stay_within_budget(border: Border) -> None:
    world = await FailoverInstances().start(border, silent, RETRY)
    world.theirs.answer = silent
    await world.held(30)
    for peer in world.ours:
        peer.close()
    series = world.pool.series
    await until(lambda: series.retries_over_budget + len(world.theirs.seen) == 30, "each is sent or answered")
    assert RETRY.budget_min <= len(world.theirs.seen) <= 30 * RETRY.budget_percent / 100


async def test_retry_stays_local_while_more_attempts_remain(border: Border) -> None:
    world = await FailoverInstances().start(
        border, retry=replace(RETRY, attempts_max=3), balance="round_robin"
    )
    world.ours[0].answer = refuses(14)
    assert await world.served(3) == {"east": 3}


async def test_restart_clears_instance_ejection(border: Border) -> None:
    world = await FailoverInstances().start(border, refuses(14), balance="round_robin")
    await world.served(15)
    assert [await world.served(1) for _ in range(2)] == [{"west": 1}] * 2
    assert world.pool.series.ejected == 3
    world.healthy(0)
    world.ours[0].answer = serves("east")
    world.healthy(1)
    assert (await world.served(60)).keys() == {"east", "west"}


@pytest.mark.parametrize("fault", ["unreachable", "unexported"])
async def test_traffic_stays_local_when_peer_is_unavailable(border: Border, fault: str) -> None:
    world = await FailoverInstances().start(border)
    world.healthy(1)
    for relay in border.relays:
        relay.flowing.clear()
    begun = [world.calls.begin() for _ in range(30)]
    await until(lambda: border.web.pools[WEST].series.pending, "requests wait for the peer")
    if fault == "unexported":
        border.change(world.away, instances=())
    else:
        for relay in border.relays:
            relay.kill()
    assert served_by([await world.calls.wire.over(it) for it in begun]) == {"east": 30}


async def test_hash_affinity_keeps_user_in_one_cluster_during_partial_failover(border: Border) -> None:
    world = await FailoverInstances().start(
        border, balance="ring_hash", hash=(HashInput(HashKind.HEADER, "user"),)
    )
    world.healthy(1)
    places = {tuple(served_by(await world.calls.many(6, grpc(user=n)))) for n in range(20)}
    assert places == {("east",), ("west",)}


@pytest.mark.invariant("peer-names")
async def test_failover_responses_are_counted_under_peer_target(border: Border) -> None:
    world = await FailoverInstances().start(border)
    world.healthy(1)
    served = await world.served(60)
    series = border.web.telemetry.all_series.values()
    ended = {it.call.target: sum(it.ended) for it in series if any(it.ended)}
    assert ended == {world.home.id: served["east"], WEST: served["west"]}
    assert not any(it.active for it in series)


async def test_ejected_instances_serve_when_peer_has_no_instances(border: Border) -> None:
    world = await FailoverInstances().start(border, refuses(14), balance="round_robin")
    await world.served(15)
    assert [await world.served(1) for _ in range(2)] == [{"west": 1}] * 2
    border.change(world.away, instances=())
    for peer in world.ours:
        peer.answer = serves("east")
    assert (world.pool.series.ejected, await world.served(3)) == (3, {"east": 3})


@pytest.mark.invariant("ejection")
async def test_page_that_is_broken_in_both_clusters_causes_no_failover(border: Border) -> None:
    world = await FailoverInstances().start(border, refuses(13), balance="round_robin")
    world.theirs.answer = refuses(13)
    for _ in range(30):
        await world.served(1)
    assert not world.pool.series.ejections and len(world.theirs.seen) == 1


@pytest.mark.parametrize("attempts_max", [2, 3])
async def test_last_attempt_goes_to_peer_cluster(border: Border, attempts_max) -> None:
    world = await FailoverInstances().start(border, refuses(14), replace(RETRY, attempts_max=attempts_max))
    assert await world.served(1) == {"west": 1}
    assert sum(len(it.seen) for it in world.ours) == attempts_max - 1
