"""Stops an agent from sending requests to a second cluster that has the same server keys.

TLS accepts such a server, but its trust domain differs, or a restore or a recovery has replaced its cluster.
A server changes its cluster only by a restart or a restore, so the agent checks each new connection once,
before it uses it.
"""

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp
import structlog
from aiohttp.connector import Connection
from yarl import URL

from weft.kernel.errors import WeftError
from weft.protocol.lineage import Lineage
from weft.protocol.releases import is_too_old, too_old

from ..join.errors import OldServer, ServerBusy, ServerTooOld
from ..join.known_lineage import KnownLineage
from ..join.lookup import Endpoint, look_up_cluster
from ..join.recovery import describe_other_cluster
from .errors import ForeignServer

log = structlog.get_logger(__name__)


class ClusterGuard:
    """Checks that a server belongs to the agent's cluster.

    `own` returns the agent's trust domain, or "". `follow` is called with the trust domain to adopt, on first
    contact and after a restore. `foreign` maps each refused server to the reason.
    """

    def __init__(
        self,
        own: Callable[[], str],
        follow: Callable[[str], None],
        now: Callable[[], float],
        lineage: KnownLineage | None = None,
    ) -> None:
        self._lineage = lineage or KnownLineage()
        self.foreign: dict[str, str] = {}
        self.own = own
        self._follow = follow
        self._now = now
        self._passed_at: dict[str, float] = {}  # when each server's last successful check began
        self._lineages: dict[str, Lineage] = {}  # of each server, at its last check
        self._versions: dict[str, str] = {}  # of each server; empty if it is too old to tell
        self._locks: dict[str, asyncio.Lock] = {}

    async def check(self, session: aiohttp.ClientSession, endpoint: Endpoint) -> None:
        """Verifies that the server at `endpoint` belongs to the agent's cluster, and has not been replaced.

        Concurrent checks of one address share a lookup. Raises ForeignServer, UntrustedServer,
        ServersUnreachable.
        """
        since = self._now()
        address = endpoint.address
        async with self._locks.setdefault(address, asyncio.Lock()):  # new connections share one check
            if self._passed_at.get(address, since) > since:
                return
            asked_at = self._now()
            try:
                answer = await look_up_cluster(session, endpoint)
            except ServerTooOld:
                self._record_version(address, "")
                raise
            except ServerBusy:
                # Accept a server that passed before. It is probably rate limiting, as the caller will see.
                if address in self._passed_at:
                    self._verify_lineage(address)
                    return
                raise
            self._record_version(address, answer.version)
            self._passed_at.pop(address, None)
            self._verify_trust_domain(address, answer.cluster.trust_domain, answer.is_restored)
            self._lineages[address] = Lineage.of(answer.lineage)
            self._verify_lineage(address)
            self._passed_at[address] = asked_at

    def _record_version(self, address: str, version: str) -> None:
        """Reports a server that is too old, once. The agent goes on using it, as it may have no other."""
        if is_too_old(version) and self._versions.get(address) != version:
            log.error("server is too old for this agent", error=too_old(f"server {address}", version))
        self._versions[address] = version

    def _verify_lineage(self, address: str) -> None:
        try:
            self._lineage.admit(address, self._lineages[address])
        except OldServer as error:
            self.foreign[address] = str(error)
            raise ForeignServer(str(error)) from None

    def _verify_trust_domain(self, address: str, theirs: str, is_restored: bool) -> None:
        own = self.own()
        if own and not theirs:
            raise ForeignServer(f"{address} is not part of a cluster yet")
        if own and theirs != own and not is_restored:
            reason = describe_other_cluster(address, theirs, own)
            if self.foreign.get(address) != reason:
                log.warning("skipping a server of another cluster", error=reason)
            self.foreign[address] = reason
            raise ForeignServer(reason)
        self.foreign.pop(address, None)
        if theirs != own:
            self._follow(theirs)


class CheckedConnector(aiohttp.TCPConnector):
    """Awaits `check` before the first request on each connection. A failed check closes the connection."""

    def __init__(self, check: Callable[[URL], Awaitable[None]] | None, **options: Any) -> None:
        super().__init__(**options)
        self._check_server = check
        self._checked: weakref.WeakSet[Any] = weakref.WeakSet()

    async def connect(self, req: aiohttp.ClientRequest, *more: Any, **named: Any) -> Connection:
        connection = await super().connect(req, *more, **named)
        if (protocol := connection.protocol) not in self._checked:
            try:
                if self._check_server:
                    await self._check_server(req.url)
            except WeftError, asyncio.CancelledError:
                connection.close()
                raise
            self._checked.add(protocol)
        return connection

    def abort_connections(self) -> None:
        for protocol in list(self._checked):
            if protocol.transport is not None:
                protocol.transport.abort()
