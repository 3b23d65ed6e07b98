"""Callers use an instance whose agent is lost while it answers, and spend no call on a dead machine."""

import asyncio

import pytest

from tests.support.control_plane.changes import entry
from tests.traffic.fleet import Fleet

LOST_AFTER_S = 4
BY_USER = {"Policy": "ring_hash", "HashPolicies": [{"Field": "query_parameter", "FieldValue": "user"}]}
HOME_AND_AWAY = {
    "DefaultSubset": "home",
    "Subsets": {
        "home": {"Filter": 'Service.ID != "c-sidecar-proxy"'},
        "away": {"Filter": 'Service.ID == "c-sidecar-proxy"'},
    },
    "Failover": {"home": {"Targets": [{"ServiceSubset": "away"}]}},
}


@pytest.fixture
def fleet(mesh):
    return Fleet(mesh)


@pytest.mark.parametrize("idle_s", [0, 10])
async def test_no_call_fails_while_all_agents_are_lost(mesh, fleet, idle_s):
    await fleet.start("ab")
    await mesh.caller()
    await mesh.calls(1)
    await asyncio.sleep(idle_s)
    await fleet.declare("unknown", "ab")
    assert {*await mesh.calls(2)} == {"a", "b"}
    await asyncio.sleep(15)
    assert mesh.states() == ["unchecked"] * 2 and {*await mesh.calls(2)} == {"a", "b"}
    await fleet.declare("passing", "ab")
    assert mesh.states() == ["serving"] * 2
    await fleet.declare("critical", "a")
    assert {*await mesh.calls(2)} == {"b"}
    assert [it.dials for it in fleet.machines.values()] == [1, 1]


@pytest.mark.parametrize("passing", ["", "b"])
async def test_new_caller_dials_only_once_it_has_calls(mesh, fleet, passing):
    await fleet.start("ab")
    await fleet.declare("unknown", {"a", "b"} - {passing})
    await mesh.caller()
    await asyncio.sleep(60)
    assert not fleet.machines["a"].dials and mesh.states()[0] == "unknown"
    assert {*await mesh.calls(2.5)} == {"a", "b"}


@pytest.mark.parametrize("how", ["silently", "with resets"])
@pytest.mark.parametrize("lost", ["with its machine", "before"])
@pytest.mark.system
async def test_dead_machine_costs_no_call_that_begins_four_seconds_later(mesh, fleet, how, lost):
    await fleet.start("ab", LoadBalancer={"Policy": "round_robin"})
    await mesh.caller()
    await fleet.declare("unknown" if lost == "before" else "passing", "a")
    await mesh.calls(2)
    fleet.machines["a"].die(how)
    await asyncio.sleep(LOST_AFTER_S)
    await fleet.declare("unknown", "a")
    for pause_s in (0, 30):
        await asyncio.sleep(pause_s)
        assert {*await mesh.calls(2, within_s=0.1)} == {"b"}
    assert mesh.states() == ["unknown", "serving"]


@pytest.mark.parametrize("verdict", ["critical", "unknown"])
async def test_dead_machine_costs_only_its_share_of_the_calls_before_the_verdict(mesh, fleet, verdict):
    await fleet.start("ab", LoadBalancer={"Policy": "round_robin"})
    await mesh.caller()
    await mesh.calls(1)
    fleet.machines["a"].die("silently")
    calls, before_verdict = [], 10 * LOST_AFTER_S
    for number in range(2 * before_verdict):
        if number == before_verdict:
            await fleet.declare(verdict, "a")
        calls.append(asyncio.create_task(mesh.call()))
        await asyncio.sleep(0.1)
    results = await asyncio.gather(*calls)
    assert 0 < results.count("late") <= before_verdict / 2 and {*results[before_verdict:]} == {"b"}


async def test_dials_to_a_dead_machine_become_rare_and_find_it_again(mesh, fleet):
    await fleet.start("ab")
    machine = fleet.machines["a"]
    machine.kill()
    await fleet.declare("unknown", "a")
    await mesh.caller()

    async def dials_in(seconds):
        before = machine.dials
        for _ in range(seconds):
            assert await mesh.call() in ("a", "b")
            await asyncio.sleep(1)
        return machine.dials - before

    assert await dials_in(16) <= 8
    assert await dials_in(16) <= 2
    machine.dead = False
    assert await dials_in(26) == 1 and mesh.states() == ["unchecked", "serving"]


async def test_no_call_fails_when_the_application_of_an_unknown_instance_dies(mesh, fleet):
    await fleet.start("ab")
    await fleet.declare("unknown", "ab")
    await mesh.caller()
    await mesh.calls(2)
    await fleet.apps[0].stop()
    assert {*await mesh.calls(3)} == {"b"} and mesh.states() == ["ejected", "unchecked"]


async def test_supervisor_turns_callers_away_without_the_registry(mesh, fleet):
    await fleet.start("ab")
    await fleet.declare("unknown", "ab")
    await mesh.caller()
    await mesh.calls(1)
    mesh.engines["a"].turn_callers_away()
    await asyncio.sleep(0.01)
    assert {*await mesh.calls(2)} == {"b"} and mesh.states() == ["check_failed", "unchecked"]
    await asyncio.sleep(2)
    assert mesh.states() == ["unchecked"] * 2


async def test_calls_wait_while_the_only_unknown_sidecar_restarts(mesh, fleet):
    await fleet.start("a")
    await fleet.declare("unknown", "a")
    await mesh.caller()
    assert await mesh.call() == "a"
    fleet.machines["a"].kill()
    await asyncio.sleep(0.01)
    asyncio.get_running_loop().call_later(1.2, setattr, fleet.machines["a"], "dead", False)
    assert await mesh.call(within_s=3) == "a"


async def test_hashed_users_stay_with_their_instances(mesh, fleet):
    async def places():
        return [await mesh.call(f"/?user={it}") for it in range(24)]

    await fleet.start("abc", LoadBalancer=BY_USER)
    await mesh.caller()
    before = await places()
    await fleet.declare("unknown", "ab")
    assert await places() == before
    await mesh.caller(name="later")
    await asyncio.sleep(0.1)
    assert await places() == before and {*before} == {"a", "b", "c"}


async def test_calls_fail_over_only_from_unknown_instances_that_are_dead(mesh, fleet):
    await fleet.start("abc", **HOME_AND_AWAY)
    await fleet.declare("unknown", "abc")
    await mesh.caller()
    await asyncio.sleep(0.1)
    assert {*await mesh.calls(2)} == {"a", "b"}
    home = next(it for it in mesh.engines["web"].pools.values() if it.failover)
    for name, health in ("a", 0.5), ("b", 0):
        fleet.machines[name].die("silently")
        await asyncio.sleep(LOST_AFTER_S)
        assert home.picker.health == health
    assert {*await mesh.calls(2, within_s=0.5)} == {"c"}


async def test_dials_to_a_dead_machine_leave_room_under_the_connection_limit(mesh, fleet):
    await fleet.start("ab", LoadBalancer=BY_USER)
    limits = {"Defaults": {"Limits": {"MaxConnections": 1}}}
    await mesh.write(entry("defaults", "web", UpstreamConfig=limits))
    fleet.machines["a"].die("silently")
    await fleet.declare("unknown", "a")
    await mesh.caller()
    assert {*await mesh.calls(3)} == {"b"}
