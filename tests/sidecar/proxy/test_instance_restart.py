"""Instances that go and are back soon: requests that were not sent wait for them."""

import dataclasses

import pytest

from sidecar.config.traffic import RetryOn, RetryPolicy
from sidecar.policy import instance_wait
from sidecar.policy.instance_wait import PAUSE_S
from tests.sidecar.proxy.engine_with_peers import EngineWithPeers, on, world
from tests.support.data_plane.scripted import get, in_turn, refuses, serves, silent, status_of
from tests.support.waiting import until

__all__ = ["world"]


async def _kill(world: EngineWithPeers, number: int = 0) -> None:
    """Ends a sidecar, and has the caller's notice."""
    world.peers[number].close()
    endpoint = list(world.pool.endpoints.values())[number]
    await until(lambda: not endpoint.conns, "the connection is gone")


def _say(world: EngineWithPeers, **changes: object) -> None:
    """The registry says so of all instances."""
    target = world.destination.target
    instances = tuple(dataclasses.replace(it, **changes) for it in target.instances)  # type: ignore[arg-type]
    changed = dataclasses.replace(target, instances=instances)
    world.engine.swap_snapshot(dataclasses.replace(world.engine.snapshot, targets={target.id: changed}))


async def _refused(world: EngineWithPeers, times: int = 2) -> None:
    before = world.pool.series.connect_failures
    await until(lambda: world.pool.series.connect_failures >= before + times, "connections are refused")


@pytest.mark.parametrize("retry", [None, on(RetryOn.UNAVAILABLE)], ids=["plain", "with retries"])
async def test_calls_wait_while_sole_instance_restarts(
    world: EngineWithPeers, retry: RetryPolicy | None
) -> None:
    calls = await world.calls(serves(), retry=retry)
    assert await calls.status() == "0"
    await _kill(world)
    sids = [calls.begin() for _ in range(5)]
    await _refused(world)
    await world.peers[0].start()
    assert [status_of(await calls.wire.over(sid)) for sid in sids] == ["0"] * 5
    assert [heard.data for heard in world.peers[0].seen] == [b"body"] * 6
    assert world.pool.series.retries == 0
    world.check_nothing_left()


async def test_waiting_for_instance_uses_no_retry_attempt(world: EngineWithPeers) -> None:
    calls = await world.calls(in_turn(refuses(14), refuses(14), serves()), retry=on(RetryOn.UNAVAILABLE))
    await _kill(world)
    sid = calls.begin()
    await _refused(world)
    await world.peers[0].start()
    assert status_of(await calls.wire.over(sid)) == "0"


async def test_calls_wait_while_sole_instance_is_critical(world: EngineWithPeers) -> None:
    calls = await world.calls(serves())
    assert await calls.status() == "0"
    await _kill(world)
    refused = calls.begin()
    await _refused(world)
    _say(world, healthy=False)
    later = calls.begin()
    await until(lambda: world.pool.series.pending == 2, "both wait")
    await world.peers[0].start()
    _say(world, healthy=True)
    assert [status_of(await calls.wire.over(sid)) for sid in (refused, later)] == ["0", "0"]
    world.check_nothing_left()


async def test_waiting_call_reaches_instance_at_new_address(world: EngineWithPeers) -> None:
    calls = await world.calls(serves())
    assert await calls.status() == "0"
    await _kill(world)
    sid = calls.begin()
    await _refused(world)
    target = world.destination.target
    world.engine.swap_snapshot(
        dataclasses.replace(
            world.engine.snapshot, targets={target.id: dataclasses.replace(target, instances=())}
        )
    )
    world.peers[0].port = 0
    await world.peers[0].start()
    _say(world, address=dataclasses.replace(target.instances[0].address, port=world.peers[0].port))
    assert status_of(await calls.wire.over(sid)) == "0"
    world.check_nothing_left()


