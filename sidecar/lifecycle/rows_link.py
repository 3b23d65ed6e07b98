"""Gets the rows of mesh discovery from the supervisor, and tells it which of them can be called.

Each message is a line of JSON. The supervisor sends `Rows.changes_since` with the `hosts` that it asks about,
and the answer is a `Readiness`. Its first message has all rows. The two may be of different versions.
"""

import asyncio
import contextlib
import json
import socket
from collections.abc import Callable, Collection
from functools import cache, partial
from typing import Any, NamedTuple

import structlog

from weft.host import socket_channel
from weft.kernel.aio import Tasks
from weft.protocol.ports import with_port
from weft.protocol.rows import LINE_BYTES_MAX, NO_ROWS, Readiness, Row

from ..config.snapshot import Snapshot
from ..policy.upstreams import target_ids
from .serving import Serving, status_of

FIRST_S = 5.0  # the longest wait for the first rows

log = structlog.get_logger(__name__)


class RowsLink:
    """Gives each change of the rows to `serving`, and then calls `on_change`."""

    def __init__(
        self, address: str, supervisor_pid: int, serving: Serving, on_change: Callable[[], None]
    ) -> None:
        self._address = address
        self._supervisor_pid = supervisor_pid
        self._serving = serving
        self._on_change = on_change
        self._has_begun = asyncio.Event()

    async def start(self, tasks: Tasks) -> None:
        """Returns once the rows are known, so that the first listeners serve the addresses given out."""
        tasks.spawn_loop(self._follow, "rows of mesh discovery")
        try:
            await asyncio.wait_for(self._has_begun.wait(), FIRST_S)
        except TimeoutError:
            log.warning("the supervisor has not sent the rows of mesh discovery; starting without them")

    async def _follow(self) -> None:
        with socket.socket(socket.AF_UNIX) as channel, contextlib.suppress(ConnectionError):
            channel.setblocking(False)
            channel.connect(f"\0{self._address}")  # uvloop cannot dial an abstract address
            if socket_channel.peer_pid(channel) == self._supervisor_pid:
                reader, writer = await asyncio.open_unix_connection(sock=channel.dup(), limit=LINE_BYTES_MAX)
                with contextlib.closing(writer):
                    await self._answer_each(reader, writer)
        self._has_begun.set()
        await asyncio.Event().wait()  # the supervisor has closed its view, so the rows stay as they are

    async def _answer_each(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        known = NO_ROWS
        while (line := await reader.readline()).endswith(b"\n"):
            message = json.loads(line)
            if message["version"] != known.version:
                known = known.changed(message)
                await self._serving.use_rows(known)
                self._on_change()
            self._has_begun.set()
            readiness = await self._readiness(message["hosts"])
            writer.write(json.dumps(readiness._asdict()).encode() + b"\n")
            await writer.drain()

    async def _readiness(self, hosts: Collection[str]) -> Readiness:
        snapshot = self._serving.snapshot
        switch = self._serving.switch
        if snapshot is None or switch is None:
            return Readiness(unrouted=list(hosts))
        return readiness_of(snapshot, await status_of(switch), hosts)


def readiness_of(snapshot: Snapshot, status: dict[str, Any], hosts: Collection[str]) -> Readiness:
    """`status` is the switch's. Its workers may lag behind `snapshot`."""
    workers = status.get("workers", [status])
    versions = {(worker.get("index"), worker.get("rows_version")) for worker in workers}
    if versions != {(snapshot.index, snapshot.rows.version)}:
        return Readiness(unrouted=list(hosts))
    bound = [set(worker["listeners"].values()) for worker in workers]
    unbound = {address for worker in workers for address in worker["unbound_listeners"].values()}
    rows = {host: snapshot.rows.by_host.get(host) for host in hosts}
    reach_of = cache(partial(_reach_of, snapshot))
    return Readiness(
        bound=[at.port for at in snapshot.row_listeners if all(str(at) in its for its in bound)],
        taken=[at.port for at in snapshot.row_listeners if str(at) in unbound],
        unrouted=[host for host, row in rows.items() if not row or row.service not in snapshot.upstreams],
        unknown=[host for host, row in rows.items() if row and not _is_known(row, reach_of)],
    )


class _Reach(NamedTuple):
    """Where the calls to one port of a service can go."""

    healthy: set[str]  # the keys of the instances
    has_all: bool  # a route leads to the whole service

    def covers(self, row: Row) -> bool:
        """Whether it has the row's instance as healthy, or any one if its routes leave that out."""
        return row.instance_key in self.healthy if self.has_all else bool(self.healthy)


def _is_known(row: Row, reach_of: Callable[[str, str], _Reach]) -> bool:
    return all(reach_of(row.service, port).covers(row) for port in row.ports)


def _reach_of(snapshot: Snapshot, service: str, port: str) -> _Reach:
    upstream = snapshot.upstreams.get(with_port(service, port))
    routed = [snapshot.targets[target_id] for target_id in set(target_ids(upstream))] if upstream else []
    targets = [*routed, *(snapshot.targets[other] for target in routed for other in target.failover)]
    healthy = {instance.key for target in targets for instance in target.instances if instance.healthy}
    has_all = any(target.destination == service and not target.subset for target in routed)
    return _Reach(healthy, has_all)
