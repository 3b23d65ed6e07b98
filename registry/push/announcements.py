"""Tells the proxies the servers' addresses when a stream opens and at each change, as a lease does."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NoReturn

from weft.identity.credential import ADDRESSES_MAX
from weft.kernel.pacing import READS, Pacer

from ..catalog.servers import SERVER_SERVICE
from ..catalog.tables.services import watch_service
from ..replica.port import Log
from .deltas import OutgoingDelta
from .pusher import Stream

RECHECK_S = 600.0  # only bounds a wait: a change of the servers ends it at once


class Announcements:
    """`servers` returns the gRPC addresses of all servers."""

    def __init__(self, replica: Log, servers: Callable[[], tuple[str, ...]]) -> None:
        self._log = replica
        self._servers = servers
        self._announced: dict[Stream, tuple[str, ...]] = {}

    @contextmanager
    def to(self, stream: Stream) -> Iterator[None]:
        self._announced[stream] = ()
        try:
            self._announce(stream)
            yield
        finally:
            del self._announced[stream]

    async def run(self) -> NoReturn:
        pacer = Pacer(READS)
        key = watch_service(SERVER_SERVICE)
        while True:
            index = self._log.view().index_of(key)
            for stream in list(self._announced):
                await pacer.wait_turn()
                if stream in self._announced:
                    self._announce(stream)
            await self._log.wait((key,), index, RECHECK_S)

    def _announce(self, stream: Stream) -> None:
        addresses = self._servers()[:ADDRESSES_MAX]
        if addresses != self._announced[stream]:
            stream.outbox.put(OutgoingDelta(0, 0, (), (), servers=addresses))
            self._announced[stream] = addresses
