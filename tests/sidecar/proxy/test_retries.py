"""Retries by policy: conditions, per-try limit, back-off, budget, other instance."""

import asyncio
import dataclasses

import pytest

from sidecar.config.traffic import EjectionPolicy, RetryOn, RetryPolicy
from tests.sidecar.proxy.engine_with_peers import NEVER_EJECT, ORDERS, QUICK, EngineWithPeers, on, world
from tests.support.data_plane.proxy_engines import to
from tests.support.data_plane.scripted import (
    Answer,
    Peer,
    answers,
    get,
    grpc,
    in_turn,
    refuses,
    resets,
    serves,
    silent,
    status_of,
)
from tests.support.protocols.wire import DATA, GOAWAY, RST_STREAM, Wire, frame, u32
from tests.support.waiting import until

__all__ = ["world"]  # fixtures


CONDITIONS: dict[str, tuple[Answer, RetryOn, tuple[tuple[str, str], ...], str]] = {
    "unavailable": (refuses(14), RetryOn.UNAVAILABLE, grpc(), "14"),
    "cancelled": (refuses(1), RetryOn.CANCELLED, grpc(), "1"),
    "deadline exceeded": (refuses(4), RetryOn.DEADLINE_EXCEEDED, grpc(), "4"),
    "internal": (refuses(13), RetryOn.INTERNAL, grpc(), "13"),
    "resource exhausted": (refuses(8), RetryOn.RESOURCE_EXHAUSTED, grpc(), "8"),
    "5xx": (answers(500), RetryOn.SERVER_ERROR, get(), "500"),
    "5xx with a body": (answers(500, b"sorry"), RetryOn.SERVER_ERROR, get(), "500"),
    "gateway error": (answers(503), RetryOn.GATEWAY_ERROR, get(), "503"),
    "retriable 4xx": (answers(409), RetryOn.RETRIABLE_4XX, get(), "409"),
}


@pytest.mark.parametrize("case", CONDITIONS)
async def test_response_matching_retry_on_is_retried(world: EngineWithPeers, case: str) -> None:
    failing, word, fields, status = CONDITIONS[case]
    calls = await world.calls(in_turn(failing, failing, serves()), retry=on(word))
    assert await calls.status(fields) == "0"
    assert world.pool.series.retries == 2
    world.peers[0].answer = failing
    assert await calls.status(fields) == status  # the third attempt's answer is the caller's
    assert [heard.data for heard in world.peers[0].seen] == [b"body"] * 6
    world.check_nothing_left()


@pytest.mark.parametrize("case", CONDITIONS)
async def test_response_not_matching_retry_on_is_forwarded(world: EngineWithPeers, case: str) -> None:
    failing, word, fields, status = CONDITIONS[case]
    others = frozenset(RetryOn) - {word, RetryOn.SERVER_ERROR, RetryOn.GATEWAY_ERROR}
    calls = await world.calls(failing, retry=dataclasses.replace(QUICK, on=others))
    assert await calls.status(fields) == status
    assert len(world.peers[0].seen) == 1


async def test_listed_status_codes_are_retried(world: EngineWithPeers) -> None:
    policy = dataclasses.replace(QUICK, status_codes=frozenset((404,)))
    calls = await world.calls(in_turn(answers(404), answers(404), answers(200)), retry=policy)
    assert await calls.status(get()) == "200"


async def test_reset_is_retried_with_retry_on_reset(world: EngineWithPeers) -> None:
    calls = await world.calls(in_turn(resets(2), serves()), retry=on(RetryOn.RESET))
    assert await calls.status() == "0"
    world.peers[0].answer = resets(2)
    assert (await calls.make()).reset == 2
    world.check_nothing_left()


async def test_lost_connection_is_retried_with_retry_on_reset(world: EngineWithPeers) -> None:
    calls = await world.calls(lambda wire, _sid: wire.close(), serves(), retry=on(RetryOn.RESET))
    assert [await calls.status() for _ in range(6)] == ["0"] * 6
    world.check_nothing_left()


async def test_retry_prefers_another_instance(world: EngineWithPeers) -> None:
    calls = await world.calls(refuses(14), serves("good"), retry=on(RetryOn.UNAVAILABLE, attempts_max=2))
    assert [(await calls.make()).data for _ in range(20)] == [b"good"] * 20
    assert world.peers[0].seen
    world.check_nothing_left()


async def test_retries_try_every_instance_before_repeating_one(world: EngineWithPeers) -> None:
    policy = on(RetryOn.UNAVAILABLE, attempts_max=4, budget_min=30)
    calls = await world.calls(refuses(14), refuses(14), refuses(14), serves(), retry=policy)
    assert [await calls.status() for _ in range(10)] == ["0"] * 10


