"""Builds the fleet, and measures what an event costs. docs/reference/benchmarks.md describes its shape."""

import asyncio
import contextlib
import gc
import itertools
import json
import os
import random
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

from registry.catalog.tables.authority import CSR_PER_S_DEFAULT
from weft.kernel.aio import Tasks

from .. import procfs
from ..errors import LoadFailed
from ..reporting_mesh import Edge, observation
from . import real
from .agent import Agent
from .servers import FleetServers
from .sidecar import Content, Service, Sidecar

Json = dict[str, Any]
POPULAR = "popular"
PATIENCE_S = 300.0
SCRAPE_S = 15.0
RENEW_S = 5.0
LOCKS = 20


async def each[T](items: Iterable[T], work: Callable[[T], Awaitable[object]], at_once: int = 32) -> None:
    waiting = iter(items)

    async def lane() -> None:
        for item in waiting:
            await work(item)

    await asyncio.gather(*(lane() for _ in range(at_once)))


async def until[T](
    items: Sequence[T], holds: Callable[[T], object], cause: Awaitable[object] | None = None
) -> float:
    """The seconds from the start of `cause` until `holds` has been true of each item. Raises LoadFailed."""
    began = time.monotonic()
    if cause:
        await cause
    while items := [item for item in items if not holds(item)]:
        if time.monotonic() - began > PATIENCE_S:
            raise LoadFailed(f"{len(items)} were still behind after {PATIENCE_S:g} s")
        await asyncio.sleep(0.05)
    return round(time.monotonic() - began, 2)


