"""Replaces a sidecar without a gap in service.

The new process fetches the old one's listening sockets over a Unix socket in the state directory. Both accept
until the new process serves. Then the old one drains. If the new process fails before that, nothing changes.

The old process sends packets `{"names": [...], "more": true|false, "reloads": true, "lingers": true}` with
one descriptor per name. The new process replies `serving`, a space, and the seconds for which the old one
lingers (stays alive for its open streams). The reload command uses the same socket, but replies
`{"environment": {...}}`. The old process then starts a successor, and sends back `serving` or an error.
"""

import asyncio
import contextlib
import errno
import json
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence

import structlog

from weft.host.private_socket import PrivateSocket
from weft.host.unix_sockets import peer_uid
from weft.kernel.aio import Tasks, next_tick
from weft.kernel.blocking import on_disk_or
from weft.kernel.errors import DataDirProblem, EnvironmentProblem
from weft.protocol.releases import too_old

from .relatives import Relatives
from .sockets import Sockets

PER_PACKET = 128  # sockets per packet; Linux allows 253, and their names of up to 107 octets must fit too
PACKET_BYTES_MAX = 64 * 1024
PACKETS_MAX = 1024
REPLY_TIMEOUT_S = 5.0  # timeout for the old process's answer, which normally comes at once
SERVING = b"serving"
# A server takes four streams from an instance: one that serves, one that starts, and so many that linger.
LINGERING_MAX = 2
POLL_S = 0.5
OLDER_PROCESS = "older process"  # the name of a connection to one, among the sockets

NamedSocket = tuple[str, socket.socket]
# Starts a successor with this environment. Returns only if the successor fails, with the reason.
StartSuccessor = Callable[[Mapping[str, str]], Awaitable[str]]

log = structlog.get_logger(__name__)


class Handover:
    """The old process's side of a hot restart. Calls `taken` once a successor serves, which is final."""

    def __init__(
        self,
        place: PrivateSocket,
        sockets: Sockets,
        relatives: Relatives,
        taken: Callable[[], None],
        succeed: StartSuccessor,
    ) -> None:
        self._relatives = relatives
        self._place = place
        self._path = place.path
        self._sockets = sockets
        self._on_taken_over = taken
        self._succeed = succeed
        self._waiting: set[socket.socket] = set()  # the connections of waiting `reload` commands
        self._tasks = Tasks()
        self._listener: socket.socket | None = None
        self._handed_over = False
        self.linger_s = 0.0  # as the successor asks

    def start(self) -> None:
        """Listens for a successor on the handover socket. Raises DataDirProblem."""
        try:
            listener = self._place.listen()
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO):
                log.warning("hot restarts are unavailable", path=str(self._path), error=error.strerror)
                return
            raise DataDirProblem(
                f"failed to create {self._path} ({error.strerror}); use a --state-dir on a local disk"
            ) from error
        self._listener = listener
        asyncio.get_running_loop().add_reader(listener.fileno(), self._accept)

    async def close(self) -> None:
        if self._listener is not None:
            asyncio.get_running_loop().remove_reader(self._listener.fileno())
            self._listener.close()
            self._listener = None
            if not self._handed_over:
                with contextlib.suppress(OSError):
                    await on_disk_or(None, self._path.parent, self._place.remove)
        await self._tasks.close()

    async def wait_until_outdated(self) -> None:
        """Returns once LINGERING_MAX newer processes have been replaced too, so that this one should exit.

        It counts hot restarts by watching the handover socket's file, which each new process replaces.
        """
        seen: list[object] = []
        while len(seen) <= LINGERING_MAX:
            with contextlib.suppress(OSError):
                found = await on_disk_or(None, self._path.parent, self._place.version)
                if found and found not in seen[-1:]:
                    seen.append(found)
            await next_tick(POLL_S)

    def _accept(self) -> None:
        assert self._listener is not None
        try:
            successor, _ = self._listener.accept()
        except OSError:
            return
        if peer_uid(successor) != self._place.user_id:  # a second guard, besides the socket's file mode
            successor.close()
            return
        successor.setblocking(False)
        self._tasks.spawn(self._hand_over(successor), "hand over")

    async def _hand_over(self, successor: socket.socket) -> None:
        """Sends the sockets and handles the reply. All packets are expected to fit the socket's buffer."""
        try:
            older = ((OLDER_PROCESS, connection) for connection in self._relatives.older)
            for packet, passed in _build_packets([*self._sockets, *older]):
                socket.send_fds(successor, [packet], [passed_socket.fileno() for passed_socket in passed])
            reply = await _receive_packet(successor)
            word, _, seconds = reply.partition(b" ")
            if word == SERVING and not self._handed_over:
                self.linger_s = float(seconds or 0)
                self._handed_over = True
                self._relatives.add_newer(successor)
                self._sockets.hand_over()
                self._on_taken_over()
                for waiting in self._waiting:
                    with contextlib.suppress(OSError):  # the command has gone
                        waiting.send(SERVING)
                return
            if reply.startswith(b"{"):
                await self._start_successor(successor, reply)
                return
            log.warning("hot restart failed; still serving", error="the new process exited early")
        except (OSError, ValueError, KeyError, TypeError) as error:
            log.warning("failed to hand the sockets to the new process", error=str(error))
        finally:
            successor.close()

    async def _start_successor(self, asking: socket.socket, reply: bytes) -> None:
        environment = dict(json.loads(reply)["environment"])
        self._waiting.add(asking)
        try:
            asking.send((await self._succeed(environment)).encode())
        finally:
            self._waiting.discard(asking)


