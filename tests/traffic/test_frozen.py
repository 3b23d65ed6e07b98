"""A frozen instance leaves the pool, and a slow one stays. All settings are the defaults."""

import asyncio
import socket

import aiohttp
import pytest

from sidecar.policy.score import MEMORY_S
from tests.support.control_plane.changes import entry
from tests.support.data_plane.ingress import definition
from weft.protocol.readiness import APP_FROZEN


@pytest.mark.parametrize(
    ("speaks", "within_s"),
    [
        ("1", 0.3),
        ("2", 0.1),
        *(pytest.param(speaks, it, marks=pytest.mark.long) for speaks in "12" for it in (1, 3)),
    ],
)
async def test_frozen_instance_is_avoided_within_ten_seconds_and_reused_after_recovery(
    mesh, speaks, within_s
):
    a, _ = await mesh.instances("ab", speaks)
    await mesh.caller()
    assert {*await mesh.calls(2)} == {"a", "b"}
    a.runs.clear()
    assert "late" in (await asyncio.gather(mesh.calls(10, within_s), mesh.calls(10, within_s)))[0]
    calls = await mesh.calls(3 + within_s, within_s)
    assert calls.total() - calls["b"] <= 1, "one call may try it again"
    a.runs.set()
    await asyncio.sleep(MEMORY_S + 2 if speaks == "1" else 5)
    assert {*await mesh.calls(2)} == {"a", "b"}


async def test_each_new_try_of_a_frozen_instance_costs_one_call(mesh):
    a, _ = await mesh.instances("ab", "1")
    await mesh.caller()
    await mesh.calls(2)
    a.runs.clear()
    await mesh.calls(6, 0.3)
    assert max([(await mesh.calls(3, 0.3))["late"] for _ in range(4)]) == 1


async def test_deadlocked_instance_is_ejected_even_if_it_answers_probes(mesh):
    a, _ = await mesh.instances("ab", "2")
    await mesh.caller()
    a.is_deadlocked = True
    await mesh.calls(10)
    assert {*await mesh.calls(2)} == {"b"} and not mesh.engines["a"].unhealthy_reason()


@pytest.mark.parametrize("quiet_s", [0, 60, 62, 64])
@pytest.mark.system
async def test_a_stream_to_a_frozen_instance_ends_within_thirty_seconds(mesh, quiet_s):
    (a,) = await mesh.instances("a", "2")
    await mesh.caller()
    reading = asyncio.create_task((await mesh.watch()).read())
    await asyncio.sleep(quiet_s)
    assert not reading.done()
    a.runs.clear()
    with pytest.raises(aiohttp.ClientPayloadError):
        await asyncio.wait_for(reading, 30)
    assert mesh.engines["a"].unhealthy_reason() == APP_FROZEN
    a.runs.set()
    await asyncio.sleep(2)
    assert not mesh.engines["a"].unhealthy_reason() and await mesh.call() == "a"


async def test_calls_wait_for_the_only_instance_while_it_pauses(mesh):
    (a,) = await mesh.instances("a", "2")
    await mesh.caller()
    watch = await mesh.watch()
    a.runs.clear()
    await asyncio.sleep(12)
    asyncio.get_running_loop().call_later(3, a.runs.set)
    assert await mesh.call(within_s=5) == "a" and not watch.closed


@pytest.mark.parametrize("speaks", "12")
async def test_short_pause_and_tiny_deadlines_cause_no_ejection(mesh, speaks):
    a, _ = await mesh.instances("ab", speaks)
    await mesh.caller()
    await mesh.calls(1)
    for pause_s, within_s in (5, 0.5), (12, 0.1):
        a.runs.clear()
        asyncio.get_running_loop().call_later(pause_s, a.runs.set)
        assert "late" in await mesh.calls(pause_s + 1, within_s)
    assert not mesh.ejections


@pytest.mark.parametrize("speaks", "12")
@pytest.mark.parametrize("minutes", [3, pytest.param(60, marks=pytest.mark.long)])
@pytest.mark.system
async def test_long_polls_cause_no_ejection(mesh, monkeypatch, speaks, minutes):
    monkeypatch.setattr("tests.support.virtual_time.JUMPS_MAX", 1_000_000)
    await mesh.instances("ab", speaks)
    await mesh.caller()
    for _ in range(minutes * 3):
        polls = asyncio.gather(*(mesh.call("/poll", 19.9) for _ in range(6)))
        await asyncio.sleep(10)
        assert {await mesh.call() for _ in range(3)} <= {"a", "b"}
        assert {*await polls} == {"late"}
    assert not mesh.ejections


async def test_hash_affinity_fails_over_from_instance_that_accepts_no_connections(mesh):
    frozen = mesh.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    await mesh.start(definition("api", frozen.getsockname()[1]) | {"ID": "a"})
    await mesh.instances("b")
    by_query = {"Policy": "ring_hash", "HashPolicies": [{"Field": "query_parameter", "FieldValue": "user"}]}
    await mesh.write(entry("resolver", "api", LoadBalancer=by_query))
    await mesh.caller()
    rounds = [{*await asyncio.gather(*(mesh.call(f"/?user={it}") for it in range(8)))} for _ in range(11)]
    assert rounds[3] == {"b", "late"} and rounds[-1] == {"b"} and not mesh.ejections


async def test_calls_move_off_app_connection_that_stopped_reading(mesh):
    (a,) = await mesh.instances("a", "2")
    await mesh.caller()
    assert await mesh.call() == "a"
    a.writers[-1].transport.pause_reading()
    assert "late" in await mesh.calls(10)
    assert {*await mesh.calls(1)} == {"a"}


@pytest.mark.parametrize("was_called", [True, False])
async def test_new_caller_learns_of_a_frozen_instance_before_its_first_call(mesh, was_called):
    a, _ = await mesh.instances("ab", "2")
    if was_called:
        await mesh.caller(name="earlier")
        await mesh.calls(1)
        for writer in a.writers:
            writer.close()
    else:
        await mesh.write(entry("defaults", "api", Protocol="http2"))
    a.runs.clear()
    await asyncio.sleep(10)
    await mesh.caller()
    assert {*await mesh.calls(3)} == {"b"} and mesh.states() == ["not_responding", "serving"]


async def test_idle_http1_application_that_accepts_no_connection_is_found_without_a_call(mesh):
    frozen = mesh.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    await mesh.start(definition("api", frozen.getsockname()[1]) | {"ID": "a"})
    await mesh.instances("b")
    await mesh.write(entry("defaults", "api", Protocol="http"))
    await asyncio.sleep(10)
    await mesh.caller()
    assert {*await mesh.calls(3)} == {"b"}


async def test_calls_leave_a_frozen_sidecar_and_return_when_it_thaws(mesh):
    await mesh.instances("ab")
    await mesh.write(entry("resolver", "api", LoadBalancer={"Policy": "round_robin"}))
    await mesh.caller()
    await mesh.calls(1)
    (connection,) = mesh.engines["a"].inbound.connections
    connection.aio.pause_reading()
    await mesh.calls(6)
    assert {*await mesh.calls(3)} == {"b"} and mesh.states() == ["not_responding", "serving"]
    connection.aio.resume_reading()
    assert "a" in await mesh.calls(5)
