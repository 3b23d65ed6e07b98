"""One connection through a mesh gateway: read the ClientHello, find a next hop, then copy bytes.

A ClientHello can be resent without harm. So the relay commits to a hop only once it answers, and tries
another if a hop refuses, closes or stays silent. Our own servers send a CONNECT before their ClientHello.
"""

import asyncio
import contextlib
import re
import socket
from typing import TYPE_CHECKING, cast

from weft.kernel import dialling

from ..config.gateways import SERVERS, SniRoute
from ..config.snapshot import Address
from ..proxy.client_hello import Hello, server_name
from ..telemetry.stats import Count

if TYPE_CHECKING:
    from .sni_router import SniRouter

HELLO_TIMEOUT_S = 5.0  # time limit for a new connection's complete ClientHello
HOP_TIMEOUT_S = 5.0  # time limit for the next hop's first byte, counted from the ClientHello
# HOP_TIMEOUT_S for peering connections between servers, at the far gateway and at the near one. The dialling
# server waits 3 s. The far gateway gives up first and the near one next, so the server learns which failed.
SERVER_TIMEOUT_S = 2.0
TUNNEL_TIMEOUT_S = 2.7
HEDGE_S = 0.25  # after this much silence, the next hop is tried too, as in RFC 8305
ROUND_TRIPS = 3  # a hop is late after this many round trips: two to its first byte, and one as a margin
POLL_INTERVAL_S = 0.05  # the polling interval for a tunnel route that the registry has not sent yet
CONNECT_BYTES_MAX = 1024
BUFFER_BYTES = 64 * 1024  # while more bytes than this wait for one socket, the other is not read
_KEEPALIVE = (  # detects a broken link within a minute
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 30),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 60_000),
)
_RANDOM = slice(11, 43)  # the ClientHello's random follows the record header, message header and version
_CONNECT = re.compile(rb"CONNECT ([a-z0-9.]+):\d+ HTTP/1\.[01]\r\n(?:[^\r\n]+\r\n)*\r\n")
_FATAL_ALERT = b"\x15\x03\x03\x00\x02\x02"  # RFC 8446 section 6
UNRECOGNIZED_NAME = _FATAL_ALERT + bytes([112])
INTERNAL_ERROR = _FATAL_ALERT + bytes([80])
ACCESS_DENIED = _FATAL_ALERT + bytes([49])  # sent if no hop of a CONNECT tunnel answers


class _RelaySocket(asyncio.Protocol):
    """One of a relay's two sockets. After `pipe_to`, it copies its input to the other socket."""

    transport: asyncio.Transport
    other: asyncio.Transport | None = None
    _bytes: Count

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def pipe_to(self, other: asyncio.Transport, read_bytes: Count) -> None:
        self.other = other
        self._bytes = read_bytes
        self.transport.set_write_buffer_limits(BUFFER_BYTES)
        with contextlib.suppress(OSError):
            for option in _KEEPALIVE:
                self.transport.get_extra_info("socket").setsockopt(*option)

    def data_received(self, data: bytes) -> None:
        other = self.other
        if other is None:
            self._on_first_bytes(data)
        elif not other.is_closing():
            self._bytes.value += len(data)
            other.write(data)

    def _on_first_bytes(self, data: bytes) -> None:
        raise NotImplementedError

    def pause_writing(self) -> None:
        if self.other is not None and not self.other.is_closing():
            self.other.pause_reading()

    def resume_writing(self) -> None:
        if self.other is not None and not self.other.is_closing():
            self.other.resume_reading()


class _Attempt(_RelaySocket):
    """A connection attempt to one next hop. Its answer counts as late after `due_at`."""

    def __init__(self, relay: Relay, address: Address, router: SniRouter) -> None:
        self.address = address
        self._relay = relay
        self.connected = False
        self._began = self.due_at = asyncio.get_running_loop().time()
        self._dialling = router.tasks.spawn(self._dial(), "dial the next hop")

    async def _dial(self) -> None:
        try:
            await dialling.create_connection(lambda: self, self.address.host, self.address.port)
        except OSError, UnicodeError:
            self._relay.on_hop_failed(self)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.connected = True
        self.due_at += ROUND_TRIPS * (asyncio.get_running_loop().time() - self._began)
        self.transport.write(bytes(self._relay.hello))

    def _on_first_bytes(self, data: bytes) -> None:
        # The next gateway refused. Another one may have a route to the instance, or reach it.
        if data in (UNRECOGNIZED_NAME, INTERNAL_ERROR):
            self._relay.on_hop_failed(self, data)
            self.abort()
        elif self._relay.on_hop_response(self):
            self.data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if self.other is None:
            self._relay.on_hop_failed(self)
        else:
            self._relay.on_socket_closed(self.other)

    def abort(self) -> None:
        if self.connected:
            self.transport.abort()
        else:
            self._dialling.cancel()


