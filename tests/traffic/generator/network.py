"""Loopback on the virtual clock: backlogs that fill, and ports that outlive their servers."""

import asyncio
import contextlib
import selectors
import socket
import struct
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from tests.support import virtual_time

HOST = "127.0.0.1"
SYN_TIMEOUT_S = 1.0  # doubles with each retransmission (RFC 6298)
ACK_POLL_S = 0.005  # of real time
_BACKLOG = struct.Struct("=24xII")  # tcp_info of a listener: the connections that wait, and their limit


class _Selector(selectors.DefaultSelector):
    """Like that of `virtual_time`, but asks only the sockets that have just sent whether they await an ACK.

    To ask all of them before each jump would take a quarter of a seed's time.
    """

    def __init__(self, clock: virtual_time.VirtualClock) -> None:
        super().__init__()
        self._clock = clock
        self.senders: set[int] = set()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready = super().select(0)
        while timeout and not ready and self.senders:
            self.senders = set(filter(virtual_time._awaits_ack, self.senders))
            ready = super().select(ACK_POLL_S if self.senders else 0)
        if ready or timeout == 0:
            self._clock.advance(virtual_time.TURN_S)
        else:
            assert timeout, "the scene hangs: nothing is ready, and no timer is set"
            self._clock.jump(timeout)
        return ready


class Loop(asyncio.SelectorEventLoop):
    def __init__(self, selector: _Selector) -> None:
        super().__init__(selector)
        self.listeners: dict[int, socket.socket] = {}  # of the applications, by port

    async def sock_connect(self, sock: socket.socket, address: Any) -> None:
        """The kernel drops a SYN for a full backlog, and would repeat it in real time."""
        timeout_s = SYN_TIMEOUT_S
        while (listener := self.listeners.get(address[1])) and _is_full(listener):
            await asyncio.sleep(timeout_s)
            timeout_s *= 2
        await super().sock_connect(sock, address)

    def run_in_executor(self, _executor: object, job: Any, *arguments: Any) -> asyncio.Future[Any]:
        """Runs the job at once, because a thread would bring real time into the scene."""
        future = self.create_future()
        try:
            future.set_result(job(*arguments))
        except Exception as error:
            future.set_exception(error)
        return future


@contextlib.contextmanager
def virtual_runner() -> Iterator[asyncio.Runner]:
    """A new event loop on a new virtual clock."""
    with virtual_time.installed() as clock:
        selector = _Selector(clock)

        def send(sock: socket.socket, *arguments: Any) -> int:
            selector.senders.add(sock.fileno())
            return socket.SocketType.send(sock, *arguments)

        with patch("socket.socket.send", send), asyncio.Runner(loop_factory=lambda: Loop(selector)) as runner:
            yield runner
        assert clock.is_virtual


def _is_full(listener: socket.socket) -> bool:
    waiting, limit = _BACKLOG.unpack(listener.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BACKLOG.size))
    return waiting > limit


def bound_socket(port: int = 0) -> socket.socket:
    """Until it listens, it refuses connections and keeps the kernel from giving the port away."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setblocking(False)
    sock.bind((HOST, port))
    return sock
