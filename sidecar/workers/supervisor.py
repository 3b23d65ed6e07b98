"""Runs the data path in several worker processes.

The supervisor owns the identity, the subscription, the state, the admin port and the listening sockets. Each
worker runs a whole switch on its own sockets, and the kernel spreads connections over them (SO_REUSEPORT). A
dead worker's sockets stay open, so its replacement accepts the waiting connections.
"""

import asyncio
import contextlib
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import structlog

from weft.host.import_path import python_command, without_working_directory
from weft.host.programs import start_process, wait_for_exit
from weft.kernel.aio import Tasks, next_tick
from weft.kernel.errors import EnvironmentProblem, PortTaken, WeftError
from weft.mesh_client.identity import Svid
from weft.mesh_client.renewal import backoff_s
from weft.pb.mesh.v1 import mesh_pb2
from weft.protocol.rows import NO_ROWS
from weft.protocol.tap_query import parse_tap

from ..config.snapshot import Snapshot
from ..config.traffic import Address
from ..control_plane.identity import TlsContexts
from ..errors import WorkerLost
from ..lifecycle.sockets import Sockets
from ..telemetry.sinks import check_tap_limit
from ..telemetry.stats import Telemetry
from .channel import DESCRIPTORS_MAX, HEARTBEAT_MS, LOST_BYTES, Channel, Kind, Message
from .stats_deltas import DeltaMerger

REPLY_TIMEOUT_S = 5.0  # how long a request for status or counters waits for each worker
EXIT_TIMEOUT_S = 1.0  # time for a worker to exit after its channel has closed
KILL_S = 5.0  # workers are killed this long after the drain time-out
SILENT_BEATS_MAX = 3  # a worker that is silent for longer is frozen, and is replaced
STEADY_S = 60.0  # a worker that lived this long resets the restart back-off
# Workers block the import of rich. structlog would load it (5 MB each) for tracebacks that we never print.
# A worker gets the import path of its parent, on which Weft comes before the entries of PYTHONPATH.
PROGRAM = (
    "import sys; sys.modules['rich'] = None; sys.path[:] = {!a}; from sidecar.worker import main; main()"
)
CHUNKS_MAX = 64  # limit on the batches of lines that wait for a tap's reader

log = structlog.get_logger(__name__)


@dataclass(eq=False)
class _Worker:
    """One slot in the pool, and its current process."""

    number: int
    merger: DeltaMerger
    channel: Channel | None = None  # None while the worker restarts
    process: subprocess.Popen[bytes] | None = None
    sent_svid: Svid | None = None  # the certificate that we sent last
    applied: asyncio.Future[None] | None = None  # done when the first configuration is applied
    is_serving: bool = False
    unhealthy_reason: str = ""
    failures: int = 0
    silent_beats: int = 0  # heartbeats since its last message; it sends one each second
    pending: dict[int, asyncio.Future[bytes]] = field(default_factory=dict)


