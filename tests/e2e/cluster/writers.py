"""Clients that write to a cluster at a fixed rate."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import aiohttp

from tests.support.real_processes.servers import TOKEN, Server
from weft.kernel.aio import Tasks

WRITES_PER_S = 500
CLIENTS = 24
CALL_S = 15.0


@dataclass
class Writers:
    """Write new intentions at a rate, through the servers they were given.

    Each has its own destination, because a write costs time for each source that its destination has.
    """

    servers: list[Server]
    written: set[str] = field(default_factory=set)
    waits_s: list[float] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    stopping: bool = False

    async def run(self, http: aiohttp.ClientSession, client: int) -> None:
        loop = asyncio.get_running_loop()
        due = loop.time()
        number = 0
        while not self.stopping:
            due = max(due + CLIENTS / WRITES_PER_S, loop.time() - 1.0)  # a second is caught up with, not more
            await asyncio.sleep(due - loop.time())
            number += 1
            await self._write(http, self.servers[client % len(self.servers)], f"c{client}-{number}")

    async def _write(self, http: aiohttp.ClientSession, server: Server, name: str) -> None:
        url = f"http://{server.told['http']}/v1/connect/intentions/exact?source=writer&destination={name}"
        began = time.monotonic()
        try:
            async with http.put(url, json={"Action": "allow"}) as answer:
                text = await answer.text()
                if answer.status == 200:
                    self.written.add(name)
                    self.waits_s.append(time.monotonic() - began)
                else:
                    self.failed.append(f"{server.name} {answer.status} {text}")
        except (aiohttp.ClientError, OSError) as error:
            self.failed.append(f"{server.name} {type(error).__name__}: {error}")


def stored(server: Server) -> set[str]:
    """The names of the writes that a server has."""
    return {row["DestinationName"] for row in server.ok("GET", "/v1/connect/intentions?consistent")}


@asynccontextmanager
async def writing(servers: list[Server]) -> AsyncIterator[Writers]:
    writers = Writers(servers)
    connector = aiohttp.TCPConnector(limit=0)
    headers = {"X-Consul-Token": TOKEN}
    timeout = aiohttp.ClientTimeout(CALL_S)
    tasks = Tasks()
    async with aiohttp.ClientSession(connector=connector, headers=headers, timeout=timeout) as http:
        clients = [tasks.spawn(writers.run(http, number), "writer") for number in range(CLIENTS)]
        try:
            yield writers
        finally:
            writers.stopping = True
            await asyncio.gather(*clients)
