"""The pools to this sidecar's application, and the detection of its protocol."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import structlog

from weft.kernel import dialling
from weft.kernel.aio import Tasks
from weft.proxy_rules.targets import PENDING_DEFAULT

from ..config.snapshot import Address, Protocol
from ..h2 import frames, settings
from ..h2.block import Head
from ..policy import proxy_protocol
from . import attempts
from .connection_manager import CONNECTIONS_MAX
from .connector import CONNECT_S, Connector
from .dial import wait_for_backlog
from .endpoint import ConnectionGroup, Dialer, Endpoint
from .exchange import SENT_AS_HTTP1
from .pool import Pool
from .single_stream import SingleStreamConnector
from .target_pool import TargetPool
from .tcp import TcpUpstream
from .upstream import NO_SETTINGS, NOT_HTTP2

# The wait for a reply to the preface. It is short: an HTTP/1.1 server rejects the HTTP/2 preface at once.
PROBE_S = 1.0
# On loopback, a dial that takes this long has met a full backlog. We repeat it before the kernel does after a
# second, because the kernel's waits double, and its repeated SYNs can end in resets.
REDIAL_S = 0.8
PREFACE = frames.PREFACE + frames.settings(settings.local_settings(client=True))
_OPTIONS = b"OPTIONS * HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"  # it names no resource
_TAKES_HTTP1 = re.compile(rb"HTTP/1\.. (?!400|426|505)").match  # some HTTP/2 servers refuse in HTTP/1.1
_SPEAKS_HTTP2 = (Protocol.HTTP2, Protocol.GRPC)

log = structlog.get_logger(__name__)


MakeConnector = Callable[[Pool, Dialer, Tasks], Connector]
MakePool = Callable[[MakeConnector], Pool]


class AppHttp2Connector(Connector):
    """Calls `on_failed` when the application is unreachable or no longer speaks HTTP/2."""

    def __init__(
        self,
        pool: Pool,
        dialer: Dialer,
        tasks: Tasks,
        app_protocol: Callable[[], Protocol],
        on_failed: Callable[[], None],
    ) -> None:
        super().__init__(pool, dialer, tasks)
        # Servers end a whole connection at limits that they do not announce, such as resets a second.
        self.separates_callers = True
        self._app_protocol = app_protocol
        self._on_failed = on_failed

    def _is_protocol_mismatch(self, endpoint: Endpoint, why: str) -> bool:
        """Whether gRPC calls came for a healthy application that speaks only HTTP/1.1."""
        if (spoken := self._app_protocol()) in _SPEAKS_HTTP2:
            return False
        return why == NOT_HTTP2 or (why == NO_SETTINGS and spoken is Protocol.HTTP and not endpoint.opened)

    def _on_connect_failed(
        self, endpoint: Endpoint, group: ConnectionGroup, why: str, began: float, refused: bool = False
    ) -> None:
        if self._is_protocol_mismatch(endpoint, why):
            for exchange in list(group.pending):
                self.dequeue(exchange, endpoint)
                attempts.on_wrong_protocol(self.pool, exchange, "gRPC needs HTTP/2")
            return
        super()._on_connect_failed(endpoint, group, why, began, refused)
        self._on_failed()


class DetectingConnector(SingleStreamConnector):
    """Holds requests until `detect` has found the pool for the application's protocol."""

    def __init__(
        self, pool: Pool, dialer: Dialer, tasks: Tasks, detect: Callable[[Address], Awaitable[Pool]]
    ) -> None:
        super().__init__(pool, dialer, tasks)
        self._detect = detect
        self._is_detecting = False

    def connect_more(self, endpoint: Endpoint, group: ConnectionGroup) -> None:
        if not self._is_detecting:
            self._is_detecting = True
            self.tasks.spawn(self._detect_protocol(endpoint), f"detect the protocol of {endpoint.address}")

    async def _detect_protocol(self, endpoint: Endpoint) -> None:
        began = self.outbox.clock()
        try:
            pool = await self._detect(endpoint.address)
        except OSError as error:  # includes TimeoutError
            self._is_detecting = False
            self._on_dial_error(endpoint, endpoint, error, began)
        else:
            self._is_detecting = False
            for exchange in list(endpoint.pending):
                self.dequeue(exchange, endpoint)
                pool.send(exchange)
        self.outbox.flush()


