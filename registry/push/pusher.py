"""The one task that builds the configuration updates ("deltas") for all proxies of a server.

It runs for a few milliseconds in each turn of the event loop.
"""

import asyncio
import contextlib
import random
import time
from collections.abc import Callable, Collection, Iterator
from dataclasses import replace

import structlog

from weft.kernel.errors import WeftError
from weft.kernel.pacing import PUSHES, SLICE_S, Pacer, Peak
from weft.mesh_client import CALLED_MAX
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.features import ON_DEMAND
from weft.telemetry.logs import without_secrets

from ..catalog.state import State, WatchKey
from ..catalog.tables.credentials import CredentialRecord
from ..errors import NotReady
from ..identity.credentials import REFUSED, is_still_valid
from ..identity.errors import Unauthenticated
from ..mesh.compile import ProxyCompiler
from ..observe.proxies import ProxyStatus
from ..replica.port import Log
from ..replica.slicing import run_in_slices
from .address_book import AddressBook
from .deltas import OutgoingDelta
from .fanout import Fanout, Subscriber
from .lost_instances import LostInstances
from .outbox import Outbox
from .queue import Ticket, new_ticket
from .session import ProtocolViolation, Session

REFRESH_S = 600.0  # each proxy is compiled this often, which renews the endpoints that it has not asked for
MERGE_FACTOR = 4  # the next changes are merged for this many times the cost of the last
MERGE_MAX_S = 0.2  # but for no longer than this
NEWCOMER_PROXIES = 100  # a new stream takes its turn as a change for this many proxies would
TOUCHED_MAX = 1000  # keys that nobody watches collect up to this number without waking the task
CHECK_S = 1.0  # the time in which `check_proxies` must catch up with the cluster
Resources = dict[str, pb.Resource]

log = structlog.get_logger(__name__)


class Stream:
    """One subscription. `outbox` gets its deltas, and at last the error that ends it."""

    def __init__(self, record: CredentialRecord, hello: pb.Hello, status: ProxyStatus) -> None:
        self.record = record
        self.status = status
        self.proxy = Subscriber(record.instance_key, status.features, _upstream_names(hello.called))
        self.session = Session(hello.versions)
        self.outbox = Outbox[OutgoingDelta | Exception]()
        self.deferred: Ticket | None = None  # a push waits for the last one's Ack
        self.timer: asyncio.TimerHandle | None = None


