"""The clients of the registry's bench: as many as are wanted in one process, each one call at a time.

    python -m bench.registry_load    reads a line of JSON per run from stdin and answers with one

Both sides are called from the same loop, with the same bytes. Writes to Weft go as calls over the connection
by which servers pass on what their clients write; what waits goes in one write. etcd has no such stream: it
is given one Put per call by grpc.aio.
"""

import asyncio
import json
import os
import random
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Protocol

import aiohttp
import grpc

from registry.catalog.command import REQUEST_ID_BYTES, Stamp
from registry.catalog.cross_table.registrations import register
from registry.catalog.tables.cluster_version import COMMAND_VERSION
from registry.catalog.tables.nodes import Node
from registry.catalog.tables.services import Service
from registry.replica import connection
from registry.replica.flusher import Flusher
from registry.replica.handshake import PROTOCOL
from registry.replica.link import Peer, RaftLink
from registry.replica.peer_tls import PeerContexts, PeerTls
from weft.pb.raft.v1 import raft_pb2 as raft
from weft.pb.vendor.etcd.v3 import rpc_pb2 as etcd
from weft.telemetry import logs

from . import frames, h2load
from .errors import LoadFailed

_DATACENTER = "dc1"
_NODE = Node("bench", "127.0.0.1", _DATACENTER, "00000000-0000-4000-8000-0000000000be")
_SETTLE_S = 0.5  # connections are made meanwhile
_ROWS = 1000  # writes cycle through this many services
_H2LOAD_PER_S = 4_000  # h2load takes a count, not a time
_H2LOAD_S_MAX = 120.0
_SERIALIZABLE = etcd.RangeRequest.FromString(b"\x38\x01")  # field 7, which our copy of the proto lacks


def registration(number: int, version: int = COMMAND_VERSION) -> bytes:
    """A command that registers this service with a changed row."""
    stamp = Stamp(int(time.time() * 1000), os.urandom(REQUEST_ID_BYTES))
    command = register(stamp, _NODE, [_row(number)])
    command.version = version
    return command.SerializeToString()


def _row(number: int) -> Service:
    name = f"bench-{number % _ROWS:04d}"
    return Service(_NODE.name, name, name, _DATACENTER, tags=("v1",), port=1024 + number % 60_000)


class Target(Protocol):
    """One client's calls. Each raises unless the server confirms success."""

    async def write(self, number: int) -> None: ...

    async def read(self, number: int) -> None:
        """Linearizable."""

    async def stale_read(self, number: int) -> None: ...

    def h2load_read(self, clients: int) -> tuple[list[str], bytes]:
        """The options and the body with which h2load makes linearizable reads of one row."""

    async def close(self) -> None: ...


class WeftTarget:
    """The leader of a Weft cluster: writes over the servers' own protocol, reads of a row over HTTP."""

    def __init__(self, told: dict[str, Any], link: RaftLink, http: str, version: int) -> None:
        self._link = link
        self._version = version
        self._address = http
        self._http = aiohttp.ClientSession(
            headers={"X-Consul-Token": told["token"]}, connector=aiohttp.TCPConnector(limit=0)
        )

    @classmethod
    async def connect(cls, told: dict[str, Any]) -> WeftTarget:
        tls = PeerTls(*_read(told["tls"]))
        contexts = PeerContexts(lambda: tls, _DATACENTER)
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            for at, address in enumerate(told["servers"]):
                opened = await _identify(address, contexts)
                about = opened.identity
                if about.cluster_id and about.leader == about.address:
                    link = RaftLink(
                        Peer(about.server_id, address), _opening(about), contexts, random.random, Flusher()
                    )
                    while not link.is_connected and time.monotonic() < deadline:  # noqa: ASYNC110 - no event
                        await asyncio.sleep(0.05)
                    return cls(told, link, told["http"][at], opened.version)
            await asyncio.sleep(0.2)
        raise LoadFailed("no server says that it leads")

    async def write(self, number: int) -> None:
        answer = await self._link.call(raft.Call(command=registration(number, self._version)))
        if answer.outcome != raft.Answer.APPLIED or answer.code:
            raise LoadFailed(f"a write was refused: {answer.message}")

    async def read(self, number: int) -> None:
        await self._get(number, "consistent")

    async def stale_read(self, number: int) -> None:
        await self._get(number, "stale")

    def h2load_read(self, clients: int) -> tuple[list[str], bytes]:
        token = f"X-Consul-Token: {self._http.headers['X-Consul-Token']}"
        return ["--h1", "-c", str(clients), "-H", token, self._url(0, "consistent")], b""

    def _url(self, number: int, mode: str) -> str:
        return f"http://{self._address}/v1/catalog/service/bench-{number % _ROWS:04d}?{mode}"

    async def _get(self, number: int, mode: str) -> None:
        async with self._http.get(self._url(number, mode)) as response:
            body = await response.read()
            if response.status != 200 or len(body) < 10:
                raise LoadFailed(f"a read was answered {response.status}: {body[:200]!r}")

    async def close(self) -> None:
        await self._link.close()
        await self._http.close()


def _opening(about: raft.Identity) -> Callable[[str], raft.Opening]:
    def opening(receiver: str) -> raft.Opening:
        hello = raft.Hello(
            cluster_id=about.cluster_id, sender="bench", receiver=receiver, address="127.0.0.1:1"
        )
        return raft.Opening(protocol=PROTOCOL, version=COMMAND_VERSION, hello=hello)

    return opening