class Fleet:
    def __init__(self, cluster: FleetServers, size: int) -> None:
        self.cluster = cluster
        self.tasks = Tasks()
        chance = random.Random(1)
        names = [f"svc-{number:04d}" for number in range(size // 10)]
        calls = {
            source: [POPULAR, *chance.sample([name for name in names if name != source], 7)]
            for source in names
        }
        calls[POPULAR] = names[1:8]
        edges = [
            Edge(source, destination, "ok") for source, called in calls.items() for destination in called
        ]
        reports = {
            name: observation(name, [edge for edge in edges if name in edge[:2]], 1, "dc1/vm")
            for name in calls
        }
        self.services = {
            name: Service(name, calls[name], name.endswith("5"), reports[name]) for name in calls
        }
        self.agents = agents = [Agent(cluster, number) for number in range(size // 4)]
        lists: dict[str, Content] = {}
        self.sidecars = [
            Sidecar(cluster, self.services[name], agents[at % len(agents)], at // len(agents), lists)
            for at, name in enumerate([POPULAR] * len(names) + names * 9)
        ]
        self.popular = self.sidecars[: len(names)]
        self.callers = self.sidecars[len(names) :]
        self.canaries = names[0], names[-1]  # every third of their instances is of the new version
        for name in self.canaries:
            for at, sidecar in enumerate(self.instances_of(name)):
                sidecar.subset = "v1" if at % 3 else "v2"
        self.critical = set[str]()  # names of nodes
        self.failed = set[str]()  # names of nodes
        self.killed = set[str]()  # names of nodes

    def instances_of(self, service: str) -> list[Sidecar]:
        return [sidecar for sidecar in self.sidecars if sidecar.service.name == service]

    def intentions(self, service: str, denied: str = "") -> Json:
        callers = [name for name, candidate in self.services.items() if service in candidate.calls] or [
            "nobody"
        ]
        sources = [{"Name": caller, "Action": "deny" if caller == denied else "allow"} for caller in callers]
        return {"Kind": "service-intentions", "Name": service, "Sources": sources}

    async def build(self, *, has_calls: bool = True) -> None:
        cluster = self.cluster
        spawn = self.tasks.spawn
        gc.disable()  # a collection would make every simulated agent late
        spawn(cluster.lag.run(), "lag")
        await cluster.leader()
        await asyncio.sleep(2)  # the servers register themselves
        await cluster.ask("connect/ca/configuration", {"Config": {"CSRMaxPerSecond": 0}})
        await cluster.ask(
            "config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
        )
        url = await real.start(cluster, POPULAR)
        await each(self.services.values(), self._define)
        await each(self.agents, self._join)
        await asyncio.sleep(2)  # the leader lists the nodes
        await each(self.sidecars, Sidecar.register)
        await each(self.sidecars, lambda sidecar: sidecar.start(self.tasks))
        await cluster.ask("connect/ca/configuration", {"Config": {"CSRMaxPerSecond": CSR_PER_S_DEFAULT}})
        for turn, service in enumerate(self.services.values()):
            spawn(
                self._watch(
                    f"health/service/{service.calls[turn % len(service.calls)]}?passing", turn, service.token
                ),
                "watch",
            )
        spawn(self._watch("health/state/critical?stale", 0, take=self._note_critical), "critical nodes")
        await each([*real.NODES, *(agent.node for agent in self.agents[:LOCKS:2])], self._lock)
        spawn(self._scrape(), "scrapes")
        spawn(real.keep_calling(cluster, url), "calls")
        if has_calls:
            cluster.has_traffic.set()
        await asyncio.sleep(min(12, len(self.sidecars) / 40))

    async def measure(self, event: Awaitable[Json]) -> Json:
        cluster = self.cluster
        before = await cluster.metrics()
        locks = await self._locks()
        cpu = self._cpu_s()
        own_cpu = time.process_time()
        began = time.monotonic()
        cluster.counts.clear()
        self.failed = set(self.critical)
        result = {
            "times": await event,
            "s": round(time.monotonic() - began, 1),
            "cpu_s": round(sum(used_s - cpu.get(pid, 0.0) for pid, used_s in self._cpu_s().items()), 2),
            "simulator_cpu_s": round(time.process_time() - own_cpu, 2),
            "simulator_lag_s": round(cluster.lag.peak.value(), 2),
            **+cluster.counts,
        }
        after = await cluster.metrics()
        if cpu.keys() == self._cpu_s().keys():  # no server has died or started
            result["elections"] = int(_most(after, "consul_raft_term") - _most(before, "consul_raft_term"))
            result["sidecars_moved"] = cluster.counts["reconnects"]
        return result | {
            "nodes_failed": len(self.failed - self.killed),
            "locks_lost": locks - await self._locks(),
            "lag_s": _most(after, "weft_server_loop_lag_seconds"),
            "rss_mb": max(round(procfs.rss_mb(pid)) for pid in self._cpu_s()),
            "proxies": [int(metrics["weft_mesh_proxies"]) for metrics in after.values()],
        }

    def _cpu_s(self) -> dict[int, float]:
        """By process. It includes threads that have ended."""
        pids = (self.cluster.servers[number].pid for number in self.cluster.alive)
        ticks = {pid: Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13] for pid in pids}
        return {pid: sum(map(int, cpu_ticks)) / os.sysconf("SC_CLK_TCK") for pid, cpu_ticks in ticks.items()}

    async def _define(self, service: Service) -> None:
        token = await self.cluster.json("acl/token", {"ServiceIdentities": [{"ServiceName": service.name}]})
        service.token = token["SecretID"]
        await self.cluster.ask("config", self.intentions(service.name))

    async def _join(self, agent: Agent) -> None:
        await agent.join()
        await agent.start(self.tasks)

    async def _lock(self, node: str) -> None:
        async def renew() -> None:
            with contextlib.suppress(LoadFailed):  # the session has ended
                while True:
                    await asyncio.sleep(RENEW_S)
                    await self.cluster.ask(f"session/renew/{session}", {})

        session = (await self.cluster.json("session/create", {"Node": node, "TTL": "10s"}))["ID"]
        await self.cluster.ask(f"kv/locks/{node}?acquire={session}", node)
        self.tasks.spawn(renew(), "session")

    async def _locks(self) -> int:
        return sum(bool(lock.get("Session")) for lock in await self.cluster.json("kv/locks?recurse"))

    async def _watch(
        self, path: str, turn: int, token: str = "", take: Callable[[bytes], object] = len
    ) -> None:
        index = "0"
        while True:
            text, index = await self.cluster.ask(f"{path}&index={index}", None, turn, token)
            take(text)
            await asyncio.sleep(1 if token else 0.1)

    def _note_critical(self, text: bytes) -> None:
        nodes = (check["Node"] for check in json.loads(text) if check["CheckID"] == "serfHealth")
        self.critical = {node for node in nodes if node.startswith(("vm-", "real-"))}
        self.failed |= self.critical

    async def _scrape(self) -> None:
        for turn in itertools.count():
            await self.cluster.metrics()
            if turn % 4 == 0:
                await self.cluster.ask("mesh/scrape-targets")
            await asyncio.sleep(SCRAPE_S)


def _most(metrics: dict[int, dict[str, float]], name: str) -> float:
    return max(server_metrics.get(name, 0.0) for server_metrics in metrics.values())