@pytest.mark.invariant("retries")
async def test_no_retry_after_response_headers(world: EngineWithPeers) -> None:
    def begins_and_fails(wire: Wire, sid: int) -> None:
        wire.headers(sid, ((":status", "200"), ("content-type", "application/grpc")))
        wire.headers(sid, (("grpc-status", "14"),), end=True)

    calls = await world.calls(begins_and_fails, retry=on(*RetryOn))
    heard = await calls.make()
    assert status_of(heard) == "14" and len(heard.blocks) == 2
    assert len(world.peers[0].seen) == 1


@pytest.mark.invariant("retries")
async def test_no_retry_after_interim_response(world: EngineWithPeers) -> None:
    def hints_and_fails(wire: Wire, sid: int) -> None:
        wire.headers(sid, ((":status", "103"),))
        wire.headers(sid, ((":status", "503"),), end=True)

    calls = await world.calls(hints_and_fails, retry=on(*RetryOn))
    assert [block[":status"] for block in (await calls.make(get())).blocks] == ["103", "503"]


@pytest.mark.invariant("retries")
async def test_body_over_buffer_limit_is_not_retried(world: EngineWithPeers) -> None:
    calls = await world.calls(
        in_turn(refuses(14), serves()), retry=on(RetryOn.UNAVAILABLE, body_bytes_max=2000)
    )
    assert await calls.status(body=bytes(2001)) == "14"
    world.peers[0].answer = in_turn(refuses(14), serves())
    assert await calls.status(body=bytes(2000)) == "0"
    world.check_nothing_left()


async def test_retry_after_early_response_sends_complete_body(
    world: EngineWithPeers,
) -> None:
    """The rest of the body goes to the second instance behind what the first one got."""

    calls = await world.calls(serves(), retry=on(RetryOn.UNAVAILABLE))
    world.wires[0].headers(1, grpc())
    world.wires[0].data(1, b"first,")
    behind = await world.peers[0].wire()
    sid = (await behind.asked())[0]
    await until(lambda: behind.heard(sid).data == b"first,", "the beginning arrives")
    refuses(14)(behind, sid)
    await until(lambda: len(behind.requests()) == 2, "the second attempt")
    world.wires[0].data(1, b"second", end=True)
    assert status_of(await calls.wire.over(1)) == "0"
    assert world.peers[0].seen[-1].data == b"first,second"
    resets_sent = [payload for kind, _, it, payload in behind.frames if (kind, it) == (RST_STREAM, sid)]
    assert len(resets_sent) == 1  # the first attempt's half is not left open
    world.check_nothing_left()


async def test_cancellation_during_backoff_stops_retry(world: EngineWithPeers) -> None:
    slow = on(RetryOn.UNAVAILABLE, backoff_base_s=30.0, backoff_max_s=30.0)
    calls = await world.calls(refuses(14), retry=slow)
    world.engine.pools[ORDERS].random = lambda: 0.9
    sid = calls.begin()
    await until(lambda: world.pool.series.retries == 1, "the first attempt fails")
    assert world.engine.outbox.buffered > 0
    calls.wire.reset(sid)
    await calls.wire.pinged()
    world.check_nothing_left()
    assert len(world.peers[0].seen) == 1


async def test_retry_survives_config_change_during_backoff(world: EngineWithPeers) -> None:
    policy = on(RetryOn.UNAVAILABLE, backoff_base_s=0.2, backoff_max_s=0.2)
    calls = await world.calls(refuses(14), retry=policy)
    world.pool.random = lambda: 0.99
    sid = calls.begin()
    await until(lambda: world.pool.series.retries == 1, "the first attempt fails")
    other = await Peer(world.mesh, serves("other")).start()
    world.peers.append(other)
    moved = world.mesh.upstream("orders", [other.port], ejection=NEVER_EJECT)
    world.engine.swap_snapshot(to(world.engine.snapshot, world.destination._replace(target=moved.target)))
    heard = await calls.wire.over(sid)
    assert (status_of(heard), heard.data) == ("0", b"other")
    world.check_nothing_left()


async def test_error_response_racing_client_disconnect_leaks_nothing(world: EngineWithPeers) -> None:
    calls = await world.calls(silent, retry=on(*RetryOn))
    sid = calls.begin()
    behind = await world.peers[0].wire()
    asked = (await behind.asked())[0]
    calls.wire.close()
    await until(lambda: behind.heard(asked).reset is not None, "the cancellation arrives")
    refuses(14)(behind, asked)  # crossing: the stream is no more
    await behind.pinged()
    assert not behind.closed and sid == 1
    world.check_nothing_left()


