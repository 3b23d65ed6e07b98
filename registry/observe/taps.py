"""Streams live requests from sidecars to the reader of a tap, who may be connected to any server.

All queues are bounded. A slow reader never blocks a sidecar. It misses requests, and learns how many.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Protocol

import grpc
import orjson

from weft.kernel.aio import Tasks
from weft.kernel.errors import Unavailable, UsageError, WeftError
from weft.pb.mesh.v1.observe_pb2 import EndTap, ObservationRequest, Tap, Tapped
from weft.pb.server.v1.server_pb2 import TapRequest, TapResponse
from weft.protocol.tap_query import parse_tap

from ..cluster.forward import LeaderClient
from ..identity.server_proof import ServerProof
from .scrapes import StreamScraper

READERS_MAX = 32  # taps per server; each tap costs a message to every sidecar of its service
QUEUE_MAX = 1000  # requests that wait for one reader: 1 MiB or so
NOTES_MAX = 16
BATCH_MAX = 100  # requests per message between servers
REQUESTS_PER_MESSAGE_MAX = 100
REQUEST_BYTES_MAX = 64 * 1024  # room for 64 headers of 1 KiB; a sidecar typically sends 0.5 KiB


class TooManyTaps(Unavailable):
    """Expected. This server has reached its limit of open taps."""


class InvalidTapped(UsageError):
    """Expected. A message with tapped requests is malformed or too large."""


class TapStream(Protocol):
    """One sidecar's gRPC stream to this server, over which the server requests taps and metrics."""

    service: str
    instance_key: str
    scraper: StreamScraper

    def send_request(self, request: ObservationRequest) -> None:
        """Queues the request without blocking. Requests are dropped if the stream is too slow."""


@dataclass(slots=True)
class Batch:
    requests: list[bytes] = field(default_factory=list)  # JSON objects
    lost: int = 0
    notes: list[str] = field(default_factory=list)
    sidecars: int = 0  # how many sidecars are known to be tapped now


@dataclass(eq=False)
class Reader:
    """One tap of a service on this server, with its queue of unread requests."""

    number: int
    service: str
    query: str
    streams: set[TapStream] = field(default_factory=set)
    elsewhere: dict[str, int] = field(default_factory=dict)  # address of a server -> sidecars there
    silent: set[str] = field(default_factory=set)  # addresses of servers that have yet to answer
    _queue: asyncio.Queue[bytes] = field(default_factory=lambda: asyncio.Queue(QUEUE_MAX))
    _lost: int = 0
    _notes: list[str] = field(default_factory=list)
    _news: asyncio.Event = field(default_factory=asyncio.Event)

    def enqueue(self, requests: Iterable[bytes], lost: int) -> None:
        self._lost += lost
        for request in requests:
            if self._queue.full():
                self._lost += 1
            else:
                self._queue.put_nowait(request)
        self._news.set()

    def add_note(self, text: str) -> None:
        if text not in self._notes and len(self._notes) < NOTES_MAX:
            self._notes.append(text)
        self._news.set()

    async def next(self, wait_s: float) -> Batch:
        """Returns the next batch. The batch is empty if nothing arrives within `wait_s`."""
        try:
            async with asyncio.timeout(wait_s):
                await self._news.wait()
        except TimeoutError:
            pass
        requests = [self._queue.get_nowait() for _ in range(min(BATCH_MAX, self._queue.qsize()))]
        if self._queue.empty():
            self._news.clear()
        lost, self._lost = self._lost, 0
        notes, self._notes = self._notes, []
        # Count instances, not streams, because a sidecar that reconnects has two streams for a while.
        here = len({stream.instance_key for stream in self.streams})
        return Batch(requests, lost, notes, here + sum(self.elsewhere.values()))


