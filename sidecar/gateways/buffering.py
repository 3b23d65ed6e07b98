"""Shields a service from slow clients: collects a request's body, limits its size, and reads responses ahead.

A body waits in the same queue as that of any stalled stream. Each full page moves from there to a temporary
file, and its sender gets the credit at once. So a buffered stream needs no more memory than another.
"""

import asyncio
from collections.abc import Callable
from typing import cast

from ..config.ingress import IngressRule
from ..errors import BodyTooLarge, TempFileFull
from ..h2.block import Block, Literal
from ..h2.flow import park_body, return_credit
from ..h2.frames import DATA
from ..h2.outbox import NEVER
from ..h2.primitives import encode_raw
from ..h2.stream import CLOSED, ON_DISK, RECV_DONE, Stream
from ..policy.local_replies import LOCAL_REPLIES, LocalReply
from ..policy.response_filter import LENGTH
from ..proxy.cuts import log_throttled
from ..proxy.exchange import Exchange, count_call, ensure_placeholder, reply_locally
from ..proxy.http1_downstream import Http1Downstream
from ..proxy.request_state import RequestState
from .temp_file import PAGE_BYTES, TempFile

FREED_SHARE = 16  # a full file is cleared by 1/FREED_SHARE at once, because that sorts all uploads
BUSY_POLL_S = 0.1  # how often a body that waits for the disk tries again
_TOO_LARGE = LOCAL_REPLIES[BodyTooLarge]
_NO_ROOM = LOCAL_REPLIES[TempFileFull]
_CONTINUE = ((b":status", b"100"),)

Uploaded = Callable[[Exchange, float], None]
"""Counts and sends a request whose body is whole. The number is the upload's duration in seconds."""


def needs_body_buffer(rule: IngressRule) -> bool:
    return rule.buffering or rule.request_bytes_max > 0


class Buffers:
    """The temporary files of one process, and its unfinished uploads."""

    def __init__(self) -> None:
        self.uploads = TempFile()
        self.downloads = TempFile()
        self.collecting: set[Exchange] = set()

    def set_limit(self, file_bytes: int) -> None:
        self.uploads.pages_max = self.downloads.pages_max = file_bytes // PAGE_BYTES

    def status(self) -> dict[str, int]:
        return {
            "uploads": self.uploads.used_pages * PAGE_BYTES,
            "downloads": self.downloads.used_pages * PAGE_BYTES,
        }

    def evict_uploads(self, asking: Exchange) -> None:
        """Frees pages of the temporary file for the upload `asking`, by refusing uploads, possibly that one.

        The largest product of size and age goes first, so that slow uploads give way to fast ones.
        """
        now = asking.conn.outbox.now
        file = self.uploads
        holders = [
            exchange for exchange in self.collecting if exchange is asking or _has_pages(exchange.peer)
        ]
        holders.sort(key=lambda exchange: _queue_len(exchange.peer) * (now - exchange.started))
        while asking.state != CLOSED and file.free_pages <= file.pages_max // FREED_SHARE:
            _refuse(holders.pop(), _NO_ROOM, "MaxTempFileMB")


class Upload(RequestState):
    """The state of a request while the gateway buffers its body.

    Meanwhile the request counts as active, but not yet in the total of requests, because its route's metrics
    will count it.
    """

    __slots__ = ("_collecting", "then_send")

    def __init__(self, exchange: Exchange, collecting: set[Exchange], then_send: Uploaded) -> None:
        super().__init__()
        self._collecting = collecting
        self.then_send = then_send
        collecting.add(exchange)
        exchange.plan.series.active += 1

    def on_request_end(self, exchange: Exchange) -> None:
        self._collecting.discard(exchange)
        exchange.plan.series.requests += 1

    def finish(self, exchange: Exchange) -> None:
        """Ends the buffering, and sends the request on.

        Resets the request's start time, so that the route's time-outs and the service's latency count from
        here.
        """
        self._collecting.discard(exchange)
        exchange.plan.series.active -= 1
        exchange.request_state = None
        began, exchange.started = exchange.started, exchange.conn.outbox.now
        self.then_send(exchange, exchange.started - began)


