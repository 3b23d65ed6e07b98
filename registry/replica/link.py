"""The outgoing connection to one peer. It reconnects whenever it breaks.

Raft messages may be lost, because the core resends them. A call that was sent but not answered has an unknown
outcome. An unsent call has no effect.

The link compares the two logs when it connects, and then every second. Nothing else is sent to a peer whose
log differs, so the servers on each side can form a majority only among themselves.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple, Protocol

import structlog

from weft.kernel.aio import Tasks
from weft.kernel.backoff import exponential_delay, with_jitter
from weft.kernel.errors import WeftError
from weft.pb.raft.v1 import raft_pb2 as pb

from ..catalog.tables.cluster_version import PREVIOUS_VERSION
from ..errors import NotReady, OutcomeUnknown
from ..raft.messages import Message
from . import connection, limits
from .errors import PeerRefused
from .flusher import Flusher
from .handshake import server_too_old
from .peer_tls import PeerContexts
from .session import PeerMessage
from .wire import to_pb

log = structlog.get_logger(__name__)

RandomFn = Callable[[], float]  # returns a number in [0, 1), like random.random


class Peer(NamedTuple):
    id: str
    address: str


class OwnLog(Protocol):
    def log_summary(self) -> pb.LogSummary: ...

    def compare_log(self, server_id: str, question: pb.LogSummary, answer: pb.LogSummary) -> bool:
        """Handles a peer's answer to our `log_summary`. Returns whether the logs differ."""


class RaftLink:
    """The outgoing connection to a peer. It connects at once, and keeps reconnecting until `close`."""

    def __init__(
        self,
        peer: Peer,
        opening: Callable[[str], pb.Opening],
        contexts: PeerContexts,
        draw: RandomFn,
        flusher: Flusher,
        own_log: OwnLog | None = None,
    ) -> None:
        self.peer = peer
        self.version = 0  # the COMMAND_VERSION that the peer named in its last handshake
        self.has_other_log = False
        self._is_usable = False
        self._opening = opening
        self._own_log = own_log
        self._contexts = contexts
        self._random = draw
        self._flusher = flusher
        self._connection: connection.Connection | None = None
        self._answers: dict[int, asyncio.Future[pb.Answer]] = {}
        self._call_id = 0
        self._tasks = Tasks()
        self._tasks.spawn_loop(self._run, f"link to {peer.id}")

    @property
    def is_connected(self) -> bool:
        """Whether the peer has accepted our Opening, and its log agrees with ours.

        A finished TLS 1.3 handshake is not enough, because the client finishes before the server has checked
        the client's certificate.
        """
        return self._is_usable

    # Sending

    def send(self, message: Message) -> None:
        """Queues a Raft message for the peer. Drops it if the peer is disconnected or the queue is full."""
        if self._is_usable and self._connection and self._connection.session.send(to_pb(message)):
            self._connection.schedule_flush()

    async def call(self, call: pb.Call) -> pb.Answer:
        """Sends a request, and returns the peer's answer. Raises NotReady if nothing was sent, or
        OutcomeUnknown if no answer came."""
        if not self._is_usable:
            raise self._unreachable_error()
        return await self._call(call)

    async def _call(self, call: pb.Call) -> pb.Answer:
        if self._connection is None or len(self._answers) >= limits.CALLS_MAX:
            raise self._unreachable_error()
        call.id = self._call_id + 1
        if not self._connection.session.call(call):
            raise self._unreachable_error()
        self._call_id += 1
        self._connection.schedule_flush()
        answer: asyncio.Future[pb.Answer] = asyncio.get_running_loop().create_future()
        self._answers[call.id] = answer
        try:
            return await answer
        finally:
            self._answers.pop(call.id, None)

    def _unreachable_error(self) -> NotReady:
        return NotReady(f"the server at {self.peer.address} cannot be reached now; retry later")

    # The connection

    async def _run(self) -> None:
        failures = 0
        logged = ""
        while True:
            failures += 1
            try:
                conn = await self._connect()
                failures = 0
                logged = ""
                if self._own_log:
                    await self._compare_logs(self._own_log, conn)
                else:
                    self._is_usable = True
                reason = str(await conn.ended)
                await conn.wait_closed()
            except WeftError as error:
                reason = str(error)
            finally:
                self._on_disconnect()
            if reason != logged:
                log.warning("Raft link failed", peer=self.peer.id, address=self.peer.address, error=reason)
                logged = reason
            await asyncio.sleep(reconnect_delay_s(failures, self._random()))

    async def _connect(self) -> connection.Connection:
        """Dials the peer, completes the handshake, and returns the connection, which this link then uses.

        Raises NotReady, PeerRefused or ConfigError.
        """
        contexts = self._contexts
        conn, opened = await connection.dial(
            self.peer.address,
            contexts.for_client(),
            contexts.name,
            lambda proof: contexts.check(proof, time.time()),
            self._opening(self.peer.id),
            self._flusher,
        )
        conn.on_message = self._on_message
        conn.ended.add_done_callback(lambda _: self.fail_pending_calls("the connection to the leader broke"))
        self._connection = conn
        self.version = opened.version
        if opened.version < PREVIOUS_VERSION:
            raise PeerRefused(server_too_old(self.peer.address))
        log.info("connected to a peer server", peer=self.peer.id, address=self.peer.address)
        return conn

    async def _compare_logs(self, own_log: OwnLog, conn: connection.Connection) -> None:
        """Compares the logs until the connection ends, or they differ."""
        while not conn.ended.done() and not self.has_other_log:
            question = own_log.log_summary()
            with suppress(WeftError):  # the connection has ended, or is overloaded
                answer = await self._call(pb.Call(compare_logs=question))
                self.has_other_log = own_log.compare_log(self.peer.id, question, answer.log)
                self._is_usable = not self.has_other_log
            if self.has_other_log:
                log.error(
                    "server has a different log; ignoring it", peer=self.peer.id, address=self.peer.address
                )
            await asyncio.wait((conn.ended,), timeout=limits.COMPARE_INTERVAL_S)

    def _on_message(self, message: PeerMessage) -> None:
        if type(message) is not pb.Answer:
            raise PeerRefused("expected a response message; run the same version on every server")
        waiting = self._answers.get(message.id)
        if waiting and not waiting.done():
            waiting.set_result(message)

    def _on_disconnect(self) -> None:
        self.fail_pending_calls("the connection to the leader broke")
        if self._connection:
            self._connection.abort()
            self._connection = None
        self.has_other_log = self._is_usable = False

    def fail_pending_calls(self, why: str) -> None:
        """Fails all pending calls, although their answers may still arrive."""
        unsent = self._connection.session.drop_unsent_calls() if self._connection else 0
        for number, waiting in self._answers.items():
            if not waiting.done():
                waiting.set_exception(
                    NotReady("the leader cannot be reached now; retry later")
                    if number > self._call_id - unsent
                    else OutcomeUnknown(f"{why}; the write may have been committed")
                )

    async def close(self) -> None:
        conn = self._connection
        if conn:
            conn.close(NotReady("the other server is shutting down, or is switching to a new address"))
        await self._tasks.close()
        if conn:
            await conn.wait_closed()


def reconnect_delay_s(failures: int, draw: float) -> float:
    return with_jitter(exponential_delay(limits.RECONNECT_MIN_S, limits.RECONNECT_MAX_S, failures), draw)
