"""Time-outs of routes, and the caller's own deadline."""

import asyncio

import pytest

from sidecar.config.traffic import RetryOn
from sidecar.policy.timeouts import format_timeout, has_expired, parse_timeout
from sidecar.proxy.deadlines import on_timer
from tests.sidecar.proxy.engine_with_peers import EngineWithPeers, on, world
from tests.support.data_plane.scripted import get, grpc, serves, silent, status_of
from tests.support.protocols.wire import HEAD_OK, TRAILERS_OK, Wire
from tests.support.waiting import until

__all__ = ["world"]
CANCEL = 8


def seconds(head: dict[str, str]) -> float:
    return parse_timeout(head["grpc-timeout"].encode())


async def test_route_timeout_fails_request_and_cancels_upstream(world: EngineWithPeers) -> None:
    calls = await world.calls(silent, timeout_s=0.05)
    heard = await calls.make(grpc())
    assert heard.blocks[0]["grpc-status"] == "4"
    assert heard.blocks[0]["grpc-message"] == "weft: the deadline has passed"
    assert await calls.status(get()) == "504"
    behind = world.peers[0].wires[0]
    await until(lambda: {behind.heard(sid).reset for sid in behind.requests()} == {CANCEL}, "the resets")
    world.check_nothing_left()


async def test_grpc_timeout_is_honoured(world: EngineWithPeers) -> None:
    """However the field is encoded: as a literal beside the head, or in the table."""
    calls = await world.calls(silent)
    for value in ("50m", "50000u", "50m", "60m"):
        assert await calls.status(grpc(grpc_timeout=value)) == "4"
    behind = world.peers[0].wires[0]
    await until(lambda: all(behind.heard(sid).reset == CANCEL for sid in behind.requests()), "the resets")
    world.check_nothing_left()


@pytest.mark.invariant("measurement")
@pytest.mark.parametrize(
    ("fields", "waited_s", "status"),
    [
        (grpc(grpc_timeout="1000S"), 990, 4),
        (grpc(grpc_timeout="1000S"), 100, 1),  # a hedged call
        (grpc(), 990, 1),
        (get(grpc_timeout="1000S"), 990, 1),
    ],
)
async def test_cancellation_at_deadline_is_counted_as_deadline_exceeded(world, fields, waited_s, status):
    calls = await world.calls(silent)
    sid = calls.begin(fields)
    await until(lambda: world.peers[0].seen, "the instance has the call")
    (exchange,) = (it for conn in world.engine.outbound["orders"].connections for it in conn.streams.values())
    exchange.started -= waited_s
    calls.wire.reset(sid)
    (outcome,) = await until(lambda: list(exchange.plan.series.outcomes()), "the call is counted")
    assert outcome.grpc_status == status
    assert exchange.plan.series.reasons == ({"deadline_exceeded": 1} if status == 4 else {})
    world.check_nothing_left()


@pytest.mark.parametrize(
    ("timeout_s", "early_s", "late_s"),
    [(0.05, 0.03, 0.045), (0.2, 0.15, 0.17), (1.03, 0.9, 0.95), (3600, 3000, 3500)],
)
def test_deadline_check_tolerates_rounding_and_read_delay(timeout_s, early_s, late_s):
    assert (has_expired(timeout_s, early_s), has_expired(timeout_s, late_s)) == (False, True)


async def test_call_with_distant_deadline_succeeds(world: EngineWithPeers) -> None:
    calls = await world.calls(serves())
    assert await calls.status(grpc(grpc_timeout="30S")) == "0"
    assert seconds(world.peers[0].heads[0]) <= 30
    world.check_nothing_left()


