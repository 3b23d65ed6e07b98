"""With and without the mesh, a client reaches an instance that it would have chosen, at the port it meant."""

import asyncio
import random
import socket
from dataclasses import replace
from functools import partial

import pytest

from registry.mesh.compile import ProxyCompiler, Settings
from sidecar.lifecycle.row_readiness import readiness_of
from sidecar.policy.compile import compile_snapshot
from tests.support.control_plane.changes import entry
from tests.support.data_plane.ingress import definition
from tests.support.operations import counting_lines
from tests.support.processes import free_port
from tests.traffic.discovery_clients import CLIENTS, HEALTH
from tests.traffic.traffic_mesh import App
from weft.kernel.aio import Tasks
from weft.protocol.features import ROWS, SIDECAR_FEATURES
from weft_instance.discovery.relay import Relay, Sender
from weft_instance.discovery.state import State
from weft_instance.discovery.view import View
from weft_instance.supervisor.row_addresses import RowAddresses

REGISTER = "/v1/agent/service/register"
STYLES = {
    "plain": lambda host, port: {},
    "metadata": lambda host, port: {"Meta": {"gRPC_port": str(port), "metrics_port": str(port)}},
    "old tag": lambda host, port: {"Tags": [f"gRPC.port={port}"]},
    "label": lambda host, port: {"Tags": [f"traefik.http.services.api.loadbalancer.server.port={port}"]},
    "URL": lambda host, port: {
        "TaggedAddresses": {"grpc": {"Address": f"grpc://{host}:{port}", "Port": port}}
    },
    "second row": lambda host, port: {},
}


class Company:
    """Plays the supervisor of `web`. An instance answers with its id, in capitals at `grpc`."""

    token = ""
    sender = Sender.with_token("")
    is_owner = True

    def __init__(self, mesh, tasks):
        self.mesh = mesh
        self.state = State()
        self._rows = RowAddresses(self, self._ask, tasks)
        self.addresses = self._rows.addresses
        self.answers_at = {}  # by the catalog's address
        self.kinds = {}  # of the instances in the mesh
        self._without_rows = mesh._snapshot
        mesh._snapshot = self._snapshot

    def has_upstream(self, service):
        return service == "api"

    def pick_port(self, purpose, state):
        return free_port()

    async def keep(self, changed):
        self.state = changed(self.state)

    async def _ask(self, hosts):
        engine = self.mesh.engines["web"]
        engine.swap_snapshot(self._snapshot("web"))
        return readiness_of(engine.snapshot, engine.status(), hosts)

    def _snapshot(self, name):
        if name != "web":
            return self._without_rows(name)
        state = self.mesh.client.registry.log.view()
        resources = ProxyCompiler(Settings(True)).resources(state, "dc1/n1/web", SIDECAR_FEATURES | {ROWS})
        return replace(compile_snapshot(resources, state.index), rows=self._rows.rows())

    async def add(
        self, name, role="", style="plain", *, host="", is_meshed=True, service="api", status="passing"
    ):
        """Nobody dials `host`: the applications listen on loopback."""
        first, second = App(name, "1"), App(name.upper(), "1")
        for app in first, second:
            await app.restart()
            self.mesh.stack.push_async_callback(app.stop)
            self.answers_at[host or "127.0.0.1", app.port] = app.name
        own = definition(service, first.port, http=first.port, grpc=second.port)
        own |= STYLES[style](host or "127.0.0.1", second.port)
        own |= {"ID": name, "Address": host, "Tags": [role or "any", *own.get("Tags", ())]}
        own["Check"] = {"TTL": "1h", "Status": status}
        own["Connect"]["SidecarService"]["Address"] = "127.0.0.1"
        if is_meshed:
            await self.mesh.start(own)
            self.kinds[name] = own["Tags"], own.get("Meta")
        else:
            await self.mesh.client.put(REGISTER, own | {"Connect": {}})
        if style == "second row":
            more = {"ID": f"{name}-grpc", "Port": second.port, "Ports": [], "Connect": {}}
            await self.mesh.client.put(REGISTER, own | more)

    async def read(self, path):
        async with self.mesh.http.get(self.url + path) as answer:
            assert answer.status == 200, await answer.text()
            self.index = answer.headers["X-Consul-Index"]
            return await answer.json()

    async def call(self, address):
        assert address not in self.answers_at and address[0].startswith("127."), "it bypasses the mesh"
        async with self.mesh.http.get("http://{}:{}/".format(*address)) as answer:
            return answer.headers.get("x-weft-reason") or (await answer.text())[0]


