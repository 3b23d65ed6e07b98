"""Learns the addresses of all servers from any one of them."""

import asyncio
from collections.abc import Callable, Iterable, Iterator

import structlog

from weft.answers.catalog import ServiceEntry
from weft.kernel.addresses import join_host_port
from weft.kernel.aio import next_tick
from weft.kernel.clock import Clock
from weft.kernel.errors import WeftError

from ...catalog.servers import SERVER_SERVICE
from ...cluster.servers import HTTPS_META
from .server_client import ServerClient

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 60.0  # the minimum wait between two lookups of the servers; jitter can double it
RETRY_S = 5.0
LEASE_POLL_S = 1.0
TARGET = f"/v1/health/service/{SERVER_SERVICE}?passing&stale"


class Discovery:
    """Keeps the address list of `servers` up to date. `token` returns the agent's own token."""

    def __init__(
        self, servers: ServerClient, token: Callable[[], str], clock: Clock, random: Callable[[], float]
    ) -> None:
        self._servers = servers
        self._token = token
        self._clock = clock
        self._random = random
        self._from_catalog: tuple[str, ...] = ()
        self._from_lease: tuple[str, ...] = ()

    async def run(self, on_servers: Callable[[tuple[str, ...]], None]) -> None:
        """Keeps reading the servers from the catalog, and passes each new list to `on_servers`."""
        while True:
            before = self._from_catalog
            succeeded = await self._fetch_servers()
            if self._from_catalog != before:
                on_servers(self._from_catalog)
            await asyncio.sleep(POLL_INTERVAL_S * (1 + self._random()) if succeeded else RETRY_S)

    async def follow_lease(self, lease_addresses: Callable[[], tuple[str, ...]]) -> None:
        """Keeps copying the server addresses from the lease replies into the server list. The catalog is not
        enough, because the agent's token may lack the right to read the servers there."""
        while True:
            if lease_addresses() != self._from_lease:
                self._from_lease = lease_addresses()
                self._update_server_list()
            await next_tick(LEASE_POLL_S)

    async def _fetch_servers(self) -> bool:
        try:
            response = await self._servers.request("GET", TARGET, self._token())
            rows = response.json() if response.status == 200 else None
        except WeftError as error:
            log.debug("server discovery failed", error=str(error))
            return False
        if rows is None:
            return False
        if addresses := tuple(https_addresses(rows)):  # empty without read rights, or without HTTPS
            self._from_catalog = addresses
            self._update_server_list()
        return True

    def _update_server_list(self) -> None:
        servers = self._servers.server_list
        before = servers.addresses
        servers.update((*self._from_lease, *self._from_catalog), self._clock.monotonic())
        if set(before) != set(servers.addresses):
            log.info("server list changed", servers=servers.addresses)


def https_addresses(rows: Iterable[ServiceEntry]) -> Iterator[str]:
    for row in rows:
        port = row["Service"]["Meta"].get(HTTPS_META, "")
        host = row["Service"]["Address"] or row["Node"]["Address"]
        if port.isascii() and port.isdigit():
            yield join_host_port(host, int(port))