class Relay(_RelaySocket):
    """A caller's connection to the gateway. `name` (its SNI) and `destination` are "" until it is routed."""

    def __init__(self, router: SniRouter) -> None:
        self.name = ""
        self.destination = ""
        self.hello = bytearray()
        self.random = b""  # the ClientHello's random value
        self._router = router
        self._tunnel: SniRoute | None = None
        self._untried: list[Address] = []
        self._attempts: list[_Attempt] = []
        self._alert = router.unreachable_alert
        self._deadline: asyncio.TimerHandle | None = None
        self._hedge: asyncio.TimerHandle | None = None
        self._open_ends = 2

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self._router.admit(self):
            loop = asyncio.get_running_loop()
            self._deadline = loop.call_later(HELLO_TIMEOUT_S, self.refuse, "hello_timeout")
        else:
            self.refuse("too_many")

    def _on_first_bytes(self, data: bytes) -> None:
        if self.name:  # a sidecar sends no early data, and waits for the ServerHello
            self.refuse("early_data")
            return
        self.hello += data
        if self._router.tunnel and not self._tunnel and self.hello.startswith(b"C"):
            self._read_connect()
        elif (name := server_name(self.hello)) is not Hello.PENDING:
            self._route(name)

    def _read_connect(self) -> None:
        """Answers a CONNECT. Polls for its route, as a server may dial before our snapshot has the route."""
        assert self._router.tunnel is not None
        if self._hedge is not None:
            self._hedge.cancel()
        if not (match := _CONNECT.fullmatch(self.hello)):
            if b"\r\n\r\n" in self.hello or len(self.hello) > CONNECT_BYTES_MAX:
                self.refuse("not_tls")
        elif route := self._router.tunnel(match[1].decode()):
            self._tunnel = route
            self.hello = bytearray()
            self._alert = ACCESS_DENIED
            self.transport.write(b"HTTP/1.1 200 OK\r\n\r\n")
        else:
            self._hedge = asyncio.get_running_loop().call_later(POLL_INTERVAL_S, self._read_connect)

    def _route(self, name: Hello | str) -> None:
        self.random = bytes(self.hello[_RANDOM])
        if name is Hello.NO_TLS:
            self.refuse("not_tls")
        elif self._router.has_looped(self):
            # The repeated ClientHello may be only a peer gateway's retry. The alert stops such retries.
            self.refuse("loop", self._alert)
        elif isinstance(name, str) and (route := self._tunnel or self._router.route(name)):
            self.name = name
            self.destination = route.destination
            self._untried = self._router.order_hops(self, route)
            self._cancel_attempts()
            loop = asyncio.get_running_loop()
            self._deadline = loop.call_later(self._hop_timeout_s(), self._on_unreachable)
            self._try_next_hop()
        else:
            self.refuse("no_route", UNRECOGNIZED_NAME)

    def _hop_timeout_s(self) -> float:
        if self.destination != SERVERS:
            return HOP_TIMEOUT_S
        return TUNNEL_TIMEOUT_S if self._tunnel else SERVER_TIMEOUT_S

    def _try_next_hop(self) -> None:
        if self._hedge is not None:
            self._hedge.cancel()
        loop = asyncio.get_running_loop()
        busy = {attempt.address for attempt in self._attempts if loop.time() < attempt.due_at}
        if address := next((candidate for candidate in self._untried if candidate not in busy), None):
            self._untried.remove(address)
            self._attempts.append(_Attempt(self, address, self._router))
        if not self._attempts:
            self._on_unreachable()
        elif self._untried:
            self._hedge = loop.call_later(HEDGE_S, self._try_next_hop)

    def on_hop_failed(self, attempt: _Attempt, alert: bytes = b"") -> None:
        if attempt not in self._attempts:
            return
        self._attempts.remove(attempt)
        if alert:
            self._alert = alert
            # The alert shows that this address reaches a live gateway, so dialling it again would not help.
            self._untried = [address for address in self._untried if address != attempt.address]
        else:
            self._router.mark_suspect(attempt.address, self.destination)
        self._try_next_hop()

    def on_hop_response(self, attempt: _Attempt) -> bool:
        """Joins the caller to the first hop that answers. Returns whether `attempt` has won."""
        if attempt not in self._attempts or self.transport.is_closing():
            attempt.abort()
            return False
        for overtaken in self._attempts[: self._attempts.index(attempt)]:
            self._router.mark_suspect(overtaken.address, self.destination)
        self._attempts.remove(attempt)
        self._cancel_attempts()
        sent, received = self._router.count_opened(self.destination)
        sent.value += len(self.hello)
        self.hello.clear()
        self.pipe_to(attempt.transport, sent)
        attempt.pipe_to(self.transport, received)
        return True

    def _on_unreachable(self) -> None:
        for attempt in self._attempts:
            self._router.mark_suspect(attempt.address, self.destination)
        self.refuse("unreachable", self._alert)

    def _cancel_attempts(self) -> None:
        for timer in (self._deadline, self._hedge):
            if timer is not None:
                timer.cancel()
        attempts, self._attempts = self._attempts, []
        for attempt in attempts:
            attempt.abort()

    def refuse(self, reason: str, alert: bytes = b"") -> None:
        self._router.count_refused(reason)
        self._router.remove_relay(self)
        self._cancel_attempts()
        if alert and not self.transport.is_closing():
            self.transport.write(alert)
        self.transport.close()

    def abort(self) -> None:
        self._cancel_attempts()
        self.transport.abort()
        if self.other is not None:
            self.other.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        if self.other is None:
            self._cancel_attempts()
            self._router.remove_relay(self)
        else:
            self.on_socket_closed(self.other)

    def on_socket_closed(self, other: asyncio.Transport) -> None:
        """Closes `other` after its last bytes. The relay counts against the limit until both ends close."""
        other.close()
        self._open_ends -= 1
        if not self._open_ends:
            self._router.counted.closed += 1
            self._router.remove_relay(self)
