"""A worker process of `weft sidecar --workers N`, which runs only the data plane.

The supervisor sends the configuration and the certificate, binds the sockets, and collects the counters. A
worker exits if its supervisor dies or freezes, because it would no longer receive revocations.
"""

import asyncio
import json
import signal
import socket
import sys
from dataclasses import asdict, replace
from functools import partial

import structlog

from weft.host import memory
from weft.kernel.aio import Tasks
from weft.kernel.clock import Clock, SystemClock
from weft.kernel.errors import EnvironmentProblem, PortTaken, WeftError
from weft.mesh_client.heartbeats import Watchdog
from weft.mesh_client.identity import svid_of_pem
from weft.pb.mesh.v1 import mesh_pb2
from weft.protocol.rows import NO_ROWS, Rows
from weft.protocol.tap_query import parse_tap
from weft.telemetry import logs

from .config.traffic import Address
from .errors import WorkerLost
from .lifecycle.serving import Serving, make_engine, status_of
from .policy.compile import compile_snapshot
from .policy.worker_limits import divide_limits
from .telemetry.exporters import Exporters
from .telemetry.sinks import Sinks
from .telemetry.stats import Telemetry
from .telemetry.tap_feed import TapFeed
from .workers.channel import HEARTBEAT_MS, LOST_BYTES, Channel, Kind, Message
from .workers.stats_deltas import DeltaSource

TELL_S = 1.0  # how often the worker sends its counters
ORPHAN_S = 5.0  # grace period for open streams after the supervisor dies
TAP_WAIT_S = 0.5

log = structlog.get_logger(__name__)


class RemoteBinder:
    """Asks the supervisor for sockets. The supervisor keeps them open if this worker dies."""

    def __init__(self, channel: Channel, tasks: Tasks) -> None:
        self._channel = channel
        self._tasks = tasks
        self._asked: dict[int, tuple[Address, asyncio.Future[list[socket.socket]]]] = {}
        self._released: list[Address] = []  # not yet reported to the supervisor
        self._about = 0

    async def bind(self, address: Address) -> list[socket.socket]:
        await self._notify_released()  # first, since a pending release may be for this very address
        self._about += 1
        answer: asyncio.Future[list[socket.socket]] = asyncio.get_running_loop().create_future()
        self._asked[self._about] = address, answer
        await self._channel.send(Kind.BIND, _encode_address(address), self._about)
        return await answer

    def bound(self, message: Message) -> None:
        address, answer = self._asked.pop(message.request_id)
        if answer.done():  # the `bind` was cancelled
            for sock in message.sockets:
                sock.close()
            if message.sockets:
                self.release(address)
        elif message.sockets:
            answer.set_result(message.sockets)
        else:
            failure = json.loads(message.content)
            kind = PortTaken if failure["taken"] else EnvironmentProblem
            answer.set_exception(kind(failure["why"]))

    def release(self, address: Address) -> None:
        self._released.append(address)
        self._tasks.spawn(self._notify_released(), "release a socket")

    async def _notify_released(self) -> None:
        while self._released:
            await self._channel.send(Kind.RELEASE, _encode_address(self._released.pop(0)))


def _encode_address(address: Address) -> bytes:
    return json.dumps(asdict(address)).encode()


