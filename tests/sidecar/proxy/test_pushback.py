"""What a gRPC server says of retries, `grpc-retry-pushback-ms` (gRFC A6), is obeyed and passed on."""

import dataclasses

import pytest

from sidecar.config.traffic import RetryOn, RetryPolicy
from sidecar.policy.retry import pushback_s
from tests.sidecar.proxy.engine_with_peers import QUICK, EngineWithPeers
from tests.sidecar.proxy.engine_with_peers import world as world
from tests.support.data_plane.scripted import Answer, answers, get, grpc, in_turn, refuses, serves
from tests.support.protocols.wire import HEAD_OK, Wire
from tests.support.waiting import until

PUSHBACK = "grpc-retry-pushback-ms"
POLICY = dataclasses.replace(QUICK, on=frozenset((RetryOn.UNAVAILABLE, RetryOn.GATEWAY_ERROR)))
SLOW = dataclasses.replace(POLICY, backoff_base_s=3600.0, backoff_max_s=3600.0)


def pushes(*values: str) -> Answer:
    """UNAVAILABLE as trailers only, with the header once for each value."""

    def answer(wire: Wire, sid: int) -> None:
        wire.headers(sid, (*HEAD_OK, ("grpc-status", "14"), *((PUSHBACK, it) for it in values)), end=True)

    return answer


@pytest.mark.parametrize(
    "said", ["-1", "-2147483648", "soon", "", "1.5", "1e3", "007", "+5", "0x1", "99999999999"]
)
async def test_negative_or_invalid_pushback_stops_retries_and_is_forwarded(
    world: EngineWithPeers, said: str
) -> None:
    calls = await world.calls(in_turn(pushes(said), serves()), retry=POLICY)
    heard = await calls.make(grpc())
    assert heard.blocks[-1]["grpc-status"] == "14"
    assert heard.blocks[-1][PUSHBACK] == said  # the caller's library obeys it too
    assert world.pool.series.retries == 0
    world.check_nothing_left()


async def test_duplicate_pushback_stops_retries(world: EngineWithPeers) -> None:
    calls = await world.calls(in_turn(pushes("1", "1"), serves()), retry=POLICY)
    assert await calls.status(grpc()) == "14"


async def test_pushback_overrides_backoff(world: EngineWithPeers) -> None:
    """By its own wait the sidecar would try again after up to an hour."""
    calls = await world.calls(in_turn(pushes("0"), pushes("1"), serves()), retry=SLOW)
    assert await calls.status(grpc()) == "0"
    assert world.pool.series.retries == 2
    world.check_nothing_left()


async def test_long_pushback_is_honored(world: EngineWithPeers) -> None:
    calls = await world.calls(in_turn(pushes("200000"), serves()), retry=POLICY)
    calls.begin(grpc())
    await until(lambda: world.pool.series.retries == 1, "another attempt is due")
    (conn,) = world.engine.outbound["orders"].connections
    (exchange,) = conn.streams.values()
    left_s = exchange.request_state.resume_at - world.engine.outbox.clock()  # type: ignore[attr-defined]
    assert 100 < left_s <= 200


async def test_pushback_does_not_exceed_max_attempts(world: EngineWithPeers) -> None:
    calls = await world.calls(pushes("0"), retry=POLICY)
    heard = await calls.make(grpc())
    assert heard.blocks[-1][PUSHBACK] == "0"
    assert len(world.peers[0].seen) == POLICY.attempts_max


async def test_backoff_resets_after_pushback(world: EngineWithPeers, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    def backoff_s(policy: RetryPolicy, retry: int, draw: float) -> float:
        asked.append(retry)
        return 0.0

    monkeypatch.setattr("sidecar.proxy.attempts.backoff_s", backoff_s)
    policy = dataclasses.replace(POLICY, attempts_max=6)
    answer = in_turn(refuses(14), refuses(14), pushes("0"), refuses(14), refuses(14), serves())
    calls = await world.calls(answer, retry=policy)
    assert await calls.status(grpc()) == "0"
    assert asked == [1, 2, 1, 2]


@pytest.mark.parametrize(("said", "limit"), [("5000", "1S"), ("400000", "")])
async def test_pushback_beyond_deadline_or_limit_is_passed_to_client(
    world: EngineWithPeers, said: str, limit: str
) -> None:
    """The deadline would come first, or the request would have to be held for too long."""
    calls = await world.calls(pushes(said), retry=POLICY)
    heard = await calls.make(grpc(**({"grpc_timeout": limit} if limit else {})))
    assert (heard.blocks[-1]["grpc-status"], heard.blocks[-1][PUSHBACK]) == ("14", said)
    assert world.pool.series.retries == 0


async def test_pushback_is_ignored_for_plain_http(world: EngineWithPeers) -> None:
    def answer(wire: Wire, sid: int) -> None:
        wire.headers(sid, ((":status", "503"), (PUSHBACK, "-1")), end=True)

    calls = await world.calls(in_turn(answer, answers(200)), retry=POLICY)
    assert await calls.status(get()) == "200"


def test_pushback_is_parsed_as_milliseconds_up_to_limit() -> None:
    assert [pushback_s(it) for it in (b"0", b"250", b"300000", b"300001")] == [0.0, 0.25, 300.0, None]