class BodyBuffer:
    __slots__ = ("_buffering", "_buffers", "_bytes_max", "_is_waiting", "_received", "_setting")

    def __init__(self, buffers: Buffers, rule: IngressRule) -> None:
        self._buffers = buffers
        self._buffering = rule.buffering
        self._received = 0
        self._is_waiting = False  # for the disk
        self._bytes_max = rule.request_bytes_max or NEVER
        self._setting = "MaxRequestBytes"
        if rule.buffering and (room := buffers.uploads.pages_max * PAGE_BYTES) < self._bytes_max:
            self._bytes_max = room
            self._setting = "MaxTempFileMB"

    def start(self, exchange: Exchange, send: Callable[[Exchange], None], uploaded: Uploaded) -> None:
        """Applies the size limit to a request's body, and starts to buffer the body if necessary.

        Calls `send` now if there is nothing to buffer, or `uploaded` once the body is complete, or refuses
        the request. The request must not be in the metrics yet. A part of the body may have come while an
        authoriser was asked.
        """
        exchange.buffer = self
        self._received = exchange.peer.parked_bytes
        is_whole = exchange.state & RECV_DONE
        has_length = exchange.block.content_length() >= 0
        if max(self._received, exchange.block.content_length()) > self._bytes_max:
            count_call(exchange)
            _refuse(exchange, _TOO_LARGE, self._setting)
            return
        if exchange.block.head.protocol or (is_whole and (has_length or not exchange.peer.parked)):
            send(exchange)
            return
        if not has_length:
            exchange.transcode = self._count_bytes
        if not self._buffering:
            send(exchange)
            return
        ensure_placeholder(exchange)
        exchange.request_state = Upload(exchange, self._buffers.collecting, uploaded)
        if not is_whole and (exchange.block.head.value(b"expect") or b"").lower() == b"100-continue":
            exchange.conn.write_block(exchange.sid, exchange.conn.encoder.encode(_CONTINUE), 0)
        self.on_parked(exchange)

    def _count_bytes(self, payload: bytes, _end: int) -> bytes:
        self._received += len(payload)
        return payload

    def on_parked(self, source: Stream) -> None:
        exchange = cast(Exchange, source if source.buffer is self else source.peer)
        if source is not exchange:
            if self._buffering and not (exchange.block.head.protocol and exchange.http_status < 300):
                self._read_ahead(exchange, source)
        elif self._received > self._bytes_max:
            _refuse(exchange, _TOO_LARGE, self._setting)
        elif isinstance(upload := exchange.request_state, Upload):
            self._collect_upload(exchange, upload)

    def _collect_upload(self, exchange: Exchange, upload: Upload) -> None:
        if exchange.state & RECV_DONE:
            if exchange.block.content_length() < 0:
                exchange.block = _with_length(exchange.block, self._received)
            upload.finish(exchange)
            return
        while exchange.state != CLOSED and exchange.peer.parked_bytes >= PAGE_BYTES:
            if self._must_wait(exchange, exchange, self._buffers.uploads):
                break
            if self._buffers.uploads.free_pages <= 0:
                self._buffers.evict_uploads(exchange)
            elif not _spill_page(exchange, exchange, self._buffers.uploads):
                _refuse(exchange, _NO_ROOM, "TMPDIR")
        return_credit(exchange, 0)  # for padding

    def _read_ahead(self, exchange: Exchange, half: Stream) -> None:
        """Moves queued response data to the temporary file, so that a slow client does not stall the service.

        A response takes a page only while it holds fewer than are free, which leaves room for the next
        response. Without a page, it is streamed.
        """
        if half.state & RECV_DONE:
            if exchange.request_state is not None:  # the service has answered in time
                exchange.request_state.deadline = exchange.request_state.idle_check_at = NEVER
            return
        file = self._buffers.downloads
        while _queue_len(exchange) < file.free_pages and not self._must_wait(exchange, half, file):
            if not _spill_page(exchange, half, file):
                break

    def _must_wait(self, exchange: Exchange, source: Stream, file: TempFile) -> bool:
        """Whether buffering must pause because the file's disk is behind. If so, schedules a retry.

        Until then, `source` gets no flow-control credit.
        """
        if file.is_busy and not self._is_waiting:
            self._is_waiting = True
            asyncio.get_running_loop().call_later(BUSY_POLL_S, self._retry, exchange, source)
        return file.is_busy

    def _retry(self, exchange: Exchange, source: Stream) -> None:
        self._is_waiting = False
        if exchange.state != CLOSED and source in (exchange, exchange.peer):
            self.on_parked(source)
            exchange.conn.outbox.flush()


def _spill_page(exchange: Exchange, source: Stream, file: TempFile) -> bool:
    """Moves one page of the DATA that `source` has sent last to the file. Returns whether it did."""
    stream = source.peer
    outbox = exchange.conn.outbox
    pieces = list[bytes]()
    if stream.parked is None or stream.parked_bytes < PAGE_BYTES:
        return False
    for kind, piece, _ in reversed(stream.parked):
        if kind != DATA:
            break
        pieces.append(piece)
    tail = b"".join(reversed(pieces))
    if len(tail) < PAGE_BYTES:
        return False
    try:
        page = file.write(tail[:PAGE_BYTES])
    except OSError as error:
        problem = f"{error.strerror}; set TMPDIR to a writable directory with room for MaxTempFileMB"
        log_throttled(exchange.conn.manager.telemetry, "failed to write a temporary file", "", error=problem)
        return False
    for _ in pieces:
        stream.parked.pop()
    stream.parked_bytes -= len(tail)
    outbox.buffered -= len(tail)
    if stream.parked:  # what is prepaid was read back from disk, and stays at the head of the queue
        source.unacked_bytes += PAGE_BYTES
    return_credit(source, 0 if stream.parked else PAGE_BYTES)
    stream.parked.append((ON_DISK, page, 0))
    if rest := tail[PAGE_BYTES:]:
        park_body(stream, rest, 0, outbox)
    return True


def _queue_len(stream: Stream) -> int:
    """Returns the length of the stream's queue of unsent data, which is about its number of pages on disk."""
    return len(stream.parked or ())


def _has_pages(stream: Stream) -> bool:
    return stream.parked is not None and bool(stream.parked) and stream.parked[0][0] == ON_DISK


def _with_length(block: Block, length: int) -> Block:
    field = Literal(LENGTH, encode_raw(b"%d" % length), never_indexed=False)
    extra = block.extra.with_wire(block.extra.wire + field.to_hpack())
    extra.content_length = length
    extra.length_count = 1
    return Block(block.head, extra)


def _refuse(exchange: Exchange, how: LocalReply, setting: str) -> None:
    if isinstance(exchange.conn, Http1Downstream):  # it will not read all of the body, and must say so
        exchange.conn.is_last_request = True
    reply_locally(exchange, how, setting=setting)