async def test_goaway_is_retried_under_retry_policy(world: EngineWithPeers) -> None:
    calls = await world.calls(silent, serves(), retry=on(RetryOn.UNAVAILABLE))
    world.pool.random = lambda: 0.0
    sid = calls.begin()
    peer = await until(lambda: next((it for it in world.peers if it.wires), None), "a connection")
    if peer is world.peers[0]:
        await peer.wires[0].asked()
        peer.wires[0].send(frame(GOAWAY, 0, 0, u32(0) + u32(0)))
    assert status_of(await calls.wire.over(sid)) == "0"
    world.check_nothing_left()


async def test_per_try_timeout_triggers_retry(world: EngineWithPeers) -> None:
    calls = await world.calls(silent, serves(), retry=on(RetryOn.GATEWAY_ERROR, per_try_s=0.05))
    for endpoint in world.pool.live:  # or the handshake would count against the first attempts
        assert await world.pool.connector.ensure_connected(endpoint, 10.0)
    assert [await calls.status() for _ in range(6)] == ["0"] * 6
    hung = world.peers[0].wires[0]
    assert all(heard.reset == 8 for sid, heard in hung.streams.items() if sid)
    world.check_nothing_left()


async def test_all_attempts_timing_out_gives_deadline_exceeded(world: EngineWithPeers) -> None:
    calls = await world.calls(silent, retry=on(RetryOn.DEADLINE_EXCEEDED, per_try_s=0.2))
    for endpoint in world.pool.live:  # or the first attempt might end during the handshake
        assert await world.pool.connector.ensure_connected(endpoint, 10.0)
    assert await calls.status(grpc()) == "4"
    assert await calls.status(get()) == "504"
    assert len(world.peers[0].seen) == 6
    world.check_nothing_left()


@pytest.mark.system
async def test_retry_budget_caps_load_in_total_outage(world: EngineWithPeers) -> None:
    """Load on instances that all fail grows by a fifth at most."""
    policy = RetryPolicy(5, frozenset((RetryOn.UNAVAILABLE,)), budget_percent=20, budget_min=0)
    calls = await world.calls(refuses(14), refuses(14), refuses(14), retry=policy)
    await calls.status()
    first = sum(len(peer.seen) for peer in world.peers)
    running = [calls.begin() for _ in range(100)]
    asked = 100
    while asked < 3000:  # a closed loop: 100 are under way at all times
        done = [sid for sid in running if calls.wire.heard(sid).ended]
        for sid in done:
            running.remove(sid)
            running.append(calls.begin())
        asked += len(done)
        await asyncio.sleep(0.001)
    for sid in running:
        await calls.wire.over(sid)
    made = sum(len(peer.seen) for peer in world.peers) - first
    assert asked < made <= asked * 1.2, made / asked
    assert world.pool.series.retries_over_budget > 0
    world.check_nothing_left()


async def test_failing_instance_is_ejected_and_retries_hide_its_errors(
    world: EngineWithPeers, virtual_clock
) -> None:
    """Three instances, one of which fails half of its requests: it is out within two seconds, and with
    retries nobody notices, before or after."""
    policy = on(RetryOn.INTERNAL, budget_min=10)  # calls come in bursts of 20
    half = 0

    def fails_half(wire: Wire, sid: int) -> None:
        nonlocal half
        half += 1
        (refuses(13) if half % 2 else serves())(wire, sid)

    ejection = EjectionPolicy(interval_s=0.5, failure_percent=30, failure_percent_min_requests=10)
    calls = await world.calls(fails_half, serves(), serves(), retry=policy, ejection=ejection)
    statuses = []

    async def is_ejected() -> bool:
        statuses.extend(map(status_of, await calls.many(20)))
        return world.pool.series.ejected

    with virtual_clock.within(2):
        await until(is_ejected)
    before = len(world.peers[0].seen)
    statuses += [status_of(heard) for heard in await calls.many(200)]
    assert set(statuses) == {"0"}
    assert len(world.peers[0].seen) == before
    world.check_nothing_left()


async def test_route_without_policy_does_not_retry_error_response(world: EngineWithPeers) -> None:
    calls = await world.calls(refuses(14))
    assert await calls.status() == "14"
    assert len(world.peers[0].seen) == 1
    assert not [kind for kind, _, _, _ in calls.wire.frames if kind == DATA]
