"""An application is down while its sidecar runs. Calls that no other instance can take wait for one."""

import asyncio
import random

import pytest
from structlog.testing import capture_logs

from sidecar.policy.instance_wait import PAUSE_S, RESTART_WAIT_S
from tests.support.control_plane.changes import entry, router
from tests.support.protocols.listener import HOST
from tests.support.waiting import until

SOON_S = 3 * PAUSE_S  # one pause of the called sidecar, one of the caller, and some room
ONLY_A, ONLY_B = (f'Service.ID == "{it}-sidecar-proxy"' for it in "ab")
B_THEN_A = {
    "DefaultSubset": "home",
    "Subsets": {"home": {"Filter": ONLY_B}, "away": {"Filter": ONLY_A}},
    "Failover": {"home": {"Targets": [{"ServiceSubset": "away"}]}},
}


async def set_check(mesh, name, verdict):
    await mesh.client.put(f"/v1/agent/check/{verdict}/service:{name}-sidecar-proxy")
    await mesh.write()


async def begin_waiting_calls(mesh, count=5, for_s=1):
    calls = [asyncio.create_task(mesh.call(within_s=10)) for _ in range(count)]
    await asyncio.sleep(for_s)
    assert [it.result() for it in calls if it.done()] == []
    return asyncio.gather(*calls)


def refusals(mesh, name):
    series = mesh.engines[name].telemetry.all_series.values()
    return sum(it.reasons.get("app_unreachable", 0) for it in series)


@pytest.mark.parametrize(("speaks", "declared"), [("1", ""), ("1", "http"), ("2", "http2")])
async def test_calls_wait_for_the_only_application_and_are_not_resent_meanwhile(
    mesh, virtual_clock, speaks, declared
):
    (a,) = await mesh.instances("a", speaks)
    await mesh.write(entry("defaults", "api", Protocol=declared))
    await mesh.caller()
    await a.stop()
    calls = await begin_waiting_calls(mesh)
    await a.restart()
    with virtual_clock.within(SOON_S):
        assert await calls == ["a"] * 5
    assert refusals(mesh, "a") == 5


async def test_tcp_connection_waits_for_the_only_application(mesh):
    (a,) = await mesh.instances("a")
    await mesh.write(entry("defaults", "api", Protocol="tcp"))
    await mesh.caller()
    await a.stop()
    dialling = asyncio.create_task(mesh.dial())
    await asyncio.sleep(1)
    await a.restart()
    assert (await dialling)[0] == "a"
    assert len(a.writers) == 1, "the sidecar's probes open no connection"


@pytest.mark.parametrize("resolver", [{}, B_THEN_A], ids=["same target", "fail-over"])
async def test_calls_wait_until_the_caller_hears_that_another_instance_is_back(mesh, virtual_clock, resolver):
    _, b = await mesh.instances("ab")
    await mesh.write(entry("resolver", "api", **resolver))
    await mesh.caller()
    await set_check(mesh, "a", "fail")
    assert await mesh.call() == "b"
    await b.stop()
    calls = await begin_waiting_calls(mesh, for_s=0.5)
    await set_check(mesh, "a", "pass")
    with virtual_clock.within(SOON_S):
        assert await calls == ["a"] * 5


async def test_waiting_calls_reach_an_instance_that_returns_in_another_zone(mesh, virtual_clock):
    mesh.zones = {"a": "far", "b": "near", "web": "near"}
    _, b = await mesh.instances("ab")
    await mesh.write(entry("resolver", "api", PrioritizeByLocality={"Mode": "failover"}))
    await mesh.caller()
    assert set(await mesh.calls(0.5)) == {"b"}
    await set_check(mesh, "a", "fail")
    await b.stop()
    calls = await begin_waiting_calls(mesh, for_s=0.5)
    await set_check(mesh, "a", "pass")
    with virtual_clock.within(SOON_S):
        assert await calls == ["a"] * 5


async def test_calls_wait_for_whichever_application_is_back_first(mesh, virtual_clock):
    a, b = await mesh.instances("ab")
    await mesh.caller()
    await a.stop()
    assert set(await mesh.calls(2 * RESTART_WAIT_S)) == {"b"}
    await b.stop()
    calls = await begin_waiting_calls(mesh, for_s=0.5)
    await a.restart()
    assert await calls == ["a"] * 5


async def test_calls_wait_while_the_application_fails_its_own_check(mesh):
    (a,) = await mesh.instances("a")
    check = {"Interval": "1s", "HTTP": {"Path": "/"}}
    await mesh.write(entry("defaults", "api", Protocol="http", HealthChecks=[check]))
    await mesh.caller()
    assert await mesh.call() == "a"
    a.status = 500
    await until(lambda: mesh.states() == ["check_failed"], "the caller hears of it")
    calls = await begin_waiting_calls(mesh, for_s=0.2)
    a.status = 200
    assert await calls == ["a"] * 5


