import asyncio
import re

import pytest

from tests.support.control_plane.changes import entry


async def test_watch_does_not_count_as_load(mesh):
    await mesh.instances("ab", "2")
    await mesh.caller()
    idle = asyncio.create_task(mesh.call("/watch", 10))
    await asyncio.sleep(2)
    calls = await mesh.calls(5)
    assert calls["a"] > 30 and calls["b"] > 30 and await idle == "late"


async def test_long_polls_do_not_count_as_load_once_an_instance_has_answered_beside_them(mesh):
    await mesh.instances("ab", "2")
    await mesh.caller()
    polls = asyncio.gather(*(mesh.call("/poll", 10) for _ in range(21)))
    await asyncio.sleep(1)
    await asyncio.gather(*(mesh.call() for _ in range(30)))
    await asyncio.sleep(1)
    calls = await mesh.calls(6)
    assert calls["a"] > 30 and calls["b"] > 30 and {*await polls} == {"late"}


async def test_quick_calls_are_not_drawn_to_an_instance_that_works_on_a_report(mesh):
    apps = await mesh.instances("abc")
    await mesh.caller()
    await mesh.calls(1)
    report = asyncio.create_task(mesh.call("/report", 10))
    calls = await mesh.calls(5)
    assert len(calls) == 2 and {*calls, await report} == {it.name for it in apps}


async def test_calls_without_a_deadline_do_not_pile_up_at_an_instance_that_hangs(mesh):
    a, _ = await mesh.instances("ab")
    await mesh.caller()
    await mesh.calls(1)
    a.runs.clear()
    calls = []
    for _ in range(100):
        calls.append(asyncio.create_task(mesh.call(within_s=60)))
        await asyncio.sleep(0.2)
    a.runs.set()
    assert (await asyncio.gather(*calls)).count("a") <= 3


async def test_source_ip_hash_spreads_callers_and_pins_each_to_one_instance(mesh):
    await mesh.instances("abc")
    await mesh.write(
        entry("resolver", "api", LoadBalancer={"Policy": "ring_hash", "HashPolicies": [{"SourceIP": True}]})
    )
    chosen = set()
    for number in range(6):
        await mesh.caller(name=f"web-{number}")
        (only,) = {*await mesh.calls(0.3), *[(await mesh.dial())[0] for _ in range(6)]}
        chosen.add(only)
        assert number or re.search(rf"{only} at \S+ is chosen", await mesh.explain("web", "api"))
    assert len(chosen) > 1


async def test_tcp_server_that_turns_connections_away_attracts_no_more_than_its_share(mesh):
    a, *_ = await mesh.instances("abc")
    await mesh.write(entry("defaults", "api", Protocol="tcp"))
    await mesh.caller()
    a.is_full, names = True, []
    for _ in range(60):
        name, _, writer = await mesh.dial()
        names.append(name)
        if not name:
            writer.close()
        await asyncio.sleep(0.1)
    assert 0 < names.count("") <= 20


@pytest.mark.parametrize(("policy", "low", "high"), [({}, 0, 8), ({"Policy": "least_request"}, 35, 65)])
async def test_slow_instance_gets_few_calls_unless_an_entry_names_a_policy(mesh, policy, low, high):
    a, _ = await mesh.instances("ab")
    await mesh.write(entry("resolver", "api", LoadBalancer=policy | {"SlowStart": "1s"}))
    await mesh.caller()
    a.delay_s = 0.1
    await mesh.calls(4)
    assert low <= [await mesh.call() for _ in range(100)].count("a") <= high
    assert ("weighted by latency" in await mesh.explain("web", "api")) == (not policy)


async def test_instance_that_fails_quickly_attracts_no_calls(mesh):
    a, b = await mesh.instances("ab")
    await mesh.caller()
    b.delay_s, results = 0.1, []
    for number in range(100):
        a.status = 500 if number % 2 else 200
        results.append(await mesh.call())
    assert results.count("b") >= 50


async def test_instance_that_answers_only_404_gets_no_more_than_its_share(mesh):
    a, b = await mesh.instances("ab")
    await mesh.caller()
    a.status, b.delay_s, calls = 404, 0.3, []
    for _ in range(100):
        calls.append(asyncio.create_task(mesh.call(within_s=60)))
        await asyncio.sleep(0.1)
    assert (await asyncio.gather(*calls)).count("error") <= 50
