"""A call to a row of the catalog goes to the row's instance, or to one that is just like it."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import aiohttp
import pytest

from registry.mesh.compile import ProxyCompiler, Settings
from sidecar.policy.compile import compile_snapshot
from tests.support.control_plane.changes import entry
from tests.support.data_plane.ingress import definition
from tests.support.processes import free_port
from tests.support.waiting import until
from tests.traffic.fleet import Fleet
from tests.traffic.traffic_mesh import App
from weft.protocol.features import ROWS, SIDECAR_FEATURES
from weft.protocol.rows import Row, Rows, likeness_of

HOSTS = {name: f"127.200.0.{number}" for number, name in enumerate("pqrc", 1)}
TAGS = {"p": ["primary"], "q": ["replica"], "r": ["replica"], "c": ["canary"]}
NO_ANSWER = "no answer"
HTTP = entry("defaults", "api", Protocol="http")
SUBSETS = {"old": {"Filter": '"canary" not in Service.Tags'}, "new": {"Filter": '"canary" in Service.Tags'}}


class Site:
    """`web` has found the instances of `api`. Each has a second port, which answers in capitals."""

    def __init__(self, mesh):
        self.mesh = mesh
        self.apps = {}
        by_host = {
            host: Row("api", f"dc1/n1/{name}-sidecar-proxy", ("", "admin"), likeness_of(TAGS[name], {}))
            for name, host in HOSTS.items()
        }
        self.rows = Rows(1, (free_port(), free_port(), free_port()), by_host)
        self._without_rows = mesh._snapshot
        mesh._snapshot = self._snapshot

    def _snapshot(self, name):
        if name != "web":
            return self._without_rows(name)
        state = self.mesh.client.registry.log.view()
        resources = ProxyCompiler(Settings(True)).resources(state, "dc1/n1/web", SIDECAR_FEATURES | {ROWS})
        snapshot = compile_snapshot(resources, state.index)
        assert not snapshot.problems
        return replace(snapshot, rows=self.rows)

    async def add(self, name, service="api"):
        for app in App(name, "1"), App(name.upper(), "1"):
            await app.restart()
            self.mesh.stack.push_async_callback(app.stop)
            self.apps[app.name] = app
        port = self.apps[name].port
        own = definition(service, port, http=port, admin=self.apps[name.upper()].port)
        await self.mesh.start(own | {"ID": name, "Tags": TAGS[name]})

    async def change(self, path):
        await self.mesh.client.put(f"/v1/agent/service/{path}")
        if path.startswith("deregister/"):
            del self.mesh.engines[path.removeprefix("deregister/")]
        await self.mesh.write()

    async def call(self, row, listener=0, path="/"):
        url = f"http://{HOSTS[row]}:{self.rows.listener_ports[listener]}{path}"
        try:
            async with self.mesh.http.get(url) as answer:
                return answer.headers.get("x-weft-reason") or (await answer.text())[0]
        except aiohttp.ClientConnectionError:
            return NO_ANSWER

    async def served(self, row, **how):
        return {await self.call(row, **how) for _ in range(24)}

    async def dial(self, host, listener=0):
        with suppress(ConnectionError):
            reader, writer = await asyncio.open_connection(host, self.rows.listener_ports[listener])
            self.mesh.stack.callback(lambda: writer.transport.abort())  # keeps the writer until then
            writer.write(b"\0\0\0\0")
            return (await reader.read(1)).decode()
        return ""


@pytest.fixture
async def site(mesh):
    made = Site(mesh)
    for name in "pqr":
        await made.add(name)
    await mesh.caller()
    return made


@pytest.fixture
async def fleet(site):
    made = Fleet(site.mesh)
    await made.place("pqr")
    return made


async def test_each_row_leads_to_its_own_instance_and_port(site):
    for row in "pqr":
        assert (await site.served(row), await site.served(row, listener=1)) == ({row}, {row.upper()})
        assert {await site.dial(HOSTS[row]) for _ in range(5)} == {row}
    assert set(await site.mesh.calls(2)) == set("pqr")  # the upstream's own port balances


async def test_unknown_host_and_port_are_refused(site):
    assert await site.dial("127.0.0.1") == await site.dial(HOSTS["p"], listener=2) == ""


@pytest.mark.parametrize("how", ["maintenance/{}?enable=true", "deregister/{}", "application", "sidecar"])
async def test_only_an_instance_with_the_same_tags_stands_in(site, how):
    assert await site.served("p") | await site.served("q") == set("pq")
    for name in "pq":
        if how == "application":
            await site.apps[name].stop()
        elif how == "sidecar":
            await site.mesh.engines[name].close()
        else:
            await site.change(how.format(name))
    await asyncio.sleep(1)
    assert await site.served("q") == {await site.dial(HOSTS["q"])} == {"r"}
    assert await site.served("p") == {NO_ANSWER}
    assert await site.dial(HOSTS["p"]) == ""


async def test_ejected_instance_has_a_stand_in(site):
    site.apps["q"].status = 503
    for _ in range(20):
        await site.call("q"), await site.call("r")
    assert site.mesh.ejections and await site.call("q") == "r"


async def test_member_that_is_dialled_directly_has_no_stand_in(site):
    await site.mesh.write(entry("defaults", "api", TransparentProxy={"DialedDirectly": True}))
    assert await site.served("q") == {"q"}
    await site.change("deregister/q")
    assert await site.served("q") == {NO_ANSWER}


async def test_only_an_instance_with_the_same_tags_takes_calls_at_the_connection_limit(site):
    await site.mesh.write(
        entry("defaults", "web", UpstreamConfig={"Defaults": {"Limits": {"MaxConnections": 1}}})
    )
    assert await site.served("q") == await site.served("r") == {"q"}
    assert await site.served("p") == {"connections_full"}


async def test_request_that_was_sent_is_retried_only_at_its_own_instance(site):
    route = {"Destination": {"NumRetries": 2, "RetryOnStatusCodes": [500]}}
    await site.mesh.write(HTTP, entry("router", "api", Routes=[route]))
    assert await site.call("q", path="/bug") == "q"
    assert (len(site.apps["q"].heads), site.apps["r"].heads) == (3, [])


async def test_split_decides_first_and_the_row_within_its_subset(site):
    await site.add("c")
    halves = [{"Weight": 50, "ServiceSubset": name} for name in SUBSETS]
    await site.mesh.write(
        HTTP, entry("resolver", "api", Subsets=SUBSETS), entry("splitter", "api", Splits=halves)
    )
    assert await site.served("p") | await site.served("p") == set("pc")
    await site.change("deregister/p")
    assert await site.served("p") | await site.served("p") == {NO_ANSWER, "c"}


async def test_row_follows_a_subset_that_has_moved_on(site):
    await site.add("c")
    for subset, expected in (SUBSETS["old"], "p"), (SUBSETS["new"], "c"):
        await site.mesh.write(entry("resolver", "api", Subsets={"live": subset}, DefaultSubset="live"))
        assert await site.served("p") == {expected}


async def test_fail_over_takes_the_calls_of_rows(site):
    await site.add("c", "spare")
    await site.mesh.write(entry("resolver", "api", Failover={"*": {"Service": "spare"}}))
    assert await site.served("p") == {"p"}
    for name in "pqr":
        await site.change(f"maintenance/{name}?enable=true")
    assert (await site.served("p"), await site.served("p", listener=1)) == ({"c"}, {"C"})


@pytest.mark.parametrize("lost", ["p", "pqr"])
@pytest.mark.parametrize("is_connected", [False, True])
async def test_row_leads_to_its_instance_while_the_agent_is_lost(site, fleet, lost, is_connected):
    if is_connected:
        assert await site.call("p") == "p"
        await asyncio.sleep(10)
    await fleet.declare("unknown", lost)
    assert (await site.served("p"), await site.served("p", listener=1)) == ({"p"}, {"P"})


async def test_tcp_connection_to_a_row_arrives_while_the_agent_is_lost(site, fleet):
    await fleet.declare("unknown", "p")
    assert await site.dial(HOSTS["p"]) == "p"


async def test_instance_whose_agent_is_lost_stands_in_once_it_has_answered(site, fleet):
    await fleet.declare("unknown", "r")
    await site.change("deregister/q")
    await site.call("q")
    await asyncio.sleep(0.1)
    assert await site.served("q") == {"r"}


async def test_call_to_a_row_waits_for_a_sidecar_that_restarts_while_the_agent_is_lost(site, fleet):
    fleet.machines["p"].kill()
    await fleet.declare("unknown", "p")
    asyncio.get_running_loop().call_later(1.2, setattr, fleet.machines["p"], "dead", False)
    assert await site.call("p") == "p"


@pytest.mark.parametrize("is_connected", [False, True])
async def test_calls_to_a_dead_machine_fail_at_once_until_it_returns(
    site, fleet, virtual_clock, is_connected
):
    if is_connected:
        assert await site.call("p") == "p"
    for name in "pq":
        fleet.machines[name].die("silently")
    await asyncio.sleep(4)
    await fleet.declare("unknown", "pq")
    with virtual_clock.within(0.1):
        assert await site.served("q") == {"r"}
    with virtual_clock.within(3):
        assert {await site.call("p") for _ in range(3)} == {NO_ANSWER}
    for _ in range(4):
        await asyncio.sleep(5)
        with virtual_clock.within(0.1):
            assert await site.call("p") == NO_ANSWER
    fleet.machines["p"].flowing.set()
    await asyncio.sleep(0.1)
    assert await site.call("p") == "p"


async def test_rare_call_finds_a_machine_that_has_returned(site, fleet):
    fleet.machines["p"].kill()
    await fleet.declare("unknown", "p")
    for pause_s in (40, 11):  # after the second call, ordinary calls would not dial for 20 s
        assert await site.call("p") == NO_ANSWER
        await asyncio.sleep(pause_s)
    fleet.machines["p"].dead = False
    assert await site.call("p") == "p"


async def test_pin_ends_with_its_connection(site):
    await site.call("p")
    await site.mesh.http.close()
    await until(lambda: not site.mesh.engines["web"].outbound["api"].pins, "the pin is dropped")


async def test_other_proxies_get_no_likenesses_and_no_further_ports(site):
    plain = site._without_rows("web")
    (target,) = plain.targets.values()
    assert [*plain.upstreams] == ["api"] and not any(instance.likenesses for instance in target.instances)