class Pusher:
    """Builds the configuration deltas for all proxies of this server, and queues them on their streams.

    `with_keys` adds a gateway's private keys to its resources.
    """

    def __init__(
        self, replica: Log, compiler: ProxyCompiler, with_keys: Callable[[State, Resources], Resources]
    ) -> None:
        self.fanout = Fanout(compiler, replica.view())
        self.lost_instances = LostInstances(default_allow=compiler.default_allow)
        self._addresses = AddressBook(default_allow=compiler.default_allow)
        self.streams: dict[Subscriber, Stream] = {}
        self.pushes = 0
        self._log = replica
        self._with_keys = with_keys
        self._touched: dict[WatchKey, None] = {}
        self._new: list[Subscriber] = []  # they may be newer than the fanout's state
        self._advanced: asyncio.Event | None = None  # set once the fanout has the log's present state
        self._wakeup = asyncio.Event()
        self._delay = Peak()

    def delay_s(self) -> float:
        """The longest wait of a push in the last minute."""
        return max(self._delay.value(), self.fanout.queue.longest_wait_s(time.monotonic()))

    async def check_proxies(self, statuses: Collection[ProxyStatus]) -> list[ProxyStatus]:
        """Returns copies of the statuses, with `waiting` and `is_stale` brought up to date.

        A proxy is `waiting` if it may lack a change that the cluster had committed at this call. Its status
        `is_stale` if the proxy is silent, or this server could not catch up with the cluster in time.
        """
        is_current = False
        pending = None
        with contextlib.suppress(WeftError, TimeoutError):
            async with asyncio.timeout(CHECK_S):
                await self._log.read_index()
                is_current = True
                index = self._log.view().index
                self._advanced = self._advanced or asyncio.Event()
                self._wakeup.set()
                await self._advanced.wait()
                pending = {id(self.streams[proxy].status) for proxy in self.fanout.pending()}
                self._confirm_idle(pending, index)
        return [
            replace(
                status,
                waiting=status.waiting or pending is None or id(status) in pending,
                is_stale=not is_current or status.is_silent,
            )
            for status in statuses
        ]

    def _confirm_idle(self, pending: Collection[int], index: int) -> None:
        """Records that the proxies with no push under way have all that they need as of `index`."""
        for stream in self.streams.values():
            status = stream.status
            if not (status.waiting or stream.session.is_behind or id(status) in pending):
                status.on_current(index)

    def push_to_callers(self, services: Collection[str]) -> None:
        """Queues an urgent push, for a change of the services' endpoints that is not in the catalog."""
        if services:
            self.fanout.enqueue_callers(services, time.monotonic())
            self._wakeup.set()

    def on_change(self, keys: Collection[WatchKey]) -> None:
        self._touched.update(dict.fromkeys(keys))
        is_watched = any(map(self.fanout.is_watched, keys)) or self._addresses.is_affected_by(keys)
        if is_watched or len(self._touched) > TOUCHED_MAX:
            self._wakeup.set()

    @contextlib.contextmanager
    def subscribe(self, stream: Stream) -> Iterator[None]:
        self.streams[stream.proxy] = stream
        stream.status.waiting = True
        self._new.append(stream.proxy)
        self._addresses.add(stream.proxy)
        self._wakeup.set()
        self._refresh_later(stream)
        try:
            yield
        finally:
            self._remove_stream(stream)

    def end_stream(self, stream: Stream, error: Exception) -> None:
        self._remove_stream(stream)
        stream.outbox.put(error)

    def on_ack(self, stream: Stream, ack: pb.Ack) -> None:
        """Records a proxy's Ack or rejection, and queues any push that waited for it.

        Raises ProtocolViolation.
        """
        reason = stream.session.on_ack(ack)
        owed = stream.deferred
        if (reason := reason and without_secrets(reason)) and reason != stream.status.refused:
            log.warning("proxy rejected its configuration", instance=stream.proxy.key, error=reason)
        stream.status.has_unsaved_rules = ack.has_unsaved_rules
        stream.status.on_ack(reason, is_taken=not stream.session.is_behind)
        stream.deferred = None
        if stream.session.is_behind:  # its roots and intentions follow by themselves
            self._enqueue(stream.proxy, new_ticket(time.monotonic(), 1, is_urgent=True))
        elif owed:
            self._enqueue(stream.proxy, owed._replace(since=time.monotonic()))

    def on_upstreams_called(self, stream: Stream, called: pb.Called) -> None:
        """Queues an urgent push, because a connection waits for these endpoints. Raises ProtocolViolation."""
        if len(names := _upstream_names(called)) > len(stream.proxy.called):
            stream.proxy.called = names
            if stream.proxy.resources:
                self._enqueue(stream.proxy, new_ticket(time.monotonic(), 1, is_urgent=True))

    async def run(self) -> None:
        fanout = self.fanout
        pacer = Pacer(PUSHES)
        merge_until = 0.0
        while True:
            await pacer.wait_turn()
            self._wakeup.clear()
            if self._must_advance and (now := time.monotonic()) >= merge_until:
                await self._advance(now)
                cost_s = time.monotonic() - now
                merge_until = now + cost_s + max(cost_s, min(MERGE_MAX_S, MERGE_FACTOR * cost_s))
            fanout.start_round(now := time.monotonic())
            if first := fanout.queue.pop():
                try:
                    self._push(self.streams[first[0]], first[1], now)
                except Exception as error:
                    self.end_stream(self.streams[first[0]], error)
                continue
            advance_at = merge_until if self._must_advance else self._addresses.next_expiry_at
            alarms = fanout.next_round_at, advance_at
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(
                    min((max(0.001, alarm - now) for alarm in alarms if alarm is not None), default=None)
                ):
                    await self._wakeup.wait()

    @property
    def _must_advance(self) -> bool:
        expiry_at = self._addresses.next_expiry_at
        has_expired = expiry_at is not None and expiry_at <= time.monotonic()
        return bool(self._touched or self._new or self._advanced or has_expired)

    async def _advance(self, now: float) -> None:
        touched = self._touched
        new = self._new
        self._touched = {}
        self._new = []
        advanced, self._advanced = self._advanced, None
        try:
            await run_in_slices(self.fanout.advance(self._log.view(), touched, now), SLICE_S, lasting=False)
            await self._advance_addresses(touched, now)
        except Exception:  # a bug must not leave proxies silently behind
            log.exception("failed to process a catalog change; disconnecting all proxies")
            self.end_all("this server failed to process a catalog change")
        for proxy in new:
            self._enqueue(proxy, new_ticket(now, NEWCOMER_PROXIES, is_urgent=False))
        if advanced:
            advanced.set()

    async def _advance_addresses(self, touched: Collection[WatchKey], now: float) -> None:
        steps = self._addresses.advance(self.fanout.state, touched, now)
        readers = await run_in_slices(steps, SLICE_S, lasting=False)
        for proxy in readers:
            self._enqueue(proxy, new_ticket(now, len(readers), is_urgent=False))

    def end_all(self, why: str) -> None:
        for stream in list(self.streams.values()):
            self.end_stream(stream, NotReady(f"{why}; try another server"))

    def _push(self, stream: Stream, place: Ticket, now: float) -> None:
        """Queues the proxy's next delta on its stream, or defers the push while an Ack is outstanding.

        `place` is the push's priority in the queue. Raises Unauthenticated, NotFound.
        """
        state = self.fanout.state
        proxy = stream.proxy
        session = stream.session
        status = stream.status
        if proxy.must_compile and not is_still_valid(state, stream.record):
            raise Unauthenticated(REFUSED)
        self._delay.add(now - place.since)
        if session.awaiting_ack:
            stream.deferred = min(place, stream.deferred or place)
            return
        resources = self._with_keys(state, self.fanout.resources(proxy))
        resources = self.lost_instances.withhold(state, resources)
        resources = self._addresses.with_addresses(proxy, resources)
        if delta := session.next_delta(
            resources, state.index, len(proxy.called) if ON_DEMAND in proxy.features else None
        ):
            self.pushes += 1
            status.on_sent(state.index)
            stream.outbox.put(delta)
        elif not (status.refused or session.is_behind):
            status.on_current(state.index)
        elif session.is_up_to_date(resources):
            status.refused = session.problems  # the refused change was reverted
            status.on_current(state.index)

    def _enqueue(self, proxy: Subscriber, place: Ticket) -> None:
        if proxy in self.streams:
            self.fanout.queue.put(proxy, place)
            self._wakeup.set()

    def _refresh_later(self, stream: Stream) -> None:
        stream.timer = asyncio.get_running_loop().call_later(
            REFRESH_S * random.uniform(0.5, 1), self._refresh, stream
        )

    def _refresh(self, stream: Stream) -> None:
        stream.proxy.must_compile = True
        self._enqueue(stream.proxy, new_ticket(time.monotonic(), len(self.streams), is_urgent=False))
        self._refresh_later(stream)

    def _remove_stream(self, stream: Stream) -> None:
        if self.streams.pop(stream.proxy, None) and stream.timer:
            stream.timer.cancel()
            self.fanout.remove(stream.proxy)
            self._addresses.remove(stream.proxy)


def _upstream_names(called: pb.Called) -> frozenset[str]:
    if len(called.upstreams) > CALLED_MAX:
        raise ProtocolViolation(f"the proxy's Called message lists more than {CALLED_MAX} upstreams")
    return frozenset(called.upstreams)
