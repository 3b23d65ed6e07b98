"""Accepts the other servers over mutual TLS, on port 8300.

The caller needs a server certificate of this datacenter. Its opening must name this cluster, this server as
the receiver, and another server as the sender.
"""

import asyncio
import socket
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

import structlog

from weft.host.own_address import address_family
from weft.host.shortage import is_shortage
from weft.kernel.addresses import host_of, join_host_port, port_of
from weft.kernel.aio import Tasks, next_tick
from weft.kernel.errors import PortTaken, WeftError
from weft.pb.raft.v1 import raft_pb2 as pb

from ..catalog.tables.cluster_version import COMMAND_VERSION
from ..errors import NotReady
from ..raft.errors import NameTaken
from ..raft.messages import Message
from . import limits
from .clocks import ClusterClock
from .connection import TLS_SHUTDOWN_S, Connection, on_handshake_message
from .errors import PeerRefused
from .flusher import Flusher
from .handshake import PROTOCOL, LocalInfo, foreign_caller_address, refusal_reason
from .link import OwnLog, Peer
from .member_rules import Join
from .peer_tls import PeerContexts, describe_error
from .session import PeerMessage, Phase, Session
from .wire import from_pb

log = structlog.get_logger(__name__)

BACKLOG = 128
FOREIGN_CALLERS_MAX = 16
ACCEPT_PAUSE_S = 0.1  # the pause after a failed accept
ROOTS_POLL_S = 1.0


class Host(OwnLog, Protocol):
    """The server behind the listener."""

    clock: ClusterClock

    @property
    def server_id(self) -> str: ...

    def local_info(self) -> LocalInfo: ...

    def deliver(self, message: Message) -> None:
        """Handles a Raft message from an authenticated server."""

    def handle_call(self, call: pb.Call, reply: Callable[[pb.Answer], None]) -> None:
        """Handles a request that a peer has forwarded. Calls `reply` once, now or later."""

    def identity(self) -> pb.Identity: ...

    async def admit(self, join: Join) -> str:
        """Adds a learner, and returns the cluster's id. Raises WeftError."""

    async def transfer_leadership(self) -> None: ...


class Callers(Protocol):
    def on_peer_connected(self, peer: Peer) -> None:
        """Raises PeerRefused to refuse the caller."""

    def on_peer_disconnected(self, peer: Peer) -> None: ...


