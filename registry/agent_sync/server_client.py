"""Requests to the servers: over HTTPS, to whichever of them answers.

A request that no server can have taken in is sent to the next one; so is one that only reads. A write whose
answer is lost is not repeated: its caller is told, as by a server.
"""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import orjson
import structlog
from multidict import MultiMapping
from yarl import URL

from weft.kernel.bodies import read_up_to
from weft.kernel.errors import WeftError
from weft.kernel.tls import trust_file

from ..agent_join.lookup import Door
from ..errors import NoServers, OutcomeUnknown
from ..host import join
from .cluster_guard import CheckedConnector, ClusterGuard
from .server_list import ServerList

log = structlog.get_logger(__name__)

CONNECT_S = 3.0  # a handshake across a continent takes a tenth; a dead machine never answers
CALL_S = 10.0  # an answer that waits for nothing; longer means that the server is gone
AWAY_S = 2.0  # after all servers were silent, one request in this time finds out whether they still are
SILENT_S = 0.5  # a refused connection takes a thousandth
ANSWER_BYTES_MAX = 16 * 1024 * 1024  # of answers that the agent itself reads
KEEPALIVE_S, KEEPALIVES = 10, 3  # a parked query learns within 40 s that its server has gone
NO_LEADER = b"No cluster leader"  # nothing was written, nothing was read: another server may know one
RESTORE_PATH = "/v1/snapshot"
_REFUSAL_BYTES_MAX = 64 * 1024
_SAFE = frozenset(("GET", "HEAD", "OPTIONS"))


@dataclass(frozen=True, slots=True)
class Trust:
    """What a server must prove: a chain to a root, and this name. The root is that of the file, or what the
    agent was told when it joined, PEM; without either there are only servers on this machine."""

    ca_file: Path | None
    server_name: str
    told: Callable[[], str] = str

    @property
    def roots_pem(self) -> str:
        """What was told, where that is what counts."""
        return "" if self.ca_file else self.told()

    def context(self) -> ssl.SSLContext:
        """Raises ConfigError."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # checks the name and the chain
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        if self.ca_file:
            trust_file(context, self.ca_file, "--tls-ca")
        else:
            context.load_verify_locations(cadata=self.roots_pem)
        return context


@dataclass(frozen=True, slots=True)
class ServerRequest:
    """A request. `target` is the encoded path with its query; `within_s` bounds the time to the first byte.
    `repeatable` False: the body can be sent once only."""

    method: str
    target: str
    headers: Mapping[str, str]
    body: Any = None
    within_s: float = CALL_S
    repeatable: bool = True


@dataclass(frozen=True, slots=True)
class OpenResponse:
    """An answer that has begun. `head` is what was read of the body already."""

    status: int
    headers: MultiMapping[str]
    head: bytes
    response: aiohttp.ClientResponse


class _NotTaken(Exception):
    """No connection: the server cannot know of the request."""


class _Lost(Exception):
    """It was sent, and no answer came."""


class ServerClient:
    """`server_list` chooses; `now` is a monotonic clock in seconds. `guard` checks the servers' cluster."""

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
        self._away_until = 0.0  # 0: a server answered last, or said at once that it does not
        self._roots_pem = trust.roots_pem
        self._made = trust.context() if trust.ca_file or self._roots_pem else None
        # Without a limit, because callers are bounded.
        self._connectors = [
            CheckedConnector(check, limit=0, socket_factory=_watched_socket) for check in (self._check, None)
        ]
        self._session, self._unchecked = map(_session, self._connectors)

    async def close(self) -> None:
        await self._session.close()
        await self._unchecked.close()

    @property
    def foreign(self) -> Mapping[str, str]:
        """The servers of other clusters, each with the reason."""
        return self._guard.foreign if self._guard else {}

    def ask_again(self) -> None:
        """Servers that were silent may answer now."""
        self._away_until = 0.0

    def reconnect(self) -> None:
        """This machine has another address. Connections from the old one would only time out."""
        self.ask_again()
        for connector in self._connectors:
            connector.cut()

    async def _check(self, url: URL) -> None:
        """A server on plain HTTP is `weft dev`, which is a new cluster at each start."""
        if self._guard and url.scheme == "https":
            door = Door(join(url.raw_host or "", url.port or 0), self._context, self._trust.server_name)
            await self._guard.check(self._unchecked, door)

    @property
    def _context(self) -> ssl.SSLContext | None:
        """A context cannot forget a root: another one is made where the agent was told of others."""
        if self._trust.roots_pem != self._roots_pem:
            self._made, self._roots_pem = self._trust.context(), self._trust.roots_pem
        return self._made

    @asynccontextmanager
    async def reach(self, asked: ServerRequest) -> AsyncIterator[OpenResponse]:
        """The answer of a server, which has begun.

        Raises NoServers where none takes it, OutcomeUnknown where one may have.
        """
        found = await self.begin(asked)
        try:
            yield found
        finally:
            found.response.close()

    async def begin(self, asked: ServerRequest) -> OpenResponse:
        """As `reach`, for the caller to close. Raises NoServers, OutcomeUnknown."""
        began_at = self._now()
        if began_at < self._away_until:
            raise NoServers("No known Consul servers")
        if self._away_until:
            self._away_until = began_at + AWAY_S  # this one finds out; the others need not wait for it
        try:
            found = await self._first(asked)
        except NoServers:
            # Servers that are silent, and do not refuse at once, cost each who asks seconds.
            is_silent = self._now() - began_at >= SILENT_S
            self._away_until = self._now() + AWAY_S if is_silent else 0.0
            raise
        self._away_until = 0.0
        return found

    async def _first(self, asked: ServerRequest) -> OpenResponse:
        refused: OpenResponse | None = None
        for address in self.server_list.to_try(self._now()):
            try:
                found = await self._ask(self._session, address, asked)
            except _NotTaken as error:
                self._failed(address, error)
                continue
            except _Lost as error:
                self._failed(address, error)
                if asked.method in _SAFE and asked.repeatable:
                    continue
                raise OutcomeUnknown(f"the server {address} was lost before it answered") from error
            if refused:
                refused.response.close()
            if not (asked.repeatable and found.status == 500 and NO_LEADER in found.head):
                self.server_list.answered(address)
                return found
            self.server_list.failed(address, self._now())
            refused = found
        return refused or await self._restore_elsewhere(asked)

    async def _restore_elsewhere(self, asked: ServerRequest) -> OpenResponse:
        """Only a restore goes to another cluster, which it makes ours. Raises NoServers, OutcomeUnknown."""
        is_restore = asked.method == "PUT" and asked.target.partition("?")[0] == RESTORE_PATH
        for address in self.server_list.addresses if is_restore else ():
            try:
                if address in self.foreign:
                    return await self._ask(self._unchecked, address, asked)
            except _NotTaken:
                continue
            except _Lost as error:
                raise OutcomeUnknown(f"the server {address} was lost before it answered") from error
        raise NoServers("No known Consul servers")

    def _failed(self, address: str, error: Exception) -> None:
        log.debug("a server does not answer", server=address, reason=str(error))
        self.server_list.failed(address, self._now())

    async def _ask(self, session: aiohttp.ClientSession, address: str, asked: ServerRequest) -> OpenResponse:
        """Raises _NotTaken, _Lost."""
        url = URL(_base(address) + asked.target, encoded=True)
        by_tls = url.scheme == "https"
        try:
            async with asyncio.timeout(asked.within_s):
                response = await session.request(
                    asked.method,
                    url,
                    headers=asked.headers,
                    data=asked.body,
                    allow_redirects=False,
                    ssl=self._context if by_tls and self._context else True,
                    server_hostname=self._trust.server_name if by_tls else None,
                )
                # Refusals are small, and tell whether another server is to be asked.
                refused = response.status == 500
                head = await read_up_to(response.content, _REFUSAL_BYTES_MAX) if refused else b""
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, WeftError) as error:
            raise _NotTaken(str(error) or type(error).__name__) from error
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise _Lost(str(error) or type(error).__name__) from error
        return OpenResponse(response.status, response.headers, head, response)

    async def ask(
        self, method: str, target: str, token: str, body: object = None, *, within_s: float = CALL_S
    ) -> "ServerResponse":
        """A call of the agent's own, and its whole answer. Raises NoServers, OutcomeUnknown."""
        headers = {"X-Consul-Token": token} if token else {}
        data = None if body is None else orjson.dumps(body)
        async with self.reach(ServerRequest(method, target, headers, data, within_s)) as found:
            try:
                async with asyncio.timeout(within_s):
                    rest = await _rest(found.response.content)
            except (aiohttp.ClientError, TimeoutError, OSError) as error:
                raise OutcomeUnknown(f"a server's answer broke off ({error})") from error
            return ServerResponse(found.status, found.headers, found.head + rest)


