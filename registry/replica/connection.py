"""A TLS connection between two servers, which carries a `Session`.

`flusher.py` batches the outgoing messages into one write. The socket gets only `limits.WRITE_BYTES_MAX` at a
time, so urgent messages can overtake the rest.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Any, cast

from weft.host.linux import TCP_NOTSENT_LOWAT
from weft.kernel import dialling
from weft.kernel.addresses import host_of, port_of
from weft.kernel.errors import WeftError
from weft.pb.raft.v1 import raft_pb2 as pb

from ..errors import NotReady
from . import limits
from .errors import PeerRefused
from .flusher import Flusher
from .handshake import PROTOCOL
from .peer_tls import PeerTlsInfo, describe_error
from .session import PeerMessage, Phase, Session

TLS_SHUTDOWN_S = 1.0
OnMessage = Callable[[PeerMessage], None]


class Connection(asyncio.Protocol):
    """A connection to another server. It passes each message to `take`, and ends if that raises PeerRefused.

    `ended` resolves to PeerRefused if one side refused the other, and otherwise to NotReady.
    """

    def __init__(self, session: Session, take: OnMessage, flusher: Flusher) -> None:
        self.session = session
        self.on_message = take
        self._flusher = flusher
        self._loop = asyncio.get_running_loop()
        self.ended: asyncio.Future[WeftError] = self._loop.create_future()
        self._lost: asyncio.Future[None] = self._loop.create_future()
        self._transport: asyncio.Transport | None = None
        self._posted = False
        self._full = False
        self._is_reading_paused = False
        self._alarm: asyncio.TimerHandle | None = None

    # Writing

    def schedule_flush(self) -> None:
        if not self._posted:
            self._posted = True
            self._flusher.request_flush(self)

    def flush(self) -> None:
        """Sends as much of the outbox as the socket accepts."""
        self._posted = False
        transport = self._transport
        outbox = self.session.outbox
        if transport is None or self._full or transport.is_closing():
            return
        if data := outbox.take_frames(limits.WRITE_BYTES_MAX):
            transport.write(data)
        if outbox.waiting and not self._full:
            self.schedule_flush()
        if self._is_reading_paused and outbox.waiting_bytes <= limits.ANSWERS_BYTES_MAX // 2:
            self._is_reading_paused = False
            transport.resume_reading()

    def pause_writing(self) -> None:
        self._full = True

    def resume_writing(self) -> None:
        self._full = False
        self.flush()

    def send_answer(self, answer: pb.Answer) -> None:
        """Sends an answer to the peer. Stops reading from the peer if too many answers are still unsent."""
        if self.ended.done() or self._transport is None:
            return
        self.session.send_answer(answer)
        self.schedule_flush()
        if not self._is_reading_paused and self.session.outbox.waiting_bytes > limits.ANSWERS_BYTES_MAX:
            self._is_reading_paused = True
            self._transport.pause_reading()

    # Callbacks of asyncio

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # A cast, because TLS transports do not always inherit from asyncio.Transport.
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=limits.WRITE_BYTES_MAX)
        _set_tcp_options(transport.get_extra_info("socket"))

    def data_received(self, data: bytes) -> None:
        self._flusher.run(lambda: self._receive(data))

    def _receive(self, data: bytes) -> None:
        try:
            for message in self.session.receive(data):
                if type(message) is pb.Closing:
                    reason = " ".join(message.reason.split()) or "the other server closed"
                    self._mark_ended(PeerRefused(reason))
                    self.abort()
                    return
                self.on_message(message)
        except PeerRefused as error:
            self.close(error)

    def connection_lost(self, exc: Exception | None) -> None:
        self._mark_ended(NotReady(describe_error(exc) if exc else "the connection was closed"))
        if not self._lost.done():
            self._lost.set_result(None)

    # Closing

    @property
    def peer_tls_info(self) -> PeerTlsInfo:
        tls: Any = self._transport.get_extra_info("ssl_object") if self._transport else None
        return PeerTlsInfo(tls.getpeercert(True) or b"", tls.selected_alpn_protocol() or "")

    def expire_after(self, seconds: float, error: WeftError) -> None:
        """Schedules the close, so that the connection does not outlive the peer's certificate."""
        self._alarm = self._loop.call_later(seconds, self.close, error)

    def _mark_ended(self, error: WeftError) -> None:
        if not self.ended.done():
            self.ended.set_result(error)
        if self._alarm:
            self._alarm.cancel()

    def close(self, error: WeftError) -> None:
        if not self.ended.done():
            self.session.close(str(error))
            self.flush_and_close()
            self._mark_ended(error)

    def flush_and_close(self) -> None:
        self.flush()
        if self._transport:
            self._transport.close()

    def abort(self) -> None:
        if self._transport:
            self._transport.abort()

    async def wait_closed(self) -> None:
        """Waits for the socket to close, and aborts the connection after TLS_SHUTDOWN_S."""
        if self._transport is None:
            return
        await asyncio.wait((self._lost,), timeout=TLS_SHUTDOWN_S)
        if not self._lost.done():
            self._transport.abort()
            await self._lost


