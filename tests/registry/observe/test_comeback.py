"""While a crowd of proxies comes back after a start, those that are back cost less, for a bounded time."""

import asyncio
from types import SimpleNamespace

import pytest

from registry.catalog.tables.change_watches import RUNNING_WATCHES
from registry.catalog.tables.services import get_instance
from registry.measurements.reporter import Reporter
from registry.observe import comeback as module
from registry.observe.comeback import CROWD_PROXIES, Comeback
from registry.rpc import observe
from tests.support.control_plane.canaries import CANARY, prepared, write
from tests.support.control_plane.changes import entry, running_shop
from tests.support.control_plane.mesh_streams import SOON_S, WEB, Sidecar, proxy_hello
from tests.support.control_plane.registry import mesh, running_registry
from weft.protocol.features import HEARTBEATS


def started(clock, returned=0):
    comeback = Comeback(lambda: clock.now)
    comeback.on_ready()
    for _ in range(returned):
        comeback.on_return()
    return comeback


@pytest.mark.parametrize(
    ("per_s", "crowded_s"),
    [
        pytest.param({0: 499}, [], id="few"),
        pytest.param({0: 499, 5: 1}, range(5, 15), id="crowd"),
        pytest.param({0: 500, 10: 500}, range(10), id="after a pause"),
        pytest.param({20: 500}, [], id="moved here later"),
        pytest.param(dict.fromkeys(range(200), 100), range(4, 120), id="without an end"),
    ],
)
def test_it_is_crowded_only_after_the_start_and_for_a_bounded_time(per_s, crowded_s):
    clock = SimpleNamespace(now=0)
    comeback = started(clock)
    found = []
    for clock.now in range(200):
        for _ in range(per_s.get(clock.now, 0)):
            comeback.on_return()
        if comeback.is_crowded:
            found.append(clock.now)
    assert found == list(crowded_s)


async def next_period_s(call):
    async with asyncio.timeout(SOON_S):
        return (await call.read()).pace.period_ms / 1000


async def test_returned_sidecars_slow_down_until_a_canary_needs_them_or_all_are_back(monkeypatch):
    monkeypatch.setattr(module, "CROWD_PROXIES", 1)
    monkeypatch.setattr(observe, "COMEBACK_RECHECK_S", 0.01)
    clock = SimpleNamespace(now=0)
    async with running_registry(default_allow=False) as client, client.channel() as channel:
        client.registry.aggregator.comeback = started(clock)
        await prepared(client)
        await client.put("/v1/connect/intentions/exact?source=web&destination=orders", {"Action": "allow"})
        credentials = [(await client.credential(WEB | {"Name": name})).metadata() for name in ("web", "job")]
        sidecar = Sidecar(channel, credentials[0])
        await sidecar.call.write(proxy_hello(features=[HEARTBEATS], versions={"intentions": "old"}))
        assert {(await sidecar.delta(ack=False)).heartbeat_ms for _ in range(2)} == {0, 30_000}
        web, job = (mesh(channel).Observe(metadata=(credential,)) for credential in credentials)
        assert (await next_period_s(web), await next_period_s(job)) == (30, 30)

        await write(client, CANARY)
        assert await next_period_s(web) == 1, "it may call orders, although it has reported no call yet"
        waiting = asyncio.ensure_future(next_period_s(job))
        await client.get("/v1/mesh/canaries")
        assert not waiting.done()
        clock.now = 10
        assert await waiting == 1


async def test_figures_are_incomplete_and_no_watch_passes_until_all_report_again():
    async with running_shop() as shop:
        comeback = shop.aggregator.comeback = started(shop, CROWD_PROXIES)
        bystander = Reporter(shop.aggregator.rules, get_instance(shop.state, "dc1/n1/stock-1-sidecar-proxy"))
        assert not bystander.may_be_evidence(shop.state)
        number = await shop.apply(entry("defaults", Protocol="http"), Watch="15s")
        assert bystander.may_be_evidence(shop.state)

        async def condition():
            graph = await shop.get("graph?window=5s")
            return graph["Incomplete"], (number,) in shop.state[RUNNING_WATCHES]

        await shop.run(40, comeback.on_return)
        await shop.run(20)
        assert await condition() == (True, True)
        await shop.run(20)
        assert await condition() == (False, False)