@dataclass(frozen=True, slots=True)
class ServerResponse:
    """A whole answer."""

    status: int
    headers: MultiMapping[str]
    body: bytes

    def json(self) -> Any:
        """None for an empty one. Raises OutcomeUnknown for what is no JSON."""
        try:
            return orjson.loads(self.body) if self.body else None
        except orjson.JSONDecodeError as error:
            raise OutcomeUnknown(f"a server's answer is no JSON ({error})") from None


async def _rest(content: aiohttp.StreamReader) -> bytes:
    """To the end. Raises OutcomeUnknown for more than the agent reads."""
    found = bytearray()
    while chunk := await content.readany():
        found += chunk
        if len(found) > ANSWER_BYTES_MAX:
            raise OutcomeUnknown(f"a server's answer is over {ANSWER_BYTES_MAX} bytes")
    return bytes(found)


def _session(connector: CheckedConnector) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=connector,
        cookie_jar=aiohttp.DummyCookieJar(),
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S),
        trust_env=False,
        auto_decompress=False,
        skip_auto_headers=("User-Agent", "Accept", "Accept-Encoding", "Content-Type"),
    )


def _base(address: str) -> str:
    return address if "://" in address else f"https://{address}"


def _watched_socket(info: Any) -> socket.socket:
    """The kernel ends connections to machines that have gone, also while nothing is sent."""
    family, kind, protocol, _, _ = info
    made = socket.socket(family, kind, protocol)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_S)
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_S)
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVES)
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, KEEPALIVE_S * (KEEPALIVES + 1) * 1000)
    return made
