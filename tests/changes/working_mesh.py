"""A working mesh with every kind of entry, under load from inside and outside, on the virtual clock."""

import asyncio
import math
import random
import time
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from statistics import median
from typing import NamedTuple

import aiohttp
import orjson

from tests.changes.folder import PORTS, working_folder
from tests.changes.in_process_cluster import TICKS_PER_S, InProcessCluster
from tests.support.control_plane.changes import entry
from tests.support.control_plane.peering import export
from tests.support.control_plane.registry import running_registry
from tests.support.data_plane.ingress import definition, trusting
from tests.support.identity.tokens import token
from tests.support.processes import free_port
from tests.support.protocols.listener import HOST, listening
from weft.protocol.changes import INTENTS, Risk
from weft_cli.commands.apply import NEEDS_ATTENTION, RESULTS
from weft_instance.supervisor.instance import Upstream

TICK_S, RATE, PATIENCE_S, WARM_S = 1 / TICKS_PER_S, 5, 3, 16
BEFORE, DURING = "before", "during"  # when an election takes place
ELECTION_WITHIN_S = 3  # of the change
# A refusal would spare the watch its work.
STRICT = {"Strict": True, "Accept": [it for it in INTENTS if it is not Risk.SLOWER]}
PING, PONG = b"*1\r\n$4\r\nPING\r\n", b"+PONG\r\n"


class Call(NamedTuple):
    began_s: float
    took_s: float
    is_good: bool


class Trial(NamedTuple):
    """`harm` is what the clients saw. `after_s` runs from the first failure until the undo."""

    harm: str
    edges: list
    outcome: str
    reason: str
    after_s: float
    recovered: bool

    @property
    def exit_code(self):
        return RESULTS.get(self.outcome, NEEDS_ATTENTION)[1]


