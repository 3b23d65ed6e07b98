"""The network in front of an instance. It can forget its flows, and needs no root for that."""

import contextlib
import ctypes
import select
import socket
import socketserver
import struct
from concurrent.futures import ThreadPoolExecutor

SO_ATTACH_FILTER = 26  # asm-generic/socket.h
_DROP = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))  # BPF: return 0


class Relay(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 64

    def __init__(self, onward_port):
        super().__init__(("127.0.0.1", 0), None)
        self.port, self.onward_port = self.server_address[1], onward_port
        self._ends, self._forgotten = set(), set()
        self.accepted = 0

    def verify_request(self, request, client_address):
        self.accepted += 1
        return True

    def finish_request(self, request, client_address):
        with (
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", self.onward_port)) as onward,
        ):
            other = {request: onward, onward: request}
            for end in other:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._ends.add(end)
            while other:
                for end in select.select(other, [], [])[0]:
                    data = b""
                    with contextlib.suppress(ConnectionError):
                        data = end.recv(65536)
                    if end in self._forgotten:
                        if not data:
                            del other[end]  # the other end must not learn it
                    elif data:
                        other[end].sendall(data)
                    else:
                        return

    def forget(self, *, acknowledges):
        """Open connections go silent, and new ones work. A gateway acknowledges bytes, a router does not."""
        self._forgotten |= self._ends
        for end in () if acknowledges else self._forgotten:
            if end.fileno() >= 0:
                end.setsockopt(
                    socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(_DROP))
                )

    def close_connections(self):
        """Spares the connections that clients make in response."""
        for end in list(self._ends):
            self._ends.discard(end)
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def running_relay(onward_port):
    with Relay(onward_port) as relay, ThreadPoolExecutor(1) as thread:
        thread.submit(relay.serve_forever, 0.05)
        try:
            yield relay
        finally:
            relay.shutdown()
            relay.close_connections()
