"""Callers that connect long before they speak, as browsers and warm connection pools do."""

import asyncio
from typing import TYPE_CHECKING

from ..errors import NotParsed
from ..policy.local_replies import LOCAL_REPLIES
from .detect import Choose, DetectedProtocol, detect_protocol, switch_protocol
from .http1_downstream import Http1Downstream
from .socket_options import fin_at_close
from .tcp import TcpDownstream

if TYPE_CHECKING:
    from ..h2.outbox import Outbox
    from .connection_manager import ConnectionManager

_ONLY_HTTP = b"\r\nx-weft-reason: %b\r\n" % LOCAL_REPLIES[NotParsed].reason.encode()


class AwaitedRequest(Http1Downstream):
    """A silent caller on a listener that serves only HTTP. It counts as an idle HTTP/1.1 connection until its
    first bytes show its version."""

    def __init__(self, outbox: Outbox, manager: ConnectionManager, choose: Choose) -> None:
        super().__init__(outbox, manager)
        self._choose = choose

    def data_received(self, data: bytes) -> None:
        if self.closing:
            return
        self.reader.feed(data)
        if (detected := detect_protocol(self.reader.buffer)) is not None:
            self.connection_lost(None)
            switch_protocol(self.aio, self._choose(detected), self.reader.take_unread())


class PresumedTcp(TcpDownstream):
    """A silent caller that is proxied as TCP, because it may be waiting for a server's greeting.

    The connection switches to HTTP if the caller sends HTTP before the server greets, or if the called
    sidecar replies that it accepts only HTTP.
    """

    def __init__(self, outbox: Outbox, manager: ConnectionManager, choose: Choose) -> None:
        super().__init__(outbox, manager)
        self._choose = choose
        self._early_bytes = b""  # bytes received before the tunnel opened, limited by flow control
        self._is_silent = True  # neither side has sent a byte

    def write(self, data: bytes) -> None:
        self._is_silent &= not data
        super().write(data)

    def data_received(self, data: bytes) -> None:
        if self._is_silent and not self.closing:
            self._is_silent = False
            if (detected := detect_protocol(data)) in (DetectedProtocol.HTTP1, DetectedProtocol.HTTP2):
                self.connection_lost(None)
                fin_at_close(self.aio)
                switch_protocol(self.aio, self._choose(detected), data)
                return
        if not self.head_sent:
            self._early_bytes += data
        super().data_received(data)

    def _write_head(self, encoded: bytes, end: int, parts: list[bytes]) -> None:
        if _ONLY_HTTP not in encoded or self.closing or self.got_eof or self.read_paused:
            self._early_bytes = b""
            super()._write_head(encoded, end, parts)
            return
        # Deferred, because this method runs inside a flush.
        asyncio.get_running_loop().call_soon(self._await_request, self.aio)
        self.closing = True
        self.receiving = False  # or the end of the refusal would half-close the connection

    def _await_request(self, transport: asyncio.Transport) -> None:
        if not transport.is_closing():
            self.connection_lost(None)
            fin_at_close(transport)
            awaited = AwaitedRequest(self.outbox, self.manager, self._choose)
            switch_protocol(transport, awaited, self._early_bytes)