async def _identify(address: str, contexts: PeerContexts) -> raft.Opened:
    opening = raft.Opening(protocol=PROTOCOL, identify=raft.IdentifyRequest())
    made, opened = await connection.dial(
        address,
        contexts.for_client(),
        contexts.name,
        lambda proof: contexts.check(proof, time.time()),
        opening,
        Flusher(),
    )
    made.flush_and_close()
    await made.wait_closed()
    return opened


class EtcdTarget:
    """The leader of an etcd cluster."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._way = grpc.aio.insecure_channel(address)
        self._put = self._call("Put", etcd.PutRequest, etcd.PutResponse)
        self._range = self._call("Range", etcd.RangeRequest, etcd.RangeResponse)

    def _call(self, name: str, request: Any, response: Any) -> Any:
        return self._way.unary_unary(
            f"/etcdserverpb.KV/{name}",
            request_serializer=request.SerializeToString,
            response_deserializer=response.FromString,
        )

    @classmethod
    async def connect(cls, told: dict[str, Any]) -> EtcdTarget:
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            for address in told["servers"]:
                if await _etcd_leads(address):
                    return cls(address)
            await asyncio.sleep(0.2)
        raise LoadFailed("no etcd says that it leads")

    async def write(self, number: int) -> None:
        await self._put(_put(number))

    async def read(self, number: int) -> None:
        self._check(await self._range(etcd.RangeRequest(key=_key(number))))

    async def stale_read(self, number: int) -> None:
        request = etcd.RangeRequest(key=_key(number))
        request.MergeFrom(_SERIALIZABLE)
        self._check(await self._range(request))

    def h2load_read(self, clients: int) -> tuple[list[str], bytes]:
        """All clients share one connection, as they do with grpc.aio."""
        options = ["-m", str(clients), *h2load.GRPC, f"http://{self._address}/etcdserverpb.KV/Range"]
        return options, frames.grpc_message(etcd.RangeRequest(key=_key(0)).SerializeToString())

    @staticmethod
    def _check(found: Any) -> None:
        if len(found.kvs) != 1:
            raise LoadFailed("etcd found no row")

    async def close(self) -> None:
        await self._way.close(None)


def _read(files: list[str]) -> list[bytes]:
    return [Path(file).read_bytes() for file in files]


async def _etcd_leads(address: str) -> bool:
    """By etcd's own JSON gateway: its Status names the leader and the member itself."""
    async with (
        aiohttp.ClientSession() as session,
        session.post(f"http://{address}/v3/maintenance/status", json={}) as answer,
    ):
        if answer.status != 200:  # etcd listens before its gateway is ready
            return False
        found = await answer.json(content_type=None)
    return bool(found.get("leader")) and found["leader"] == found["header"]["member_id"]


def _key(number: int) -> bytes:
    return f"/bench/{number % _ROWS:04d}".encode()


def _put(number: int) -> etcd.PutRequest:
    return etcd.PutRequest(key=_key(number), value=registration(number))


async def run(call: Callable[[int], Awaitable[None]], clients: int, seconds: float) -> dict[str, float]:
    """Runs clients in a closed loop: each calls again as soon as it has a response."""
    waits: list[float] = []
    began = time.monotonic()
    end = began + seconds

    async def client(first: int) -> None:
        number = first
        while (now := time.monotonic()) < end:
            await call(number)
            waits.append(time.monotonic() - now)
            number += clients

    async with asyncio.TaskGroup() as group:
        for first in range(clients):
            group.create_task(client(first))
    took = time.monotonic() - began
    waits.sort()
    return {
        "per_s": len(waits) / took,
        "p50_ms": waits[len(waits) // 2] * 1e3,
        "p99_ms": waits[len(waits) * 99 // 100] * 1e3,
        "count": len(waits),
    }


def run_h2load(target: Target, clients: int, seconds: float) -> dict[str, float]:
    """As `run`, with a client that takes little of the machine."""
    count = max(clients, int(seconds * _H2LOAD_PER_S))
    row_bytes = len(registration(0))
    with tempfile.TemporaryDirectory() as directory:
        load = h2load.send(*target.h2load_read(clients), count, Path(directory), _H2LOAD_S_MAX, row_bytes)
    return {"per_s": load.rps, "p50_ms": load.p50_ms, "p99_ms": load.p99_ms, "count": count}


async def serve(stack: AsyncExitStack) -> None:
    targets: dict[str, Any] = {}
    loop = asyncio.get_running_loop()
    while line := await loop.run_in_executor(None, sys.stdin.readline):
        wish = json.loads(line)
        if "connect" in wish:
            kind: Any = {"weft": WeftTarget, "etcd": EtcdTarget}[wish["connect"]["side"]]
            target = targets[wish["side"]] = await kind.connect(wish["connect"])
            stack.push_async_callback(target.close)
            await asyncio.sleep(_SETTLE_S)
            for number in range(0, _ROWS, 50):
                await asyncio.gather(*(target.write(at) for at in range(number, number + 50)))
            answer: dict[str, Any] = {"rows": _ROWS}
        elif wish["call"] == "h2load_read":
            target = targets[wish["side"]]
            answer = await asyncio.to_thread(run_h2load, target, wish["clients"], wish["seconds"])
        else:
            call = getattr(targets[wish["side"]], wish["call"])
            answer = await run(call, wish["clients"], wish["seconds"])
        print(json.dumps(answer), flush=True)


async def main() -> None:
    async with AsyncExitStack() as stack:  # an unclosed session would log its warning after the cause
        await serve(stack)


if __name__ == "__main__":
    logs.configure("warning")
    asyncio.run(main())
