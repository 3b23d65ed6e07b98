"""The ports of mesh discovery at their bounds, with a registry and a sidecar that the test plays."""

import asyncio
from types import SimpleNamespace

import click
import pytest

from tests.support.waiting import until
from weft.api_client.client import ApiError
from weft.kernel.errors import Unavailable
from weft.protocol.peers import split_qualified
from weft.protocol.rows import UNLIKE_ANY, Readiness, Row
from weft_cli.options.discovery import discovery_address, discovery_options
from weft_instance.discovery.answers import Found
from weft_instance.discovery.state import SERVICES_MAX
from weft_instance.discovery.supervised import Replaced
from weft_instance.supervisor import mesh_discovery, row_addresses
from weft_instance.supervisor.application_check import Checks
from weft_instance.supervisor.core import Core, HealthResult
from weft_instance.supervisor.instance import Instance, Upstream


class Catalog:
    """The API of a registry that lists `services`, of which some have a `failover`."""

    def __init__(self):
        self.services = set()
        self.failover = {}

    def fresh_copy(self, timeout_s):
        return self

    def call(self, method, path, query):
        assert (method, path) == ("GET", "/v1/catalog/services")
        return {
            name: [] for name, peer in map(split_qualified, self.services) if peer == query.get("peer", "")
        }

    def get(self, path):
        name = path.removeprefix("/v1/discovery-chain/")
        targets = map(split_qualified, {name, self.failover.get(name, name)})
        return {"Chain": {"Targets": {name: {"Service": name, "Peer": peer} for name, peer in targets}}}


class Parts:
    def __init__(self, monkeypatch):
        self.instance = Instance("web", "web", upstreams=(Upstream("local", socket_path="/s"),))
        self.refusal = None
        self.is_up = True
        self.taken = []
        self.registrations = self.questions = 0
        self.api = Catalog()
        self.released = []
        self.core = Core()
        self.is_idle = asyncio.Event()
        self.is_idle.set()
        ports = iter(range(61000, 62000))
        monkeypatch.setattr(mesh_discovery, "pick_port", lambda *_: next(ports))
        monkeypatch.setattr(mesh_discovery, "release_port", self.released.append)
        sidecar = SimpleNamespace(ask_about_rows=self._ask)
        self.checks = Checks()
        self.discovery = mesh_discovery.MeshDiscovery(
            "", self, sidecar, None, self, self.core, self.is_idle.wait
        )

    def fetch_node_address(self):
        return "the node's"

    async def change(self, changed):
        if self.refusal:
            raise self.refusal
        instance = changed(self.instance)
        if any(upstream.service == "bad" for upstream in instance.discovered):
            raise ApiError(400, "invalid")
        self.instance = instance
        self.registrations += 1

    async def upstream(self, service, health_index=1, likeness=0):
        self.api.services.add(service)
        found = Found("id", Row(service, "dc1/vm1/id", ("",), likeness), (80,), {}, health_index)
        (host,), ports = await self.discovery.addresses([found])
        return host, ports[0]

    async def _ask(self, hosts):
        self.questions += 1
        ports = self.discovery.state.listener_ports
        return Readiness(ports, [port for port in ports if port in self.taken]) if self.is_up else None


@pytest.fixture
async def parts(monkeypatch):
    made = Parts(monkeypatch)
    yield made
    await made.discovery.close()


async def test_burst_of_look_ups_costs_one_registration_up_to_the_bound(parts):
    names = [f"s{number}" for number in range(SERVICES_MAX - 1)]
    found = await asyncio.gather(*map(parts.upstream, names * 2))
    assert found[: len(names)] == found[len(names) :] and len(set(found)) == len(names)
    assert (parts.registrations, parts.questions) == (1, 1)
    with pytest.raises(Unavailable, match="256 upstreams"):
        await parts.upstream("more")
    assert await parts.upstream("s0") == found[0] and await parts.upstream("local")


@pytest.fixture
def small(monkeypatch):
    """There is room for five services, beside the declared one."""
    monkeypatch.setattr(mesh_discovery, "SERVICES_MAX", 6)
    monkeypatch.setattr(mesh_discovery, "WATCHED_FROM", 3)


async def test_services_that_have_gone_make_room_and_the_others_keep_their_addresses(parts, small):
    held = {name: await parts.upstream(name) for name in ("db", "pay@west", "moved")}
    parts.api.services ^= {"moved", "spare@west"}
    parts.api.failover["moved"] = "spare@west"
    for name in "a", "b@west", "c", "d", "e", "f":
        await parts.upstream(name)
        parts.api.services.remove(name)
    state = parts.discovery.state
    assert [upstream.service for upstream in parts.instance.discovered] == [*state.ports] == [*held, "e", "f"]
    assert [row.service for row in state.rows.values()] == [*state.ports]
    assert all(state.rows[host].service == name for name, (host, _) in held.items())
    assert len({*parts.released} - {*state.ports.values()}) == 4