async def test_calls_wait_only_once_per_outage(mesh, virtual_clock):
    (a,) = await mesh.instances("a")
    await mesh.caller()
    await a.stop()
    with virtual_clock.within(RESTART_WAIT_S + SOON_S):
        assert await mesh.call(within_s=10) == "connect_failed"
    assert set(await mesh.calls(10, within_s=PAUSE_S / 2)) == {"connect_failed"}

    await a.restart()
    assert set(await mesh.calls(2)) == {"a"}
    await a.stop()
    calls = await begin_waiting_calls(mesh)
    await a.restart()
    assert await calls == ["a"] * 5


async def test_impatient_calls_do_not_prolong_the_wait(mesh):
    (a,) = await mesh.instances("a")
    await mesh.caller()
    await a.stop()
    await mesh.calls(RESTART_WAIT_S + SOON_S, within_s=PAUSE_S)
    assert await mesh.call(within_s=PAUSE_S / 2) == "connect_failed"


async def test_full_instance_refuses_at_once_even_just_after_a_restart(mesh, virtual_clock):
    (a,) = await mesh.instances("a")
    await mesh.write(entry("defaults", "api", Protocol="tcp", MaxInboundConnections=1))
    await mesh.caller()
    await a.stop()
    dialling = asyncio.create_task(mesh.dial())
    await asyncio.sleep(0.5)
    await a.restart()
    assert (await dialling)[0] == "a"
    with virtual_clock.within(PAUSE_S / 2):
        assert (await mesh.dial())[0] == ""


async def test_tcp_client_sees_a_reset_if_no_application_takes_its_connection(mesh):
    (a,) = await mesh.instances("a")
    await mesh.write(entry("defaults", "api", Protocol="tcp"))
    await mesh.caller()
    await a.stop()
    reader, writer = await asyncio.open_connection(HOST, mesh.port)
    mesh.stack.callback(writer.close)
    writer.write(b"a line for a log collector\n")
    with pytest.raises(ConnectionResetError):
        await reader.read()


async def test_outage_is_logged_once_and_named_to_grpc_callers(mesh):
    (a,) = await mesh.instances("a", "2")
    await mesh.caller()
    await a.stop()
    with capture_logs() as logs:
        await mesh.calls(5)
        reply = await mesh.get(headers={"content-type": "application/grpc"}, method="POST")
        await a.restart()
        await asyncio.sleep(2)
    assert reply.headers["grpc-message"].endswith("its application is down")
    assert [it["event"] for it in logs if "application" in it["event"]] == [
        "the application is down: nothing listens at its address",
        "the application is listening again",
    ]


@pytest.mark.parametrize("size", [100_000, 1_000_000])
@pytest.mark.parametrize("is_alone", [True, False], ids=["it returns", "another takes over"])
async def test_refused_upload_of_any_size_arrives_whole_and_once(mesh, size, is_alone):
    bodies = []

    async def store(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        bodies.append(await reader.readexactly(size))
        writer.write(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")

    a, *others = await mesh.instances("a" if is_alone else "ab")
    for app in (a, *others):
        app.serve = store
        await app.restart()
    await mesh.write(entry("defaults", "api", Protocol="http"))
    await mesh.caller()
    await a.stop()
    sent = [random.Random(it).randbytes(size) for it in range(6)]
    uploads = asyncio.gather(*(mesh.get(method="POST", data=it) for it in sent))
    await asyncio.sleep(1)
    assert refusals(mesh, "a") > 0
    if is_alone:
        await a.restart()
    assert [it.status for it in await uploads] == [204] * len(sent)
    assert sorted(bodies) == sorted(sent)


@pytest.mark.invariant("retries")
@pytest.mark.parametrize(("size", "copies"), [(1000, 3), (1001, 1)])
async def test_body_that_is_kept_only_for_a_refusal_is_neither_retried_nor_mirrored(mesh, size, copies):
    (a,) = await mesh.instances("a")
    a.status = 500
    route = router("api", RetryOn=["5xx"], RetryBodyBytes=1000, Mirrors=[{"Percent": 100}])
    await mesh.write(entry("defaults", "api", Protocol="http"), route)
    await mesh.caller()
    assert (await mesh.get(method="POST", data=b"x" * size)).status == 500
    await asyncio.sleep(1)
    assert sum(it.startswith(b"POST") for it in a.heads) == copies


@pytest.mark.invariant("retries")
async def test_request_that_crashes_its_application_reaches_at_most_two_instances(mesh):
    apps = await mesh.instances("abcde")
    await mesh.write(
        entry("defaults", "api", Protocol="http"),
        entry("resolver", "api", LoadBalancer={"Policy": "round_robin"}),
    )
    await mesh.caller()
    assert {*await mesh.calls(0.5)} == {*"abcde"}, "each application has a connection to reuse"
    assert await mesh.call("/crash", within_s=10) == "upstream_lost"
    assert sum(app.crashing is not None for app in apps) == 2
