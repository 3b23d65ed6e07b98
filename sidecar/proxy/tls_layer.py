# Hot path: bench/ingress.py
"""TLS between a socket and a protocol, for the mesh and the ingress.

The event loop's own TLS takes 17 kB more for each connection, and has no bound on handshakes under way. It
also ends both directions at once, which cuts off the answer of a TCP service.
"""

import asyncio
import ssl
from typing import Any, Final, cast

from .socket_options import read_remaining

HANDSHAKE_S = 10.0  # the time limit of a client, from its connect to the end of its handshake
RECORD_BYTES: Final = 16 * 1024  # the largest plaintext of a TLS record (RFC 8446, 5.1)

# Every session wraps these two buffers. Its own would take 5 kB, and would never shrink after a large read or
# write. Each call that reads or writes through a session is followed by `_empty_buffers`, whatever it raises.
INCOMING: Final = ssl.MemoryBIO()
OUTGOING: Final = ssl.MemoryBIO()


class TlsLayer:
    """The socket's `asyncio.Protocol`, and the inner protocol's `asyncio.Transport`.

    Only `close` and `write_eof` send close_notify. So the peer can tell an abort from a complete stream.
    """

    __slots__ = ("inner", "is_corked", "read_ended", "session", "socket", "unsent", "write_ended")

    socket: asyncio.Transport
    session: ssl.SSLObject

    def __init__(self) -> None:
        self.unsent = b""  # records that wait for `flush`
        self.inner: asyncio.Protocol | None = None  # None during the handshake
        self.is_corked = False
        self.read_ended = False
        self.write_ended = False

    # --- hooks for subclasses ------------------------------------------------------------------------

    def prepare_session(self, data: bytes) -> bytes | None:
        """Gets each read of the handshake. Returns the bytes for `session`, or None until that is set."""
        return data

    def on_handshake(self) -> asyncio.Protocol | None:
        """Returns the protocol that serves the connection. None aborts it."""
        raise NotImplementedError

    def on_error(self, error: ssl.SSLError) -> None:
        """Called when the handshake or a record fails. Must abort."""
        self.abort()

    # --- as the socket's protocol --------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.socket = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if self.read_ended:  # RFC 8446, 6.1: what follows close_notify is ignored
            return
        is_new = self.inner is None
        received: bytes | None = self.prepare_session(data) if is_new else data
        if received is None:
            return
        try:
            plain = self._decrypt(received)
        except ssl.SSLWantReadError:
            self.flush()
            return
        except ssl.SSLError as error:
            self.on_error(error)
            return
        if not (is_new and plain and self.session.version() == "TLSv1.3"):  # a ticket waits for the response
            self.flush()
        if self.inner is None:
            self.inner = self.on_handshake()
            if self.inner is None:
                self.abort()
                return
            self.inner.connection_made(cast(asyncio.Transport, self))
        if plain and not self.is_closing():
            self.inner.data_received(plain)
        if self.read_ended:
            self._forward_eof()

    def _decrypt(self, data: bytes) -> bytes:
        """Decrypts all complete records, so that none is stuck here while reading is paused.

        Raises SSLWantReadError during the handshake, and SSLError.
        """
        try:
            INCOMING.write(data)
            if self.inner is None:
                self.session.do_handshake()
            return self._read_records()
        finally:
            self._empty_buffers()

    def _read_records(self) -> bytes:
        parts: list[bytes] = []
        try:
            while INCOMING.pending and not self.read_ended:
                parts.append(self.session.read(RECORD_BYTES))
                self.read_ended = not parts[-1]
        except ssl.SSLWantReadError:  # the session keeps an incomplete record itself
            pass
        except ssl.SSLZeroReturnError:
            self.read_ended = True
        return b"".join(parts)

    def _empty_buffers(self) -> None:
        if INCOMING.pending:  # it came after close_notify or an error
            INCOMING.read()
        if OUTGOING.pending:
            self.unsent += OUTGOING.read()

    def eof_received(self) -> bool:
        """Treats EOF as a normal end, because many clients send no close_notify. In the mesh, only HTTP/2's
        own frames complete a stream."""
        if not self.read_ended:
            self.read_ended = True
            self._forward_eof()
        return True

    def _forward_eof(self) -> None:
        if self.inner is None:
            self.abort()
        elif self.is_closing() or not self.inner.eof_received():
            self.close()

    def connection_lost(self, error: Exception | None) -> None:
        inner, self.inner = self.inner, None
        if inner is not None:
            inner.connection_lost(error)

    def pause_writing(self) -> None:
        if self.inner is not None:
            self.inner.pause_writing()

    def resume_writing(self) -> None:
        if self.inner is not None:
            self.inner.resume_writing()

    # --- as the inner protocol's transport -----------------------------------------------------------

    def write(self, data: bytes) -> None:
        if self.write_ended:
            return
        try:
            self.session.write(data)
        except ssl.SSLError:
            self.abort()
        finally:
            self._empty_buffers()
        if not self.is_corked:
            self.flush()

    def cork(self) -> None:
        """Holds writes back until `uncork`, so that a close can send them together with its close_notify."""
        self.is_corked = True

    def uncork(self) -> None:
        self.is_corked = False
        self.flush()

    def flush(self) -> None:
        data, self.unsent = self.unsent, b""
        if data and not self.write_ended and not self.socket.is_closing():
            self.socket.write(data)

    def send_close_notify(self) -> None:
        try:
            self.session.unwrap()
        except ssl.SSLError:  # the peer's close_notify has not come
            pass
        finally:
            self._empty_buffers()
        self.flush()
        self.write_ended = True

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.send_close_notify()
        if not self.socket.is_closing():
            self.socket.write_eof()

    def close(self) -> None:
        self.send_close_notify()
        self.socket.close()

    def abort(self) -> None:
        self.socket.abort()

    def is_closing(self) -> bool:
        return self.socket.is_closing()

    def pause_reading(self) -> None:
        self.socket.pause_reading()

    def resume_reading(self) -> None:
        self.socket.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self.socket.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self.socket.get_write_buffer_size()

    def decrypt_remaining(self) -> bytes:
        """The plaintext of `read_remaining`."""
        try:
            return self._decrypt(read_remaining(self.socket))
        except ssl.SSLError:
            return b""

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self.session if name == "ssl_object" else self.socket.get_extra_info(name, default)