async def dial(
    address: str,
    context: ssl.SSLContext,
    name: str,
    check: Callable[[PeerTlsInfo], float],
    opening: pb.Opening,
    flusher: Flusher,
    timeout_s: float = limits.OPENING_TIMEOUT_S,
) -> tuple[Connection, pb.Opened]:
    """Connects to `host:port`, whose certificate must bear `name`. `check` returns the seconds for which that
    certificate stays valid. The caller must set `on_message` on the new connection.

    Raises NotReady if the server does not answer, and PeerRefused if either side refuses.
    """
    loop = asyncio.get_running_loop()
    opened: asyncio.Future[Any] = loop.create_future()
    connection = Connection(
        Session(Phase.CALLING), lambda message: on_handshake_message(opened, message), flusher
    )
    try:
        async with asyncio.timeout(timeout_s):
            await dialling.create_connection(
                lambda: connection,
                host_of(address),
                port_of(address),
                ssl=context,
                server_hostname=name,
                ssl_handshake_timeout=limits.OPENING_TIMEOUT_S,
                ssl_shutdown_timeout=TLS_SHUTDOWN_S,
            )
            valid_s = check(connection.peer_tls_info)
            connection.expire_after(valid_s, PeerRefused("its certificate has expired"))
            connection.session.open(opening)
            connection.schedule_flush()
            await asyncio.wait((opened, connection.ended), return_when=asyncio.FIRST_COMPLETED)
        if not opened.done():
            raise connection.ended.result()
        if opened.result().protocol != PROTOCOL:
            raise PeerRefused(f"the peer uses protocol version {opened.result().protocol}, not {PROTOCOL}")
    except BaseException as error:
        connection.abort()
        raise _dial_error(address, error) from None
    return connection, opened.result()


def on_handshake_message(opened: asyncio.Future[Any], message: PeerMessage) -> None:
    if opened.done():
        raise PeerRefused("unexpected message during the handshake; run the same version on every server")
    opened.set_result(message)


def _dial_error(address: str, error: BaseException) -> BaseException:
    if isinstance(error, PeerRefused | NotReady):
        return type(error)(f"handshake with the server at {address} failed: {error}")
    if isinstance(error, ssl.SSLCertVerificationError):
        return PeerRefused(f"the server at {address} has an untrusted certificate: {describe_error(error)}")
    if isinstance(error, TimeoutError):
        return NotReady(f"the server at {address} does not answer")
    if isinstance(error, OSError | ValueError):
        return NotReady(f"the server at {address} cannot be reached: {describe_error(error)}")
    return error


def _set_tcp_options(sock: Any) -> None:
    """Sets the TCP options: no Nagle delay, a small kernel send queue, and fast detection of a dead peer."""
    silence_ms = int(limits.PEER_SILENCE_S * 1000)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, limits.WRITE_BYTES_MAX)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, silence_ms)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
