"""Opens an agent's links (WebSockets to servers) on demand, and keeps one link to a healthy server.

The agent moves its blocking queries only when another server is healthy. So an election or a short stall
fails none of them. If all servers stay unhealthy, the queries and their retries must fail soon. The holder of
a lock needs these errors to learn that its machine is cut off.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress

import aiohttp
import structlog
from msgspec import DecodeError

from weft.kernel.aio import Tasks, next_tick
from weft.kernel.errors import WeftError
from weft.mesh_client.server_list import ServerList

from ...api.link_frames import FROM_SERVER, Pong
from .exchange import REQUEST_TIMEOUT_S, NotProcessed
from .link import TICK_S, AgentLink

log = structlog.get_logger(__name__)

# The connect timeout, for dead machines. A handshake across a continent takes a tenth of this.
CONNECT_S = 3.0
WITHOUT_LINK_S = 30.0  # the wait after a server has refused a link, as it does through a proxy
SEARCH_EVERY_S = 0.5
# A server counts as silent if an attempt takes this long to fail. A refusal takes a thousandth of this.
SILENT_S = 0.5

Connect = Callable[[str], Awaitable[aiohttp.ClientWebSocketResponse]]


class Links:
    """The agent's links to servers. They reopen when the roots or the trust domain change."""

    def __init__(
        self,
        servers: ServerList,
        connect: Connect,
        trust_state: Callable[[], Hashable],
        now: Callable[[], float],
    ) -> None:
        self._are_unreachable = False
        self._retry_until = 0.0
        self._servers = servers
        self._connect = connect
        self._trust_state = trust_state
        self._now = now
        self._current: dict[str, AgentLink] = {}
        self._all: dict[
            AgentLink, tuple[str, Hashable]
        ] = {}  # link -> (address, trust state), even if draining
        self._opening: dict[str, asyncio.Task[str]] = {}
        self._no_link_until: dict[str, float] = {}
        self._demoted: set[AgentLink] = set()
        self._monitor: asyncio.Task[None] | None = None
        self._search: asyncio.Task[None] | None = None
        self._probe: asyncio.Task[None] | None = None
        self._has_searched = False  # whether a search for another server has finished in this outage
        self._tasks = Tasks()

    async def close(self) -> None:
        await self._tasks.close()

    def close_links(self) -> None:
        for link in self._all:
            link.close()

    @property
    def are_unreachable(self) -> bool:
        """Whether no server has been reachable lately, so that requests fail at once."""
        return self._are_unreachable and self._now() >= self._retry_until

    def allow_retry(self) -> None:
        self._retry_until = self._now() + SILENT_S

    def mark_unreachable(self) -> None:
        """Unless a link is ready, makes requests fail at once until a background probe reaches a server."""
        if any(map(self.get_ready_link, self._current)):
            return
        self._are_unreachable = True
        if self._probe is None or self._probe.done():
            self._probe = self._tasks.spawn_loop(self._probe_servers, "probe of servers")

    async def _probe_servers(self) -> None:
        while self._are_unreachable:
            began_at = self._now()
            self._no_link_until.clear()
            await asyncio.gather(*map(self._switch_if_healthy, self._servers.addresses))
            if self._now() - began_at < SILENT_S:  # the servers fail fast, so requests may try them again
                self._are_unreachable = False
            elif self._are_unreachable:
                await asyncio.sleep(SEARCH_EVERY_S)

    @property
    def leaderless_links(self) -> list[AgentLink]:
        """The links whose servers have long had no leader. Empty while a better server may exist."""
        links = self._current.values()
        if not self._has_searched or any(link.is_healthy for link in links):
            return []
        may_be_well = any(map(self._lacks_link_support, self._servers.addresses))
        return [] if may_be_well else [link for link in links if link.is_leaderless]

    async def confirm_no_leader(self) -> bool:
        """Whether the reachable servers still lack a leader. Pings one of them first, to be up to date."""
        for link in self.leaderless_links[:1]:
            await link.ping()
        return bool(self.leaderless_links)

    def get_ready_link(self, address: str) -> AgentLink | None:
        link = self._current.get(address)
        return link if link and not link.is_draining and not link.is_silent else None

    async def open(self, address: str, within_s: float) -> AgentLink | None:
        """Returns a link to `address`, or None if that server refuses links. Raises NotProcessed."""
        reason = "server is not responding"
        link = self._current.get(address)
        if link and link.is_silent:
            with suppress(TimeoutError):
                async with asyncio.timeout(min(within_s, CONNECT_S)):
                    await link.responsive.wait()
        elif not self.get_ready_link(address) and not self._lacks_link_support(address):
            if address not in self._opening:
                self._opening[address] = self._tasks.spawn(self._open(address), "opening a link")
            opening = self._opening[address]
            await asyncio.wait((opening,), timeout=within_s)
            if opening.done() and not opening.cancelled():
                reason = opening.result()
        if (link := self.get_ready_link(address)) or self._lacks_link_support(address):
            self._are_unreachable = False
            return link
        raise NotProcessed(reason)

    def _lacks_link_support(self, address: str) -> bool:
        return self._now() < self._no_link_until.get(address, 0.0)

    async def _open(self, address: str) -> str:
        """Opens a link. Returns the error text to report if the link turns out to be unusable."""
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                link = await _complete_handshake(await self._connect(address))
        except aiohttp.WSServerHandshakeError:
            addresses = self._servers.addresses
            self._no_link_until = {
                server: at for server, at in self._no_link_until.items() if server in addresses
            }
            self._no_link_until[address] = self._now() + WITHOUT_LINK_S
        except (aiohttp.ClientError, TimeoutError, OSError, WeftError, NotProcessed) as error:
            return str(error) or type(error).__name__
        else:
            self._all[link] = (address, self._trust_state())
            self._current[address] = link
            self._tasks.spawn(self._run(address, link), "link")
            if self._monitor is None or self._monitor.done():
                self._monitor = self._tasks.spawn_loop(self._monitor_links, "link monitor")
        finally:
            del self._opening[address]
        return "connection closed"

    async def _run(self, address: str, link: AgentLink) -> None:
        try:
            await link.run()
        finally:
            del self._all[link]
            self._demoted.discard(link)
            if self._current.get(address) is link:
                del self._current[address]

    def demote_failed_servers(self) -> None:
        for link, (address, _) in self._all.items():
            if link.has_failed or not (link.is_healthy or link.is_draining):
                if link not in self._demoted:
                    self._demoted.add(link)
                    self._servers.mark_failed(address, self._now())
            else:
                self._demoted.discard(link)

    async def _monitor_links(self) -> None:
        while self._all:
            await next_tick(TICK_S)
            trust_state = self._trust_state()
            for link, (_, opened_under) in self._all.items():
                link.tick()
                if opened_under != trust_state:
                    link.drain()
            self.demote_failed_servers()
            if any(link.has_died for link in self._all):
                self.mark_unreachable()  # the search for another server has had enough time
            self._fail_leaderless()
            first = self._current.get(next(iter(self._servers.addresses), ""))
            if first and first.is_healthy:
                self._drain_others(first)
            if not self._unhealthy_links():
                self._has_searched = False
            elif self._search is None or self._search.done():
                self._search = self._tasks.spawn(self._find_healthy_server(), "search for a server")

    def _fail_leaderless(self) -> None:
        for link in self.leaderless_links:
            link.reroute_requests(lambda request: request.needs_leader)

    def _unhealthy_links(self) -> list[AgentLink]:
        return [link for link in self._current.values() if not link.is_healthy and not link.is_draining]

    def _drain_others(self, chosen: AgentLink) -> None:
        for address, link in self._current.items():
            if link is not chosen and not link.is_draining:
                if not link.is_healthy:
                    reason = "server is not responding" if link.is_silent else "server has no leader"
                    log.warning("switching away from an unhealthy server", server=address, error=reason)
                link.drain()

    async def _find_healthy_server(self) -> None:
        """Looks for a healthy server. Tries all at once, as each silent one takes seconds to time out."""
        await asyncio.gather(*map(self._switch_if_healthy, self._servers.candidates(self._now())))
        self._has_searched = bool(self._unhealthy_links())
        self._fail_leaderless()
        await asyncio.sleep(SEARCH_EVERY_S)

    async def _switch_if_healthy(self, address: str) -> None:
        if (link := self._current.get(address)) and link.is_silent:
            return
        try:
            link = await self.open(address, CONNECT_S)
        except NotProcessed:
            self._servers.mark_failed(address, self._now())
            return
        first = self._current.get(next(iter(self._servers.addresses), ""))
        if link and link.is_healthy:
            if first and first.is_healthy:
                self._drain_others(first)
            else:
                self._servers.prefer(address)
                self._drain_others(link)
        # A server without a link reports no health, but is still better than a silent server.
        elif link is None:
            for unhealthy in self._unhealthy_links():
                if unhealthy.is_silent:
                    unhealthy.drain()


async def _complete_handshake(socket: aiohttp.ClientWebSocketResponse) -> AgentLink:
    """Waits for the server's first frame, and returns the new link. Raises NotProcessed."""
    try:
        message = await socket.receive()
        with suppress(DecodeError, UnicodeDecodeError):
            frames = FROM_SERVER.decode(message.data) if message.type is aiohttp.WSMsgType.BINARY else []
            if len(frames) == 1 and isinstance(frames[0], Pong):
                return AgentLink(socket, frames[0])
        raise NotProcessed("the server did not complete the handshake")
    except BaseException:
        await socket.close()
        raise
