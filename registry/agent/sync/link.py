"""The agent's end of a "link": one WebSocket to one server, which carries many API requests at once."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from aiohttp import ClientWebSocketResponse, WSMsgType
from msgspec import DecodeError
from multidict import CIMultiDict

from weft.kernel.aio import run_until_first

from ...api import link_frames as frames
from ...api.link_frames import Outbox, Part, Pong, ResponseFrame, encode
from ...errors import OutcomeUnknown
from .exchange import LinkLost, NotProcessed, OpenResponse, Rerouted, ResponseLost, ServerRequest

# Seconds per tick. A server's silence is counted in ticks, so a stall of the agent does not add to it.
TICK_S = 0.5
PING_TICKS = 2
# After 3 s without a frame, the agent looks for another server. That is in time for a session with a 10 s
# TTL, because clients renew it 5 s before it ends.
SILENT_TICKS = 6
# After this many ticks without a frame, all requests fail. They must fail early: the servers release a silent
# node's lock after 18 s, and Vault stops using its lock only after 10 s of errors.
DEAD_TICKS = 12
IDLE_TICKS = 60
CUT_OFF_S = 2.5  # a server without a leader for this long is unhealthy; an election takes up to 2 s
# After this time without a leader, reads that need a leader fail, for the reason given at DEAD_TICKS. It is
# long enough for two elections.
LEADERLESS_S = 5.0
CLOSE_S = 0.5  # the wait for the server's close frame


class AgentLink:
    """A WebSocket whose server has sent `greeting`. The owner awaits `run`, and calls `tick` every TICK_S."""

    def __init__(self, socket: ClientWebSocketResponse, greeting: Pong) -> None:
        self.is_draining = False  # the link takes no new requests, and closes after its last request
        self.has_failed = False  # the server closed the link, or fell silent
        self.has_died = False  # the last tick closed a silent link that had open requests
        self.responsive = asyncio.Event()  # this event is unset while the server is silent
        self.responsive.set()
        self._socket = socket
        self._trust_domain = greeting.trust_domain
        self._last_contact_s = greeting.last_contact_s
        self._loop = asyncio.get_running_loop()
        self._outbox = Outbox()
        self._exchanges: dict[int, _Exchange] = {}
        self._last_id = 0
        self._ticks = 0
        self._received_at = 0
        self._used_at = 0
        self._ended = asyncio.Event()
        self._ponged = asyncio.Event()

    @property
    def is_silent(self) -> bool:
        return not self.responsive.is_set()

    @property
    def is_healthy(self) -> bool:
        return not self.is_draining and not self.is_silent and self._last_contact_s < CUT_OFF_S

    @property
    def is_leaderless(self) -> bool:
        return not self.is_draining and not self.is_silent and self._last_contact_s >= LEADERLESS_S

    async def ping(self) -> None:
        """Pings the server to learn whether it has contact with a leader."""
        self._ponged.clear()
        self.send(frames.Ping())
        with suppress(TimeoutError):
            async with asyncio.timeout(TICK_S):
                await self._ponged.wait()

    @property
    def is_busy(self) -> bool:
        return bool(self._exchanges)

    async def request(self, request: ServerRequest) -> OpenResponse | None:
        """Sends `request` over the WebSocket and returns the response, or None if it fits in no frame.

        Raises NotProcessed, ResponseLost, Rerouted.
        """
        future = self.start_request(request)
        number = self._last_id
        try:
            return await future if future else None
        except asyncio.CancelledError:
            self.cancel(number)
            raise

    def start_request(self, request: ServerRequest) -> asyncio.Future[OpenResponse] | None:
        """Like `request`, for a caller that never cancels."""
        self._last_id = number = self._last_id + 1
        headers = list(request.headers.items())
        body = request.body or b""
        try:
            frame = encode(frames.RequestFrame(number, request.method, request.target, headers, body))
        except UnicodeEncodeError:
            return None
        if len(frame) > frames.REQUEST_BYTES_MAX:
            return None
        deadline = self._loop.time() + request.within_s
        exchange = self._exchanges[number] = _Exchange(self, number, request, deadline, self._loop)
        self._used_at = self._ticks
        self._outbox.put(frame)
        return exchange.answer

    def send(self, frame: frames.Frame) -> None:
        self._outbox.put(encode(frame))

    def cancel(self, number: int) -> None:
        if self._pop_exchange(number):
            self.send(frames.Cancel(number))

    def drain(self) -> None:
        """Stops taking requests. Retryable requests move to another link; writes and streams finish here."""
        self.is_draining = True
        self.responsive.set()
        self.reroute_requests(lambda request: request.is_safe_to_retry)
        if not self._exchanges:
            self.close()

    def reroute_requests(self, matches: Callable[[ServerRequest], bool]) -> None:
        """Cancels the matching requests that have no response yet. Their callers get Rerouted."""
        for exchange in list(self._exchanges.values()):
            if matches(exchange.request) and not exchange.answer.done():
                exchange.fail(Rerouted())
                exchange.close()

    def close(self) -> None:
        self.is_draining = True
        self.responsive.set()
        self._ended.set()
        exchanges, self._exchanges = self._exchanges, {}
        for exchange in exchanges.values():
            exchange.fail(LinkLost("connection closed"))

    def tick(self) -> None:
        self._ticks += 1
        self.has_died = False
        quiet = self._ticks - self._received_at
        if quiet >= (DEAD_TICKS if self._exchanges else SILENT_TICKS):
            self.has_failed = not self.is_draining
            self.has_died = self.has_failed and self.is_busy
            self.close()
            return
        if quiet >= SILENT_TICKS and not self.is_draining:
            self.responsive.clear()
        if self._ticks % PING_TICKS == 0 or self._last_contact_s > TICK_S:
            self.send(frames.Ping())
        if self._exchanges:
            self._used_at = self._ticks
            now = self._loop.time()
            for late in [
                exchange
                for exchange in self._exchanges.values()
                if exchange.deadline < now and not exchange.answer.done()
            ]:
                late.fail(ResponseLost("request timed out"))
                late.close()
        elif self._ticks - self._used_at >= IDLE_TICKS:
            self.close()

    async def run(self) -> None:
        try:
            await run_until_first(
                self._read_frames(), self._outbox.run(self._socket.send_bytes), self._ended.wait()
            )
            self.has_failed |= not self.is_draining
        finally:
            self.close()
            with suppress(TimeoutError):
                async with asyncio.timeout(CLOSE_S):
                    await self._socket.close()

    async def _read_frames(self) -> None:
        with suppress(DecodeError, UnicodeDecodeError):
            while (message := await self._socket.receive()).type is WSMsgType.BINARY:
                self._received_at = self._ticks
                self.responsive.set()
                for frame in frames.FROM_SERVER.decode(message.data):
                    self._on_frame(frame)
        self.has_failed |= not self.is_draining
        self.close()

    def _on_frame(self, frame: frames.Frame) -> None:
        if isinstance(frame, ResponseFrame):
            exchange = self._pop_exchange(frame.id) if frame.is_whole else self._exchanges.get(frame.id)
            if exchange and not exchange.answer.done():
                rest = None if frame.is_whole else exchange
                response = OpenResponse(frame.status, CIMultiDict(frame.headers), frame.body, rest)
                exchange.answer.set_result(response)
        elif isinstance(frame, Part):
            if exchange := self._exchanges.get(frame.id) if frame.data else self._pop_exchange(frame.id):
                exchange.add_part(frame.data)
        elif isinstance(frame, Pong):
            self._last_contact_s = frame.last_contact_s
            self._ponged.set()
            # After a restore changes the trust domain, `ClusterGuard` must check the server again.
            if frame.trust_domain != self._trust_domain:
                self.drain()
        elif isinstance(frame, frames.Reset | frames.Declined):
            if exchange := self._pop_exchange(frame.id):
                if isinstance(frame, frames.Reset):
                    exchange.fail(ResponseLost("server aborted the request"))
                else:
                    exchange.fail(NotProcessed("server is stopping"))
        else:
            self.has_failed = True
            self.drain()

    def _pop_exchange(self, number: int) -> _Exchange | None:
        exchange = self._exchanges.pop(number, None)
        if self.is_draining and not self._exchanges:
            self._ended.set()
        return exchange


class _Exchange:
    """One request in flight on a link. It implements `BodyStream`, to stream the response's body."""

    __slots__ = (
        "_added",
        "_buffered",
        "_failure",
        "_link",
        "_number",
        "_parts",
        "answer",
        "deadline",
        "request",
    )

    def __init__(
        self,
        link: AgentLink,
        number: int,
        request: ServerRequest,
        deadline: float,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.request = request
        self.deadline = deadline
        self.answer: asyncio.Future[OpenResponse] = loop.create_future()
        self._link = link
        self._number = number
        self._parts: deque[bytes] | None = None  # created on demand, as most responses are one frame
        self._buffered = 0  # bytes in `_parts`
        self._added: asyncio.Future[None] | None = None
        self._failure = ""

    def add_part(self, part: bytes) -> None:
        self._buffered += len(part)
        if self._buffered > frames.WINDOW_BYTES:
            self.fail(ResponseLost("the server exceeded its flow-control window"))
            self.close()
            return
        if self._parts is None:
            self._parts = deque()
        self._parts.append(part)
        self._wake()

    def fail(self, error: Exception) -> None:
        if not self.answer.done():
            self.answer.set_exception(error)
        self._failure = str(error)
        self._wake()

    def _wake(self) -> None:
        if self._added and not self._added.done():
            self._added.set_result(None)

    async def read(self) -> bytes:
        while not self._parts:
            if self._failure:
                raise OutcomeUnknown(f"failed to read the server's response ({self._failure})")
            self._added = asyncio.get_running_loop().create_future()
            await self._added
        if not self._parts[0]:
            return b""
        part = self._parts.popleft()
        self._buffered -= len(part)
        self._link.send(frames.Credit(self._number, len(part)))
        return part

    def close(self) -> None:
        self._link.cancel(self._number)
