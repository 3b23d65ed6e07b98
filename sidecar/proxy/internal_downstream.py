"""The caller's side of requests that the sidecar makes itself: mirrored requests and health checks."""

from collections.abc import Callable
from typing import cast

from ..h2.block import NO_EXTRA, Block, Extra, Field
from ..h2.codec import BlockEncoder
from ..h2.connection import Connection
from ..h2.decoder import Decoder
from ..h2.errors import ErrorCode
from ..h2.flow import drop_parked
from ..h2.frames import DATA, HEADER
from ..h2.outbox import Outbox
from ..h2.stream import CLOSED, CLOSED_STREAM, RECV_DONE, Stream
from ..policy.response_filter import all_fields
from .exchange import Exchange, Plan, cancel_upstream, release_replay
from .unframed import OPEN_WINDOW

BODY_BYTES_MAX = 256  # how much of each response body is kept; a health check needs only a few bytes

Ended = Callable[[Exchange, bytes], None]


class NullEncoder(BlockEncoder):
    def encode(self, fields: tuple[Field, ...], extra: Extra | None = None) -> bytes:
        return b""


class FieldRecorder(BlockEncoder):
    last: tuple[Field, ...] = ()

    def encode(self, fields: tuple[Field, ...], extra: Extra | None = None) -> bytes:
        self.last = all_fields(fields, extra or NO_EXTRA)
        return b""


class InternalDownstream(Connection):
    """A connection without a socket. Calls `ended` with each finished exchange and the start of its body."""

    is_client = False

    def __init__(self, outbox: Outbox, ended: Ended) -> None:
        super().__init__(outbox, Decoder(requests=True), NullEncoder())
        self.window = self.stream_window = OPEN_WINDOW
        self.aio = None
        self._ended = ended
        self._bodies: dict[int, bytes] = {}

    def new_exchange(self, plan: Plan, block: Block, body: list[bytes], now: float) -> Exchange:
        self.next_sid += 2
        exchange = Exchange(self, self.next_sid, OPEN_WINDOW, plan, block, now)  # type: ignore[arg-type]
        exchange.state = RECV_DONE
        exchange.body_left = -1
        exchange.replay = list(body)
        exchange.replay_bytes = sum(map(len, body))
        self.outbox.buffered += exchange.replay_bytes
        self.streams[exchange.sid] = exchange
        return exchange

    # --- overrides of Connection ---------------------------------------------------------------------

    def flush(self) -> None:
        written = b"".join(self.out)
        self.out.clear()
        self.window = OPEN_WINDOW
        at = 0
        while len(written) - at >= 9:
            high, low, kind, _, sid = HEADER.unpack_from(written, at)
            end = at + 9 + (high << 16 | low)
            if kind == DATA and sid in self.streams:
                body = self._bodies.get(sid, b"")
                self._bodies[sid] = body + written[at + 9 : min(end, at + 9 + BODY_BYTES_MAX - len(body))]
                self.streams[sid].window = OPEN_WINDOW
            at = end

    def on_stream_closed(self, stream: Stream) -> None:
        exchange = cast(Exchange, stream)
        self.flush()
        self.streams.pop(exchange.sid, None)
        body = self._bodies.pop(exchange.sid, b"")
        if exchange.request_state is not None:
            exchange.request_state.on_request_end(exchange)
        release_replay(exchange)
        exchange.peer = CLOSED_STREAM
        self._ended(exchange, body)

    def on_reset(self, stream: Stream, code: int) -> None:
        raise AssertionError("a request that the proxy makes itself has no client to reset it")

    def on_stream_fault(self, stream: Stream, code: ErrorCode, reason: str) -> None:
        cancel_upstream(cast(Exchange, stream), ErrorCode.CANCEL)
        self.reset_stream(stream, code)

    def on_header_block(self, sid: int, block: bytes, end: int) -> None:
        raise AssertionError("an internal connection cannot receive headers")

    def cancel_all(self) -> None:
        for stream in list(self.streams.values()):
            exchange = cast(Exchange, stream)
            drop_parked(exchange, self.outbox)
            cancel_upstream(exchange, ErrorCode.CANCEL)
            if exchange.state != CLOSED:
                exchange.state = CLOSED
                self.on_stream_closed(exchange)