class Worker:
    """A worker process, which runs the data path with the configuration that its supervisor sends.

    `workers` is the total number of workers. `channel` leads to the supervisor.
    """

    def __init__(
        self, channel: Channel, workers: int, clock: Clock, upstream_users: frozenset[int] = frozenset()
    ) -> None:
        self._channel = channel
        self._workers = workers
        self._clock = clock
        self._tasks = Tasks()
        self._telemetry = Telemetry()
        self._sinks = Sinks(self._telemetry, clock)
        self._binder = RemoteBinder(channel, self._tasks)
        make = partial(make_engine, workers=workers)
        self._serving = Serving(make, self._telemetry, self._sinks, clock, self._binder, upstream_users)
        self._exporters = Exporters(self._sinks, self._telemetry, self._tasks)
        self._deltas = DeltaSource(self._telemetry)
        self._configs: asyncio.Queue[Message] = asyncio.Queue()
        self._taps: dict[int, asyncio.Task[None]] = {}
        self._drained = asyncio.Event()
        self._trouble = ""
        self._rows = NO_ROWS
        self._watchdog = Watchdog(0)
        self._watchdog.on_open()

    async def run(self) -> None:
        self._tasks.spawn_loop(self._apply_each, "configuration")
        listening = self._tasks.spawn(self._listen(), "supervisor")
        drained = self._tasks.spawn(self._drained.wait(), "drained")
        silent = self._tasks.spawn(self._watchdog.wait_for_silence(), "supervisor's heartbeats")
        await asyncio.wait((listening, drained, silent), return_when=asyncio.FIRST_COMPLETED)
        if not self._drained.is_set():
            log.error(f"supervisor {'hangs' if silent.done() else 'exited'}; shutting down", grace_s=ORPHAN_S)
            await self._serving.drain(ORPHAN_S)
        await self._tasks.close()
        await self._exporters.close()
        self._channel.close()

    async def _listen(self) -> None:
        try:
            while True:
                self._take(await self._channel.receive())
        except WorkerLost:
            return

    def _take(self, message: Message) -> None:
        match message.kind:
            case Kind.SVID:
                self._serving.use_svid(svid_of_pem(message.content, self._clock.wall()))
            case Kind.CONFIG:
                self._configs.put_nowait(message)
            case Kind.ROWS:
                self._rows = Rows.from_json(json.loads(message.content))
            case Kind.BOUND:
                self._binder.bound(message)
            case Kind.STATUS:
                self._tasks.spawn(self._send_status(message.request_id), "status")
            case Kind.COUNTERS if not message.request_id:
                self._watchdog.on_message(HEARTBEAT_MS)
            case Kind.COUNTERS:
                self._tasks.spawn(self._send_counters(message.request_id), "counters")
            case Kind.TAP:
                self._taps[message.request_id] = self._tasks.spawn(self._tap(message), "tap")
            case Kind.UNTAP:
                if tap := self._taps.pop(message.request_id, None):
                    tap.cancel()
            case Kind.REOPEN:
                self._tasks.spawn(self._exporters.reopen(), "reopen the access log")
            case Kind.TURN_AWAY:
                self._serving.turn_callers_away()
            case Kind.DRAIN:
                self._tasks.spawn(self._drain(json.loads(message.content)["seconds"]), "drain")
            case _:
                raise WorkerLost(f"unexpected {message.kind.name} message from the supervisor")

    # --- configuration ---

    async def _apply_each(self) -> None:
        while True:
            message = await self._configs.get()
            first = not self._serving.started.is_set()
            try:
                await self._apply(mesh_pb2.Delta.FromString(message.content))
            except Exception as error:  # no error may block the next configuration
                if not isinstance(error, WeftError):
                    log.error("failed to apply the configuration", exc_info=error)
                failure = {"why": str(error) or type(error).__name__, "taken": isinstance(error, PortTaken)}
                await self._channel.send(Kind.APPLIED, json.dumps(failure).encode(), message.request_id)
                continue
            await self._channel.send(Kind.APPLIED, b"", message.request_id)
            if first:
                memory.trim_after_startup()
                self._exporters.start()
                self._tasks.spawn_loop(self._report_loop, "report counters")

    async def _apply(self, delta: mesh_pb2.Delta) -> None:
        whole = compile_snapshot({upsert.name: upsert for upsert in delta.upserts}, delta.index)
        snapshot = replace(divide_limits(whole, self._workers), rows=self._rows)
        if whole.role is not None:
            snapshot = replace(snapshot, role=whole.role.per_worker(self._workers))
        await self._serving.use_snapshot(snapshot)
        await self._exporters.configure(snapshot)

    # --- reports ---

    async def _report_loop(self) -> None:
        while True:
            await self._send_counters(0)
            switch = self._serving.switch
            if switch is not None and (trouble := switch.unhealthy_reason()) != self._trouble:
                self._trouble = trouble
                await self._channel.send(Kind.TROUBLE, trouble.encode())
            await asyncio.sleep(TELL_S)

    async def _send_counters(self, about: int) -> None:
        await self._channel.send(Kind.GAINED, json.dumps(self._deltas.collect()).encode(), about)

    async def _send_status(self, about: int) -> None:
        status = await status_of(self._serving.switch) if self._serving.switch else {}
        await self._channel.send(Kind.ANSWER, json.dumps(status, default=str).encode(), about)

    async def _tap(self, message: Message) -> None:
        """Sends tapped requests to the supervisor until cancelled. The tap omits some if its reader is
        slow."""
        request = json.loads(message.content)
        with self._sinks.open_tap(parse_tap(request["query"]).filter, request["rate"]) as tap:
            feed = TapFeed(tap, 0.0)
            while True:
                if lines := await feed.next(TAP_WAIT_S):
                    lost = feed.pop_drops().to_bytes(LOST_BYTES, "big")
                    await self._channel.send(Kind.LINES, lost + lines, message.request_id)

    async def _drain(self, seconds: float) -> None:
        """Drains and reports DRAINED. May run twice, since the supervisor can repeat DRAIN with less time."""
        await self._serving.drain(seconds)
        if not self._drained.is_set():
            await self._send_counters(0)
            await self._channel.send(Kind.DRAINED)
            self._drained.set()


async def _serve(descriptor: int, workers: int, upstream_users: frozenset[int]) -> None:
    await Worker(Channel(socket.socket(fileno=descriptor)), workers, SystemClock(), upstream_users).run()


def main() -> None:
    """Runs a worker. `WorkerPool` passes DESCRIPTOR NUMBER WORKERS LOG_LEVEL LOG_FORMAT [UID...]."""
    from weft.kernel.event_loop import EventLoop

    descriptor, number, workers, level, style, *users = sys.argv[1:]
    # The supervisor handles signals that go to the whole process group or systemd unit.
    for ignored in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(ignored, signal.SIG_IGN)
    logs.configure(level, style=style)
    structlog.contextvars.bind_contextvars(worker=int(number))
    with asyncio.Runner(loop_factory=EventLoop) as runner:
        runner.run(_serve(int(descriptor), int(workers), frozenset(map(int, users))))
