"""Tracks which sidecars are connected, and whether each has accepted its configuration.

A server knows only its own subscribers. It asks the other servers for a complete list.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import NamedTuple

import grpc
import structlog

from weft.kernel.aio import Tasks
from weft.kernel.errors import WeftError
from weft.kernel.troubles import Trouble
from weft.pb.mesh.v1.mesh_pb2 import DataPlane
from weft.pb.server.v1.server_pb2 import ProxiesRequest, ProxiesResponse
from weft.pb.server.v1.server_pb2 import ProxyStatus as ProxyMessage
from weft.telemetry.logs import without_secrets

from ..catalog.tables.services import get_instance, sidecars_of, split_instance_key
from ..cluster.forward import LeaderClient
from ..cluster.servers import GRPC_META, ServerEntry, other_servers
from ..identity.server_proof import ServerProof
from ..replica.port import Log

log = structlog.get_logger(__name__)

REFUSED = "refused"
STALE = "stale"
WAITING = "waiting"
SYNCED = "synced"
# A data plane's status report is truncated to these limits. The agent logs the full report.
GAPS_MAX = 32
LINE_CHARS_MAX = 1000
NAME_CHARS_MAX = 64
LEFT_MIN = 1024  # the proxies that have left are pruned at this number, and then whenever it has doubled
TOO_OLD_SHOWN_MS = 120_000  # after its last attempt; such a proxy dials one of the servers every 10 s


@dataclass(slots=True)
class ProxyStatus:
    """The status of one sidecar's configuration stream. Times are Unix milliseconds."""

    instance_key: str
    service: str
    sidecar_version: str
    since_ms: int
    index: int = 0  # catalog index of the newest configuration that the sidecar accepted
    sent_index: int = 0
    waiting: bool = False  # the sidecar has not acknowledged the newest configuration
    refused: str = ""  # the parts of the newest configuration that the sidecar cannot obey
    features: frozenset[str] = frozenset()  # from the sidecar's Hello message
    data_plane: DataPlane | None = None  # None if the proxy is Weft's own sidecar
    is_stale: bool = False  # nothing shows that it is current; set only in the result of a check
    is_silent: bool = False  # it has not answered a heartbeat in time
    troubles: tuple[Trouble, ...] = ()  # only its own server knows these two
    row_key: str = ""  # of the proxy's own row in the catalog; only its own server knows it
    held_index: int = 0  # as of this index, the subscriber needs nothing that it has not accepted
    confirmed_index: int = 0  # the same, but its xDS clients have accepted it too, and it is on its disk
    has_left: bool = False  # the stream has ended; lists have such a proxy only if it is too old
    has_unsaved_rules: bool = False  # a restart could bring back older rules
    process_id: bytes = b""
    other_processes: int = 0  # of its instance, as after a hot restart
    roots_digest: bytes = b""  # of the servers' roots that it has saved; only its own server knows it

    @property
    def is_too_old(self) -> bool:
        """Whether its server has refused it. `refused` says why."""
        return self.has_left and bool(self.refused)

    @property
    def state(self) -> str:
        plane = self.data_plane or self
        if self.reason or self.is_stale:
            return REFUSED if self.reason else STALE
        return WAITING if self.waiting or plane.waiting else SYNCED

    @property
    def reason(self) -> str:
        """Describes the configuration that the sidecar, or the agent and its xDS clients, refused."""
        return "; ".join(filter(None, (self.refused, self.data_plane and self.data_plane.refused)))

    def set_data_plane(self, plane: DataPlane) -> None:
        gaps = [line[:LINE_CHARS_MAX] for line in plane.gaps[:GAPS_MAX]]
        if len(plane.gaps) > GAPS_MAX:
            gaps.append(f"{len(plane.gaps) - GAPS_MAX} more are in the agent's log")
        self.data_plane = DataPlane(
            name=plane.name[:NAME_CHARS_MAX],
            version=plane.version[:NAME_CHARS_MAX],
            gaps=gaps,
            refused=without_secrets(plane.refused[:LINE_CHARS_MAX]),
            waiting=plane.waiting,
        )
        self.on_current(self.held_index)

    def on_current(self, index: int) -> None:
        """Records that the subscriber has accepted all that it needs as of the catalog's `index`."""
        self.held_index = max(self.held_index, index)
        is_held_back = self.data_plane and (self.data_plane.waiting or self.data_plane.refused)
        if not (is_held_back or self.has_unsaved_rules):
            self.confirmed_index = self.held_index

    def set_troubles(self, troubles: tuple[Trouble, ...]) -> None:
        self.troubles = troubles
        self.on_current(self.held_index)

    def on_sent(self, index: int) -> None:
        self.sent_index = index
        self.waiting = True

    def on_ack(self, refused: str, *, is_taken: bool) -> None:
        """Records an acknowledgement. A sidecar may accept a configuration and still refuse parts of it."""
        self.waiting = False
        self.refused = refused
        if is_taken:
            self.index = self.sent_index
            self.on_current(self.index)