async def test_service_that_is_only_being_replaced_is_the_last_to_make_room(parts, small):
    for name in "a", "b", "c", "d", "db":
        await parts.upstream(name)
        parts.api.services.remove(name)
    await parts.upstream("e")
    await parts.upstream("f")
    assert [*parts.discovery.state.ports] == ["c", "d", "db", "e", "f"]


async def test_service_that_returns_gets_its_address_back_once_the_sidecar_serves_it(parts, small):
    first = await parts.upstream("a")
    parts.api.services.remove("a")
    for name in "bcdef":
        await parts.upstream(name)
    parts.api.services.remove("b")
    parts.is_up = False
    asking = asyncio.ensure_future(parts.upstream("a"))
    await until(lambda: any(row.service == "a" for row in parts.discovery.state.rows.values()), "it is added")
    again = asyncio.ensure_future(parts.upstream("a"))
    await asyncio.sleep(0)
    assert not again.done()
    parts.is_up = True
    assert await asking == await again == first


async def test_known_address_is_named_while_sidecar_and_registry_are_down(parts):
    known = await parts.upstream("a")
    parts.is_up = False
    with pytest.raises(Unavailable, match="does not serve b"):
        await parts.upstream("b")
    parts.refusal = Unavailable("down")
    with pytest.raises(Unavailable, match="down"):
        await parts.upstream("c")
    assert await parts.upstream("a") == await parts.upstream("a", health_index=2) == known
    parts.refusal = None
    parts.is_up = True
    assert len({await parts.upstream(name) for name in "cba"}) == 3


async def test_row_takes_a_likeness_only_while_it_passes(parts):
    for health_index, listed, kept in (0, 7, UNLIKE_ANY), (1, 8, 8), (0, 7, 8), (2, 9, 9):
        host, _ = await parts.upstream("a", health_index, listed)
        assert parts.discovery.state.rows[host].likeness == kept


async def test_refused_upstream_does_not_spoil_the_others(parts):
    found = await asyncio.gather(*map(parts.upstream, ("a", "bad", "b")), return_exceptions=True)
    assert [type(result) for result in found] == [tuple, Unavailable, tuple]
    assert [upstream.service for upstream in parts.instance.discovered] == ["a", "b"]
    assert parts.released and not {*parts.released} & {*parts.discovery.state.ports.values()}


async def test_port_that_another_program_has_taken_is_never_named(parts, monkeypatch):
    monkeypatch.setattr(row_addresses, "TAKEN_S", 0.0)
    parts.taken = [61001]
    assert (await parts.upstream("a"))[1] == 61003


async def test_no_port_is_made_that_a_successor_would_not_know(parts):
    parts.is_idle.clear()
    asking = asyncio.ensure_future(parts.upstream("a"))
    await asyncio.sleep(20)
    parts.core.on_replaced()
    parts.is_idle.set()
    with pytest.raises(Replaced):
        await asking
    assert not parts.instance.discovered


async def test_address_that_others_cannot_call_gives_way_to_the_nodes(parts, monkeypatch):
    monkeypatch.setattr(mesh_discovery, "is_local_address", lambda address: address != "10.0.0.9")
    for address in ("10.0.0.1", "vm1.example", ""):
        assert await parts.discovery.usable_address(address) == address
    for address in ("10.0.0.9", "127.0.0.1", "::1", "localhost", "0.0.0.0"):
        assert await parts.discovery.usable_address(address) == "the node's"


async def test_listening_application_passes_once_it_registers_or_has_a_check(parts):
    async def passes():
        return (await parts.discovery.hold_back(HealthResult(is_healthy=True))).is_healthy

    assert not await passes()
    for parts.checks in (Checks(http_path="/"), Checks(grpc_service="")):
        assert await passes()
        await parts.discovery.hold_back(HealthResult(is_healthy=False))
    parts.checks = Checks()
    assert not await passes()
    parts.discovery.on_registered()
    assert await passes()
    await parts.discovery.close()


def address_of(*words):
    command = discovery_options(click.Command(None))
    return discovery_address(command.make_context("", list(words)).params, "http://localhost:8500")


def test_address_is_on_loopback_and_not_the_registrys():
    assert address_of() == ""
    for given, address in {
        "8510": "127.0.0.1:8510",
        "localhost:1": "127.0.0.1:1",
        "[::1]:1": "[::1]:1",
    }.items():
        assert address_of("--mesh-discovery", f"--discovery-addr={given}") == address
    refused = {
        "0.0.0.0:1": "loopback",
        "vm1:1": "loopback",
        "x": "ADDRESS:PORT",
        "8500": "registry's",
        "": "requires",
    }
    for given, reason in refused.items():
        with pytest.raises(click.UsageError, match=reason):
            address_of("--mesh-discovery", f"--discovery-addr={given}")
    with pytest.raises(click.UsageError, match="requires --mesh-discovery"):
        address_of("--discovery-addr=8510")
