"""Runs one peering stream. The dialling and the inviting cluster use the same code.

Reading, applying, sending and heartbeats are separate tasks. The reader never waits for a write, so two peers
with full buffers cannot block each other.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NoReturn

from weft.kernel.aio import Tasks
from weft.kernel.errors import WeftError
from weft.kernel.limits import BUNDLE_ROOTS_MAX
from weft.kernel.steps import Steps
from weft.pb.catalog.v1.peering_pb2 import PeerFence, PeerServers
from weft.pb.peering.v1 import peering_pb2 as pb
from weft.protocol.server_roots import roots_digest

from ..catalog.cross_table.peerings import peering_command, update_link
from ..catalog.state import State, WatchKey
from ..catalog.tables.peer_links import WATCH_PEER_LINKS, PeerLink, link_if_current
from ..catalog.tables.peer_trust import PEER_TRUST
from ..catalog.tables.peerings import established_peer
from ..catalog.tables.shared_roles import ROLE_IMPORTS
from ..errors import InvalidCommand, NotReady
from . import limits
from .admission import check_version, digest
from .dependencies import PeeringDeps
from .errors import LinkBroken, PeeringRefused, StreamRestart
from .freshness import Freshness
from .inbox import Inbox
from .outbox import Outbox, Watches
from .role_outbox import RoleOutbox
from .token import validate_servers
from .transport import CLOSE_S, FrameStream

WATCH_S = 3600.0  # each export is rechecked after 1 to 2 times this long, even if no watch fired
RETRY_REFUSED_S = 30.0  # how often refused parts are sent again, in case the peer now accepts them
_REPLACED = "the peering was deleted, restored or renewed"


class Session:
    """One stream to a peer. It calls `on_heartbeat` after each heartbeat that it receives. Raises LinkBroken
    if `fence` is outdated, because the peering was deleted, restored or renewed."""

    def __init__(
        self,
        parts: PeeringDeps,
        wire: FrameStream,
        fence: PeerFence,
        version: str,
        on_heartbeat: Callable[[], None],
    ) -> None:
        peering = established_peer(parts.log.view(), fence.name)
        if peering is None:
            raise LinkBroken(_REPLACED)
        self._parts = parts
        self._now = parts.clock.monotonic
        self._on_heartbeat = on_heartbeat
        self.wire = wire
        self.fence = fence
        self.version = version  # the peer's Weft version, or "" if it names none
        self.freshness = Freshness(self._now())
        self._peering = peering
        self._consent = self._role_import_index(parts.log.view())
        self.inbox = Inbox(peering, accepts_roles=bool(self._consent))
        self.outbox: Outbox | None = None  # None until the peer's inventory arrives
        self.held_roots: tuple[bytes, ...] = ()  # digests of our CA roots that the peer has stored
        self.server_roots_digest = b""  # of our servers' roots, as a dialler has stored them
        self.servers: PeerServers | None = None  # the inviting cluster's addresses and TLS roots
        self.clock_difference_ms = 0
        # These three times are by our wall clock, for display.
        self.heartbeat_ms = 0
        self.received_ms = 0
        self.sent_ms = 0
        self._tasks = Tasks()
        self._watches: dict[str, asyncio.Task[None]] = {}
        self._updates: asyncio.Queue[pb.Update] = asyncio.Queue(limits.UPDATES_IN_FLIGHT_MAX)
        self._work = asyncio.Event()
        self._beat_now = asyncio.Event()
        self._heartbeat_sent = asyncio.Event()
        self._ended: asyncio.Future[WeftError] = asyncio.get_running_loop().create_future()

    async def run(self, first: pb.Frame | None = None) -> NoReturn:
        """Sends `first`, if given, and runs the stream. Always raises the WeftError that ended it."""
        try:
            if first:
                await self.wire.write(first)
            loops = self._read_loop, self._apply_loop, self._send_loop, self._heartbeat_loop, self._watchdog
            reader, *_ = [
                self._tasks.spawn(self._run_task(loop), f"peering {loop.__name__}") for loop in loops
            ]
            error = await self._ended
            await self.wire.close(error)
            await asyncio.wait((reader,), timeout=CLOSE_S)  # cancelling at once would drop the Close frame
            raise error
        finally:
            self._ended.cancel()
            await self._tasks.close()

    @property
    def is_open(self) -> bool:
        return not self._ended.done()

    @property
    def end_reason(self) -> WeftError:
        return LinkBroken("the peer ended the stream") if self._ended.cancelled() else self._ended.result()

    async def _run_task(self, work: Callable[[], Awaitable[None]]) -> None:
        reason: WeftError = LinkBroken("the stream ended unexpectedly; see the leader's log")
        try:
            await work()
        except WeftError as error:
            reason = error
        finally:
            self.end(reason)

    def end(self, reason: WeftError) -> None:
        if self.is_open:
            self._ended.set_result(reason)

    def _require_link(self, state: State) -> PeerLink:
        link = link_if_current(state, self.fence)
        if link is None:
            raise LinkBroken(_REPLACED)
        return link

    def _role_import_index(self, state: State) -> int:
        row = state[ROLE_IMPORTS].get((self.fence.name,))
        return row.indexes.create if row else 0

    def has_synced_roles(self, state: State) -> bool:
        return self._consent == self._role_import_index(state) and self.freshness.fresh_at is not None

    async def _watchdog(self) -> None:
        replica = self._parts.log
        while True:
            self._require_link(replica.view())
            if self._consent != self._role_import_index(replica.view()):
                raise StreamRestart("the peer's roles were accepted or rejected")
            if not replica.status().is_leader:
                raise LinkBroken("the leader has changed")
            if self._now() - self.freshness.echo_received_at > limits.HEARTBEAT_TIMEOUT_S:
                raise LinkBroken(
                    f"no heartbeat was answered for {limits.HEARTBEAT_TIMEOUT_S:g} s; check the link"
                )
            await replica.wait((WATCH_PEER_LINKS,), replica.view().index, limits.HEARTBEAT_S / 4)

    # From the peer

    async def _read_loop(self) -> None:
        while True:
            began = self._now()
            for _ in range(limits.FRAMES_PER_S_MAX):
                self._receive(await self.wire.read())
            await asyncio.sleep(began + 1 - self._now())

    def _receive(self, frame: pb.Frame) -> None:
        match frame.WhichOneof("body"):
            case "heartbeat":
                self._receive_heartbeat(frame.heartbeat)
            case "inventory" if self.outbox is None:
                held = frame.inventory
                check_version(self.fence.name, self.version)
                roles = None
                if held.accepts_roles:
                    roles = RoleOutbox(self._peering, held.acl, self._parts.secret_box)
                self.outbox = Outbox(self.fence.name, held, self._now(), roles)
                self._work.set()
            case "ack" if self.outbox:
                self.outbox.acknowledge(frame.ack)
                self._work.set()
            case "update":
                if self._updates.full():
                    raise PeeringRefused(f"more than {limits.UPDATES_IN_FLIGHT_MAX} updates are in flight")
                self._updates.put_nowait(frame.update)
            case None:
                pass  # a frame from a newer version
            case kind:
                raise PeeringRefused(f"a frame came out of order: {kind}")

    def _receive_heartbeat(self, beat: pb.Heartbeat) -> None:
        self.freshness.on_heartbeat(beat, self._now())
        self.heartbeat_ms = self._parts.writer.now_ms()
        self.clock_difference_ms = beat.time_ms - self.heartbeat_ms
        self.held_roots = tuple(beat.held_roots[:BUNDLE_ROOTS_MAX])
        self.server_roots_digest = beat.server_roots_digest
        if beat.HasField("servers"):
            validate_servers(beat.servers.addresses, beat.servers.roots_pem)
            self.servers = PeerServers(addresses=beat.servers.addresses, roots_pem=beat.servers.roots_pem)
        self._on_heartbeat()

    async def _apply_loop(self) -> None:
        writer = self._parts.writer
        inventory = await self._run_in_slices(self.inbox.inventory(writer.view()))
        # Send a heartbeat before the inventory. The peer needs a ping to echo when it reports its first sync.
        await self._heartbeat_sent.wait()
        await self.wire.write(pb.Frame(inventory=inventory))
        while True:
            update = await self._updates.get()
            try:
                command, ack = await self._run_in_slices(self.inbox.check_update(writer.view(), update))
            except InvalidCommand as error:
                raise PeeringRefused(f"an update is refused: {error}") from None
            if command.ListFields():
                command.fence.CopyFrom(self.fence)
                await writer.propose(peering_command(import_from_peer=command))
                self.received_ms = writer.now_ms()
            await self.wire.write(pb.Frame(ack=ack))
            if command.HasField("trust"):
                self._beat_now.set()

    async def _run_in_slices[T](self, steps: Steps[T]) -> T:
        try:
            while True:
                ends = self._now() + limits.SLICE_S
                next(steps)
                while self._now() < ends:
                    next(steps)
                await asyncio.sleep(0)
        except StopIteration as done:
            result: T = done.value
            return result

    # To the peer

    async def _send_loop(self) -> None:
        await self._work.wait()
        outbox = self.outbox
        is_synced = False
        assert outbox is not None  # `_work` is first set when the outbox is created
        # The inviter confirms the connection count. The dialler stored it before it sent its inventory.
        if not self._require_link(self._parts.log.view()).dials:
            await self._parts.writer.propose(update_link(self.fence, confirmed=self.fence.connections))
        while True:
            self._work.clear()
            while outbox.has_work:
                if update := self._next_update(outbox):
                    await self.wire.write(pb.Frame(update=update))
                    self.sent_ms = self._parts.writer.now_ms()
                await asyncio.sleep(0)
            if not is_synced and (is_synced := outbox.lag_s(self._now()) is not None):
                self._beat_now.set()
            await self._work.wait()

    def _next_update(self, outbox: Outbox) -> pb.Update | None:
        state = self._parts.log.view()
        self._require_link(state)
        update, watches = outbox.next_update(state, self._now)
        self._watch_all(watches, state.index)
        return update

    def _watch_all(self, watches: Watches, index: int) -> None:
        """Starts one watch task per exported item, so that a change costs the same however many there are."""
        for subject, keys in watches.items():
            if old := self._watches.pop(subject, None):
                old.cancel()
            if keys and self.is_open:
                self._watches[subject] = self._tasks.spawn(self._watch(subject, keys, index), "export watch")

    async def _watch(self, subject: str, keys: tuple[WatchKey, ...], index: int) -> None:
        with suppress(NotReady):  # the log is closing; `_watchdog` reports that
            await self._parts.log.wait(keys, index, WATCH_S * (1 + self._parts.random()))
            self._mark_changed(subject)

    def _mark_changed(self, subject: str) -> None:
        if self.outbox:
            self.outbox.mark_changed(subject, self._now())
            self._work.set()

    async def _heartbeat_loop(self) -> None:
        announced = None
        retried_at = self._now()
        while True:
            self._beat_now.clear()
            # Confirm our leadership first: a deposed leader must not tell the peer that its data is current.
            await self._parts.log.read_index()
            beat = self._build_heartbeat()
            link = self._require_link(self._parts.log.view())
            if link.dials:
                beat.server_roots_digest = roots_digest(link.server_roots_pem)
            elif announced != (servers := self._parts.advertised_servers(has_external=bool(link.addresses))):
                beat.servers.CopyFrom(announced := servers)
            await self.wire.write(pb.Frame(heartbeat=beat))
            self._heartbeat_sent.set()
            if self.outbox and self._now() - retried_at >= RETRY_REFUSED_S:
                retried_at = self._now()
                for subject in self.outbox.subjects_to_retry():
                    self._mark_changed(subject)
            with suppress(TimeoutError):
                async with asyncio.timeout(limits.HEARTBEAT_S):
                    await self._beat_now.wait()

    def _build_heartbeat(self) -> pb.Heartbeat:
        now = self._now()
        outbox = self.outbox
        beat = self.freshness.build_heartbeat(now, outbox.lag_s(now) if outbox else None, self.unacknowledged)
        beat.time_ms = self._parts.writer.now_ms()
        if trust := self._parts.log.view()[PEER_TRUST].get((self.fence.name,)):
            beat.held_roots.extend(map(digest, trust.decode().roots_der))
        return beat

    @property
    def unacknowledged(self) -> int:
        return self.outbox.pending_count if self.outbox else 0
