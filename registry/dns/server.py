"""Listens for DNS on one port, over UDP and TCP (RFC 1035, 4.2; RFC 7766)."""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable
from typing import Protocol

import structlog
from dns.rcode import SERVFAIL

from weft.kernel.addresses import join_host_port
from weft.kernel.aio import Tasks
from weft.kernel.errors import PortTaken

from ..audit.event import Event, Outcome
from ..audit.log import Audit, NullAudit
from ..limits.errors import RateExceeded
from ..limits.guard import Limits
from ..limits.rate import RateLimit
from ..limits.refusals import Limit
from ..limits.requests import Kind as RequestKind
from ..limits.settings import LimitSettings
from ..limits.source import rate_limit_key
from . import limits
from .message import HEADER, Transport, error_header
from .resolver import Denial, Forward
from .udp import Client, UdpListener

log = structlog.get_logger(__name__)

PORT_TRIES = 16  # attempts to find a port that is free for both TCP and UDP
TCP_THROTTLE_S = 0.1  # the delay of each answer to a source that exceeds its rate
_LENGTH_BYTES = 2


class QueryHandler(Protocol):
    def resolve(self, wire: bytes, transport: Transport) -> bytes | Forward | Denial | None: ...


class Recursion(Protocol):
    async def answer(self, forward: Forward) -> bytes: ...


class DnsServer:
    """Serves DNS over UDP and TCP, on every address of a host. `monotonic` is a clock in seconds."""

    def __init__(
        self,
        dns_resolver: QueryHandler,
        recursors: Recursion,
        monotonic: Callable[[], float],
        audit: Audit | None = None,
        guard: Limits | None = None,
    ) -> None:
        self._dns_resolver = dns_resolver
        self._audit = audit or NullAudit()
        self._limits = guard or Limits(LimitSettings(), monotonic)
        self._recursors = recursors
        self._monotonic = monotonic
        self._rate = RateLimit(limits.QUERIES_PER_S, limits.QUERIES_BURST)
        self._tasks = Tasks()
        self._servers: list[asyncio.Server] = []
        self._udp: list[UdpListener] = []
        self._connections: Counter[str] = Counter()  # by source

    async def start(self, host: str, port: int) -> int:
        """Listens, and returns the port. Port 0 picks a free port. Raises PortTaken."""
        try:
            loop = asyncio.get_running_loop()
            infos = await loop.getaddrinfo(host, None, type=socket.SOCK_STREAM)
            for address in dict.fromkeys(str(info[4][0]) for info in infos):
                port = await self._bind(address, port)
        except OSError as error:
            raise PortTaken(
                f"DNS cannot listen on {join_host_port(host, port)} ({error.strerror}): "
                "choose another port with --dns-port, or disable DNS with --dns-port -1"
            ).at_port(port, error) from error
        return port

    async def _bind(self, address: str, port: int) -> int:
        """Binds the same port for TCP and UDP, and returns it. Raises OSError."""
        for left in reversed(range(PORT_TRIES)):
            server = await asyncio.start_server(self._accept, address, port)
            listening = server.sockets[0]
            # Limit each connection's send buffer, or a client that does not read ties up as much as 4 MiB.
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, limits.TCP_BYTES_MAX)
            bound = listening.getsockname()
            try:
                udp = UdpListener(
                    socket.socket(listening.family, socket.SOCK_DGRAM), bound, self._on_datagram
                )
            except OSError:
                server.close()
                if port or not left:
                    raise
                continue
            self._servers.append(server)
            self._udp.append(udp)
            return int(bound[1])
        raise AssertionError("unreachable: the last try raises")

    async def close(self) -> None:
        for server in self._servers:
            server.close()
        while self._udp:
            self._udp.pop().close()
        await self._tasks.close()

    # UDP

    def _on_datagram(self, wire: bytes, client: Client) -> None:
        if not self._is_within_rate(rate_limit_key(client.address[0])):
            return
        answer = self._resolve(wire, Transport.UDP, client.address)
        if isinstance(answer, Forward):
            self._tasks.spawn(self._forward(answer, client), "DNS recursion")
        elif answer:
            client.send(answer)

    def _is_within_rate(self, source: str) -> bool:
        if not self._rate.take(source, self._monotonic()):
            self._limits.record_refusal(Limit.DNS_RATE_OF_SOURCE, source)
            return False
        try:
            self._limits.check_rate(RequestKind.READ, source)
        except RateExceeded:
            return False
        return True

    async def _forward(self, forward: Forward, client: Client) -> None:
        client.send(await self._recursors.answer(forward))

    # TCP

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        peer = writer.get_extra_info("peername")
        if peer is None:  # the client has already disconnected
            writer.transport.abort()
            return
        source = rate_limit_key(peer[0])
        is_full = self._connections.total() >= limits.TCP_CONNECTIONS_MAX
        if is_full or self._connections[source] >= limits.TCP_CONNECTIONS_PER_SOURCE_MAX:
            self._limits.record_refusal(Limit.DNS_CONNECTIONS, source)
            writer.transport.abort()
            return
        writer.transport.set_write_buffer_limits(high=0)  # flush each answer before building the next
        self._connections[source] += 1
        self._tasks.spawn(self._serve_tcp(peer, reader, writer), "DNS connection")

    async def _serve_tcp(
        self, peer: tuple[str, int], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        source = rate_limit_key(peer[0])
        try:
            while wire := await _read_query(reader):
                if not self._is_within_rate(source):
                    await asyncio.sleep(TCP_THROTTLE_S)
                answer = self._resolve(wire, Transport.TCP, peer)
                if isinstance(answer, Forward):
                    answer = await self._recursors.answer(answer)
                if not answer:
                    return
                writer.write(len(answer).to_bytes(_LENGTH_BYTES, "big") + answer)
                async with asyncio.timeout(limits.TCP_IDLE_S):
                    await writer.drain()
        except OSError, EOFError, TimeoutError:
            pass  # the client is gone, idle, or not reading
        finally:
            writer.transport.abort()
            self._connections[source] -= 1
            if not self._connections[source]:
                del self._connections[source]

    def _resolve(self, wire: bytes, transport: Transport, source: tuple[str, int]) -> bytes | Forward | None:
        """Resolves a query. Any exception becomes SERVFAIL, so that no query can stop the server."""
        try:
            answer = self._dns_resolver.resolve(wire, transport)
            if not isinstance(answer, Denial):
                return answer
            self._audit.record(_audit_event(answer, transport, source))
            return answer.answer
        except Exception:
            log.exception("failed to answer a DNS query", bytes=len(wire))
            number, flags, *_ = HEADER.unpack_from(wire)
            return error_header(number, flags, SERVFAIL)


async def _read_query(reader: asyncio.StreamReader) -> bytes:
    """Reads one query. Returns b"" if it is too long. Raises EOFError, TimeoutError."""
    async with asyncio.timeout(limits.TCP_IDLE_S):
        length = int.from_bytes(await reader.readexactly(_LENGTH_BYTES), "big")
        if length > limits.QUESTION_BYTES_MAX:
            return b""
        return await reader.readexactly(length)


def _audit_event(denial: Denial, transport: Transport, source: tuple[str, int]) -> Event:
    """Builds the audit event for a denied query. Over UDP, `source` may be spoofed."""
    host, port = source[:2]
    return Event(
        operation=f"DNS {transport.name}",
        outcome=Outcome.DENIED,
        resource=f"{denial.question.name} {denial.question.kind.name}",
        source=join_host_port(host, port),
        reason=denial.reason,
    )
