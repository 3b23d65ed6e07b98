"""Remembers the latest restore of its cluster that an agent has seen, so that it avoids the old servers.

A restore into new servers, or a recovery, begins a new branch of the cluster's history. A `Lineage`
identifies the branch and the time of the last restore.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import structlog

from weft.kernel.errors import WeftError
from weft.kernel.files import read_private
from weft.kernel.saver import saver_of
from weft.protocol.lineage import Lineage

from .errors import OldServer

log = structlog.get_logger(__name__)

FILE = "LINEAGE"


class KnownLineage:
    """Remembers the latest restore or recovery of the cluster, so that the agent avoids replaced servers.

    It is saved in a file in `directory`. Without a `directory`, nothing is stored. `on_switch` is called when
    the agent moves to a restored or recovered cluster, and must close the connections to the old servers.
    """

    def __init__(self, directory: Path | None = None, on_switch: Callable[[], None] = lambda: None) -> None:
        self._on_switch = on_switch
        self._file = directory / FILE if directory else None
        self._lineage = Lineage()
        self._refused: set[str] = set()
        self._changed = asyncio.Event()
        if self._file and self._file.exists():
            with suppress(WeftError):  # the next server's answer replaces a damaged file
                self._lineage = Lineage.parse(read_private(self._file, "lineage").decode(errors="replace"))

    @property
    def has_refused(self) -> bool:
        return bool(self._refused)

    def admit(self, address: str, theirs: Lineage) -> None:
        """Compares the last restore that the server at `address` reports (`theirs`) with the one known here.

        Switches to that server's cluster if it has replaced the known one. Raises OldServer if a restore or a
        recovery has replaced that server's cluster.
        """
        own = self._lineage
        if own.supersedes(theirs):
            reason = own.describe_old_server(address)
            if address not in self._refused:
                self._refused.add(address)
                log.error("skipping a server from before a restore or recovery", error=reason)
            raise OldServer(reason)
        self._refused.discard(address)
        self._lineage = own.after_meeting(theirs)
        if theirs.supersedes(own):
            log.warning("following the restored or recovered cluster", server=address)
            self._on_switch()
        if self._lineage != own and (own.restored_ms or theirs.restored_ms):
            self._changed.set()

    async def run(self) -> None:
        """Saves the identity of the latest restore whenever `admit` sees a new one. Runs until cancelled."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            if self._file:
                saver_of(self._file.parent).save(self._file, self._lineage.to_text().encode())
