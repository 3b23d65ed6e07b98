"""Tells the proxies the servers' addresses and roots at a stream's start and at each change."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NoReturn

from weft.identity.credential import ADDRESSES_MAX
from weft.kernel.pacing import READS, Pacer
from weft.protocol.server_roots import roots_digest

from ..catalog.servers import SERVER_SERVICE
from ..catalog.tables.services import watch_service
from ..replica.port import Log
from .deltas import OutgoingDelta
from .pusher import Stream

RECHECK_S = 1.0  # the roots come from a file; a change of the servers ends the wait at once


class Announcements:
    """`servers` returns the gRPC addresses of all servers, and `roots_pem` their roots."""

    def __init__(
        self, replica: Log, servers: Callable[[], tuple[str, ...]], roots_pem: Callable[[], str]
    ) -> None:
        self._log = replica
        self._servers = servers
        self._roots_pem = roots_pem
        self._addresses: dict[Stream, tuple[str, ...]] = {}
        self._digests: dict[Stream, bytes] = {}

    @contextmanager
    def to(self, stream: Stream, *, wants_addresses: bool) -> Iterator[None]:
        """A proxy that has named no roots cannot follow them."""
        if wants_addresses:
            self._addresses[stream] = ()
        if stream.status.roots_digest:
            self._digests[stream] = stream.status.roots_digest
        try:
            self._announce(stream)
            yield
        finally:
            self._addresses.pop(stream, None)
            self._digests.pop(stream, None)

    async def run(self) -> NoReturn:
        pacer = Pacer(READS)
        key = watch_service(SERVER_SERVICE)
        announced = None
        while True:
            index = self._log.view().index_of(key)
            if announced != (news := (index, self._roots_pem())):
                announced = news
                for stream in list(self._addresses | self._digests):
                    await pacer.wait_turn()
                    self._announce(stream)
            await self._log.wait((key,), index, RECHECK_S)

    def _announce(self, stream: Stream) -> None:
        addresses = self._servers()[:ADDRESSES_MAX]
        if self._addresses.get(stream, addresses) != addresses:
            stream.outbox.put(OutgoingDelta(0, 0, (), (), servers=addresses))
            self._addresses[stream] = addresses
        pem = self._roots_pem()
        digest = roots_digest(pem)
        if self._digests.get(stream, digest) != digest:
            stream.outbox.put(OutgoingDelta(0, 0, (), (), server_roots_pem=pem))
            self._digests[stream] = digest
