"""The links between machines, and the kernel's side of TCP and of Unix sockets.

TCP loses no bytes: a cut link holds them back until it is mended or the connection times out. Buffers have no
limit, so a writer never waits. UDP carries nothing.
"""

import errno
import socket
from collections import deque
from typing import Any

from .kernel import KERNEL, Boot, Machine, error

LOOPBACK_S = 20e-6
LAN_S = 250e-6
RETRY_S = 1.0  # TCP sends a lost segment again; Linux would back off, and so heal later
CONNECT_S = 127.0  # tcp_syn_retries
UNACKNOWLEDGED_S = 924.0  # tcp_retries2
ANY = ("", "0.0.0.0", "::")
FIN, RESET = "FIN", "RESET"


class Network:
    def __init__(self) -> None:
        self.hosts: dict[str, Boot] = {}
        # The second machine of a pair gets nothing from the first. A pair stands once for each fault.
        self.cuts: list[tuple[Machine, Machine]] = []
        self.delays_s: dict[Machine, float] = {}  # added to each packet from or to that machine
        self.remote: dict[Endpoint, None] = {}  # the open ends of connections between machines
        self.ports = 32768

    def carries(self, source: Boot, target: Boot) -> bool:
        if source is target:
            return True
        return source.is_up and target.is_up and (source.machine, target.machine) not in self.cuts

    def connects(self, one: Boot, other: Boot) -> bool:
        return self.carries(one, other) and self.carries(other, one)

    def delay_s(self, source: Boot, target: Boot) -> float:
        if source is target:
            return LOOPBACK_S
        added_s = self.delays_s.get(source.machine, 0.0) + self.delays_s.get(target.machine, 0.0)
        return (LAN_S + added_s) * (0.5 + KERNEL.draw.random())

    def run_timers(self) -> None:
        KERNEL.after(RETRY_S, self.run_timers)
        for endpoint in tuple(self.remote):
            endpoint.run_timers()


NETWORK = Network()


class Pollable:
    """What a descriptor refers to. Several descriptors may share it."""

    is_readable = is_writable = False

    def __init__(self) -> None:
        self.descriptors = 0
        self.watchers: list[Any] = []  # each is called when this may have become readable or writable

    def notify(self) -> None:
        for watcher in self.watchers:
            watcher()

    def close(self) -> None:
        """Called when its last descriptor closes."""


