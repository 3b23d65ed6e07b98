"""Requests to the servers: over one link, to whichever of them answers.

A request that no server can have taken in is sent to the next one; so is one that only reads. A write whose
answer is lost is not repeated: its caller is told, as by a server. A request takes an HTTPS connection of its
own only if the server is too old for links, or if no frame can hold it, as the upload of a snapshot.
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

from weft.kernel.bodies import read_up_to
from weft.kernel.errors import WeftError
from weft.kernel.tls import trust_file

from ..agent_join.lookup import Door
from ..api import link_frames
from ..api.http.respond import TEXT_TYPE
from ..errors import NoServers, OutcomeUnknown
from ..host import join
from .cluster_guard import CheckedConnector, ClusterGuard
from .exchange import CALL_S as CALL_S
from .exchange import LinkLost, Lost, Moved, NotTaken, OpenResponse, ServerRequest
from .exchange import ServerResponse as ServerResponse
from .headers import end_to_end
from .link import CLOSE_S
from .links import CONNECT_S, SILENT_S, Links
from .server_list import ServerList
from .shared_watches import SharedWatches

log = structlog.get_logger(__name__)

ANSWER_BYTES_MAX = (
    256 * 1024 * 1024
)  # of answers that the agent itself reads: a node's checks repeat all tags
KEEPALIVE_S, KEEPALIVES = 10, 3  # without a link, a parked query learns within 40 s that its server has gone
LOST_LINKS_MAX = 4  # so often a read begins anew with all servers, when its link ends
NO_LEADER = b"No cluster leader"  # nothing was written, nothing was read: another server may know one
RESTORE_PATH = "/v1/snapshot"
_REFUSAL_BYTES_MAX = 64 * 1024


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
        self._roots_pem = trust.roots_pem
        self._made = trust.context() if trust.ca_file or self._roots_pem else None
        # Without a limit, because callers are bounded.
        self._connectors = [
            CheckedConnector(self._check, limit=0, socket_factory=_watched_socket),
            CheckedConnector(None, limit=0, socket_factory=_watched_socket, force_close=True),
        ]
        self._session, self._unchecked = map(_session, self._connectors)
        self._links = Links(server_list, self._connect, self._terms, now)
        self._watches = SharedWatches(self._begin)

    async def close(self) -> None:
        await self._watches.close()
        await self._links.close()
        await self._session.close()
        await self._unchecked.close()

    @property
    def foreign(self) -> Mapping[str, str]:
        """The servers of other clusters, each with the reason."""
        return self._guard.foreign if self._guard else {}

    @property
    def is_cut_off(self) -> bool:
        """Whether all servers have long been silent or without a leader."""
        return self._links.are_away or bool(self._links.leaderless)

    def ask_again(self) -> None:
        """Servers that were silent may answer now."""
        self._links.ask_again()

    def reconnect(self) -> None:
        """This machine has another address. Connections from the old one would only time out."""
        self.ask_again()
        self._links.cut()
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

    def _terms(self) -> Hashable:
        return self._trust.roots_pem, self._guard.own() if self._guard else ""

    def _tls(self, url: URL) -> dict[str, Any]:
        if url.scheme != "https":
            return {}
        return {"ssl": self._context or True, "server_hostname": self._trust.server_name}

    async def _connect(self, address: str) -> aiohttp.ClientWebSocketResponse:
        url = URL(_base(address) + link_frames.PATH)
        socket: aiohttp.ClientWebSocketResponse = await self._session.ws_connect(
            url,
            protocols=(link_frames.PROTOCOL,),
            timeout=aiohttp.ClientWSTimeout(ws_close=CLOSE_S),
            max_msg_size=link_frames.MESSAGE_BYTES_MAX,
            **self._tls(url),
        )
        return socket

    async def begin(self, asked: ServerRequest) -> OpenResponse:
        """The answer of a server, for the caller to close.

        Raises NoServers where none takes it, OutcomeUnknown where one may have.
        """
        return await (self._watches.begin(asked) if asked.wait_s else self._begin(asked))

    def begin_now(self, asked: ServerRequest) -> asyncio.Future[OpenResponse] | None:
        """One attempt at the best server, if it is well. The future fails as `Link.ask` does."""
        link = self._links.ready(next(iter(self.server_list.to_try(self._now())), ""))
        return link.begin(asked) if link and link.is_well else None

    async def _begin(self, asked: ServerRequest) -> OpenResponse:
        refused: OpenResponse | None = None
        left, lost_links = self.server_list.to_try(self._now()), 0
        is_silent = False
        while left and not (self._links.are_away and asked.repeatable):  # a restore may be the remedy
            if asked.needs_leader and self._links.leaderless and await self._links.lack_leader():
                return refused or OpenResponse(500, CIMultiDict({"Content-Type": TEXT_TYPE}), NO_LEADER)
            address, left, began_at = left[0], left[1:], self._now()
            try:
                found = await self._ask(address, asked)
            except NotTaken as error:
                self._failed(address, error)
                is_silent |= self._now() - began_at >= SILENT_S
                continue
            except Moved:
                self._links.note_failures()
                left = self.server_list.to_try(self._now())
                continue
            except Lost as error:
                self._failed(address, error)
                if not asked.is_harmless:
                    raise OutcomeUnknown(f"the server {address} was lost before it answered") from error
                if isinstance(error, LinkLost) and (lost_links := lost_links + 1) <= LOST_LINKS_MAX:
                    left = self.server_list.to_try(self._now())
                is_silent |= not isinstance(error, LinkLost) and self._now() - began_at >= SILENT_S
                continue
            if refused:
                refused.close()
            if not (asked.repeatable and found.status == 500 and NO_LEADER in found.head):
                self.server_list.answered(address)
                return found
            self.server_list.failed(address, self._now())
            refused = found
        if is_silent and not refused:
            self._links.give_up()
        return refused or await self._restore_elsewhere(asked)

    async def _restore_elsewhere(self, asked: ServerRequest) -> OpenResponse:
        """Only a restore goes to another cluster, which it makes ours. Raises NoServers, OutcomeUnknown."""
        is_restore = asked.method == "PUT" and asked.target.partition("?")[0] == RESTORE_PATH
        for address in self.server_list.addresses if is_restore else ():
            try:
                if address in self.foreign:
                    return await self._ask_alone(self._unchecked, address, asked)
            except NotTaken:
                continue
            except Lost as error:
                raise OutcomeUnknown(f"the server {address} was lost before it answered") from error
        raise NoServers("No known Consul servers")

    def _failed(self, address: str, error: Exception) -> None:
        log.debug("a server does not answer", server=address, reason=str(error))
        self.server_list.failed(address, self._now())

    async def _ask(self, address: str, asked: ServerRequest) -> OpenResponse:
        """Raises NotTaken, Lost, Moved."""
        if asked.repeatable:
            link = self._links.ready(address) or await self._links.open(address, asked.within_s)
            if link and (found := await link.ask(asked)):
                return found
        return await self._ask_alone(self._session, address, asked)

    async def _ask_alone(
        self, session: aiohttp.ClientSession, address: str, asked: ServerRequest
    ) -> OpenResponse:
        """On a connection of its own. Raises NotTaken, Lost."""
        url = URL(_base(address) + asked.target, encoded=True)
        try:
            async with asyncio.timeout(asked.within_s):
                response = await session.request(
                    asked.method,
                    url,
                    headers=asked.headers,
                    data=asked.body,
                    allow_redirects=False,
                    **self._tls(url),
                )
                # Refusals are small, and tell whether another server is to be asked.
                refused = response.status == 500
                head = await read_up_to(response.content, _REFUSAL_BYTES_MAX) if refused else b""
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, WeftError) as error:
            raise NotTaken(str(error) or type(error).__name__) from error
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise Lost(str(error) or type(error).__name__) from error
        return OpenResponse(response.status, end_to_end(response.headers), head, _HttpRest(response))

    async def ask(
        self, method: str, target: str, token: str, body: object = None, *, within_s: float = CALL_S
    ) -> ServerResponse:
        """A call of the agent's own, and its whole answer. Raises NoServers, OutcomeUnknown."""
        headers = {"X-Consul-Token": token} if token else {}
        data = None if body is None else orjson.dumps(body)
        found = await self._begin(ServerRequest(method, target, headers, data, within_s))
        if found.rest:
            try:
                async with asyncio.timeout(within_s):
                    found = await found.gathered(ANSWER_BYTES_MAX)
            except TimeoutError as error:
                raise OutcomeUnknown("a server's answer broke off (its rest did not come)") from error
        if found.rest:
            found.close()
            raise OutcomeUnknown(f"a server's answer is over {ANSWER_BYTES_MAX} bytes")
        return ServerResponse(found.status, found.headers, found.head)


class _HttpRest:
    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self._response = response

    async def read(self) -> bytes:
        try:
            return await self._response.content.readany()
        except (aiohttp.ClientError, OSError) as error:
            raise OutcomeUnknown(f"a server's answer broke off ({error})") from error

    def close(self) -> None:
        self._response.close()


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