class ConnectedProxy(NamedTuple):
    server: str
    proxy: ProxyStatus


class Proxies:
    """Lists connected sidecars. `own_name` is this server's node. `to_leader` is None on a lone server.
    `check_local` compares this server's sidecars with what the cluster has committed."""

    def __init__(
        self,
        replica: Log,
        to_leader: LeaderClient | None,
        proof: ServerProof,
        own_name: str,
        now_ms: Callable[[], int],
        check_local: Callable[[Sequence[ProxyStatus]], Awaitable[Sequence[ProxyStatus]]],
    ) -> None:
        self._check_local = check_local
        self._log = replica
        self._to_leader = to_leader
        self._proof = proof
        self._own_name = own_name
        self._now_ms = now_ms
        self._local: dict[int, ProxyStatus] = {}
        self._left: dict[str, int] = {}  # what proxies had confirmed when their streams ended
        self._left_max = LEFT_MIN
        self._too_old: dict[str, ProxyStatus] = {}  # by `row_key`, in the order of their last attempts

    @contextmanager
    def track_subscription(
        self, instance_key: str, service: str, sidecar_version: str
    ) -> Iterator[ProxyStatus]:
        status = ProxyStatus(instance_key, service, sidecar_version, self._now_ms())
        status.row_key = self._own_key(instance_key)
        self._local[id(status)] = status
        try:
            yield status
        finally:
            del self._local[id(status)]
            self._remember(status)

    def _remember(self, status: ProxyStatus) -> None:
        self._forget_too_old()
        was_too_old = self._too_old.pop(status.row_key, None) is not None
        if status.is_too_old:
            self._too_old[status.row_key] = status
            if not was_too_old:
                log.warning("proxy refused", instance=status.instance_key, error=status.refused)
        if status.confirmed_index and not status.other_processes:
            self._left[status.row_key] = status.confirmed_index
        if len(self._left) > self._left_max:
            state = self._log.view()
            self._left = {key: index for key, index in self._left.items() if get_instance(state, key)}
            self._left_max = max(LEFT_MIN, 2 * len(self._left))

    def _forget_too_old(self) -> None:
        shown_since_ms = self._now_ms() - TOO_OLD_SHOWN_MS
        for status in list(takewhile(lambda old: old.since_ms < shown_since_ms, self._too_old.values())):
            del self._too_old[status.row_key]

    @property
    def too_old(self) -> list[ProxyStatus]:
        """The registered proxies that this server has lately refused, and does not serve now."""
        self._forget_too_old()
        state = self._log.view()
        unserved = self._too_old.keys() - {status.row_key for status in self._local.values()}
        return [self._too_old[key] for key in unserved if get_instance(state, key)]

    def _own_key(self, key: str) -> str:
        """Returns the key of the proxy's own row. A credential may name its application instead."""
        state = self._log.view()
        row = get_instance(state, key)
        sidecar = next(sidecars_of(state, row), None) if row and not row.kind else None
        return sidecar.instance_key if sidecar else key

    @property
    def local(self) -> tuple[ProxyStatus, ...]:
        return tuple(self._local.values())

    def live_nodes(self) -> set[str]:
        """Returns the nodes with a sidecar that is connected to this server, and answers its heartbeats."""
        return {
            split_instance_key(proxy.instance_key)[1] for proxy in self._local.values() if not proxy.is_silent
        }

    async def list_local(self, *, checks_state: bool) -> Sequence[ProxyStatus]:
        connected = await self._check_local(self.local) if checks_state and self._local else self.local
        return [*connected, *self.too_old]

    async def list_all(
        self, *, checks_state: bool = False
    ) -> tuple[tuple[ConnectedProxy, ...], tuple[str, ...]]:
        """Returns all sidecars, sorted by instance, and the names of the servers that did not answer.

        With `checks_state`, each server first compares its sidecars with what the cluster has committed.
        Without it, a sidecar that lacks a change may still show as `synced`.
        """
        rows = self.other_servers()
        local, answers = await asyncio.gather(
            self.list_local(checks_state=checks_state),
            asyncio.gather(
                *(self.ask_server(row, ProxiesRequest(checks_state=checks_state)) for row in rows)
            ),
        )
        proxies = [ConnectedProxy(self._own_name, status) for status in local]
        for row, answer in zip(rows, answers, strict=True):
            proxies += [
                ConnectedProxy(row.node.name, status)
                for status in map(_from_message, answer.proxies if answer else ())
            ]
        silent = (row.node.name for row, answer in zip(rows, answers, strict=True) if answer is None)
        return tuple(sorted(_without_repeated_refusals(proxies), key=_list_order)), tuple(silent)

    async def local_confirmations(self, keys: Collection[str]) -> list[ProxyStatus]:
        """Returns what this server knows of each process of the proxies whose own rows have these keys. Of
        two streams of one process, the one that has confirmed less counts."""
        wanted = set(keys)
        connected = [status for status in self._local.values() if status.row_key in wanted]
        checked = await self._check_local(connected) if connected else ()
        refused = [status for status in self.too_old if status.row_key in wanted]
        found = {
            (status.row_key, status.process_id): replace(status, instance_key=status.row_key)
            for status in (*refused, *sorted(checked, key=lambda status: -status.confirmed_index))
        }
        left = (wanted & self._left.keys()).difference(key for key, _ in found)
        return [
            *found.values(),
            *(ProxyStatus(key, "", "", 0, confirmed_index=self._left[key], has_left=True) for key in left),
        ]

    async def find_confirmations(
        self, needed: Mapping[str, int], timeout_s: float
    ) -> tuple[dict[str, ProxyStatus], set[str]]:
        """Asks all servers what the proxies have confirmed, until each has reached its `needed` index.

        Returns the best status of each proxy that a server knows, and the servers that did not tell in time.
        """
        best: dict[str, ProxyStatus] = {}
        known = defaultdict[str, list[ProxyStatus]](list)
        missing = set(needed)
        rows = self.other_servers()
        silent = {self._own_name, *(row.node.name for row in rows)}
        request = ProxiesRequest(confirming=needed)

        def take(statuses: Iterable[ProxyStatus]) -> None:
            for status in statuses:
                if (key := status.instance_key) in needed:
                    known[key].append(status)
                    best[key] = _of_all_processes(known[key])
                    if best[key].confirmed_index >= needed[key]:
                        missing.discard(key)
                    else:
                        missing.add(key)

        async def ask_here() -> None:
            take(await self.local_confirmations(needed))
            silent.discard(self._own_name)

        async def ask(row: ServerEntry) -> None:
            if (answer := await self.ask_server(row, request, timeout_s)) is not None:
                take(map(_from_message, answer.proxies))
                silent.discard(row.node.name)

        if not needed:
            return {}, set()
        tasks = Tasks()
        asking = {tasks.spawn(ask_here(), "own confirmations")}
        asking.update(tasks.spawn(ask(row), f"confirmations at {row.node.name}") for row in rows)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    while asking and missing:
                        _, asking = await asyncio.wait(asking, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await tasks.close()
        return best, silent

    def other_servers(self) -> Sequence[ServerEntry]:
        return other_servers(self._log.view(), self._log.status().server_id) if self._to_leader else ()

    async def ask_server(
        self, row: ServerEntry, request: ProxiesRequest, timeout_s: float = 0
    ) -> ProxiesResponse | None:
        """Asks another server for its sidecars. Returns None if the server does not answer."""
        assert self._to_leader is not None  # for the type checker
        try:
            return await self._to_leader.list_proxies(
                row.address(GRPC_META), request, (self._proof.metadata(),), timeout_s
            )
        except grpc.aio.AioRpcError as error:
            reason = f"{error.code().name}: {error.details()}"
        except WeftError as error:
            reason = str(error)
        log.info("failed to list a server's sidecars", server=row.node.name, error=reason)
        return None


def _without_repeated_refusals(proxies: Sequence[ConnectedProxy]) -> list[ConnectedProxy]:
    """A proxy that is too old dials each server in turn. Keeps one refusal, or none if it has a stream."""
    connected = [entry for entry in proxies if not entry.proxy.is_too_old]
    served = {entry.proxy.instance_key for entry in connected}
    refused = {entry.proxy.instance_key: entry for entry in proxies if entry.proxy.instance_key not in served}
    return [*connected, *refused.values()]


def _list_order(entry: ConnectedProxy) -> tuple[str, str]:
    return entry.proxy.instance_key, entry.server


def _of_all_processes(statuses: Sequence[ProxyStatus]) -> ProxyStatus:
    """Returns the best status of one proxy, with the index that all its processes have confirmed."""
    others = max(status.other_processes for status in statuses)
    by_process = dict[bytes, int]()
    for status in statuses:
        if not (others and status.has_left):
            by_process[status.process_id] = max(status.confirmed_index, by_process.get(status.process_id, 0))
    indexes = sorted(by_process.values(), reverse=True)
    index = indexes[others] if others < len(indexes) else 0
    return replace(max(statuses, key=_rank), confirmed_index=index, other_processes=others)


def _rank(status: ProxyStatus) -> tuple[bool, bool, bool, int]:
    return not status.has_left, status.is_too_old, not status.is_stale, status.confirmed_index


def proxies_response(statuses: Sequence[ProxyStatus]) -> ProxiesResponse:
    return ProxiesResponse(
        proxies=[
            ProxyMessage(
                instance_key=status.instance_key,
                service=status.service,
                sidecar_version=status.sidecar_version,
                since_unix_ms=status.since_ms,
                index=status.index,
                sent_index=status.sent_index,
                waiting=status.waiting or status.is_stale,
                is_stale=status.is_stale,
                refused=status.refused,
                features=sorted(status.features),
                data_plane=status.data_plane,
                confirmed_index=status.confirmed_index,
                has_left=status.has_left,
                has_unsaved_rules=status.has_unsaved_rules,
                process_id=status.process_id,
                other_processes=status.other_processes,
            )
            for status in statuses
        ],
    )


def _from_message(message: ProxyMessage) -> ProxyStatus:
    return ProxyStatus(
        message.instance_key,
        message.service,
        message.sidecar_version,
        message.since_unix_ms,
        message.index,
        message.sent_index,
        message.waiting,
        message.refused,
        frozenset(message.features),
        message.data_plane if message.HasField("data_plane") else None,
        message.is_stale,
        confirmed_index=message.confirmed_index,
        has_left=message.has_left,
        has_unsaved_rules=message.has_unsaved_rules,
        process_id=message.process_id,
        other_processes=message.other_processes,
    )