def _build_packets(sockets: Sequence[NamedSocket]) -> list[tuple[bytes, list[socket.socket]]]:
    packets = []
    for at in range(0, max(1, len(sockets)), PER_PACKET):
        some = sockets[at : at + PER_PACKET]
        content = {
            "names": [name for name, _ in some],
            "more": at + PER_PACKET < len(sockets),
            "reloads": True,
            "lingers": True,
        }
        packets.append((json.dumps(content).encode(), [named_socket for _, named_socket in some]))
    return packets


async def _receive_packet(peer: socket.socket) -> bytes:
    """The next packet, or b"" if the peer has gone."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(peer.fileno(), readable.set)
    try:
        await readable.wait()
        return peer.recv(PACKET_BYTES_MAX)
    finally:
        loop.remove_reader(peer.fileno())


class Takeover:
    """The new process's side of a hot restart. Calling `notify_serving` makes the old process drain."""

    def __init__(self, sockets: list[NamedSocket], predecessor: socket.socket) -> None:
        self.sockets = [(name, passed) for name, passed in sockets if name != OLDER_PROCESS]
        self._older = [passed for name, passed in sockets if name == OLDER_PROCESS]
        self._predecessor = predecessor

    def introduce_to(self, relatives: Relatives) -> None:
        relatives.add_older(self._predecessor)
        while self._older:
            with self._older.pop() as connection:
                relatives.add_older(connection)

    def notify_serving(self, linger_s: float = 0.0) -> None:
        with contextlib.suppress(OSError):  # the old process has exited already
            self._predecessor.send(b"%s %f" % (SERVING, linger_s))
        self._predecessor.close()

    def close(self) -> None:
        """Abandons the takeover, unless `notify_serving` was called."""
        self._predecessor.close()


def connect(place: PrivateSocket) -> socket.socket | None:
    """Connects to the sidecar that listens there, or returns None. Raises EnvironmentProblem."""
    try:
        return place.connect(REPLY_TIMEOUT_S)
    except OSError as error:
        raise EnvironmentProblem(f"{place.path}: {error.strerror or error}") from error


def inherit_sockets(place: PrivateSocket) -> Takeover | None:
    """Fetches the sockets of the sidecar that listens there. Returns None if none runs. Blocks for
    REPLY_TIMEOUT_S at most. Raises EnvironmentProblem."""
    predecessor = connect(place)
    if predecessor is None:
        return None
    try:
        return _receive_sockets(predecessor)
    except (OSError, ValueError, KeyError) as error:
        predecessor.close()
        raise EnvironmentProblem(
            f"failed to take over the sockets of the sidecar at {place.path} ({error}); stop it first"
        ) from error


def _receive_sockets(predecessor: socket.socket) -> Takeover:
    inherited: list[NamedSocket] = []
    for _ in range(PACKETS_MAX):
        packet, passed, flags, _ = socket.recv_fds(predecessor, PACKET_BYTES_MAX, PER_PACKET)
        sockets = [socket.socket(fileno=descriptor) for descriptor in passed]
        content = json.loads(packet) if packet else {"names": None}
        names = content["names"]
        if flags & (socket.MSG_TRUNC | socket.MSG_CTRUNC) or names is None or len(names) != len(sockets):
            for sock in sockets:
                sock.close()
            raise ValueError("a handover packet is truncated")
        for sock in sockets:
            sock.setblocking(False)
        inherited += zip(map(str, names), sockets, strict=True)
        if not content["more"]:
            if content.get("lingers"):
                return Takeover(inherited, predecessor)
            for _, sock in inherited:
                sock.close()
            raise ValueError(too_old("it"))
    raise ValueError("too many handover packets")
