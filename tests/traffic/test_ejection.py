"""Ejection takes out a broken instance, and causes no outage. All settings are the defaults, unless named."""

import asyncio

import pytest

from sidecar.policy.ejection import PENALTY_MAX_S
from tests.support.control_plane import experiments
from tests.support.control_plane.changes import entry

BY_CALLER = {"Policy": "ring_hash", "HashPolicies": [{"SourceIP": True}]}


async def set_passing(mesh, name, is_passing):
    await mesh.client.put(f"/v1/agent/service/maintenance/{name}?enable={str(not is_passing).lower()}", None)
    await mesh.write()


@pytest.mark.parametrize("status", [500, 503])
@pytest.mark.system
async def test_broken_instance_is_ejected_and_returns_at_its_first_good_answer(mesh, status):
    a, _ = await mesh.instances("ab")
    await mesh.caller()
    await mesh.calls(1)
    a.status = status
    assert (await mesh.calls(1.2))["error"] == 5 and mesh.states() == ["ejected", "serving"]
    assert 3 <= (await mesh.calls(20))["error"] <= 7
    a.status = 200
    assert (await mesh.calls(10))["a"] > 1 and mesh.states() == ["serving"] * 2 and mesh.ejections == 1


async def test_burst_after_an_ejection_loses_one_call(mesh):
    a, _ = await mesh.instances("ab")
    await mesh.caller()
    a.status = 500
    await mesh.calls(1)
    await asyncio.sleep(PENALTY_MAX_S + 1)
    assert (await asyncio.gather(*(mesh.call() for _ in range(30)))).count("error") == 1


@pytest.mark.invariant("ejection")
async def test_ejected_instance_gets_calls_when_the_last_other_one_fails_its_check(mesh):
    a, _ = await mesh.instances("ab")
    await mesh.caller()
    a.status = 500
    await mesh.calls(1.5)
    a.status = 200
    await set_passing(mesh, "b", False)
    assert mesh.states() == ["ejected"] and {*await mesh.calls(1)} == {"a"}


@pytest.mark.invariant("ejection")
async def test_last_passing_instance_is_not_ejected(mesh):
    await mesh.instances("ab")
    await mesh.caller()
    await set_passing(mesh, "b", False)
    assert {await mesh.call("/bug") for _ in range(12)} == {"error"}
    assert await mesh.call() == "a" and not mesh.ejections


async def test_application_that_restarts_behind_its_sidecar_starts_anew(mesh):
    a, _ = await mesh.instances("ab")
    patient = {"Defaults": {"PassiveHealthCheck": {"BaseEjectionTime": "5m"}}}
    await mesh.write(entry("defaults", "web", UpstreamConfig=patient))
    await mesh.caller()
    a.status = 500
    await mesh.calls(2)
    a.status = 200
    assert {*await mesh.calls(10)} == {"b"}
    await a.restart()
    assert "a" in await mesh.calls(7)


@pytest.mark.invariant("ejection")
@pytest.mark.parametrize("balancer", [{}, BY_CALLER])
async def test_path_that_fails_at_every_instance_ejects_nobody(mesh, balancer):
    await mesh.instances("ab")
    await mesh.write(entry("resolver", "api", LoadBalancer=balancer))
    await mesh.caller()
    for _ in range(3):
        assert {await mesh.call("/bug") for _ in range(12)} == {"error"}
        assert "error" not in await mesh.calls(1)
    assert not mesh.ejections


async def test_caller_that_a_hash_pins_to_a_broken_instance_leaves_it(mesh):
    apps = await mesh.instances("ab")
    await mesh.write(entry("resolver", "api", LoadBalancer=BY_CALLER))
    await mesh.caller()
    pinned = await mesh.call()
    apps["ab".index(pinned)].status = 500
    assert (await mesh.calls(1.5))["error"] == 5


@pytest.mark.parametrize(
    "fault", [{"Abort": {"HTTPStatus": 503}}, {"Reset": True}, {"Delay": {"Fixed": "5s"}}]
)
async def test_injected_fault_ejects_nobody(mesh, fault):
    await mesh.instances("ab")
    await mesh.write(entry("defaults", "api", Protocol="http"))
    await mesh.caller()
    await experiments.start(
        mesh.client, Service="api", Fault=fault | {"Match": {"HTTP": {"PathPrefix": "/chaos"}}}
    )
    await mesh.write()
    for _ in range(3):
        assert {await mesh.call("/chaos") for _ in range(12)}.isdisjoint("ab")
        await mesh.call()
    assert not mesh.ejections


@pytest.mark.system
async def test_retries_add_under_a_third_to_the_load_of_a_failing_service(mesh):
    apps = await mesh.instances("ab")
    routes = [{"Destination": {"NumRetries": 3, "RetryOn": ["5xx"]}}]
    await mesh.write(entry("defaults", "api", Protocol="http"), entry("router", "api", Routes=routes))
    await mesh.caller()
    calls = []
    for _ in range(600):
        calls.append(asyncio.create_task(mesh.call("/bug")))
        await asyncio.sleep(0.1)
    await asyncio.gather(*calls)
    assert 1.2 < sum(len(it.heads) for it in apps) / len(calls) < 1.3


async def test_passing_health_check_does_not_end_an_ejection(mesh):
    _, b = await mesh.instances("ab")
    check = {"Interval": "1s", "HTTP": {"Path": "/health"}}
    settings = {"HealthCheck": check, "PassiveHealthCheck": {"BaseEjectionTime": "1m"}}
    await mesh.write(entry("defaults", "web", UpstreamConfig={"Defaults": settings}))
    await mesh.caller()
    b.status = 500
    assert (await mesh.calls(20))["error"] == 5 and mesh.states() == ["serving", "ejected"]


async def test_failing_instance_that_may_not_be_ejected_attracts_no_calls(mesh):
    a, b, _ = await mesh.instances("abc")
    await mesh.caller()
    a.status = b.status = 500
    await mesh.calls(3)
    calls = await mesh.calls(10)
    assert calls["error"] < calls.total() / 5 and sorted(mesh.states()) == ["ejected", "failing", "serving"]


async def test_repaired_instance_returns_before_its_time_if_the_other_breaks(mesh):
    a, b = await mesh.instances("ab")
    patient = {"Defaults": {"PassiveHealthCheck": {"BaseEjectionTime": "5m"}}}
    await mesh.write(entry("defaults", "web", UpstreamConfig=patient))
    await mesh.caller()
    a.status = 500
    await mesh.calls(8)
    a.status, b.status = 200, 500
    assert (await mesh.calls(3))["error"] == 5 and mesh.states() == ["serving", "ejected"]


async def test_one_user_whose_calls_fail_everywhere_ejects_nobody_under_a_hash(mesh):
    await mesh.instances("ab")
    by_user = {"Policy": "ring_hash", "HashPolicies": [{"Field": "query_parameter", "FieldValue": "user"}]}
    await mesh.write(entry("resolver", "api", LoadBalancer=by_user))
    await mesh.caller()
    homes = {await mesh.call(f"/?user={it}"): it for it in range(20)}
    del homes[await mesh.call("/?user=0")]
    for _ in range(20):
        assert await mesh.call("/?user=0&/bug") == "error"
        assert await mesh.call(f"/?user={min(homes.values())}") in homes
    assert not mesh.ejections
