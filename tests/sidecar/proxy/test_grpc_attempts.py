"""Time-outs, retries and hedges as in gRFC A6."""

import asyncio

import pytest

from sidecar.config.traffic import EjectionPolicy, RetryOn
from sidecar.h2.errors import ErrorCode
from sidecar.policy.timeouts import parse_timeout
from tests.sidecar.proxy.engine_with_peers import on
from tests.sidecar.proxy.engine_with_peers import world as world
from tests.support.data_plane.proxy_engines import outbound_port, pair
from tests.support.data_plane.scripted import (
    Calls,
    answers,
    get,
    grpc,
    in_turn,
    refuses,
    resets,
    serves,
    silent,
)
from tests.support.protocols.wire import dial

PREVIOUS = "grpc-previous-rpc-attempts"
REPEATED, WITH_DEADLINE = grpc(grpc_previous_rpc_attempts=1), grpc(grpc_timeout="10S")


def sent(world, name):
    return [it.get(name) for it in world.peers[0].heads]


async def test_per_try_timeout_is_not_sent_as_the_deadline(world):
    policy = on(RetryOn.DEADLINE_EXCEEDED, per_try_s=1)
    calls = await world.calls(in_turn(silent, serves()), retry=policy)
    assert await calls.status(WITH_DEADLINE) == await calls.status(grpc()) == "0"
    first, retried, unlimited = sent(world, "grpc-timeout")
    assert [round(parse_timeout(it.encode())) for it in (first, retried)] == [10, 9]
    assert unlimited is None


async def test_retries_count_the_attempts_that_an_application_has_seen(world):
    answer = in_turn(resets(ErrorCode.REFUSED_STREAM), refuses(14), refuses(14), serves())
    calls = await world.calls(answer, retry=on(RetryOn.UNAVAILABLE, attempts_max=4))
    assert await calls.status() == "0"
    assert sent(world, PREVIOUS) == [None, None, "1", "2"]
    assert [name for name, _ in world.peers[0].seen[-1].fields].count(PREVIOUS) == 1


@pytest.mark.parametrize("retry", [None, on(RetryOn.INTERNAL)])
async def test_ejection_names_the_grpc_status(world, retry):
    calls = await world.calls(refuses(13), serves(), retry=retry, ejection=EjectionPolicy())
    for _ in range(40):
        await calls.make()
    assert world.pool.status()["instances"][0]["reason"].endswith("in a row, the last with INTERNAL")


async def test_http_retries_carry_no_grpc_header(world):
    calls = await world.calls(answers(503), retry=on(RetryOn.SERVER_ERROR))
    await calls.make(get())
    assert sent(world, PREVIOUS) == [None] * 3


@pytest.mark.parametrize("failure", [refuses(14), resets(ErrorCode.INTERNAL_ERROR), silent])
async def test_attempts_of_client_and_sidecar_add_up(world, failure):
    calls = await world.calls(failure, retry=on(RetryOn.UNAVAILABLE, RetryOn.RESET, per_try_s=1))
    for attempt in grpc(), REPEATED, grpc(grpc_previous_rpc_attempts=2):
        await calls.make(attempt)
    assert sent(world, PREVIOUS) == [None, "1", "2", "1", "2"]
    world.check_nothing_left()


async def test_retry_of_a_client_is_repeated_while_no_application_has_seen_it(world):
    refused = resets(ErrorCode.REFUSED_STREAM)
    calls = await world.calls(in_turn(refused, refused, serves()), retry=on(RetryOn.UNAVAILABLE))
    assert await calls.status(REPEATED) == "0"
    assert sent(world, PREVIOUS) == ["1"] * 3


@pytest.mark.parametrize(
    ("cancelled", "answered", "body", "pause_s", "given_up"),
    [
        pytest.param(grpc(), REPEATED, b"same", 0, 0, id="the hedge wins"),
        pytest.param(REPEATED, grpc(), b"same", 0, 0, id="the first attempt wins"),
        pytest.param(WITH_DEADLINE, WITH_DEADLINE, b"same", 0, 0, id="the application hedges"),
        pytest.param(WITH_DEADLINE, WITH_DEADLINE, b"other", 0, 1, id="another request"),
        pytest.param(grpc("/s/other"), REPEATED, b"same", 0, 1, id="another method"),
        pytest.param(grpc(), grpc(), b"same", 0, 1, id="cancelling is its only way to give up"),
        pytest.param(grpc(), REPEATED, b"same", 1, 1, id="it goes on waiting"),
    ],
)
async def test_lost_hedge_is_not_given_up_at_either_sidecar(
    app, cancelled, answered, body, pause_s, given_up
):
    async with pair(app.port) as engines:
        calls = Calls(await dial(outbound_port(engines[0])))
        loser, winner = calls.begin(cancelled, b"same"), calls.begin(answered, body)
        server = await app.wire()
        slow, quick = await server.asked(2)
        await asyncio.sleep(0.3)
        serves()(server, quick)
        await calls.wire.over(winner)
        await asyncio.sleep(pause_s)
        calls.wire.reset(loser)
        await asyncio.sleep(0.1)
        calls.wire.close()
        assert server.heard(slow).reset == ErrorCode.CANCEL
        for engine in engines:
            assert sum(it.given_up for it in engine.telemetry.all_series.values()) == given_up


async def test_call_that_has_waited_through_several_equal_ones_is_given_up(world):
    calls = await world.calls(in_turn(silent, serves()))
    hanging = calls.begin(WITH_DEADLINE)
    for _ in range(2):
        await asyncio.sleep(0.2)
        await calls.make(WITH_DEADLINE)
    calls.wire.reset(hanging)
    await calls.wire.pinged()
    assert sum(it.given_up for it in world.engine.telemetry.all_series.values()) == 1
