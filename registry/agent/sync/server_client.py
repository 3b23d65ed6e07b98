"""Sends an agent's requests over a link to any server that answers.

A failed request goes to the next server if it is a read, or if no server can have started it. A write whose
response is lost raises OutcomeUnknown. A request gets its own HTTPS connection only if the server refuses a
link, or if it fits no frame, like a snapshot upload.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import orjson
import structlog
from multidict import CIMultiDict
from yarl import URL

from weft.identity.tls import load_ca_file
from weft.kernel import trust
from weft.kernel.addresses import join_host_port
from weft.kernel.codes import Code
from weft.kernel.errors import WeftError
from weft.kernel.outgoing.bodies import read_up_to
from weft.kernel.outgoing.sessions import open_session
from weft.mesh_client.server_list import ServerList

from ...api import link_frames
from ...api.http.audit import SYNC
from ...api.http.respond import TEXT_TYPE, error_reply
from ...errors import NoServers, NotReady, OutcomeUnknown
from ...identity.management import token_header
from ..join.lookup import Endpoint
from .cluster_guard import CheckedConnector, ClusterGuard
from .exchange import REQUEST_TIMEOUT_S as REQUEST_TIMEOUT_S
from .exchange import LinkLost, NotProcessed, OpenResponse, Rerouted, ResponseLost, ServerRequest
from .exchange import ServerResponse as ServerResponse
from .headers import strip_hop_by_hop
from .link import CLOSE_S
from .links import CONNECT_S, SILENT_S, Links
from .shared_watches import SharedWatches

log = structlog.get_logger(__name__)

# The largest response to the agent's own reads. It is large because each check repeats its service's tags.
RESPONSE_BYTES_MAX = 256 * 1024 * 1024
# TCP keepalive interval and count. A blocking query on its own connection notices a dead server in 40 s.
KEEPALIVE_S = 10
KEEPALIVES = 3
LOST_LINKS_MAX = 4  # how many times a read may start over because its WebSocket closed
LEADERLESS = (Code.NO_LEADER, Code.CUT_OFF)
_WITHOUT_EFFECT = (*LEADERLESS, Code.DISK_FULL)  # after these errors, another server may be tried
RESTORE_PATH = "/v1/snapshot"
_REFUSAL_BYTES_MAX = 64 * 1024


@dataclass(frozen=True, slots=True)
class Trust:
    """How the agent verifies servers. A certificate must name `server_name`, and chain to `ca_file` or
    to the roots that the agent got when it joined. Without roots, only servers on this machine work."""

    ca_file: Path | None
    server_name: str
    joined_roots: Callable[[], str] = str

    @property
    def roots_pem(self) -> str:
        return self.joined_roots()

    def ssl_context(self) -> ssl.SSLContext:
        """Returns a TLS 1.3 client context that trusts `ca_file` and `roots_pem`. Raises ConfigError."""
        context = trust.client_context()
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        if self.ca_file:
            load_ca_file(context, self.ca_file, "--tls-ca")
        if self.roots_pem:
            context.load_verify_locations(cadata=self.roots_pem)
        return context


class ServerClient:
    """Sends requests to the servers, with failover. `now` is a monotonic clock in seconds. `guard` checks
    that each server belongs to the agent's cluster."""

    def __init__(
        self,
        server_list: ServerList,
        trust: Trust,
        now: Callable[[], float],
        guard: ClusterGuard | None = None,
    ) -> None:
        self._guard = guard
        self.server_list = server_list
        self._now = now
        self._trust = trust
        self._roots_pem = trust.roots_pem
        self._tls_context = trust.ssl_context() if trust.ca_file or self._roots_pem else None
        # The connectors need no limit, because their callers have limits.
        self._connectors = [
            CheckedConnector(self._check_cluster, limit=0, socket_factory=_keepalive_socket),
            CheckedConnector(None, limit=0, socket_factory=_keepalive_socket, force_close=True),
        ]
        self._session, self._unchecked = map(_create_session, self._connectors)
        self._links = Links(server_list, self._connect, self._trust_state, now)
        self._watches = SharedWatches(self._send_with_failover)

    async def close(self) -> None:
        await self._watches.close()
        await self._links.close()
        await self._session.close()
        await self._unchecked.close()

    @property
    def foreign_servers(self) -> Mapping[str, str]:
        return self._guard.foreign if self._guard else {}

    @property
    def is_cut_off(self) -> bool:
        """Whether all servers have long been silent or without a leader."""
        return self._links.are_unreachable or bool(self._links.leaderless_links)

    def allow_retry(self) -> None:
        self._links.allow_retry()

    def reconnect(self) -> None:
        """Drops all connections after this machine's address has changed. They would only time out."""
        self.allow_retry()
        self._links.close_links()
        for connector in self._connectors:
            connector.abort_connections()

    def check_again(self) -> None:
        """Closes the connections that passed the cluster check, so that each server is checked again.

        Connections that skip the check stay open, so a restore into a server of another cluster continues.
        """
        self.allow_retry()
        self._links.close_links()
        self._connectors[0].abort_connections()

    async def _check_cluster(self, url: URL) -> None:
        """Checks the server's cluster. Skips plain HTTP, because `weft dev` is a new cluster each time."""
        if self._guard and url.scheme == "https":
            address = join_host_port(url.raw_host or "", url.port or 0)
            endpoint = Endpoint(address, self._context, self._trust.server_name)
            await self._guard.check(self._unchecked, endpoint)

    @property
    def _context(self) -> ssl.SSLContext | None:
        """The TLS context. It is rebuilt when the roots change, as an SSLContext cannot drop a root."""
        if self._trust.roots_pem != self._roots_pem:
            context = self._trust.ssl_context()
            self._roots_pem = self._trust.roots_pem
            self._tls_context = context
        return self._tls_context

    def _trust_state(self) -> Hashable:
        return self._trust.roots_pem, self._guard.own() if self._guard else ""

    def _tls_options(self, url: URL) -> dict[str, Any]:
        if url.scheme != "https":
            return {}
        return {"ssl": self._context or True, "server_hostname": self._trust.server_name}

    async def _connect(self, address: str) -> aiohttp.ClientWebSocketResponse:
        url = URL(_base_url(address) + link_frames.PATH)
        socket: aiohttp.ClientWebSocketResponse = await self._session.ws_connect(
            url,
            protocols=(link_frames.PROTOCOL,),
            timeout=aiohttp.ClientWSTimeout(ws_close=CLOSE_S),
            max_msg_size=link_frames.MESSAGE_BYTES_MAX,
            **self._tls_options(url),
        )
        return socket

    async def send(self, request: ServerRequest) -> OpenResponse:
        """Sends `request`, and returns a response that the caller must close. Raises NoServers if no server
        took the request, and OutcomeUnknown if a server may have taken it."""
        return await (self._watches.send(request) if request.wait_s else self._send_with_failover(request))

    async def _send_with_failover(self, request: ServerRequest) -> OpenResponse:
        refused: OpenResponse | None = None
        left = self.server_list.candidates(self._now())
        lost_links = 0
        is_silent = False
        # A snapshot restore (not `repeatable`) is tried even if all servers seem down: it may repair them.
        while left and not (self._links.are_unreachable and request.repeatable):
            if (
                request.needs_leader
                and self._links.leaderless_links
                and await self._links.confirm_no_leader()
            ):
                return refused or _no_leader_response()
            address = left[0]
            left = left[1:]
            began_at = self._now()
            try:
                response = await self._send_to(address, request)
            except NotProcessed as error:
                self._mark_failed(address, error)
                is_silent |= self._now() - began_at >= SILENT_S
                continue
            except Rerouted:
                self._links.demote_failed_servers()
                left = self.server_list.candidates(self._now())
                continue
            except ResponseLost as error:
                self._mark_failed(address, error)
                if not request.is_safe_to_retry:
                    raise OutcomeUnknown(
                        f"lost connection to server {address} before it responded"
                    ) from error
                if isinstance(error, LinkLost) and (lost_links := lost_links + 1) <= LOST_LINKS_MAX:
                    left = self.server_list.candidates(self._now())
                is_silent |= not isinstance(error, LinkLost) and self._now() - began_at >= SILENT_S
                continue
            if refused:
                refused.close()
            if not (request.repeatable and response.coded.code in _WITHOUT_EFFECT):
                self.server_list.mark_healthy(address)
                return response
            self.server_list.mark_failed(address, self._now())
            refused = response
        if is_silent and not refused:
            self._links.mark_unreachable()
        return refused or await self._restore_to_foreign_server(request)

    async def _restore_to_foreign_server(self, request: ServerRequest) -> OpenResponse:
        """As a last resort, sends a snapshot restore to a server of another cluster, which the restore makes
        ours. Any other request raises NoServers. Also raises OutcomeUnknown."""
        is_restore = request.method == "PUT" and request.target.partition("?")[0] == RESTORE_PATH
        if is_restore:
            for address in self.server_list.addresses:
                try:
                    if address in self.foreign_servers:
                        return await self._send_over_http(self._unchecked, address, request)
                except NotProcessed:
                    continue
                except ResponseLost as error:
                    raise OutcomeUnknown(
                        f"lost connection to server {address} before it responded"
                    ) from error
        raise NoServers("No known Consul servers")

    def _mark_failed(self, address: str, error: Exception) -> None:
        log.debug("request to a server failed", server=address, error=str(error))
        self.server_list.mark_failed(address, self._now())

    async def _send_to(self, address: str, request: ServerRequest) -> OpenResponse:
        """Sends `request` to one server, over the shared WebSocket or else on its own connection.

        Raises NotProcessed, ResponseLost, Rerouted.
        """
        if request.repeatable:
            link = self._links.get_ready_link(address) or await self._links.open(address, request.within_s)
            if link and (response := await link.request(request)):
                return response
        return await self._send_over_http(self._session, address, request)

    async def _send_over_http(
        self, session: aiohttp.ClientSession, address: str, request: ServerRequest
    ) -> OpenResponse:
        """Sends the request on its own connection. Raises NotProcessed, ResponseLost."""
        url = URL(_base_url(address) + request.target, encoded=True)
        try:
            async with asyncio.timeout(request.within_s):
                response = await session.request(
                    request.method,
                    url,
                    headers=request.headers,
                    data=request.body,
                    allow_redirects=False,
                    **self._tls_options(url),
                )
                # The body of a 500 is small, and shows whether to try another server.
                refused = response.status == 500
                head = await read_up_to(response.content, _REFUSAL_BYTES_MAX) if refused else b""
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, WeftError) as error:
            raise NotProcessed(str(error) or type(error).__name__) from error
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise ResponseLost(str(error) or type(error).__name__) from error
        headers = strip_hop_by_hop(response.headers)
        return OpenResponse(response.status, headers, head, _HttpBodyStream(response))

    async def request(
        self,
        method: str,
        target: str,
        token: str,
        body: object = None,
        *,
        within_s: float = REQUEST_TIMEOUT_S,
    ) -> ServerResponse:
        """Sends the agent's own request, and reads the whole response. Raises NoServers, OutcomeUnknown."""
        data = None if body is None else orjson.dumps(body)
        headers = token_header(token) if method == "GET" else {**token_header(token), SYNC: "1"}
        request = ServerRequest(method, target, headers, data, within_s)
        response = await self._send_with_failover(request)
        if response.rest:
            try:
                async with asyncio.timeout(within_s):
                    response = await response.buffer_body(RESPONSE_BYTES_MAX)
            except TimeoutError as error:
                raise OutcomeUnknown("failed to read the server's response (timed out)") from error
        if response.rest:
            response.close()
            raise OutcomeUnknown(f"the server's response exceeds {RESPONSE_BYTES_MAX} bytes")
        return ServerResponse(response.status, response.headers, response.head)


class _HttpBodyStream:
    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self._response = response

    async def read(self) -> bytes:
        try:
            return await self._response.content.readany()
        except (aiohttp.ClientError, OSError) as error:
            raise OutcomeUnknown(f"failed to read the server's response ({error})") from error

    def close(self) -> None:
        self._response.close()


def _no_leader_response() -> OpenResponse:
    reply = error_reply(NotReady())
    return OpenResponse(reply.status, CIMultiDict({"Content-Type": TEXT_TYPE, **reply.headers}), reply.body)


def _create_session(connector: CheckedConnector) -> aiohttp.ClientSession:
    return open_session(
        connector=connector,
        cookie_jar=aiohttp.DummyCookieJar(),
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S),
        auto_decompress=False,
        skip_auto_headers=("User-Agent", "Accept", "Accept-Encoding", "Content-Type"),
    )


def _base_url(address: str) -> str:
    return address if "://" in address else f"https://{address}"


def _keepalive_socket(info: Any) -> socket.socket:
    """Creates a socket with TCP keepalive, so that even an idle connection notices a dead server."""
    family, kind, protocol, _, _ = info
    sock = socket.socket(family, kind, protocol)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVES)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, KEEPALIVE_S * (KEEPALIVES + 1) * 1000)
    return sock