class Endpoint(Pollable):
    """A socket."""

    def __init__(self, boot: Boot, family: int, kind: int) -> None:
        super().__init__()
        self.boot = boot
        self.family = family
        self.kind = kind
        self.pid = KERNEL.process.pid
        self.options: dict[tuple[int, int], Any] = {}
        self.address: Any = "" if family == socket.AF_UNIX else ("0.0.0.0", 0)
        self.peer_address: Any = None
        self.peer: Endpoint | None = None
        self.backlog: deque[Endpoint] | None = None
        self.received: deque[tuple[bytes, list[Pollable]]] = (
            deque()
        )  # each with the descriptors that it passes
        self.error = 0
        self.is_at_end = self.is_shut = self.is_broken = self.is_closed = False
        self._key: object = None
        self._sent: deque[tuple[float, Any]] = deque()  # when each segment arrives
        self._silent_s = 0.0
        self._is_unacknowledged = False

    @property
    def is_readable(self) -> bool:
        return bool(self.received or self.backlog or self.is_at_end)

    @property
    def is_writable(self) -> bool:
        return self.peer is not None or self.is_broken or self.kind == socket.SOCK_DGRAM

    def bind(self, key: object, address: Any) -> None:
        """`key` is a kind of socket and a port, or a Unix socket's name or file."""
        others = self.boot.bound.setdefault(key, [])
        if any(self._clashes(other, address) for other in others):
            raise error(errno.EADDRINUSE)
        others.append(self)
        self._key = key
        self.address = address

    def _clashes(self, other: Endpoint, address: Any) -> bool:
        if self.family == socket.AF_UNIX:
            return True
        if address[0] != other.address[0] and address[0] not in ANY and other.address[0] not in ANY:
            return False

        def both_have(option: int) -> bool:
            return all(end.options.get((socket.SOL_SOCKET, option)) for end in (self, other))

        return not (
            both_have(socket.SO_REUSEPORT) or (both_have(socket.SO_REUSEADDR) and other.backlog is None)
        )

    def dial(self, left_s: float = CONNECT_S) -> None:
        """Connects to `peer_address` over TCP."""
        ip, port = self.peer_address[:2]
        target = self.boot if is_loopback(ip) else NETWORK.hosts.get(ip)
        if self.is_closed:
            return
        if target and NETWORK.connects(self.boot, target):
            KERNEL.after(2 * NETWORK.delay_s(self.boot, target), self.meet, target, (self.kind, port))
        elif left_s > 0:
            KERNEL.after(RETRY_S, self.dial, left_s - RETRY_S)
        else:
            self.fail(errno.ETIMEDOUT)

    def meet(self, target: Boot, key: object) -> None:
        listeners = [
            other
            for other in target.bound.get(key, ())
            if other.backlog is not None
            and (self.family == socket.AF_UNIX or other.address[0] in (*ANY, self.peer_address[0]))
        ]
        if not listeners:
            self.fail(errno.ECONNREFUSED)
        elif not self.is_closed:
            listener = KERNEL.draw.choice(listeners)
            accepted = Endpoint(target, self.family, self.kind)
            accepted.pid = listener.pid
            accepted.options = dict(listener.options)
            accepted.address, accepted.peer_address = self.peer_address, self.address
            self.pair(accepted)
            listener.backlog.append(accepted)
            listener.notify()
            self.notify()

    def pair(self, other: Endpoint) -> None:
        self.peer, other.peer = other, self
        if self.boot is not other.boot:
            NETWORK.remote.update({self: None, other: None})

    def send(self, segment: Any) -> None:
        """Sends data with descriptors, FIN or RESET."""
        arrives = KERNEL.now + NETWORK.delay_s(self.boot, self.peer.boot)
        if self._sent:
            arrives = max(arrives, self._sent[-1][0])
        self._sent.append((arrives, segment))
        self._is_unacknowledged = True
        KERNEL.after(arrives - KERNEL.now + 1e-9, self._deliver)

    def _deliver(self) -> None:
        sent, peer = self._sent, self.peer
        if NETWORK.carries(self.boot, peer.boot):
            while sent and sent[0][0] <= KERNEL.now:
                peer._receive(sent.popleft()[1])
        elif sent and self._has_peer_restarted():
            self.fail(errno.ECONNRESET)

    def _has_peer_restarted(self) -> bool:
        """Whether another kernel answers at the peer's address now. It knows nothing of this connection."""
        successor = NETWORK.hosts.get(self.peer.boot.ip)
        return successor not in (None, self.peer.boot) and NETWORK.connects(self.boot, successor)

    def _receive(self, segment: Any) -> None:
        if segment is RESET:
            self.fail(errno.ECONNRESET)
        elif segment is FIN:
            self.is_at_end = True
            self.notify()
        elif self.is_closed or self.is_broken:
            self.send(RESET)
        else:
            self.received.append(segment)
            self.notify()

    def run_timers(self) -> None:
        """Retransmits, probes, and gives up after as long a silence as the socket's options allow."""
        if self._sent:
            self._deliver()
        if not self.boot.is_up or ((self.is_closed or self.is_broken) and not self._sent):
            del NETWORK.remote[self]
        elif NETWORK.connects(self.boot, self.peer.boot) and not self.peer.is_broken:
            self._silent_s = 0.0
            self._is_unacknowledged = bool(self._sent)
        else:
            self._silent_s += RETRY_S
            self._give_up_if_due()

    def _give_up_if_due(self) -> None:
        def option(name: int, default: int) -> int:
            return self.options.get((socket.IPPROTO_TCP, name)) or default

        is_probing = self.options.get((socket.SOL_SOCKET, socket.SO_KEEPALIVE))
        idle_s = option(socket.TCP_KEEPIDLE, 7200)
        if self._is_unacknowledged:
            limit_s = UNACKNOWLEDGED_S
        elif is_probing and self._silent_s > idle_s:
            limit_s = idle_s + option(socket.TCP_KEEPINTVL, 75) * option(socket.TCP_KEEPCNT, 9)
        else:
            return
        if self._has_peer_restarted() or NETWORK.connects(self.boot, self.peer.boot):
            self.fail(errno.ECONNRESET)
        elif self._silent_s > option(socket.TCP_USER_TIMEOUT, limit_s * 1000) / 1000:
            self.fail(errno.ETIMEDOUT)

    def fail(self, number: int) -> None:
        self._sent.clear()
        if not self.is_broken:
            self.error = 0 if self.is_at_end else number
            self.is_broken = self.is_at_end = True
            self.notify()

    def shut(self) -> None:
        if self.peer and not self.is_shut and not self.is_broken:
            self.is_shut = True
            self.send(FIN)

    def stop_listening(self) -> None:
        waiting, self.backlog = self.backlog or (), None
        for accepted in waiting:
            accepted.is_closed = True
            accepted.send(RESET)

    def close(self) -> None:
        self.is_closed = True
        if self in self.boot.bound.get(self._key, ()):
            self.boot.bound[self._key].remove(self)
        self.stop_listening()
        is_abrupt = self.received or any(self.options.get((socket.SOL_SOCKET, socket.SO_LINGER), b""))
        if self.peer and is_abrupt and not self.is_broken:
            self.send(RESET)
        else:
            self.shut()
        for _, passed in self.received:
            for target in passed:
                release(target)
        self.received.clear()


def release(target: Pollable) -> None:
    target.descriptors -= 1
    if not target.descriptors:
        target.close()


def is_loopback(ip: str) -> bool:
    return ip.startswith("127.") or ip in ANY