async def test_calls_wait_while_the_only_instance_is_replaced(
    world: EngineWithPeers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(instance_wait, "RESTART_WAIT_S", 0.0)
    calls = await world.calls(serves())
    assert await calls.status() == "0"
    _say(world, healthy=False)
    sid = calls.begin()
    target = world.destination.target
    empty = dataclasses.replace(target, instances=())
    world.engine.swap_snapshot(dataclasses.replace(world.engine.snapshot, targets={target.id: empty}))
    later = calls.begin()
    await until(lambda: world.pool.series.pending == 2, "both wait")
    _say(world, healthy=True)
    assert [status_of(await calls.wire.over(each)) for each in (sid, later)] == ["0", "0"]
    world.check_nothing_left()


async def test_calls_wait_for_instance_that_dies_in_panic_mode(
    world: EngineWithPeers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(instance_wait, "REPLACEMENT_WAIT_S", 0.0)
    calls = await world.calls(serves(), panic_percent=100)
    assert await calls.status() == "0"
    _say(world, healthy=False)
    assert await calls.status() == "0", "all take requests where none is well"
    _say(world, healthy=True)
    await _kill(world)
    sid = calls.begin()
    await _refused(world)
    await world.peers[0].start()
    assert status_of(await calls.wire.over(sid)) == "0"


async def test_calls_wait_only_once_per_outage(world: EngineWithPeers, virtual_clock) -> None:
    calls = await world.calls(serves())
    assert await calls.status() == "0"
    await _kill(world)
    refused = await calls.make()
    assert refused.blocks[0]["grpc-message"].startswith("weft: no connection to orders")
    with virtual_clock.within(PAUSE_S):
        assert await calls.status(get()) == "503"
        _say(world, healthy=False)
        gone = await calls.make()
        assert gone.blocks[0]["grpc-message"] == "weft: no healthy instance of orders"
    _say(world, healthy=True)
    await world.peers[0].start()
    assert await calls.status() == "0"
    await _kill(world)
    sid = calls.begin()
    await _refused(world)
    await world.peers[0].start()
    assert status_of(await calls.wire.over(sid)) == "0", "it was back: it is waited for again"
    world.check_nothing_left()


async def test_live_instance_is_found_among_many_dead_ones(world: EngineWithPeers) -> None:
    calls = await world.calls(*[serves()] * 5, balance="round_robin")
    for number in range(4):
        await _kill(world, number)
    assert {status_of(heard) for heard in await calls.many(20)} == {"0"}
    assert {status_of(heard) for heard in await calls.many(20)} == {"0"}
    world.check_nothing_left()


async def test_waiting_calls_obey_pending_limit_and_timeout(world: EngineWithPeers) -> None:
    calls = await world.calls(serves(), pending_max=2, timeout_s=0.2)
    await _kill(world)
    assert sorted([status_of(heard) for heard in await calls.many(4)]) == ["14", "14", "4", "4"]
    assert world.pool.series.overflows == {"pending": 2}
    world.check_nothing_left()


async def test_cancelled_call_leaves_wait_queue(world: EngineWithPeers) -> None:
    calls = await world.calls(serves())
    await _kill(world)
    sid = calls.begin()
    await _refused(world)
    calls.wire.reset(sid)
    await calls.wire.pinged()
    world.check_nothing_left()


@pytest.mark.invariant("retries")
async def test_request_sent_to_dying_instance_is_not_retried(world: EngineWithPeers) -> None:
    calls = await world.calls(silent)
    sid = calls.begin()
    await until(lambda: world.peers[0].seen, "it arrives")
    await _kill(world)
    assert status_of(await calls.wire.over(sid)) == "14"
    world.peers[0].answer = serves()
    await world.peers[0].start()
    assert await calls.status() == "0"
    assert len(world.peers[0].seen) == 2


async def test_waiting_call_fails_when_destination_is_removed(world: EngineWithPeers) -> None:
    calls = await world.calls(serves())
    await _kill(world)
    sid = calls.begin()
    await _refused(world)
    dropped = world.pool
    dropped.close()
    assert status_of(await calls.wire.over(sid)) == "14"
    assert dropped.series.pending == 0