class Listener:
    """Accepts connections from other servers. Call `bind`, and then `start`."""

    def __init__(self, host: Host, callers: Callers, contexts: PeerContexts, flusher: Flusher) -> None:
        self._host = host
        self._callers = callers
        self._contexts = contexts
        self._flusher = flusher
        self._loop = asyncio.get_running_loop()
        self._socket: socket.socket | None = None
        self._tasks = Tasks()
        self._handshakes = 0
        self._connections: set[Connection] = set()
        self._foreign_callers: set[str] = set()
        self._refusals: deque[tuple[str, str]] = deque(maxlen=FOREIGN_CALLERS_MAX)

    def pop_foreign_callers(self) -> set[str]:
        addresses, self._foreign_callers = self._foreign_callers, set()
        return addresses

    def bind(self, address: str) -> str:
        """Binds `host:port`, and returns the bound address. Port 0 picks a free port. Raises PortTaken."""
        try:
            self._socket = _listen_socket(host_of(address), port_of(address))
        except (OSError, ValueError) as error:
            reason = error.strerror if isinstance(error, OSError) else "not a port"
            taken = PortTaken(f"cannot listen for other servers on {address} ({reason}): choose another port")
            raise taken.at_port(port_of(address), error) if isinstance(error, OSError) else taken from None
        return join_host_port(host_of(address), self._socket.getsockname()[1])

    def start(self) -> None:
        if bound := self._socket:
            self._tasks.spawn_loop(lambda: self._accept(bound), "accepting servers")
            self._tasks.spawn_loop(self._close_after_retirement, "connections under a retired root")

    async def close(self) -> None:
        await self._tasks.close()
        if self._socket:
            self._socket.close()
        for connection in tuple(self._connections):
            connection.close(NotReady("the server is shutting down"))
        for connection in tuple(self._connections):
            await connection.wait_closed()

    async def _close_after_retirement(self) -> None:
        """Makes every caller prove itself again once a root is no longer trusted."""
        roots = self._contexts.roots()
        while True:
            await next_tick(ROOTS_POLL_S)
            before, roots = roots, self._contexts.roots()
            if before - roots:
                for connection in tuple(self._connections):
                    connection.close(NotReady("a root of the servers was retired"))

    async def _accept(self, bound: socket.socket) -> None:
        while True:
            try:
                accepted, address = await self._loop.sock_accept(bound)
            except OSError as error:
                if is_shortage(error):
                    await self._host.transfer_leadership()  # a follower that restarts could not reach us
                    raise  # the loop is restarted, and reported as a trouble
                log.error("failed to accept a Raft connection", error=str(error))
                await asyncio.sleep(ACCEPT_PAUSE_S)
                continue
            if self._handshakes >= limits.HANDSHAKES_MAX:
                accepted.close()
                continue
            self._handshakes += 1
            self._tasks.spawn(self._handle_connection(accepted, str(address[0])), "handshake")

    # The handshake

    async def _handle_connection(self, accepted: socket.socket, address: str) -> None:
        opened: asyncio.Future[Any] = self._loop.create_future()
        connection = Connection(
            Session(Phase.CALLED), lambda message: on_handshake_message(opened, message), self._flusher
        )
        self._connections.add(connection)
        connection.ended.add_done_callback(lambda _: self._connections.discard(connection))
        try:
            async with asyncio.timeout(limits.OPENING_TIMEOUT_S):
                opening = await self._handshake(connection, accepted, opened)
            if opening is not None:
                await self._handle_opening(connection, opening)
        except (PeerRefused, NotReady) as error:
            self._log_refusal(address, str(error))
            connection.close(error)
        except (OSError, TimeoutError) as error:
            log.warning("incoming Raft handshake failed", address=address, error=describe_error(error))
            connection.close(NotReady("no handshake"))
            connection.abort()
            accepted.close()
        finally:
            self._handshakes -= 1

    def _log_refusal(self, address: str, reason: str) -> None:
        """A refused server tries again every second, so a reason is logged only while it is new."""
        if (address, reason) not in self._refusals:
            self._refusals.append((address, reason))
            log.warning("rejected an incoming Raft connection", address=address, error=reason)

    async def _handshake(
        self, connection: Connection, accepted: socket.socket, opened: asyncio.Future[Any]
    ) -> pb.Opening | None:
        """Completes TLS, and returns the caller's first message, or None if the caller disconnected before
        sending it. Raises PeerRefused, OSError."""
        await self._loop.connect_accepted_socket(
            lambda: connection,
            accepted,
            ssl=self._contexts.for_server(),
            ssl_handshake_timeout=limits.OPENING_TIMEOUT_S,
            ssl_shutdown_timeout=TLS_SHUTDOWN_S,
        )
        valid_s = self._contexts.check(connection.peer_tls_info, time.time())
        connection.expire_after(valid_s, PeerRefused("the caller's certificate has expired"))
        await asyncio.wait((opened, connection.ended), return_when=asyncio.FIRST_COMPLETED)
        return opened.result() if opened.done() else None

    async def _handle_opening(self, connection: Connection, opening: pb.Opening) -> None:
        """Checks and answers the caller's first message. Raises PeerRefused or the errors of `admit`."""
        local = self._host.local_info()
        address = foreign_caller_address(opening, local)
        if address and len(self._foreign_callers) < FOREIGN_CALLERS_MAX:
            self._foreign_callers.add(address)
        if problem := refusal_reason(opening, local):
            raise PeerRefused(problem)
        opened = pb.Opened(protocol=PROTOCOL, version=COMMAND_VERSION)
        match opening.WhichOneof("purpose"):
            case "hello":
                self._serve(connection, Peer(opening.hello.sender, opening.hello.address))
                self._host.clock.record_reading(opening.hello.sender, opening.hello.time_ms)
                opened.accepted.SetInParent()
            case "identify":
                opened.identity.CopyFrom(self._host.identity())
            case "join":
                opened.joined.CopyFrom(await self._admit(opening.join))
        connection.session.accept(opened)
        if opening.WhichOneof("purpose") == "hello":
            connection.schedule_flush()
        else:
            connection.flush_and_close()

    async def _admit(self, request: pb.JoinRequest) -> pb.JoinReply:
        join = Join(request.server_id, request.address, request.name, request.is_returning)
        try:
            return pb.JoinReply(cluster_id=await self._host.admit(join))
        except NameTaken as error:
            return pb.JoinReply(name_taken=str(error))
        except WeftError as error:
            raise PeerRefused(str(error)) from None

    # Established connections

    def _serve(self, connection: Connection, caller: Peer) -> None:
        host = self._host
        server_id = self._host.server_id

        def on_message(message: PeerMessage) -> None:
            if type(message) is pb.Message:
                host.deliver(from_pb(message, caller.id, server_id))
            elif type(message) is pb.Call:
                host.handle_call(message, connection.send_answer)

        self._callers.on_peer_connected(caller)
        connection.on_message = on_message
        connection.ended.add_done_callback(lambda ended: self._on_disconnect(caller, ended.result()))

    def _on_disconnect(self, caller: Peer, why: WeftError) -> None:
        log.info("connection from a peer server closed", peer=caller.id, error=str(why))
        self._callers.on_peer_disconnected(caller)


def _listen_socket(host: str, port: int) -> socket.socket:
    """Returns a listening socket, without SO_REUSEPORT so that a second server fails. Raises OSError."""
    bound = socket.socket(address_family(host), socket.SOCK_STREAM)
    try:
        bound.setblocking(False)
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.bind((host, port))
        bound.listen(BACKLOG)
    except OSError:
        bound.close()
        raise
    return bound