async def connect(
    address: Address, timeout_s: float | None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Opens a connection outside any pool. Raises OSError."""
    async with asyncio.timeout(timeout_s):
        if address.path:
            return await wait_for_backlog(lambda: asyncio.open_unix_connection(address.path))
        return await dialling.open_connection(address.host, address.port)


async def send_and_read(
    address: Address, sent: bytes, size: int, connect_s: float | None, wait_s: float | None
) -> bytes | None:
    """Returns the first `size` bytes that come back on a new connection. Returns b"" if the server closes it
    before, and None if the server stays silent. Raises OSError."""
    reader, writer = await connect(address, connect_s)
    try:
        writer.write(sent)
        async with asyncio.timeout(wait_s):
            return await reader.readexactly(size)
    except TimeoutError:
        return None
    except asyncio.IncompleteReadError, ConnectionError:
        return b""
    finally:
        writer.close()


async def probe_protocol(
    address: Address, prologue: bytes, connect_s: float | None, wait_s: float | None
) -> Protocol:
    """Sends the HTTP/2 preface (RFC 9113 section 3.3). Silence gives UNKNOWN. Raises OSError."""
    first = await send_and_read(address, prologue + PREFACE, frames.HEADER_BYTES, connect_s, wait_s)
    if first is None:
        return Protocol.UNKNOWN
    return Protocol.HTTP2 if _is_settings(first) else Protocol.HTTP


def _is_settings(first: bytes) -> bool:
    _, _, kind, _, sid = frames.HEADER.unpack_from(first or bytes(frames.HEADER_BYTES))
    return bool(kind == frames.SETTINGS and sid == 0)


class AppPools:
    """One pool per protocol to the application. Calls `changed` when the detected protocol changes."""

    def __init__(self, make: MakePool) -> None:
        on_failed = self._reset_detection
        self.http2 = make(partial(AppHttp2Connector, app_protocol=lambda: self.protocol, on_failed=on_failed))
        self.http1 = make(partial(SingleStreamConnector, on_failed=on_failed))
        self.tcp = make(partial(SingleStreamConnector, make=TcpUpstream))
        self.undecided = make(partial(DetectingConnector, detect=self._detect))
        # For requests that were sent in HTTP/1.
        self.undecided_http1 = make(partial(DetectingConnector, detect=self._detect_http1))
        self._for_http1 = self.undecided_http1
        self.all: Sequence[Pool] = (self.http2, self.http1, self.tcp, self.undecided, self.undecided_http1)
        self.changed: Callable[[], None] = lambda: None
        self.declared = Protocol.UNKNOWN
        self.detected = Protocol.UNKNOWN
        self.address = Address()
        self._may_wait: Callable[[], bool] = lambda: False
        self._on_dial_refused: Callable[[], None] | None = None

    def watch(self, on_dial_refused: Callable[[], None], may_wait: Callable[[], bool]) -> None:
        """`may_wait` says whether a connection that takes long may still come about."""
        self._on_dial_refused = on_dial_refused
        self._may_wait = may_wait

    def configure(self, address: Address, declared: Protocol, connect_timeout_s: float) -> None:
        """Without a `connect_timeout_s`, requests wait for a busy application, as they would directly."""
        if address != self.address or declared is not self.declared:
            self.detected = Protocol.UNKNOWN
            self._for_http1 = self.undecided_http1
        self.address = address
        self.declared = declared
        for pool in self.all:
            is_quick = self.is_on_loopback and pool in (self.http1, self.tcp)
            connector = pool.connector
            connector.connect_timeout_s = connect_timeout_s or (REDIAL_S if is_quick else CONNECT_S)
            connector.may_wait = None if connect_timeout_s else self._may_wait
            connector.on_dial_refused = self._on_dial_refused
            pool.set_address(address)

    def limit_streams(self, connections_max: int) -> None:
        """Applies MaxInboundConnections. It limits HTTP/1.1 requests and TCP streams together."""
        limits = (
            (self.http2, max(connections_max, CONNECTIONS_MAX), None),
            (self.http1, connections_max, self.tcp.connector),
            (self.tcp, connections_max, self.http1.connector),
        )
        for pool, streams_max, beside in limits:
            pool.connector.set_stream_limit(streams_max, beside)
            if not isinstance(
                pool, TargetPool
            ):  # at an egress gateway, the target's settings limit the queue
                pool.connector.pending_max = max(streams_max, PENDING_DEFAULT)

    def set_proxy_protocol(self, version: int) -> None:
        """Turns the PROXY protocol on. All callers share an HTTP connection, so its header names nobody."""
        if version == self.tcp.connector.proxy_protocol:
            return
        self.tcp.connector.proxy_protocol = version
        for pool in (self.http2, self.http1):
            pool.connector.prologue = proxy_protocol.build_header(version)
            # Pooled connections would hide a wrong setting until the application restarts.
            for upstream in [conn for endpoint in pool.endpoints.values() for conn in endpoint.all_conns()]:
                upstream.retire()

    def pool_for(self, head: Head, grpc: bool, marks_http1: bool) -> Pool:
        """A request whose proxy does not say how it was sent, such as Envoy, counts as HTTP/1.1."""
        if head.method == b"CONNECT":
            return self.tcp
        if head.protocol:  # an upgrade, such as WebSocket: applications expect it over HTTP/1.1
            return self.http1
        if grpc:
            return self.http2
        is_http1 = SENT_AS_HTTP1 in head.fields or not marks_http1
        return self.pool_for_http1 if is_http1 else self.default_http_pool

    @property
    def pool_for_http1(self) -> Pool:
        is_open = self.declared is Protocol.UNKNOWN and self.detected is not Protocol.HTTP
        return self._for_http1 if is_open else self.default_http_pool

    @property
    def default_http_pool(self) -> Pool:
        spoken = self.protocol
        if spoken in _SPEAKS_HTTP2:
            return self.http2
        return self.undecided if spoken is Protocol.UNKNOWN else self.http1

    @property
    def protocol(self) -> Protocol:
        return self.detected if self.declared is Protocol.UNKNOWN else self.declared

    @property
    def is_on_loopback(self) -> bool:
        address = self.address
        return address.host in ("127.0.0.1", "::1") and address.port > 0

    def endpoints(self) -> list[Endpoint]:
        return [endpoint for pool in (self.http2, self.http1) for endpoint in pool.endpoints.values()]

    async def _detect(self, address: Address) -> Pool:
        """A server that ignores the preface may be busy. To count as HTTP/1.1, it must answer in that."""
        connect_s = self.http2.connector.connect_timeout_s
        spoken = await probe_protocol(address, self.http2.connector.prologue, connect_s, PROBE_S)
        if spoken is Protocol.UNKNOWN:
            status = await self._ask_in_http1(address)
            if status is None and self._may_wait():
                raise TimeoutError
            if status is None:  # a guess, for the requests that wait now
                return self.http1
            if _TAKES_HTTP1(status):
                spoken = Protocol.HTTP
            elif _is_settings(status):
                spoken = Protocol.HTTP2
            else:  # it has just reacted, so this time silence is an answer
                spoken = await probe_protocol(address, self.http2.connector.prologue, connect_s, connect_s)
        self.detected = Protocol.HTTP2 if spoken is Protocol.HTTP2 else Protocol.HTTP
        if self.detected is Protocol.HTTP:
            log.info(
                "probed the application with `PRI *` and detected HTTP/1.1; "
                'set Protocol = "http" in its service-defaults to skip the probe'
            )
        self.changed()
        return self.default_http_pool

    async def _detect_http1(self, address: Address) -> Pool:
        """Finds out whether an application that speaks HTTP/2 takes HTTP/1.1 too."""
        if self.detected is Protocol.UNKNOWN and await self._detect(address) is self.http1:
            return self.http1
        status = await self._ask_in_http1(address)
        if status is None:
            return self.http2
        self._for_http1 = self.http1 if _TAKES_HTTP1(status) else self.http2
        self.changed()
        return self._for_http1

    async def _ask_in_http1(self, address: Address) -> bytes | None:
        wait_s = self.http2.connector.connect_timeout_s
        return await send_and_read(
            address, self.http1.connector.prologue + _OPTIONS, len("HTTP/1.1 200"), wait_s, wait_s
        )

    def _reset_detection(self) -> None:
        """Forgets the detected protocol, because another program may come up at the address."""
        if self.detected is not Protocol.UNKNOWN:
            self.detected = Protocol.UNKNOWN
            self._for_http1 = self.undecided_http1
            self.changed()