class WorkerPool:
    """Runs the data path in `count` worker processes, which serve `sockets` and report to `telemetry`."""

    def __init__(
        self,
        count: int,
        log_style: tuple[str, str],
        snapshot: Snapshot,
        tls: TlsContexts,
        telemetry: Telemetry,
        sockets: Sockets,
    ) -> None:
        self._log_style = log_style
        self._snapshot = snapshot
        self._tls = tls
        self._telemetry = telemetry
        self._sockets = sockets
        self._tasks = Tasks()
        self._workers = [_Worker(number, DeltaMerger(telemetry)) for number in range(count)]
        self._users: dict[str, set[_Worker]] = {}  # the workers that listen, by address
        self._taps: dict[int, MergedFeed] = {}
        self._request_id = 0
        self._draining = False

    # --- the `serving.Switch` interface ---

    async def start(self) -> None:
        """Waits until every worker serves. Raises PortTaken or EnvironmentProblem."""
        loop = asyncio.get_running_loop()
        for worker in self._workers:
            worker.applied = loop.create_future()
            self._tasks.spawn_loop(partial(self._supervise, worker), f"worker {worker.number}")
        self._tasks.spawn_loop(self._send_heartbeats, "heartbeats to workers")
        try:
            await asyncio.gather(*(worker.applied for worker in self._workers if worker.applied))
        except BaseException:
            await self.drain(0.0)
            raise

    def swap_snapshot(self, snapshot: Snapshot) -> None:
        has_new_rows = snapshot.rows is not self._snapshot.rows
        self._snapshot = snapshot
        if has_new_rows:
            self._send_rows(self._workers)
        content = self._encode_config()
        for worker in self._workers:
            self._queue_message(worker, Kind.CONFIG, content)

    def rotate_tls(self, tls: TlsContexts) -> None:
        """Sends the workers the certificate if it is new. They get trust bundles with the configuration."""
        self._tls = tls
        for worker in self._workers:
            if worker.sent_svid is not tls.svid:
                self._send_svid(worker)

    async def drain(self, grace_s: float) -> None:
        self._draining = True
        content = json.dumps({"seconds": grace_s}).encode()
        for worker in self._workers:
            self._queue_message(worker, Kind.DRAIN, content)
        try:
            async with asyncio.timeout(grace_s + KILL_S):
                await asyncio.gather(*(wait_for_exit(process.pid) for process in self._processes()))
        except TimeoutError:
            log.error("workers failed to exit in time; killing them")
        await self._tasks.close()  # no worker is restarted after this
        for worker in self._workers:
            if worker.channel is not None:
                worker.channel.close()
        for process in self._processes():
            process.kill()
            process.wait()
        for name in list(self._users):
            self._release(name)

    def _processes(self) -> list[subprocess.Popen[bytes]]:
        processes = [worker.process for worker in self._workers if worker.process is not None]
        return [process for process in processes if process.poll() is None]

    def unhealthy_reason(self) -> str:
        serving = [worker for worker in self._workers if worker.is_serving]
        if not serving:
            return "no worker is ready"
        return next((worker.unhealthy_reason for worker in serving if worker.unhealthy_reason), "")

    async def status(self) -> dict[str, Any]:
        """The status of each worker that answers in time."""
        answers = await self._query_all(Kind.STATUS)
        return {
            "workers": [
                {
                    "worker": worker.number,
                    "pid": worker.process.pid if worker.process else 0,
                    **json.loads(answer),
                }
                for worker, answer in answers
            ]
        }

    async def refresh_counters(self) -> None:
        await self._query_all(Kind.COUNTERS)

    def turn_callers_away(self) -> None:
        for worker in self._workers:
            self._queue_message(worker, Kind.TURN_AWAY)

    def reopen_logs(self) -> None:
        for worker in self._workers:
            self._queue_message(worker, Kind.REOPEN)

    @contextmanager
    def open_tap(self, query: str) -> Iterator[MergedFeed]:
        """Taps all workers, including those that start later. Raises InvalidTapQuery or TapsFull."""
        tap = parse_tap(query)
        check_tap_limit(len(self._taps))
        self._request_id += 1
        about = self._request_id
        rate = tap.rate / len(self._workers)
        content = json.dumps({"query": query, "rate": rate}).encode()
        feed = self._taps[about] = MergedFeed(tap.seconds, content)
        for worker in self._workers:
            self._queue_message(worker, Kind.TAP, content, about)
        try:
            yield feed
        finally:
            del self._taps[about]
            for worker in self._workers:
                self._queue_message(worker, Kind.UNTAP, b"", about)

    # --- one worker ---

    async def _supervise(self, worker: _Worker) -> None:
        loop = asyncio.get_running_loop()
        while not self._draining:
            begun = loop.time()
            try:
                await self._start(worker)
                await self._receive_loop(worker)
            except Exception as error:  # restart the worker after any error
                await self._on_worker_lost(worker, error)
            if self._draining:
                return
            worker.failures = 1 if loop.time() - begun > STEADY_S else worker.failures + 1
            self._telemetry.worker_restarts += 1
            await asyncio.sleep(backoff_s(worker.failures, 0.5))

    async def _start(self, worker: _Worker) -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            words = [theirs.fileno(), worker.number, len(self._workers), *self._log_style]
            words += self._snapshot.upstream_users
            command = [*python_command(), "-c", PROGRAM.format(sys.path), *map(str, words)]
            environment = without_working_directory(os.environ)
            process = worker.process = await start_process(
                command, pass_fds=[theirs.fileno()], env=environment
            )
        if self._draining:
            ours.close()
            raise WorkerLost("the worker started during shutdown")
        worker.channel = Channel(ours)
        worker.sent_svid = None
        self._telemetry.workers[worker.number] = process.pid
        self._send_svid(worker)
        if self._snapshot.rows is not NO_ROWS:
            self._send_rows([worker])
        self._queue_message(worker, Kind.CONFIG, self._encode_config())
        self._queue_message(worker, Kind.COUNTERS)
        for about, feed in self._taps.items():
            self._queue_message(worker, Kind.TAP, feed.request, about)

    async def _receive_loop(self, worker: _Worker) -> None:
        """Handles the worker's messages. Raises WorkerLost."""
        assert worker.channel is not None
        while True:
            self._handle_message(worker, await worker.channel.receive())
            worker.silent_beats = 0

    async def _on_worker_lost(self, worker: _Worker, error: Exception) -> None:
        worker.is_serving = False
        code = await _reap(worker.process) if worker.process is not None else None
        if not self._draining:
            about: dict[str, Any] = {"worker": worker.number, "exit_code": code, "error": str(error)}
            if not isinstance(error, (OSError, WorkerLost)):
                about["exc_info"] = error
            log.error("worker exited; restarting it", **about)
        self._telemetry.workers.pop(worker.number, None)
        if worker.channel is not None:
            worker.channel.close()
        worker.channel = None
        worker.unhealthy_reason = ""
        worker.merger.clear_gauges()
        for answer in worker.pending.values():
            answer.cancel()
        worker.pending.clear()
        for users in self._users.values():
            users.discard(worker)

    def _handle_message(self, worker: _Worker, message: Message) -> None:
        match message.kind:
            case Kind.BIND:
                self._bind(worker, message)
            case Kind.RELEASE:
                name = str(Address(**json.loads(message.content)))
                self._users.get(name, set()).discard(worker)
                if not self._users.get(name):
                    self._release(name)
            case Kind.APPLIED:
                self._on_config_applied(worker, message.content)
            case Kind.GAINED:
                worker.merger.add(json.loads(message.content))
                self._on_reply(worker, message)
            case Kind.ANSWER:
                self._on_reply(worker, message)
            case Kind.TROUBLE:
                worker.unhealthy_reason = message.content.decode()
            case Kind.LINES:
                if (feed := self._taps.get(message.request_id)) is not None:
                    feed.put(message.content)
            case Kind.DRAINED:
                pass  # the worker exits next
            case _:
                raise WorkerLost(f"unexpected {message.kind.name} message from the worker")

    def _on_config_applied(self, worker: _Worker, content: bytes) -> None:
        first = worker.applied if worker.applied is not None and not worker.applied.done() else None
        if not content:
            worker.is_serving = True
            if first is not None:
                first.set_result(None)
            return
        problem = json.loads(content)
        log.error("worker failed to apply the configuration", worker=worker.number, error=problem["why"])
        if first is not None:
            kind = PortTaken if problem["taken"] else EnvironmentProblem
            first.set_exception(kind(problem["why"]))

    # --- sockets ---

    def _bind(self, worker: _Worker, message: Message) -> None:
        address = Address(**json.loads(message.content))
        try:
            sockets = self._sockets.get_or_bind(address)
        except WeftError as error:
            problem = json.dumps({"why": str(error), "taken": isinstance(error, PortTaken)})
            self._queue_message(worker, Kind.BOUND, problem.encode(), message.request_id)
            return
        self._users.setdefault(str(address), set()).add(worker)
        share = sockets[worker.number :: len(self._workers)] or [sockets[worker.number % len(sockets)]]
        own = sockets if address.path else share  # the kernel does not balance over Unix sockets
        self._queue_message(worker, Kind.BOUND, b"", message.request_id, own[:DESCRIPTORS_MAX])

    def _release(self, name: str) -> None:
        self._users.pop(name, None)
        self._sockets.release_named(name)

    # --- messages ---

    async def _send_heartbeats(self) -> None:
        while True:
            await next_tick(HEARTBEAT_MS / 1000)
            for worker in self._workers:
                self._queue_message(worker, Kind.COUNTERS)
                worker.silent_beats += worker.is_serving
                if worker.silent_beats > SILENT_BEATS_MAX and worker.is_serving and worker.process:
                    log.error("worker does not respond; killing it", worker=worker.number)
                    worker.process.kill()

    def _encode_config(self) -> bytes:
        snapshot = self._snapshot
        delta = mesh_pb2.Delta(index=snapshot.index, upserts=snapshot.source.values())
        return delta.SerializeToString()

    def _send_rows(self, workers: list[_Worker]) -> None:
        content = json.dumps(self._snapshot.rows).encode()
        for worker in workers:
            self._queue_message(worker, Kind.ROWS, content)

    def _send_svid(self, worker: _Worker) -> None:
        worker.sent_svid = svid = self._tls.svid
        self._queue_message(worker, Kind.SVID, svid.chain_pem + svid.key_pem)

    def _queue_message(
        self,
        worker: _Worker,
        kind: Kind,
        content: bytes = b"",
        about: int = 0,
        sockets: list[socket.socket] | None = None,
    ) -> None:
        """Sends in the background. Order is kept, as tasks start in order and the channel's lock is fair."""
        if worker.channel is not None:
            work = self._send(worker.channel, kind, content, about, sockets or [])
            self._tasks.spawn(work, f"send {kind.name} to worker {worker.number}")

    async def _send(
        self, channel: Channel, kind: Kind, content: bytes, about: int, sockets: list[socket.socket]
    ) -> None:
        with contextlib.suppress(WorkerLost):  # `_receive_loop` handles the loss
            await channel.send(kind, content, about, sockets)

    async def _query_all(self, kind: Kind) -> list[tuple[_Worker, bytes]]:
        requests = [(worker, self._query(worker, kind)) for worker in self._workers if worker.is_serving]
        if not requests:
            return []
        await asyncio.wait([answer for _, answer in requests], timeout=REPLY_TIMEOUT_S)
        for _, answer in requests:
            answer.cancel()
        return [
            (worker, request.result())
            for worker, request in requests
            if request.done() and not request.cancelled()
        ]

    def _query(self, worker: _Worker, kind: Kind) -> asyncio.Future[bytes]:
        self._request_id += 1
        answer = worker.pending[self._request_id] = asyncio.get_running_loop().create_future()
        self._queue_message(worker, kind, b"", self._request_id)
        return answer

    def _on_reply(self, worker: _Worker, message: Message) -> None:
        answer = worker.pending.pop(message.request_id, None)
        if answer is not None and not answer.done():
            answer.set_result(message.content)