class TapHub:
    """The taps of this server. `addresses` returns the other servers' gRPC addresses."""

    def __init__(
        self, to_leader: LeaderClient | None, proof: ServerProof, addresses: Callable[[], Iterable[str]]
    ) -> None:
        self._to_leader = to_leader
        self._proof = proof
        self._addresses = addresses
        self._streams: list[TapStream] = []  # oldest first
        self._readers: dict[int, Reader] = {}
        self._count = 0

    # --- sidecars ---

    @contextmanager
    def register_stream(self, stream: TapStream) -> Iterator[None]:
        self._streams.append(stream)
        try:
            for reader in self._readers.values():
                self._start_tap(stream, reader)
            yield
        finally:
            self._streams.remove(stream)
            for reader in self._readers.values():
                reader.streams.discard(stream)

    def find_stream(self, instance_key: str) -> TapStream | None:
        """Returns the sidecar's newest stream. A sidecar that reconnects has two for a while."""
        return next(
            (stream for stream in reversed(self._streams) if stream.instance_key == instance_key), None
        )

    def on_tapped(self, stream: TapStream, message: Tapped) -> None:
        """Passes a sidecar's tapped requests to the tap's reader. Raises InvalidTapped."""
        if len(message.requests) > REQUESTS_PER_MESSAGE_MAX:
            raise InvalidTapped(f"more than {REQUESTS_PER_MESSAGE_MAX} tapped requests in one message")
        requests = [_with_sidecar(stream, request) for request in message.requests]
        reader = self._readers.get(message.id)
        if reader is None or reader.service != stream.service:
            return  # the tap has ended, or belongs to another service
        reader.enqueue(requests, min(message.lost, 2**31))
        if message.error:
            reader.add_note(f"{stream.instance_key}: {message.error[:200]}")

    def _start_tap(self, stream: TapStream, reader: Reader) -> None:
        if stream.service == reader.service:
            reader.streams.add(stream)
            stream.send_request(ObservationRequest(tap=Tap(id=reader.number, query=reader.query)))

    # --- readers ---

    def check_capacity(self) -> None:
        if len(self._readers) >= READERS_MAX:
            raise TooManyTaps(f"{READERS_MAX} taps are open on this server already; close one")

    @contextmanager
    def tap_local(self, service: str, query: str) -> Iterator[Reader]:
        """Taps the sidecars that are connected to this server. Raises TooManyTaps, InvalidTapQuery."""
        parse_tap(query)
        self.check_capacity()
        self._count += 1
        reader = self._readers[self._count] = Reader(self._count, service, query)
        try:
            for stream in self._streams:
                self._start_tap(stream, reader)
            yield reader
        finally:
            del self._readers[reader.number]
            for stream in self._streams:
                if stream.service == service:
                    stream.send_request(ObservationRequest(end_tap=EndTap(id=reader.number)))

    def tap_remote(self, reader: Reader, tasks: Tasks) -> None:
        """Extends the tap to the other servers' sidecars, for as long as `tasks` run."""
        if self._to_leader is not None:
            for address in self._addresses():
                reader.silent.add(address)
                tasks.spawn(self._tap_server(self._to_leader, address, reader), f"tap at {address}")

    async def _tap_server(self, servers: LeaderClient, address: str, reader: Reader) -> None:
        request = TapRequest(service=reader.service, query=reader.query)
        try:
            async for message in servers.tap(address, request, (self._proof.metadata(),)):
                reader.elsewhere[address] = message.sidecars
                reader.silent.discard(address)
                reader.enqueue(message.requests, message.lost)
                for note in message.notes:
                    reader.add_note(note)
        except grpc.aio.AioRpcError as error:
            reader.add_note(f"failed to tap the sidecars of {address}: {error.code().name} {error.details()}")
        except WeftError as error:
            reader.add_note(f"failed to tap the sidecars of {address}: {error}")
        finally:
            reader.elsewhere.pop(address, None)
            reader.silent.discard(address)


def to_tap_response(batch: Batch) -> TapResponse:
    return TapResponse(requests=batch.requests, lost=batch.lost, notes=batch.notes, sidecars=batch.sidecars)


def _with_sidecar(stream: TapStream, request: bytes) -> bytes:
    """Adds the sidecar's authenticated instance key to the request. Raises InvalidTapped."""
    try:
        fields = orjson.loads(request) if len(request) <= REQUEST_BYTES_MAX else None
    except orjson.JSONDecodeError:
        fields = None
    if not isinstance(fields, dict):
        raise InvalidTapped("a tapped request is not a JSON object, or too long")
    return orjson.dumps({**fields, "sidecar": stream.instance_key})
