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
import os
import socket
import struct
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

import structlog

from weft.kernel.aio import Tasks, next_tick
from weft.kernel.blocking import on_disk_or
from weft.kernel.errors import DataDirProblem, EnvironmentProblem
from weft.protocol.releases import too_old

from .sockets import Sockets

NAME = "handover.sock"
PER_PACKET = 128  # sockets per packet; Linux allows 253, and their names of up to 107 octets must fit too
PACKET_BYTES_MAX = 64 * 1024
PACKETS_MAX = 1024
REPLY_TIMEOUT_S = 5.0  # timeout for the old process's answer, which normally comes at once
SERVING = b"serving"
MODE = 0o600
# A server takes four streams from an instance: one that serves, one that starts, and so many that linger.
LINGERING_MAX = 2
POLL_S = 0.5
_PEER = struct.Struct("3i")  # SO_PEERCRED: pid, uid, gid

NamedSocket = tuple[str, socket.socket]
# Starts a successor with this environment. Returns only if the successor fails, with the reason.
StartSuccessor = Callable[[Mapping[str, str]], Awaitable[str]]

log = structlog.get_logger(__name__)


class Handover:
    """The old process's side of a hot restart. Calls `taken` once a successor serves, which is final."""

    def __init__(
        self, state_dir: Path, sockets: Sockets, taken: Callable[[], None], succeed: StartSuccessor
    ) -> None:
        self._path = state_dir / NAME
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
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        # Bind a temporary name and rename it, so that the path always leads to a live socket.
        new = self._path.with_suffix(f".{os.getpid()}")
        try:
            listener.setblocking(False)
            before = os.umask(0o777 & ~MODE)
            try:
                listener.bind(str(new))
            finally:
                os.umask(before)
            listener.listen(1)
            new.replace(self._path)
        except OSError as error:
            listener.close()
            if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO):
                log.warning("hot restarts are unavailable", path=str(self._path), error=error.strerror)
                return
            raise DataDirProblem(
                f"failed to create {self._path} ({error.strerror or error}); use a --state-dir with a "
                "path of less than 90 characters on a local disk"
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
                    await on_disk_or(None, self._path.parent, self._path.unlink)
        await self._tasks.close()

    async def wait_until_outdated(self) -> None:
        """Returns once LINGERING_MAX newer processes have been replaced too, so that this one should exit.

        It counts hot restarts by watching the handover socket's file, which each new process replaces.
        """
        seen: set[tuple[int, int]] = set()
        while len(seen) <= LINGERING_MAX:
            with contextlib.suppress(OSError):
                if found := await on_disk_or(None, self._path.parent, self._path.stat):
                    seen.add((found.st_ino, found.st_mtime_ns))
            await next_tick(POLL_S)

    def _accept(self) -> None:
        assert self._listener is not None
        try:
            successor, _ = self._listener.accept()
        except OSError:
            return
        if _uid_of(successor) != os.getuid():  # a second guard, besides the socket's file mode
            successor.close()
            return
        successor.setblocking(False)
        self._tasks.spawn(self._hand_over(successor), "hand over")

    async def _hand_over(self, successor: socket.socket) -> None:
        """Sends the sockets and handles the reply. All packets are expected to fit the socket's buffer."""
        try:
            for packet, passed in _build_packets(list(self._sockets)):
                socket.send_fds(successor, [packet], [passed_socket.fileno() for passed_socket in passed])
            reply = await _receive_packet(successor)
            word, _, seconds = reply.partition(b" ")
            if word == SERVING and not self._handed_over:
                self.linger_s = float(seconds or 0)
                self._handed_over = True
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


def _uid_of(peer: socket.socket) -> int:
    credentials = peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size)
    return int(_PEER.unpack(credentials)[1])


class Takeover:
    """The new process's side of a hot restart. Calling `notify_serving` makes the old process drain."""

    def __init__(self, sockets: list[NamedSocket], predecessor: socket.socket) -> None:
        self.sockets = sockets
        self._predecessor = predecessor

    def notify_serving(self, linger_s: float = 0.0) -> None:
        with contextlib.suppress(OSError):  # the old process has exited already
            self._predecessor.send(b"%s %f" % (SERVING, linger_s))
        self._predecessor.close()

    def close(self) -> None:
        """Abandons the takeover, unless `notify_serving` was called."""
        self._predecessor.close()


def connect(state_dir: Path) -> socket.socket | None:
    """Connects to the sidecar that uses `state_dir`, or returns None. Raises EnvironmentProblem."""
    predecessor = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    predecessor.settimeout(REPLY_TIMEOUT_S)
    try:
        predecessor.connect(str(state_dir / NAME))
    except FileNotFoundError, ConnectionRefusedError:
        predecessor.close()
        return None
    except OSError as error:
        predecessor.close()
        raise EnvironmentProblem(f"{state_dir / NAME}: {error.strerror or error}") from error
    return predecessor


def inherit_sockets(state_dir: Path) -> Takeover | None:
    """Fetches the sockets of the sidecar of this state directory. Returns None if none runs. Blocks for
    REPLY_TIMEOUT_S at most. Raises EnvironmentProblem."""
    predecessor = connect(state_dir)
    if predecessor is None:
        return None
    try:
        return _receive_sockets(predecessor)
    except (OSError, ValueError, KeyError) as error:
        predecessor.close()
        raise EnvironmentProblem(
            f"failed to take over the sockets of the sidecar at {state_dir / NAME} ({error}); stop it first"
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