class MergedFeed:
    """Merges the tap lines of all workers for one reader of `/tap`."""

    content_type = "application/x-ndjson"

    def __init__(self, seconds: float, request: bytes) -> None:
        self._queue: asyncio.Queue[bytes] = asyncio.Queue(CHUNKS_MAX)
        self._lost = 0
        self.seconds = seconds
        self.request = request  # the TAP message that each worker gets

    def put(self, content: bytes) -> None:
        """Queues a worker's batch of tap lines, or counts them as dropped if the queue is full.

        `content` is that of a LINES message, and begins with the number of lines that the worker has dropped.
        """
        lines = content[LOST_BYTES:]
        self._lost += int.from_bytes(content[:LOST_BYTES], "big")
        if self._queue.full():
            self._lost += lines.count(b"\n")
        else:
            self._queue.put_nowait(lines)

    def pop_drops(self) -> int:
        lost, self._lost = self._lost, 0
        return lost

    async def next(self, wait_s: float) -> bytes:
        """The next lines, or b"" if none come within `wait_s`."""
        try:
            async with asyncio.timeout(wait_s):
                return await self._queue.get()
        except TimeoutError:
            return b""


async def _reap(process: subprocess.Popen[bytes]) -> int | None:
    """Returns the exit code of a lost worker. Kills it if it has not exited after EXIT_TIMEOUT_S."""
    if process.poll() is None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(EXIT_TIMEOUT_S):
                await wait_for_exit(process.pid)
    if process.poll() is None:
        process.kill()
        await wait_for_exit(process.pid)
    return process.poll()
