"""Automatic rollbacks and undos whose destination is well, gone, broken or too small.

The new version fails 30 % of its calls. What happens to the old one shows only once it has all of them.
"""

import asyncio
import time
from functools import partial
from typing import NamedTuple

from tests.changes.working_mesh import WorkingMesh, running_site
from tests.support.control_plane.changes import entry
from tests.support.data_plane.ingress import definition
from tests.support.processes import free_port
from tests.support.protocols.listener import listening

RATE, NEW_ERRORS, SLOTS, WORK_S = 15, 0.3, 1, 0.25
WITHIN_S = 15  # of the step; from then on, callers fare no worse than without it
MEASURED_S, CHANCE = 10, 0.15  # four standard deviations of 150 calls
WELL, GONE, BROKEN, SMALL = FATES = "well", "gone", "broken", "too small"
STEPS = "watch", "canary"
SCENES = [(step, fate) for step in STEPS for fate in FATES]
ROUTER = entry("router", Routes=[{"Destination": {"RequestTimeout": "1s"}}])


def resolver(version):
    subsets = {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")}
    return entry("resolver", Subsets=subsets, DefaultSubset=version)


class End(NamedTuple):
    is_stuck: bool
    reason: str
    failed_share: float


class TwoVersions(WorkingMesh):
    def __init__(self, client, stack, seed):
        super().__init__(client, stack, seed)
        self.folder = [entry("defaults", Protocol="http"), ROUTER, resolver("v1")]
        self.clients, self.rates = {"web": partial(self._get, "orders")}, {"web": RATE}
        self.errors, self.is_small, self._slots = {"v1": 0.0, "v2": 0.0}, False, asyncio.Semaphore(SLOTS)

    async def _start_applications(self):
        definitions = [definition("web", free_port(), self._upstreams("orders")) | {"ID": "web"}]
        for version in self.errors:
            port = await self._stack.enter_async_context(listening(partial(self._version, version)))
            definitions.append(definition("orders", port) | {"ID": version, "Meta": {"version": version}})
        return definitions

    async def _version(self, version, reader, writer):
        while (head := await reader.read(65536)).startswith(b"GET"):
            status = head.split()[1].rpartition(b"/")[2]
            if version == "v1" and self.is_small:
                async with self._slots:
                    await asyncio.sleep(WORK_S)
            if self._rng.random() < self.errors[version]:
                status = b"503"
            writer.write(b"HTTP/1.1 %b X\r\ncontent-length: 2\r\n\r\nok" % status)

    async def switch(self, step):
        """Sends all calls to the new version. Returns a function that says how the step has ended, if so."""
        if step == "watch":
            number = await self.apply([*self.folder[:-1], resolver("v2")], Watch="2m")
            return partial(self._watch_end, number)
        # Against the default of 100 old calls, 30 % errors may never be certain before the step ends.
        canary = entry("canary", ServiceSubset="v2", Steps=[100], Interval="10m", MinRequests=400)
        await self.client.put("/v1/config", canary)
        while not (await self._canary()).get("Step"):
            await self.run(1)
        return self._canary_end

    async def _watch_end(self, number):
        watch = (await self.client.get(f"/v1/mesh/change/{number}?brief"))["Watch"]
        return watch["Outcome"] != "watching" and (watch["Outcome"] == "stuck", watch["Reason"])

    async def _canary(self):
        return (await self.client.get("/v1/config/service-canary/orders"))["Status"]

    async def _canary_end(self):
        status = await self._canary()
        return status["Phase"] != "running" and (status["Phase"] == "paused", status["History"][-1]["Reason"])


async def play(step, fate, seed):
    async with running_site(seed, TwoVersions) as site:
        ending = await site.switch(step)
        await site.run(2)
        if fate == GONE:
            await site.client.put("/v1/agent/service/maintenance/v1?enable=true")
        site.errors, site.is_small = {"v1": float(fate == BROKEN), "v2": NEW_ERRORS}, fate == SMALL
        for _ in range(60):
            if await ending():
                break
            await site.run(1)
        since_s = time.monotonic() + WITHIN_S
        await site.run(WITHIN_S + MEASURED_S + 2)
        calls = [it for it in site.calls["web"] if since_s <= it.began_s < since_s + MEASURED_S]
        site.is_small = False
        return End(*(await ending() or (False, "")), sum(not it.is_good for it in calls) / len(calls))


async def judged(seed):
    """Returns the scene, its end, and the promise that it breaks, if any."""
    step, fate = SCENES[seed % len(SCENES)]
    end = await play(step, fate, seed)
    broken = {
        "worse than without the step": end.failed_share > NEW_ERRORS + CHANCE,
        "the harm went unnoticed": not end.reason,
        "a good step was not taken": fate == WELL and (end.is_stuck or end.failed_share),
        "nobody was told": fate != WELL and not (end.is_stuck and "a person must decide" in end.reason),
    }
    return f"{step}, old version {fate}", end, ", ".join(it for it in broken if broken[it])
