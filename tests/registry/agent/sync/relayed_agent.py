"""An agent that reaches its server through relays that a test controls."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from registry.api.server import Api
from registry.limits.guard import Limits
from registry.processes.agent import AgentProcess
from tests.support.control_plane.acl_registry import bootstrap
from tests.support.control_plane.local_agent import joined_agent
from tests.support.control_plane.registry import Client, running_registry
from tests.support.waiting import until
from weft.kernel.aio import Tasks


class Relay:
    """Passes bytes on to the server. While `answers` is clear, it holds back what the server sends."""

    def __init__(self, to: str, tasks: Tasks) -> None:
        self.to = to
        self.tasks = tasks
        self.open: list[asyncio.StreamWriter] = []
        self.accepted = self.answered_bytes = 0
        self.answers = asyncio.Event()
        self.answers.set()
        self.address = ""

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.accepted += 1
        self.open.append(writer)
        self.tasks.spawn(self._pass(reader, writer), "relay")

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            back, onward = await asyncio.open_connection(*self.to.split(":"))
            self.tasks.spawn(self._copy(back, writer, is_answer=True), "relay")
            await self._copy(reader, onward, is_answer=False)
        finally:
            self.open.remove(writer)
            writer.close()

    async def _copy(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_answer: bool
    ) -> None:
        try:
            with suppress(OSError):
                while block := await reader.read(65536):
                    if is_answer:
                        await self.answers.wait()
                        self.answered_bytes += len(block)
                    writer.write(block)
        finally:
            writer.close()

    def cut(self) -> None:
        for writer in self.open:
            writer.transport.abort()


@dataclass
class RelayedAgent:
    server: Client
    process: AgentProcess
    agent: Client
    relays: list[Relay]
    tasks: Tasks
    management: str

    @property
    def limits(self) -> Limits:
        return self.server.registry.limits

    @property
    def used(self) -> Relay:
        return next(it for it in self.relays if it.address == self.process.servers.server_list.addresses[0])

    def begun(self, work: Awaitable[Any]) -> asyncio.Task[Any]:
        return self.tasks.spawn(work, "client")

    async def parked(self, count: int) -> None:
        await until(lambda: self.limits.watches.total == count)

    async def watch(self, key: str) -> str:
        """The path of a query that blocks."""
        _, headers, _ = await self.server.call("GET", f"/v1/kv/{key}", X_Consul_Token=self.management)
        return f"/v1/kv/{key}?raw&index={headers['X-Consul-Index']}"

    async def waiting(self, count: int) -> None:
        watches = self.process.servers._watches._watches
        await until(lambda: sum(len(it._waiters) for it in watches.values()) == count)


@asynccontextmanager
async def site(folder: Path, relays: int = 1, **options: Any) -> AsyncIterator[RelayedAgent]:
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(running_registry(**options))
        management = await bootstrap(server) if "acl" in options else ""
        tasks = Tasks()
        stack.push_async_callback(tasks.close)
        made = [Relay(server.registry.http, tasks) for _ in range(relays)]
        for relay in made:
            listener = await asyncio.start_server(relay.accept, "127.0.0.1", 0)
            stack.callback(listener.close)
            relay.address = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        settings = {"servers": tuple(it.address for it in made), "tokens": {"agent": management}}
        joined = joined_agent(server.registry, folder / "agent", "a1", has_lease=False, **settings)
        agent = await stack.enter_async_context(joined)
        await agent._sync.wait_synced()
        clients = Tasks()
        stack.push_async_callback(clients.close)
        yield RelayedAgent(server, agent, replace(server, registry=agent), made, clients, management)


def api_of(process: Any) -> Api:
    return next(it.__self__ for it in process._closers if isinstance(getattr(it, "__self__", None), Api))
