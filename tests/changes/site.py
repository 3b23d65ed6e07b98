"""A working mesh with every kind of entry, under load from inside and outside, on the virtual clock.

The registry, the proxies, the sockets and TLS are real. This file stands in for the gRPC streams between the
registry and the proxies, which would need the real clock.
"""

import asyncio
import random
import time
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from datetime import timedelta
from functools import partial
from statistics import median
from typing import NamedTuple

import aiohttp
import orjson

from registry.measurements.gauges import build_sample
from registry.measurements.reporter import Reporter
from registry.mesh.compile import ProxyCompiler, Settings
from sidecar.control_plane.measurements import LoadMeter
from sidecar.gateways.roles import engine_for
from sidecar.policy.compile import compile_snapshot
from sidecar.telemetry.stats import Telemetry
from tests.changes.folder import PORTS, working_folder
from tests.support import proxy_engines
from tests.support.ingress import definition, trusting
from tests.support.listener import HOST, listening
from tests.support.processes import free_port
from tests.support.registry import running_registry
from tests.support.tokens import token
from weft.kernel.change_risks import Risk
from weft_cli.supervisor.instance import Upstream

TICK_S, RATE, PATIENCE_S, WARM_S = 0.25, 5, 3, 16
STRICT = {"Strict": True, "Accept": [Risk.LOST_GUARD]}  # a refusal would spare the watch its work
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


class Site:
    def __init__(self, client, stack, seed):
        self.client, self.registry, self._stack, self._rng = (
            client,
            client.registry,
            stack,
            random.Random(seed),
        )
        self.ports = {it: free_port() for it in PORTS}
        self.folder = working_folder(self.ports)
        self.calls, self.broken, self._proxies, self._tasks = defaultdict(list), set(), {}, set()
        self._compiler = ProxyCompiler(Settings(True))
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
        for it in definitions:
            await self.client.put("/v1/agent/service/register", it)
        trust = proxy_engines.Mesh(self.state.cluster.trust_domain)
        for it in definitions:
            await self._start_proxy(
                f"dc1/n1/{it['ID']}", trust.tls(it["Name"], ttl=timedelta(days=1)), trust.clock
            )
        timeout = aiohttp.ClientTimeout()
        self._browser, self._http = [await enter(aiohttp.ClientSession(timeout=timeout)) for _ in range(2)]
        self._stack.push_async_callback(self._stop_calls)
        self._index, self._ticks = self.state.index, 0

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
        upstreams = [Upstream(it, self.ports[it]).to_json() for it in ("orders", "stock", "pay", "db")]
        definitions.append(definition("web", free_port(), upstreams) | {"ID": "web"})
        definitions[-1]["Connect"]["SidecarService"]["Proxy"]["Config"] = {
            "egress_bind_port": self.ports["egress"]
        }
        for kind, name in ("api", "edge"), ("ingress", "door"), ("terminating", "out"):
            own = {"Port": free_port(), "Proxy": {"Config": {"bind_address": HOST}}}
            definitions.append({"Kind": f"{kind}-gateway", "Name": name, "ID": name, **own})
        return definitions

    async def _start_proxy(self, key, tls, clock):
        snapshot, telemetry = self._snapshot(key), Telemetry()
        engine = engine_for(snapshot.role)(
            snapshot=snapshot, tls=tls, telemetry=telemetry, clock=clock, rng=random.Random(7)
        )
        await engine.start()
        self._stack.push_async_callback(engine.close)
        reporter = Reporter(self.registry.aggregator.rules, self._compiler.proxy_row(self.state, key))
        self._proxies[key] = engine, LoadMeter(telemetry), reporter

    @property
    def state(self):
        return self.registry.log.view()

    def _snapshot(self, key):
        resources = self._compiler.resources(self.state, key)
        return compile_snapshot(
            self.registry.renewer._keys.add_private_keys(self.state, resources), self.state.index
        )

    async def apply(self, entries, **options):
        body = {"Entries": entries, "Owner": "git", "Prune": True, **options}
        status, *_, answer = await self.client.call("PUT", "/v1/mesh/apply", body)
        assert status == 200, answer
        return orjson.loads(answer)["Number"]

    async def run(self, seconds):
        """Calls arrive by chance. Each proxy reports once a second, and gets a change within a tick."""
        for _ in range(round(seconds / TICK_S)):
            is_new, self._index = self.state.index != self._index, self.state.index
            for at, (key, (engine, meter, reporter)) in enumerate(self._proxies.items()):
                if is_new:
                    engine.swap_snapshot(self._snapshot(key))
                if (self._ticks + at) % round(1 / TICK_S) == 0 and (message := meter.collect()):
                    report = reporter.read(self.state, message)
                    self.registry.aggregator.on_sidecar_report(
                        report, build_sample(at, 1, report.calls, report.parts)
                    )
            for name, rate in self.rates.items():
                left_s = TICK_S
                while (left_s := left_s - self._rng.expovariate(rate)) > 0:
                    self._tasks.add(task := asyncio.create_task(self._call(name)))
                    task.add_done_callback(self._tasks.discard)
            self._ticks += 1
            await asyncio.sleep(TICK_S)

    async def trial(self, entries, meanwhile=None, **options):
        began_s, before = time.monotonic(), await self.client.get("/v1/mesh/entries")
        number = await self.apply(entries, **{"Watch": "20s"} | options)
        if meanwhile:
            await meanwhile()
        while (watch := (await self.client.get(f"/v1/mesh/change/{number}?brief"))["Watch"])[
            "Outcome"
        ] == "watching":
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
            if name in self.broken or folder == b"/crash":
                status = b"500"
            elif name == "shop" and b"x-secure: yes\r" not in head.lower():
                status = b"301"
            elif folder != b"/items":
                status = b"404"
            await asyncio.sleep(0.03 - time.monotonic() % 0.01)  # aligned, so that the clock jumps less often
            writer.write(b"HTTP/1.1 %b X\r\ncontent-length: 2\r\n\r\nok" % status)


async def _database(reader, writer):
    while await reader.read(99) == PING:
        await asyncio.sleep(0.03 - time.monotonic() % 0.01)
        writer.write(PONG)


@asynccontextmanager
async def running_site(seed=0, kind=Site):
    async with running_registry() as client, AsyncExitStack() as stack:
        site = kind(client, stack, seed)
        await site.start()
        await site.run(WARM_S)
        assert not (failed := site._failed(time.monotonic() - WARM_S + 1)), list(failed)
        yield site
