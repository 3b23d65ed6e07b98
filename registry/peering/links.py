"""The leader keeps one stream to each peer. It dials or accepts the stream, and stores its health in Raft."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NoReturn

import structlog

from weft.kernel.aio import Tasks
from weft.kernel.backoff import exponential_delay, with_jitter
from weft.kernel.clock import Clock
from weft.kernel.errors import WeftError
from weft.kernel.escape import printable
from weft.pb.catalog.v1.peering_pb2 import ForgetPeering, PeerHealth, PeerServers
from weft.pb.peering.v1 import peering_pb2 as pb

from ..catalog.cross_table.peerings import peering_command, update_link
from ..catalog.tables.peer_health import health_of
from ..catalog.tables.peer_links import DELETED_LINKS, PEER_LINKS, WATCH_PEER_LINKS, PeerLink
from ..catalog.tables.peerings import PEERINGS
from ..catalog.tables.roots import active_root
from ..errors import NotReady
from . import limits
from .admission import COPY_REMEDY, authenticate, check_connection_count, digest, supported_versions
from .dependencies import PeeringDeps
from .dial_paths import DialPath, gateways_on_path, is_withdrawn, merge_addresses, paths_for_link
from .errors import (
    DiallerIsCopy,
    InviterIsCopy,
    LinkBroken,
    PeeringDeleted,
    PeerTooOld,
    StreamRestart,
    UnknownToPeer,
    sanitise_text,
)
from .session import Session
from .transport import FrameStream, connect

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 0.25  # how often a server checks whether it has become the leader
IDLE_S = 60.0  # the same interval while there are no peers; a new peering ends the wait early
PAUSE_S = 0.02  # the minimum time between two checks of one peer


@dataclass(slots=True)
class PeerState:
    session: Session | None = None  # the newest session, which may have ended
    error: str = ""
    explained: Session | None = None  # the newest session at the time when `error` was set
    fresh_at: float | None = None  # the monotonic time up to which our imports are known to be current
    recorded_at: float = 0.0
    started_at: float = 0.0  # the monotonic time at which `session` began
    tried: list[str] = field(default_factory=list)  # the addresses connected to, the most recent last
    path: DialPath | None = None  # the network path of the last stream that we dialled
    # Two flags of the last dial's preferred path: it used our mesh gateway, and it used the peer's.
    best: tuple[bool, bool] = (False, False)
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    admitting: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def open_session(self) -> Session | None:
        return self.session if self.session and self.session.is_open else None

    def on_heartbeat(self) -> None:
        if self.session and self.session.freshness.fresh_at is not None:
            self.fresh_at = self.session.freshness.fresh_at
        self.changed.set()

    def age_s(self, clock: Clock, stored_fresh_ms: int) -> float | None:
        """The time since the imports were last known to be current."""
        if self.fresh_at is not None:
            return round(clock.monotonic() - self.fresh_at, 3)
        return round(max(0.0, clock.wall() - stored_fresh_ms / 1000), 3) if stored_fresh_ms else None

    def is_live(self, now: float) -> bool:
        fresh_at = self.open_session.freshness.fresh_at if self.open_session else None
        return fresh_at is not None and now - fresh_at <= limits.STALE_S


_Key = tuple[str, str, bool]


def _link_key(link: PeerLink) -> _Key:
    return link.id, link.epoch, bool(link.deleted_ms)


class PeerLinks:
    """Keeps one stream to each peer. It runs on every server, but is idle unless the server leads."""

    def __init__(self, parts: PeeringDeps) -> None:
        self.parts = parts
        self._now = parts.clock.monotonic
        self._contacts: dict[_Key, PeerState] = {}

    def peer_state(self, link: PeerLink) -> PeerState:
        """Returns what this server knows about the peer. On a follower, that is an empty PeerState."""
        return self._contacts.get(_link_key(link)) or PeerState()

    async def run(self) -> None:
        """Starts and stops streams as peerings and leadership change, until the Raft log closes."""
        replica = self.parts.log
        running: dict[_Key, Tasks] = {}
        try:
            with suppress(NotReady):
                while True:
                    index = replica.view().index
                    links = self._connectable_links()
                    await self._reconcile(running, links if replica.status().is_leader else {})
                    await replica.wait((WATCH_PEER_LINKS,), index, POLL_INTERVAL_S if links else IDLE_S)
        finally:
            await self._reconcile(running, {})

    def _connectable_links(self) -> dict[_Key, PeerLink]:
        state = self.parts.log.view()
        unreported = (link for link in state[DELETED_LINKS].values() if link.dials)
        links = (*state[PEER_LINKS].values(), *unreported)
        return {_link_key(link): link for link in links if link.may_connect}

    async def _reconcile(self, running: dict[_Key, Tasks], wanted: dict[_Key, PeerLink]) -> None:
        for key in self._contacts.keys() - wanted.keys():
            del self._contacts[key]
        for key in running.keys() - wanted.keys():
            await running[key].close()
            del running[key]
        for key in wanted.keys() - running.keys():
            link = wanted[key]
            contact = self._contacts.setdefault(key, PeerState())
            running[key] = Tasks()
            if not link.deleted_ms:
                running[key].spawn_loop(
                    partial(self._save_health_loop, key, contact), f"health of peer {link.name}"
                )
            if link.dials and self.parts.is_enabled:
                running[key].spawn_loop(partial(self._dial_loop, key, contact), f"stream to peer {link.name}")

    # The dialling side

    async def _dial_loop(self, key: _Key, contact: PeerState) -> None:
        pause_s = limits.REDIAL_S_MIN
        while True:
            began = self._now()
            try:
                # Catch up with the Raft log first. With an outdated connection count, the peer would reject
                # us as a clone of this cluster.
                await self.parts.log.read_index()
                if (link := self._connectable_links().get(key)) is None:
                    return
                await (self._report_deletion if link.deleted_ms else self._dial)(link, contact)
            except WeftError as error:
                self._record_error(contact, error)
                is_unknown = isinstance(error, UnknownToPeer) and pause_s >= limits.REDIAL_S_MAX
                if is_unknown or isinstance(error, PeerTooOld):
                    await asyncio.sleep(limits.REDIAL_REFUSED_S)
                    continue
            except Exception:  # a bug must not end the dialling
                log.exception("failed to dial a peer")
                self._record_error(contact, LinkBroken("dialling failed unexpectedly; see the leader's log"))
            has_lasted = self._now() - began > limits.REDIAL_S_MAX * 2
            pause_s = limits.REDIAL_S_MIN if has_lasted else exponential_delay(pause_s, limits.REDIAL_S_MAX)
            await asyncio.sleep(with_jitter(pause_s, self.parts.random()))

    @asynccontextmanager
    async def _open_stream(
        self, link: PeerLink, contact: PeerState
    ) -> AsyncIterator[tuple[FrameStream, pb.Opened]]:
        opening = pb.Open(
            versions=supported_versions(),
            peering_id=link.peer_id,
            stream_secret=self.parts.unseal(link),
            connections=link.connections,
            epoch=link.epoch,
            deleted=bool(link.deleted_ms),
        )
        state = self.parts.log.view()
        paths = paths_for_link(state, link, contact.tried)
        async with connect(paths, link.server_roots_pem, link.server_name) as (path, stub):
            others = set(link.all_addresses) - {path.address}
            contact.tried = [*(address for address in contact.tried if address in others), path.address]
            contact.best = gateways_on_path(state, link, paths[0])
            contact.path = path
            wire = FrameStream(stub.Exchange(), str(path))
            opened = (await wire.expect("opened", after=pb.Frame(open=opening))).opened
            yield wire, opened

    async def _dial(self, link: PeerLink, contact: PeerState) -> None:
        try:
            async with self._open_stream(link, contact) as (wire, opened):
                session = await self._start_session(link, contact, wire, link.connections, opened)
                await session.run()
        except PeeringDeleted:
            await self._terminate(link)
        except DiallerIsCopy as error:
            await self._mark_as_clone(link, error)

    async def _report_deletion(self, link: PeerLink, contact: PeerState) -> None:
        with suppress(PeeringDeleted, DiallerIsCopy, UnknownToPeer):
            async with self._open_stream(link, contact):
                pass
        await self.parts.writer.propose(peering_command(forget_peering=ForgetPeering(id=link.id)))

    # The inviting side

    async def serve(self, link: PeerLink, wire: FrameStream, opening: pb.Open) -> NoReturn:
        """Runs the stream of an authenticated dialler. Raises the WeftError that ended it."""
        contact = self._contacts.setdefault(_link_key(link), PeerState())
        session = None
        try:
            async with contact.admitting:
                link = await self._admit(contact, opening)
                session = await self._start_session(link, contact, wire, opening.connections, opening)
            await session.run(pb.Frame(opened=pb.Opened(versions=supported_versions(), epoch=link.epoch)))
        except asyncio.CancelledError:
            if session:
                self._record_error(contact, session.end_reason, session)
            raise
        except WeftError as error:
            if isinstance(error, DiallerIsCopy):
                log.warning("rejected a clone of a peer cluster", peer=link.name, source=wire.address)
            self._record_error(contact, error, session)
            raise

    async def _admit(self, contact: PeerState, opening: pb.Open) -> PeerLink:
        is_taken = await self._is_stream_alive(contact)
        link = authenticate(self.parts.log.view(), opening)
        try:
            check_connection_count(link, opening.connections)
        except InviterIsCopy as error:
            if not link.is_copy:
                await self._mark_as_clone(link, error)
            raise
        if is_taken and opening.epoch != link.peer_epoch:
            raise DiallerIsCopy(
                f"the dialling cluster is refused as a copy: the original is connected; {COPY_REMEDY}"
            )
        if is_taken:
            raise LinkBroken("another server holds this peering's stream; if this cluster is a copy, stop it")
        if opening.deleted:
            await self._terminate(link)
            raise PeeringDeleted("the peering was deleted")
        # A peer that is too old redials each second, and each stream would cost both clusters a write.
        is_recent = self._now() - contact.started_at < limits.REDIAL_REFUSED_S
        if is_recent and contact.session and isinstance(contact.session.end_reason, PeerTooOld):
            raise PeerTooOld(str(contact.session.end_reason))
        return link

    async def _is_stream_alive(self, contact: PeerState) -> bool:
        """Whether an existing stream to this peer is alive. Waits until it echoes a new ping or times out."""
        asked_at = self._now()
        while session := contact.open_session:
            if session.freshness.echoed_at > asked_at:
                return True
            if self._now() - asked_at > limits.REPLY_TIMEOUT_S:
                raise LinkBroken("the previous stream has not ended yet")
            await asyncio.sleep(PAUSE_S)
        return False

    # Both sides

    async def _start_session(
        self, link: PeerLink, contact: PeerState, wire: FrameStream, count: int, theirs: pb.Open | pb.Opened
    ) -> Session:
        """Stores `count` + 1 as the link's number of connections, and creates the stream's session."""
        epoch = theirs.epoch[: limits.EPOCH_CHARS_MAX]
        await self._update(link, connections=count + 1, confirmed=count, peer_epoch=epoch)
        fence = link.fence
        fence.connections = count + 1
        version = printable(theirs.versions.weft[: limits.VERSION_CHARS_MAX])
        contact.session = Session(self.parts, wire, fence, version, contact.on_heartbeat)
        contact.started_at = self._now()
        return contact.session

    async def _terminate(self, link: PeerLink) -> None:
        log.warning("the peer has deleted the peering", peer=link.name)
        await self._update(link, terminate=True)

    async def _mark_as_clone(self, link: PeerLink, error: WeftError) -> None:
        """Marks this cluster for good as a clone, so that it never takes over the original's peering."""
        log.error("peering disabled: this cluster is a clone", peer=link.name, error=str(error))
        await self._update(link, is_copy=True, health=PeerHealth(error=sanitise_text(error)))

    async def _update(self, link: PeerLink, **changes: Any) -> None:
        await self.parts.writer.propose(update_link(link.fence, **changes))

    def _record_error(self, contact: PeerState, error: WeftError, ended: Session | None = None) -> None:
        """Records the peer's latest error. Ignores an `ended` session's error if a newer one is known."""
        if ended and (ended is not contact.session or ended is contact.explained):
            return
        if not (contact.open_session or isinstance(error, StreamRestart)):
            contact.error = sanitise_text(error)
            contact.explained = contact.session
            contact.changed.set()

    async def _save_health_loop(self, key: _Key, contact: PeerState) -> None:
        began = self._now()
        while link := self._connectable_links().get(key):
            contact.changed.clear()
            try:
                if changes := self._link_changes(link, contact) | self._health_changes(link, contact, began):
                    await self._update(link, **changes)
                    await asyncio.sleep(PAUSE_S)
                self._redial_on_path_change(link, contact)
            except WeftError as error:
                log.debug("failed to save a peer's health; retrying", peer=link.name, error=str(error))
            with suppress(TimeoutError):
                async with asyncio.timeout(limits.HEARTBEAT_S):
                    await contact.changed.wait()

    def _redial_on_path_change(self, link: PeerLink, contact: PeerState) -> None:
        """Ends the stream, to redial, if a better network path has opened or the current one has closed.
        A problem with the new path then shows at once, and not only at some later reconnect."""
        state = self.parts.log.view()
        session = contact.open_session
        if session and contact.path and contact.is_live(self._now()):
            best = gateways_on_path(state, link, paths_for_link(state, link)[0])
            has_closed = session.servers and is_withdrawn(
                state, link, contact.path, session.servers.addresses
            )
            if has_closed or best not in (contact.best, gateways_on_path(state, link, contact.path)):
                log.info(
                    "moving peering stream to a new network path", peer=link.name, old_path=str(contact.path)
                )
                session.end(StreamRestart("the stream is moving to another network path"))

    def _health_changes(self, link: PeerLink, contact: PeerState, began: float) -> dict[str, Any]:
        now = self._now()
        stored = health_of(self.parts.log.view(), link.name)
        is_live = contact.is_live(now)
        if stored.is_live and not is_live:
            if now - (contact.fresh_at or began) < limits.RECONNECT_S:
                return {}
            if contact.open_session and contact.open_session.freshness.fresh_at is not None:
                contact.error = f"changes wait for over {limits.STALE_S:g} s; check the link and both leaders"
            elif contact.session and not contact.open_session:
                self._record_error(contact, contact.session.end_reason, contact.session)
            contact.error = contact.error or "the leader has changed, and the stream is not back yet"
        error = contact.error or stored.error
        is_due = now - contact.recorded_at >= limits.CHECKPOINT_S
        has_news = is_live or error != stored.error
        if is_live == stored.is_live and not (has_news and is_due) and bool(error) == bool(stored.error):
            return {}
        if not is_live:
            log.warning("peering stream failed", peer=link.name, error=error)
        elif not stored.is_live:
            log.info("peering is active", peer=link.name)
        contact.recorded_at = now
        age_ms = None if contact.fresh_at is None else round((now - contact.fresh_at) * 1000)
        return {"health": PeerHealth(is_live=is_live, age_ms=age_ms, error=error)}

    def _link_changes(self, link: PeerLink, contact: PeerState) -> dict[str, Any]:
        state = self.parts.log.view()
        session = contact.open_session
        changes: dict[str, Any] = {}
        if link.dials and link.secret.sealed_by in [key.fingerprint for key in self.parts.keyring.keys[1:]]:
            changes["secret"] = self.parts.seal(self.parts.unseal(link), link.peer_id)
        if session is None:
            return changes
        root = active_root(state)
        row = state[PEERINGS].get((link.name,))
        if root and root.id != link.acknowledged_root and digest(root.certificate_der) in session.held_roots:
            changes["acknowledged_root"] = root.id
        if row and (coarse := session.freshness.coarse_round_trip_ms(row.round_trip_ms)) != row.round_trip_ms:
            changes["round_trip_ms"] = coarse
        if link.dials and (announced := session.servers):
            addresses = merge_addresses(state, link, announced.addresses)
            servers = PeerServers(addresses=addresses, roots_pem=announced.roots_pem)
            if servers != PeerServers(addresses=link.learnt_addresses, roots_pem=link.server_roots_pem):
                changes["servers"] = servers
        return changes
