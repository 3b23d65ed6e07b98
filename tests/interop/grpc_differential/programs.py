"""Drives the client programs by the commands that README.md describes."""

import asyncio
import itertools
import json
import sys
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from tests.support.plugins.external_programs import require
from tests.support.sources import PROJECT
from tests.support.waiting import until

BUILT = {"grpc-go": "differential-go", "grpc-java": "differential-java", "grpc-js": "differential-node"}
LIBRARIES = (*BUILT, "grpcio")
SERVICE = "differential.Probe"
PATIENCE_S = 45  # what takes longer has hung; keep-alive needs 30 s to give up
HELD_S = 600  # the deadline of a call that stays open for a scene
LINE_BYTES = 2**20

_STATUSES = {it.value[0]: it.name for it in grpc.StatusCode}
_names = map(str, itertools.count())


def command_of(library: str) -> list[str]:
    return [require(BUILT[library])] if library in BUILT else [sys.executable, "-m", f"{__package__}.python"]


class Reply(NamedTuple):
    """What a server says of itself and of the request."""

    pid: int
    left_ms: int
    encoding: str
    request: bytes

    @classmethod
    def parse(cls, message: bytes) -> Reply:
        pid, left_ms, encoding, request = message.split(b" ", 3)
        return cls(int(pid), int(left_ms), encoding.decode(), request)


class Call:
    """What a client has seen of one call so far."""

    def __init__(self, request: bytes, release: Callable[[], None]) -> None:
        self.request = request
        self.release = release
        self.messages: list[bytes] = []
        self.status = "still open"
        self.details = ""
        self._answered = asyncio.Event()
        self._ended = asyncio.Event()

    @property
    def reply(self) -> Reply:
        return Reply.parse(self.messages[-1])

    @property
    def pid(self) -> int | None:
        return self.reply.pid if self.messages else None

    def note(self, event: dict[str, Any]) -> None:
        self._answered.set()
        if "reply" in event:
            self.messages.append(b64decode(event["reply"]))
        else:
            self.status, self.details = _STATUSES[event["code"]], event["details"]
            self._ended.set()

    async def answered(self) -> Call:
        return await self._wait(self._answered)

    async def ended(self) -> Call:
        return await self._wait(self._ended)

    async def _wait(self, event: asyncio.Event) -> Call:
        with suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                await event.wait()
        return self


class Client:
    """One library's client process."""

    def __init__(self, library: str, process: asyncio.subprocess.Process) -> None:
        self.library = library
        self.calls: dict[str, Call] = {}
        self._process = process

    def send(self, do: str, **fields: object) -> None:
        assert self._process.returncode is None, f"the client of {self.library} has exited"
        self._process.stdin.write(json.dumps({"do": do, **fields}).encode() + b"\n")

    async def read(self) -> None:
        async for line in self._process.stdout:
            event = json.loads(line)
            self.calls[event["call"]].note(event)
            if "code" in event:
                del self.calls[event["call"]]


@asynccontextmanager
async def running_client(library: str, logs: Path) -> AsyncIterator[Client]:
    pipe = asyncio.subprocess.PIPE
    with (logs / f"{library}-client.log").open("ab") as log:
        process = await asyncio.create_subprocess_exec(  # noqa: TID251 - the event loop reads its pipe
            *command_of(library), stdin=pipe, stdout=pipe, stderr=log, cwd=PROJECT, limit=LINE_BYTES
        )
    client = Client(library, process)
    reading = asyncio.create_task(client.read())
    try:
        yield client
    finally:
        reading.cancel()
        await asyncio.wait([reading])
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


class Channel:
    """A channel in a client process. It has connections of its own, and uses them in turn."""

    def __init__(
        self,
        client: Client,
        addresses: list[str],
        config: dict[str, Any] | None = None,
        keep_alive: bool = False,
        gzip: bool = False,
    ) -> None:
        self._client = client
        self._name = next(_names)
        config = {"loadBalancingConfig": [{"round_robin": {}}], **(config or {})}
        client.send(
            "open", channel=self._name, addresses=addresses, config=config, keepAlive=keep_alive, gzip=gzip
        )

    def call(
        self,
        method: str = "Echo",
        request: bytes = b"hello",
        *,
        timeout_s: float = PATIENCE_S,
        metadata_bytes: int = 1,
        wait_for_ready: bool = False,
        held: bool = False,
        cancel_on_reply: bool = False,
    ) -> Call:
        """Starts a call. One that is `held` ends its request only when it is released."""
        name = next(_names)
        call = self._client.calls[name] = Call(request, lambda: self._client.send("release", call=name))
        self._client.send(
            "call",
            channel=self._name,
            call=name,
            method=method if method.startswith("/") else f"/{SERVICE}/{method}",
            request=b64encode(request).decode(),
            timeoutMs=round(1000 * (HELD_S if held else timeout_s)),
            metadataBytes=metadata_bytes,
            waitForReady=wait_for_ready,
            held=held,
            cancelOnReply=cancel_on_reply,  # only grpc-go, for the second caller
        )
        return call

    async def reach(self, servers: int, *, held: bool = False) -> dict[int, Call]:
        """Calls until so many servers have answered. Returns one stream to each, by its pid.

        All calls stay open meanwhile. The mesh would send each lone call to the same least busy instance.
        """
        calls: list[Call] = []

        async def has_reached_all() -> bool:
            calls.append(await self.call("Stream", held=True, wait_for_ready=True).answered())
            return len({it.pid for it in calls if it.pid}) == servers

        await until(has_reached_all, "a new channel reaches each instance")
        streams = {it.pid: it for it in calls if it.pid}
        for call in calls:
            if not (held and streams.get(call.pid) is call):
                call.release()
        return streams

    def close(self) -> None:
        self._client.send("close", channel=self._name)