class WorkingMesh:
    upstreams = "orders", "stock", "pay", "db"

    def __init__(self, client, stack, seed):
        self.client, self._stack, self._rng = client, stack, random.Random(seed)
        self.cluster = InProcessCluster(client, stack)
        self._clusters = [self.cluster]
        self.ports = {it: free_port() for it in PORTS}
        self.folder = working_folder(self.ports)
        self.calls = defaultdict(list)
        self._tasks = set()
        tls = {"ssl": trusting(), "server_hostname": "shop.test"}
        signed = {"Authorization": f"Bearer {token({'exp': int(time.time()) + 3600})}"}
        self.clients = {
            "web → orders": partial(self._get, "orders"),
            "web → stock": partial(self._get, "stock"),
            "web → pay": partial(self._get, "pay"),
            "web → db": partial(self._ping, "db"),
            "web → egress": partial(self._get, "partner", proxy=f"http://{HOST}:{self.ports['egress']}"),
            "browser → shop": partial(
                self._get, "https", {"Host": "shop.test", "Connection": "close"}, **tls
            ),
            "user → orders": partial(
                self._get, "https", {"Host": "shop.test", **signed}, "/api/items", **tls
            ),
            "admin → db": partial(self._ping, "tcp"),
            "partner → stock": partial(self._get, "http", {"Host": "stock.test"}),
        }
        self.rates = dict.fromkeys(self.clients, RATE)

    async def start(self):
        enter = self._stack.enter_async_context
        await self.apply(self.folder)
        definitions = await self._start_applications()
        await self.cluster.start_proxies(definitions)
        timeout = aiohttp.ClientTimeout()
        self._browser, self._http = [await enter(aiohttp.ClientSession(timeout=timeout)) for _ in range(2)]
        self._stack.push_async_callback(self._stop_calls)

    async def _start_applications(self):
        """Returns the definitions of all services with a proxy."""
        enter = self._stack.enter_async_context
        definitions = []
        for name, version in (
            ("orders", "v1"),
            ("orders", "v2"),
            ("stock", "v1"),
            ("shop", "v1"),
            ("db", "v1"),
        ):
            port = await enter(listening(_database if name == "db" else partial(self._application, name)))
            definitions.append(definition(name, port) | {"ID": name + version, "Meta": {"version": version}})
        port = await enter(listening(partial(self._application, "pay"), self.ports["partner"]))
        await self.client.put("/v1/agent/service/register", {"Name": "pay", "Address": HOST, "Port": port})
        upstreams = self._upstreams(*self.upstreams)
        definitions.append(definition("web", free_port(), upstreams) | {"ID": "web"})
        definitions[-1]["Connect"]["SidecarService"]["Proxy"]["Config"] = {
            "egress_bind_port": self.ports["egress"]
        }
        for kind, name in ("api", "edge"), ("ingress", "door"), ("terminating", "out"):
            own = {"Port": free_port(), "Proxy": {"Config": {"bind_address": HOST}}}
            definitions.append({"Kind": f"{kind}-gateway", "Name": name, "ID": name, **own})
        return definitions

    def _upstreams(self, *names):
        return [Upstream(it, self.ports[it]).to_json() for it in names]

    async def plan(self, entries):
        body = {"Entries": entries, "Owner": "git", "Prune": True}
        status, *_, answer = await self.client.call("POST", "/v1/mesh/plan", body)
        assert status == 200, answer
        return orjson.loads(answer)

    async def apply(self, entries, **options):
        body = {"Entries": entries, "Owner": "git", "Prune": True, **options}
        if "Accept" in body and (plan_id := (await self.plan(entries)).get("Accept")):
            body["Accept"] = [*body["Accept"], plan_id]
        status, *_, answer = await self.client.call("PUT", "/v1/mesh/apply", body)
        assert status == 200, answer
        return orjson.loads(answer)["Number"]

    async def run(self, seconds):
        """Calls arrive by chance."""
        for _ in range(round(seconds / TICK_S)):
            for cluster in self._clusters:
                await cluster.tick()
            for name, rate in self.rates.items():
                left_s = TICK_S
                while (left_s := left_s - self._rng.expovariate(rate)) > 0:
                    self._tasks.add(task := asyncio.create_task(self._call(name)))
                    task.add_done_callback(self._tasks.discard)
            await asyncio.sleep(TICK_S)

    async def trial(self, entries, meanwhile=None, *, election="", waits=True, **options):
        """`weft apply` `waits` for a baseline, which released versions do not."""
        if election == BEFORE:
            self.cluster.elect(self._rng)
            await self.run(self._rng.uniform(0, ELECTION_WITHIN_S))
            while waits and (wait_s := (await self.plan(entries)).get("BaselineInS")):
                await self.run(wait_s)
        began_s, before = time.monotonic(), await self.client.get("/v1/mesh/entries")
        number = await self.apply(entries, **{"Watch": "20s"} | options)
        if meanwhile:
            await meanwhile()
        elects_s = began_s + self._rng.uniform(0, ELECTION_WITHIN_S) if election == DURING else math.inf
        while (watch := (await self.client.get(f"/v1/mesh/change/{number}?brief"))["Watch"])[
            "Outcome"
        ] == "watching":
            if time.monotonic() + 0.5 > elects_s:
                elects_s = math.inf
                self.cluster.elect(self._rng)
            await self.run(0.5)
        ended_s, recovered = time.monotonic(), False
        if watch["Outcome"] == "undone":
            await self.run(PATIENCE_S + 1)
            recovered = before == await self.client.get("/v1/mesh/entries") and not self._failed(ended_s + 1)
        failed, calls = self._failed(began_s, ended_s), self._between(began_s, ended_s)
        edges = {
            "most": [it for it in failed if 2 * len(failed[it]) > len(calls[it])],
            "some": list(failed),
            "slower": [name for name, own in calls.items() if own and median(it.took_s for it in own) > 0.05],
        }
        harm = next((it for it in edges if edges[it]), "none")
        first_s = min((it.began_s for own in failed.values() for it in own), default=ended_s)
        return Trial(
            harm, edges.get(harm, []), watch["Outcome"], watch["Reason"], ended_s - first_s, recovered
        )

    def _between(self, since_s, until_s):
        return {
            name: [it for it in own if since_s <= it.began_s < until_s] for name, own in self.calls.items()
        }

    def _failed(self, since_s, until_s=float("inf")):
        calls = self._between(since_s, until_s).items()
        return {name: bad for name, own in calls if (bad := [it for it in own if not it.is_good])}

    # Clients

    async def scan(self):
        """Adds more bad requests and handshakes from outside than there are good calls."""
        tls = {"ssl": trusting(), "server_hostname": "shop.test"}
        probes = (
            *(
                partial(self._get, "https", {"Host": "shop.test"}, it, **tls)
                for it in ("/.env", "/api/", "/crash")
            ),
            *(partial(self._get, "http", {"Host": it}, "/.env") for it in ("stock.test", "other.test")),
            partial(self._ping, "https"),
        )
        self.clients["scanner"], self.rates["scanner"] = lambda: self._rng.choice(probes)(), 5 * RATE

    async def _call(self, name):
        began_s, is_good = time.monotonic(), False
        with suppress(OSError, aiohttp.ClientError):
            async with asyncio.timeout(PATIENCE_S):
                is_good = await self.clients[name]()
        if name != "scanner":
            self.calls[name].append(Call(began_s, time.monotonic() - began_s, is_good))

    async def _get(self, port, headers=(), path="/items", **more):
        """2 % of the calls ask for an error, which the watch must tolerate."""
        (status,) = self._rng.choices((200, 404, 500), (98, 1, 1))
        url = f"{'https' if 'ssl' in more else 'http'}://{HOST}:{self.ports[port]}{path}/{status}"
        session = self._browser if "Connection" in headers else self._http
        async with session.get(url, headers=headers, allow_redirects=False, **more) as answer:
            await answer.read()
            return answer.status == status

    async def _ping(self, port):
        reader, writer = await asyncio.open_connection(HOST, self.ports[port])
        with closing(writer):
            writer.write(PING)
            return await reader.read(99) == PONG

    async def _stop_calls(self):
        await asyncio.gather(*self._tasks)

    async def _application(self, name, reader, writer):
        """`shop` redirects each request without its header, like a framework that insists on HTTPS."""
        while (head := await reader.read(65536)).startswith(b"GET"):
            folder, _, status = head.split()[1].rpartition(b"/")
            if folder == b"/crash":
                status = b"500"
            elif name == "shop" and b"x-secure: yes\r" not in head.lower():
                status = b"301"
            elif folder != b"/items":
                status = b"404"
            await asyncio.sleep(0.03 - time.monotonic() % 0.01)  # aligned, so that the clock jumps less often
            writer.write(b"HTTP/1.1 %b X\r\ncontent-length: 2\r\n\r\nok" % status)


