"""The channel between `weft run` (the runner) and its proxy process: JSON with sockets, over SOCK_SEQPACKET.

runner to proxy   {"held": ADDRESS} with its sockets, for each address; then {"notes": ..., "hold_s": ...}
                  {"step": ...}, a request as on the control socket
                  {"redirect": PROBLEM}
proxy to runner   {"answers": STEP, ...}, the reply
                  {"held": ADDRESS} with its sockets, or none if the address is given up
                  {"note": NAME, "text": ...}, which the runner passes to the next proxy unread
                  {"notify": LINES} for systemd; {"serves": true}; {"gives_up": true}; {"has_left": true}
                  {}, a heartbeat
"""

import json
import socket
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any

PACKET_BYTES = 32 * 1024  # a longer message takes several packets, and a line feed ends it
SOCKETS_MAX = 64  # of one address: one for each worker
HEARTBEAT_S = 1.0

Message = dict[str, Any]


class Channel:
    """One end. It never blocks: while `has_unsent`, call `flush` whenever the socket is writable."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        connection.setblocking(False)
        self._unsent: deque[tuple[bytes, Sequence[socket.socket]]] = deque()
        self._received = bytearray()

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    def send(self, message: Message, sockets: Sequence[socket.socket] = ()) -> None:
        data = json.dumps(message).encode() + b"\n"
        for start in range(0, len(data), PACKET_BYTES):
            end = start + PACKET_BYTES
            self._unsent.append((data[start:end], tuple(sockets) if end >= len(data) else ()))
        self.flush()

    def flush(self) -> None:
        while self._unsent:
            packet, sockets = self._unsent[0]
            still_open = [sock.fileno() for sock in sockets if sock.fileno() >= 0]
            try:
                socket.send_fds(self.socket, [packet], still_open)
            except BlockingIOError:
                return
            except ConnectionError:  # `receive` tells of that
                self._unsent.clear()
                return
            except OSError:  # too many descriptors are in flight, so these are not held
                if not still_open:
                    return
                self._unsent[0] = packet, ()
                continue
            self._unsent.popleft()

    def receive(self) -> Iterator[tuple[Message, list[socket.socket]]]:
        """Yields the messages that have arrived. Raises EOFError once the other end has closed."""
        while True:
            try:
                packet, descriptors, _, _ = socket.recv_fds(self.socket, PACKET_BYTES, SOCKETS_MAX)
            except BlockingIOError:
                return
            except ConnectionError:  # it has closed with unread messages; its own ones may still wait
                continue
            if not packet:
                raise EOFError
            self._received += packet
            if packet.endswith(b"\n"):
                message = json.loads(self._received)
                self._received = bytearray()
                yield message, list(map(adopt, descriptors))


def adopt(descriptor: int) -> socket.socket:
    """Wraps a listening socket that another process has passed, and keeps it from our children."""
    listener = socket.socket(fileno=descriptor)
    listener.set_inheritable(False)
    listener.setblocking(False)
    return listener