@pytest.fixture
async def company(mesh):
    tasks = Tasks()
    made = Company(mesh, tasks)
    await mesh.caller()
    view = View(Relay(mesh.client.url("").rstrip("/"), None), made)
    listener = socket.create_server(("127.0.0.1", 0))
    made.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    await view.start(listener)
    yield made
    await view.close()
    await tasks.close()


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 200))]
)
async def test_client_reaches_what_it_would_have_reached(company, seed):
    rng = random.Random(seed)
    sick = set()
    for number, (name, style) in enumerate(zip("abcde", rng.sample([*STYLES, "plain"], 5), strict=True)):
        status = rng.choice(["passing"] * 4 + ["warning", "critical"])
        host = rng.choice(["", f"192.0.2.{number + 1}", f"vm{number}.invalid"])
        role = rng.choice(["primary", "replica"])
        await company.add(name, role, style, host=host, is_meshed=rng.random() < 0.8, status=status)
        sick |= {name} if status == "critical" else set()
    await company.mesh.write()
    for client in CLIENTS:
        tag = rng.choice(["", "primary", "replica"])
        outside = await client(company.mesh.client.get, tag)
        inside = await client(company.read, tag)
        assert inside.keys() == outside.keys(), client.__name__
        for row_id, address in outside.items():
            meant = company.answers_at[address]
            if (kind := company.kinds.get(meant.lower())) is None:
                assert inside[row_id] == address
                continue
            alike = {other for other, its in company.kinds.items() if its == kind and meant.lower() in sick}
            allowed = {meant, *(other.upper() if meant.isupper() else other for other in alike)}
            assert await company.call(inside[row_id]) in allowed, (client.__name__, row_id)


async def test_row_differs_only_in_its_addresses(company):
    await company.add("a", "primary", "metadata", host="192.0.2.1")
    (inside,), (outside,) = await company.read(HEALTH), await company.mesh.client.get(HEALTH)
    for row in inside, outside:
        del row["Node"]["Address"], row["Node"]["TaggedAddresses"]
        for key in ("Address", "Port", "Ports", "TaggedAddresses"):
            row["Service"].pop(key, None)
        row["Service"]["Meta"] = [*row["Service"]["Meta"]]
    assert inside == outside


async def test_work_for_a_look_up_grows_linearly_with_instances_that_register_twice(company):
    async def lines_with(numbers):
        for number in numbers:
            ports = [{"Name": "http", "Port": 2000 + number}, {"Name": "grpc", "Port": 3000 + number}]
            proxy = {"DestinationServiceName": "api", "DestinationServiceID": f"a{number}"}
            for row in (
                {"ID": f"a{number}", "Service": "api", "Port": 2000 + number, "Ports": ports},
                {"ID": f"b{number}", "Service": "api", "Port": 3000 + number},
                {"ID": f"p{number}", "Service": "p", "Port": 1, "Kind": "connect-proxy", "Proxy": proxy},
            ):
                body = {"Node": "far", "Address": "192.0.2.1", "Service": row}
                await company.mesh.client.put("/v1/catalog/register", body)
        with counting_lines() as counted:
            entries = await company.read(HEALTH)
        hosts = {entry["Service"]["Address"] for entry in entries}
        assert len(hosts) == 2 * numbers.stop and all(host.startswith("127.") for host in hosts)
        return counted

    await lines_with(range(1))  # the first look-up also waits for the listeners
    few = await lines_with(range(1, 12))
    many = await lines_with(range(12, 60))
    of_view = [
        module
        for module in many
        if module.startswith(("weft_instance.", "registry.mesh.", "sidecar.lifecycle."))
    ]
    assert "weft_instance.discovery.answers" in of_view
    assert [module for module in of_view if many[module] > 6 * few[module]] == []


async def test_passing_row_with_a_dead_sidecar_is_left_out(company):
    await company.add("a")
    await company.add("b", is_meshed=False)
    await company.mesh.client.put("/v1/agent/check/fail/service:a-sidecar-proxy")
    assert [entry["Service"]["ID"] for entry in await company.read(f"{HEALTH}?passing")] == ["b"]


async def test_blocking_query_follows_a_fail_over_and_its_end(company):
    async def next_rows(path):
        waiting = asyncio.ensure_future(company.read(f"{HEALTH}?passing&index={company.index}"))
        await asyncio.sleep(5)
        assert not waiting.done()
        await company.mesh.client.put(f"/v1/agent/service/maintenance/{path}")
        await company.mesh.write()
        return [
            (entry["Service"]["ID"], entry["Service"]["Service"])
            for entry in await asyncio.wait_for(waiting, 5)
        ]

    await company.add("a", "primary")
    await company.add("s", "replica", "metadata", service="spare")
    await company.mesh.write(entry("resolver", "api", Failover={"*": {"Service": "spare"}}))
    assert await company.read(f"{HEALTH}?passing&tag=replica") == []  # the service can serve
    assert await next_rows("a?enable=true") == [("s", "api")]
    (address,) = (await CLIENTS[1](company.read, "")).values()
    assert await company.call(address) == "S"
    assert await next_rows("s?enable=true") == []
    assert await next_rows("a?enable=false") == [("a", "api")]


async def test_filter_that_meets_a_subset_is_reported_once(company, capsys):
    await company.add("a", "primary")
    read = partial(company.read, f"{HEALTH}?tag=primary")
    await read()
    assert "decides before" not in capsys.readouterr().out
    await company.mesh.write(entry("resolver", "api", Subsets={"all": {}}, DefaultSubset="all"))
    await read(), await read()
    assert capsys.readouterr().out.count("decides before its filter") == 1