class PeeredSite(WorkingMesh):
    """`web` calls `ledger` in west, whose `buyer` calls `orders`, and `pay` through the egress gateway."""

    upstreams = *WorkingMesh.upstreams, "ledger@west"

    def __init__(self, client, stack, seed):
        super().__init__(client, stack, seed)
        for source, name in ("web", "ledger@west"), ("buyer", "orders@east"), ("buyer", "pay@east"):
            self.ports[name] = free_port()
            self.clients[f"{source} → {name}"] = partial(self._get, name)
        self.rates = dict.fromkeys(self.clients, RATE)

    async def start(self):
        enter = self._stack.enter_async_context
        west = InProcessCluster(await enter(running_registry()), self._stack)
        self._clusters.append(west)
        await west.import_from(self.cluster, "east", "west")
        await self.cluster.import_from(west, "west", "east")
        await export(west.client, "east", "ledger")
        allowed = entry("intentions", "ledger", Sources=[{"Name": "web", "Peer": "east", "Action": "allow"}])
        await west.client.put("/v1/config", allowed)
        port = await enter(listening(partial(self._application, "ledger")))
        buyer = definition("buyer", free_port(), self._upstreams("orders@east", "pay@east"))
        await west.start_proxies([definition("ledger", port) | {"ID": "ledger"}, buyer | {"ID": "buyer"}])
        await super().start()


async def _database(reader, writer):
    while await reader.read(99) == PING:
        await asyncio.sleep(0.03 - time.monotonic() % 0.01)
        writer.write(PONG)


@asynccontextmanager
async def running_site(seed=0, kind=WorkingMesh, election=""):
    """An election before the change makes the earlier calls useless, so few are made."""
    async with running_registry() as client, AsyncExitStack() as stack:
        site = kind(client, stack, seed)
        await site.start()
        began_s = time.monotonic()
        await site.run(4 if election == BEFORE else WARM_S)
        assert not (failed := site._failed(began_s + 1)), list(failed)
        yield site
