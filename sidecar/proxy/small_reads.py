"""Limits what one read takes from a socket whose bytes have to wait.

The event loop reads 256 KiB at a time, which each stalled HTTP/1.1 or TCP stream would hold. It reads less
only for a BufferedProtocol, which costs short requests a second call. So a connection changes over when it
is first held back.
"""

import asyncio
from typing import cast

READ_BYTES = 64 * 1024
_buffer = memoryview(bytearray(READ_BYTES))  # each read is copied out before the next


def pause_reading(transport: asyncio.Transport) -> None:
    """Stops reading. Later reads are small."""
    transport.pause_reading()
    if transport.get_extra_info("ssl_object") is None and not transport.is_closing():
        protocol = transport.get_protocol()
        if not isinstance(protocol, _SmallReads):
            transport.set_protocol(_SmallReads(cast(asyncio.Protocol, protocol)))


class _SmallReads(asyncio.BufferedProtocol):
    def __init__(self, inner: asyncio.Protocol) -> None:
        self._inner = inner

    def get_buffer(self, sizehint: int) -> memoryview:
        return _buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._inner.data_received(bytes(_buffer[:nbytes]))

    def eof_received(self) -> bool | None:
        return self._inner.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._inner.connection_lost(exc)

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()
