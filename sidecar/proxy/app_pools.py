"""The pools to this sidecar's application, and the detection of its protocol."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol as Shape
from typing import TypeVar

import structlog

from weft.kernel import dialling

from ..config.snapshot import Address, Protocol
from ..h2 import frames, settings
from ..h2.block import Head
from ..policy import proxy_protocol
from . import attempts
from .endpoint import ConnectionGroup, Endpoint
from .pool import Pool
from .single_stream_pool import SingleStreamPool
from .tcp import TcpUpstream
from .upstream import NO_SETTINGS, NOT_HTTP2

# Timeout of protocol detection. It is short: an HTTP/1.1 server rejects the HTTP/2 preface at once.
PROBE_S = 1.0
AnyPool = TypeVar("AnyPool", bound=Pool)
_SPEAKS_HTTP2 = (Protocol.HTTP2, Protocol.GRPC)

log = structlog.get_logger(__name__)


class PoolFactory(Shape):
    def __call__(self, kind: type[AnyPool], **more: object) -> AnyPool: ...


class Http2Pool(Pool):
    """Calls `on_failed` when the application is unreachable or no longer speaks HTTP/2."""

    on_failed: Callable[[], None] | None = None
    spoken: Callable[[], Protocol] | None = None  # returns the application's protocol

    def _got_stray_calls(self, endpoint: Endpoint, why: str) -> bool:
        """Whether gRPC calls came for a healthy application that speaks only HTTP/1.1."""
        if self.spoken is None or (spoken := self.spoken()) in _SPEAKS_HTTP2:
            return False
        return why == NOT_HTTP2 or (why == NO_SETTINGS and spoken is Protocol.HTTP and not endpoint.opened)

    def _connect_failed(
        self, endpoint: Endpoint, group: ConnectionGroup, why: str, refused: bool = False
    ) -> None:
        if self._got_stray_calls(endpoint, why):
            for exchange in list(group.pending):
                self._dequeue(exchange, endpoint)
                attempts.wrong_protocol(self, exchange, "gRPC needs HTTP/2")
            return
        super()._connect_failed(endpoint, group, why, refused)
        if self.on_failed is not None:
            self.on_failed()


class AutoProtocolPool(SingleStreamPool):
    """Holds requests until the application's protocol is detected."""

    decided: Callable[[Protocol], Pool]
    _asking = False

    def _connect_more(self, endpoint: Endpoint, group: ConnectionGroup) -> None:
        if not self._asking:
            self._asking = True
            self._tasks.spawn(self._ask(endpoint), f"find out what {endpoint.address} speaks")

    async def _ask(self, endpoint: Endpoint) -> None:
        try:
            protocol = await speaks(endpoint.address, self.connect_timeout_s, self.prologue)
        except OSError as error:  # includes TimeoutError
            self._asking = False
            self._connect_failed(endpoint, endpoint, str(error) or type(error).__name__)
        else:
            self._asking = False
            if protocol is Protocol.HTTP:
                log.info(
                    "the application was asked with `PRI *` and speaks HTTP/1.1; "
                    'Protocol = "http" in its service-defaults spares it the question'
                )
            pool = self.decided(protocol)
            for exchange in list(endpoint.pending):
                self._dequeue(exchange, endpoint)
                pool.send(exchange)
        self.outbox.flush()


async def connect(address: Address, timeout_s: float) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Opens a connection outside any pool. Raises OSError."""
    async with asyncio.timeout(timeout_s):
        if address.path:
            return await asyncio.open_unix_connection(address.path)
        return await dialling.open_connection(address.host, address.port)


async def speaks(address: Address, connect_timeout_s: float, prologue: bytes = b"") -> Protocol:
    """Detects the protocol by sending the HTTP/2 preface (RFC 9113 section 3.3). Raises OSError."""
    reader, writer = await connect(address, connect_timeout_s)
    try:
        writer.write(prologue + frames.PREFACE + frames.settings(settings.ours(client=True)))
        async with asyncio.timeout(PROBE_S):
            first = await reader.readexactly(frames.HEADER_BYTES)
    except (TimeoutError, asyncio.IncompleteReadError, ConnectionError):
        return Protocol.HTTP
    finally:
        writer.close()
    _, _, kind, _, sid = frames.HEADER.unpack(first)
    return Protocol.HTTP2 if kind == frames.SETTINGS and sid == 0 else Protocol.HTTP


class AppPools:
    """One pool per protocol to the application. Calls `changed` when the detected protocol changes."""

    def __init__(self, make: PoolFactory) -> None:
        self.http2 = make(Http2Pool)
        self.http1 = make(SingleStreamPool)
        self.tcp = make(SingleStreamPool, make=TcpUpstream)
        self.undecided = make(AutoProtocolPool)
        self.undecided.decided = self._decided
        self.http2.on_failed = self.http1.on_failed = self._forget
        self.http2.spoken = self._spoken
        self.all: Sequence[Pool] = (self.http2, self.http1, self.tcp, self.undecided)
        self.changed: Callable[[], None] = lambda: None
        self.declared = Protocol.UNKNOWN
        self.detected = Protocol.UNKNOWN
        self._address: Address | None = None

    def configure(self, address: Address, declared: Protocol, connect_timeout_s: float) -> None:
        if address != self._address or declared is not self.declared:
            self.detected = Protocol.UNKNOWN
        self._address, self.declared = address, declared
        for pool in self.all:
            pool.connect_timeout_s = connect_timeout_s
            pool.configure([Endpoint(str(address), address)])

    def announce_clients(self, version: int) -> None:
        """Turns the PROXY protocol on. All callers share an HTTP connection, so its header names nobody."""
        self.tcp.proxy_protocol = version
        for pool in (self.http2, self.http1, self.undecided):
            pool.prologue = proxy_protocol.header(version)

    def pool(self, head: Head, grpc: bool) -> Pool:
        if head.method == b"CONNECT":
            return self.tcp
        if head.protocol:  # an upgrade, such as WebSocket: applications expect it over HTTP/1.1
            return self.http1
        return self.http2 if grpc else self.http

    @property
    def http(self) -> Pool:
        """The pool for plain HTTP requests."""
        spoken = self._spoken()
        if spoken in _SPEAKS_HTTP2:
            return self.http2
        return self.undecided if spoken is Protocol.UNKNOWN else self.http1

    def _spoken(self) -> Protocol:
        return self.detected if self.declared is Protocol.UNKNOWN else self.declared

    def _decided(self, protocol: Protocol) -> Pool:
        self.detected = protocol
        self.changed()
        return self.http2 if protocol is Protocol.HTTP2 else self.http1

    def _forget(self) -> None:
        """Forgets the detected protocol, because another program may come up at the address."""
        if self.detected is not Protocol.UNKNOWN:
            self.detected = Protocol.UNKNOWN
            self.changed()
