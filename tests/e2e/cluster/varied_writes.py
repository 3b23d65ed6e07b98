"""A client that writes data of many kinds in turn, and remembers what was acknowledged."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.support.real_processes.dev_mesh import in_thread
from tests.support.real_processes.servers import Process
from tests.support.waiting import until

PAUSE_S = 0.1
WRITES_MAX = 100_000
RETRIES_MAX = 100
NO_LEADER = "500 No cluster leader"
REFUSED_DURING_ELECTIONS = ("/v1/mesh/apply",)  # any other write waits for the next leader


class Write(NamedTuple):
    method: str
    path: str
    body: object
    listed_at: str  # the answer there contains the write's name


def writes_named(name: str) -> list[Write]:
    node = {"Node": "printer", "Address": "192.0.2.7", "SkipNodeUpdate": True}
    defaults = {"Kind": "service-defaults", "Name": name, "Protocol": "http"}
    resolver = {"Kind": "service-resolver", "Name": name, "ConnectTimeout": "3s"}
    intention = f"/v1/connect/intentions/exact?source=batch&destination={name}"
    return [
        Write("PUT", f"/v1/kv/load/{name}", b"1", "/v1/kv/load/?keys"),
        Write("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": f"txn/{name}"}}], "/v1/kv/txn/?keys"),
        Write("PUT", "/v1/catalog/register", node | {"Service": {"Service": name}}, "/v1/catalog/services"),
        Write("PUT", "/v1/agent/service/register", {"Name": name, "Port": 9}, "/v1/catalog/services"),
        Write("PUT", "/v1/config", defaults, "/v1/config/service-defaults"),
        Write("PUT", "/v1/mesh/apply", {"Entries": [resolver]}, "/v1/config/service-resolver"),
        Write("PUT", intention, {"Action": "deny"}, "/v1/connect/intentions"),
        Write("PUT", "/v1/acl/policy", {"Name": name}, "/v1/acl/policies"),
        Write("PUT", "/v1/acl/token", {"Description": name}, "/v1/acl/tokens"),
        Write("PUT", "/v1/session/create", {"Name": name, "NodeChecks": []}, "/v1/session/list"),
        Write("POST", "/v1/query", {"Name": name, "Service": {"Service": "orders"}}, "/v1/query"),
        Write("PUT", "/v1/join-token", {"Node": name}, "/v1/join-tokens"),
    ]


KINDS = len(writes_named(""))


@dataclass
class Writer:
    """Writes through the process that it is told to. It writes nothing while `turn` is held."""

    through: Process
    acknowledged: dict[str, str] = field(default_factory=dict)  # where each name is listed
    failed: list[str] = field(default_factory=list)
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def write(self) -> None:
        for number in range(WRITES_MAX):
            name = f"load-{number}"
            async with self.turn:
                await self._send(name, writes_named(name)[number % KINDS])
            await asyncio.sleep(PAUSE_S)

    async def _send(self, name: str, write: Write) -> None:
        failure = await self._try(write)
        for _ in range(RETRIES_MAX):
            if failure != NO_LEADER or write.path not in REFUSED_DURING_ELECTIONS:
                break
            await asyncio.sleep(PAUSE_S)
            failure = await self._try(write)
        if failure:
            self.failed.append(f"{write.path} for {name} through {self.through.name}: {failure}")
        else:
            self.acknowledged[name] = write.listed_at

    async def _try(self, write: Write) -> str:
        """Returns why the write failed, or ""."""
        try:
            status, _, body = await in_thread(self.through.call, write.method, write.path, write.body)
        except OSError as error:
            return str(error)
        return "" if status == 200 else f"{status} {body.decode()}"

    async def move_to(self, other: Process) -> None:
        async with self.turn:
            self.through = other

    async def wrote_each_kind(self) -> None:
        wanted = len(self.acknowledged) + KINDS
        await until(lambda: len(self.acknowledged) >= wanted or self.failed, "a write of each kind")
        assert not self.failed, self.failed

    def lost_at(self, server: Process) -> list[str]:
        """The acknowledged writes that the server's own state lacks."""
        lists = {path: _read_stale(server, path) for path in set(self.acknowledged.values())}
        return [
            f"{name} in {path}" for name, path in self.acknowledged.items() if f'{name}"' not in lists[path]
        ]


def _read_stale(server: Process, path: str) -> str:
    return server.call("GET", f"{path}{'&' if '?' in path else '?'}stale")[2].decode()


@contextlib.asynccontextmanager
async def writing(through: Process) -> AsyncIterator[Writer]:
    writer = Writer(through)
    task = asyncio.create_task(writer.write())
    try:
        yield writer
    finally:
        async with writer.turn:
            task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