async def test_remaining_timeout_is_propagated_upstream(world: EngineWithPeers) -> None:
    """The shorter of the caller's deadline and the route's time-out."""
    policy = on(RetryOn.UNAVAILABLE, per_try_s=5.0)
    calls = await world.calls(serves(), timeout_s=20.0)
    await calls.make(grpc(grpc_timeout="30S"))
    await calls.make(grpc(grpc_timeout="10S"))
    await calls.make(grpc())
    assert [round(seconds(head)) for head in world.peers[0].heads] == [20, 10, 20]
    other = await world.calls(serves(), timeout_s=20.0, retry=policy)
    await other.make(grpc(grpc_timeout="30S"))
    assert round(seconds(world.peers[0].heads[0])) == 20


async def test_connection_wait_is_deducted_from_grpc_timeout(world: EngineWithPeers) -> None:
    calls = await world.calls(serves())
    await calls.make(grpc(grpc_timeout="30S"))  # the first request of all waits for the handshake
    assert 20 < seconds(world.peers[0].heads[0]) < 30
    assert len(world.peers[0].seen[0].fields) == len(grpc(grpc_timeout="30S"))  # said once


async def test_queued_request_times_out(world: EngineWithPeers) -> None:
    calls = await world.calls(serves(), timeout_s=0.05)
    peer = world.peers[0]
    peer.close()
    world.pool.connector.dialer.dial = lambda *_: asyncio.sleep(30)  # type: ignore[method-assign]
    assert await calls.status(grpc()) == "4"
    world.check_nothing_left()


async def test_timeout_mid_response_ends_stream_with_trailers(world: EngineWithPeers) -> None:
    def begins(wire: Wire, sid: int) -> None:
        wire.headers(sid, HEAD_OK)
        wire.data(sid, b"some")

    calls = await world.calls(begins, timeout_s=3600.0)
    sid = calls.begin(grpc())
    await until(lambda: calls.wire.heard(sid).data, "the answer has begun")
    (exchange,) = world.engine._all_exchanges()
    on_timer(exchange, exchange.due)
    world.engine.outbox.flush()
    heard = await calls.wire.over(sid)
    assert (status_of(heard), heard.data, len(heard.blocks)) == ("4", b"some", 2)


async def test_idle_timeout_closes_only_inactive_streams(world: EngineWithPeers) -> None:
    """Both are as old; bytes of either side count, also where they come in whole windows."""
    calls = await world.calls(silent, idle_s=0.3)
    quiet, busy = calls.begin(grpc()), 3
    calls.wire.headers(busy, grpc())
    behind = await world.peers[0].wire()
    await behind.asked(2)
    payload = bytes(16_384)
    for _ in range(16):
        await asyncio.sleep(0.05)
        calls.wire.data(busy, payload)
        calls.wire.data(busy, payload)
    assert status_of(await calls.wire.over(quiet)) == "4"
    assert not calls.wire.heard(busy).ended and calls.wire.heard(busy).reset is None
    sid = behind.requests()[-1]
    behind.headers(sid, HEAD_OK)
    behind.headers(sid, TRAILERS_OK, end=True)
    calls.wire.data(busy, b"", end=True)
    assert status_of(await calls.wire.over(busy)) == "0"
    world.check_nothing_left()


async def test_many_concurrent_grpc_deadlines_all_expire(world: EngineWithPeers) -> None:
    calls = await world.calls(silent)
    sids = [calls.begin(grpc(grpc_timeout=f"{200 + number % 50}m"), body=b"") for number in range(900)]
    statuses = [status_of(await calls.wire.over(sid)) for sid in sids]
    assert set(statuses) == {"4"}
    world.check_nothing_left()


def test_grpc_timeout_is_written_in_finest_unit_that_fits() -> None:
    assert format_timeout(0.05) == b"50000u" and format_timeout(99.0) == b"99000000u"
    assert format_timeout(100.0) == b"100000m" and format_timeout(1e6) == b"1000000S"
    assert [parse_timeout(format_timeout(value)) >= value for value in (0.0, 0.001, 5.5, 3600.0, 1e7)] == [
        True
    ] * 5


def test_malformed_grpc_timeout_is_ignored() -> None:
    for value in (b"", b"5", b"S", b"-5S", b"5x", b" 5S", b"123456789S", b"5.5S"):
        assert parse_timeout(value) == 0.0
