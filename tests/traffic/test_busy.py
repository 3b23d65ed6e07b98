"""A busy instance is not broken. The servers are those of the generator, and all settings the defaults."""

import asyncio
import socket

import pytest
from structlog.testing import capture_logs

from sidecar.config.snapshot import Protocol
from tests.support.control_plane.changes import entry
from tests.support.data_plane.ingress import definition
from tests.traffic.generator.play import play
from tests.traffic.generator.scene import Call, CallKind, Scene, ServerKind, Service
from tests.traffic.generator.sides import Weft


def failed_calls(kind, protocol, calls, instances=1, workers=1, backlog=511, deadline_s=120):
    """`calls` are pairs of a start and a cost. Returns the starts of those that fail."""
    service = Service(instances, kind, protocol, False, workers, 1.0, backlog, 503)
    made = tuple(
        Call(n, at_s, 0, CallKind.QUICK, "/a.B/C", deadline_s, cost_s)
        for n, (at_s, cost_s) in enumerate(calls)
    )
    with capture_logs() as logs:
        run = play(Scene(0, service, made[-1].at_s + 1, 1.0, (0.0,), made, (), (), None), Weft)
    assert "instance ejected" not in [it["event"] for it in logs]
    return sorted(made[it].at_s for it in run.failed)


def steady(per_second, from_s, to_s, cost_s):
    return [(from_s + n / per_second, cost_s) for n in range(int((to_s - from_s) * per_second))]


@pytest.mark.invariant("ejection")
def test_instances_that_shed_a_burst_serve_all_calls_after_it():
    calls = steady(8, 0, 4, 2) + steady(48, 4, 10, 2) + steady(8, 10, 30, 2)
    failed = failed_calls(ServerKind.SHEDDING, Protocol.HTTP, calls, instances=4, workers=8)
    assert failed[0] > 4 and failed[-1] < 12


@pytest.mark.invariant("ejection")
def test_calls_wait_for_room_in_a_full_backlog():
    calls = [(0, 0.1), *[(1, 6.0)] * 4, *steady(10, 1.1, 4, 0.1)]
    assert not failed_calls(ServerKind.POOL, Protocol.HTTP, calls, instances=2, workers=2, backlog=5)


@pytest.mark.invariant("ejection")
def test_new_calls_are_served_while_old_ones_expire_before_a_full_backlog():
    calls = [(0, 0.1), *steady(20, 1, 21, 0.1)]
    failed = failed_calls(ServerKind.THREAD, Protocol.HTTP, calls, backlog=5, deadline_s=3)
    assert len(failed) < 0.55 * len(calls), "the server can serve half of them"


@pytest.mark.invariant("ejection")
def test_server_that_is_silent_during_a_burst_fails_no_call():
    assert not failed_calls(ServerKind.LOOP, Protocol.GRPC, [(0, 0.1), *[(1, 0.2)] * 160])


@pytest.mark.parametrize("busy_s", [1.5, 4])
@pytest.mark.parametrize("speaks", "12")
async def test_application_that_is_busy_at_its_first_request_is_only_slow(mesh, speaks, busy_s):
    (a,) = await mesh.instances("a", speaks)
    await mesh.caller()
    a.runs.clear()
    asyncio.get_running_loop().call_later(busy_s, a.runs.set)
    assert [await mesh.call(within_s=it) for it in (busy_s + 1, 0.1)] == ["a", "a"]


@pytest.mark.invariant("ejection")
async def test_instance_that_answers_all_calls_with_a_slow_503_is_ejected(mesh):
    a, _ = await mesh.instances("ab")
    await mesh.caller()
    await mesh.calls(1)
    a.status = 503
    a.delay_s = 0.2
    await asyncio.gather(*(mesh.calls(10) for _ in range(8)))
    calls = await mesh.calls(10)
    assert calls["error"] <= 2 and mesh.ejections == 1


async def test_own_health_check_may_be_shed_only_while_other_calls_are(mesh):
    (a,) = await mesh.instances("a")
    await mesh.write(entry("defaults", "api", HealthChecks=[{"Interval": "1s", "HTTP": {"Path": "/"}}]))
    await mesh.caller()
    a.status = 503
    for _ in range(16):
        assert [await mesh.call(it) for it in ("/", "/health")] == ["error", "a"]
        await asyncio.sleep(1)
    await asyncio.sleep(7)
    assert mesh.engines["a"].unhealthy_reason()


async def test_failed_health_check_is_not_excused_while_all_calls_are_shed(mesh):
    (a,) = await mesh.instances("a")
    await mesh.write(entry("defaults", "api", HealthChecks=[{"Interval": "1s", "HTTP": {"Path": "/"}}]))
    await mesh.caller()
    await mesh.calls(1)
    a.status = 503
    a.delay_s = 0.2
    await asyncio.gather(*(mesh.calls(12) for _ in range(4)))
    assert mesh.engines["a"].unhealthy_reason() and not mesh.engines["a"].telemetry.sees_app_busy


async def test_health_check_may_wait_behind_a_report_until_the_application_counts_as_frozen(mesh):
    one_thread = mesh.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    await mesh.start(definition("api", one_thread.getsockname()[1]) | {"ID": "a"})
    check = {"Interval": "1s", "Timeout": "4s", "UnhealthyThreshold": 1, "HTTP": {"Path": "/"}}
    await mesh.write(entry("defaults", "api", Protocol="http"))
    await mesh.caller()
    report = asyncio.create_task(mesh.call("/report", 40))
    await asyncio.sleep(0.1)
    await mesh.write(entry("defaults", "api", Protocol="http", HealthChecks=[check]))
    await asyncio.sleep(20)
    assert not mesh.engines["a"].unhealthy_reason() and mesh.engines["a"].telemetry.sees_app_busy
    assert await report == "late" and mesh.engines["a"].unhealthy_reason()


async def test_health_check_may_not_wait_behind_a_report_if_the_last_answer_was_a_failure(mesh):
    one_thread = mesh.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    one_thread.setblocking(False)
    await mesh.start(definition("api", one_thread.getsockname()[1]) | {"ID": "a"})
    check = {"Interval": "1s", "Timeout": "4s", "UnhealthyThreshold": 1, "HTTP": {"Path": "/"}}
    await mesh.write(entry("defaults", "api", Protocol="http"))
    await mesh.caller()
    failing = asyncio.create_task(mesh.call())
    loop = asyncio.get_running_loop()
    with (await loop.sock_accept(one_thread))[0] as conn:
        await loop.sock_recv(conn, 65536)
        conn.send(b"HTTP/1.1 500 Error\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
        assert await failing == "error"
    report = asyncio.create_task(mesh.call("/report", 10))
    await asyncio.sleep(0.1)
    await mesh.write(entry("defaults", "api", Protocol="http", HealthChecks=[check]))
    assert await report == "late" and mesh.engines["a"].unhealthy_reason()
