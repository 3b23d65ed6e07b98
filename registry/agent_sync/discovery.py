"""Where the servers are, as they say of each other: one that is known leads to all."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import structlog

from weft.kernel.clock import Clock
from weft.kernel.errors import WeftError

from ..catalog.feature_level import SERVER_SERVICE
from ..cluster.servers import HTTPS_META
from ..host import join
from .server_client import ServerClient

log = structlog.get_logger(__name__)

LOOK_S = 60.0  # and up to as much again by chance
RETRY_S = 5.0
FOLLOW_S = 1.0
TARGET = f"/v1/health/service/{SERVER_SERVICE}?passing&stale"


class Discovery:
    """Keeps the fleet of `servers` up to date. `token` is the agent's own."""

    def __init__(
        self, servers: ServerClient, token: Callable[[], str], clock: Clock, draw: Callable[[], float]
    ) -> None:
        self._servers = servers
        self._token = token
        self._clock = clock
        self._draw = draw
        self._found: tuple[str, ...] = ()  # in the catalog
        self._told: tuple[str, ...] = ()  # on the lease

    async def run(self) -> None:
        """For ever."""
        while True:
            found = await self._look()
            await asyncio.sleep(LOOK_S * (1 + self._draw()) if found else RETRY_S)

    async def follow(self, told: Callable[[], tuple[str, ...]]) -> None:
        """For ever: takes the addresses of a member's lease. Its token may not read them in the catalog."""
        while True:
            if told() != self._told:
                self._told = told()
                self._learn()
            await asyncio.sleep(FOLLOW_S)

    async def _look(self) -> bool:
        try:
            told = await self._servers.ask("GET", TARGET, self._token())
            rows = told.json() if told.status == 200 else None
        except WeftError as error:
            log.debug("servers are not looked up", reason=str(error))
            return False
        if rows is None:
            return False
        if found := tuple(https_addresses(rows)):  # none: the token may not read them, or they have no HTTPS
            self._found = found
            self._learn()
        return True

    def _learn(self) -> None:
        known = self._servers.server_list
        before = known.addresses
        known.learn((*self._told, *self._found), self._clock.monotonic())
        if set(before) != set(known.addresses):
            log.info("servers", known=known.addresses)


def https_addresses(rows: Iterable[dict[str, Any]]) -> Iterator[str]:
    """`host:port` of each server that says so."""
    for row in rows:
        port = row["Service"]["Meta"].get(HTTPS_META, "")
        host = row["Service"]["Address"] or row["Node"]["Address"]
        if port.isascii() and port.isdigit():
            yield join(host, int(port))
