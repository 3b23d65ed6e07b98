"""Puts `socket` and `selectors` on the simulated network. No real socket can be opened afterwards."""

import array
import errno
import fcntl
import ipaddress
import os
import select
import selectors
import socket
import stat
import struct
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from .kernel import KERNEL, Process, error, wait, wait_until
from .network import ANY, NETWORK, Endpoint, Pollable, is_loopback, release

FIRST_DESCRIPTOR = 1 << 24  # above those of the real process; no number is used twice

_open: dict[int, Pollable] = {}
_owned: dict[Process, dict[int, None]] = {}
_last = FIRST_DESCRIPTOR


def open_descriptor(target: Pollable) -> int:
    global _last
    process = KERNEL.process
    if process.has_no_descriptors or len(_owned.get(process, ())) >= process.files_limit[0]:
        raise error(errno.EMFILE)
    if process not in _owned:
        _owned[process] = {}
        process.at_exit.callback(_close_all, process)
    _last += 1
    _open[_last] = target
    _owned[process][_last] = None
    target.descriptors += 1
    return _last


def close_descriptor(number: int) -> None:
    if target := _open.pop(number, None):
        _owned.get(KERNEL.process, {}).pop(number, None)
        release(target)


def write_to(number: int, data: bytes) -> None:
    """Sends on a socket of another process."""
    if end := _open.get(number):
        end.send((data, []))


def count_descriptors(process: Process) -> int:
    return sum(number in _open for number in _owned.get(process, ()))


def is_unread(connection: Socket) -> bool:
    """Whether bytes still wait at the other end of the connection."""
    peer = connection._end.peer
    return peer is not None and bool(peer.received)


def _close_all(process: Process) -> None:
    for number in _owned.pop(process):
        close_descriptor(number)


class Socket(socket.socket):
    """The base class has no descriptor, so a method that is missing here fails with EBADF."""

    def __init__(self, family: int = -1, type: int = -1, proto: int = -1, fileno: int | None = None) -> None:
        self._io_refs = 0
        self._closed = False
        self._number = -1
        family = socket.AF_INET if family == -1 else family
        kind = socket.SOCK_STREAM if type == -1 else type & 0xF
        if fileno is None:
            if family not in (socket.AF_INET, socket.AF_UNIX):
                raise error(errno.EAFNOSUPPORT)
            fileno = open_descriptor(Endpoint(KERNEL.process.boot, family, kind))
        self._number = fileno
        self._end: Endpoint = _open[fileno]
        self._timeout_s = 0.0 if type != -1 and type & socket.SOCK_NONBLOCK else None

    family = property(lambda self: socket.AddressFamily(self._end.family))
    type = property(lambda self: socket.SocketKind(self._end.kind))
    proto = 0

    def __hash__(self) -> int:
        return 0

    def __repr__(self) -> str:
        return f"<socket {self._number}>"

    def __del__(self) -> None:
        self._real_close()

    def fileno(self) -> int:
        return self._number

    def detach(self) -> int:
        number, self._number, self._closed = self._number, -1, True
        return number

    def _real_close(self) -> None:
        close_descriptor(self.detach())

    def dup(self) -> Socket:
        twin = Socket(fileno=open_descriptor(self._usable()))
        twin.settimeout(self._timeout_s)
        return twin

    def settimeout(self, seconds: float | None) -> None:
        self._timeout_s = seconds

    def gettimeout(self) -> float | None:
        return self._timeout_s

    def setblocking(self, blocks: bool) -> None:
        self._timeout_s = None if blocks else 0.0

    def set_inheritable(self, _inheritable: bool) -> None:
        """No simulated child inherits a descriptor."""

    def setsockopt(self, level: int, name: int, value: Any) -> None:
        self._usable().options[level, name] = value

    def getsockopt(self, level: int, name: int, size: int = 0) -> Any:
        end = self._usable()
        if (level, name) == (socket.SOL_SOCKET, socket.SO_ERROR):
            number, end.error = end.error, 0
            return number
        if (level, name) == (socket.SOL_SOCKET, socket.SO_PEERCRED):
            return struct.pack("3i", end.peer.pid, os.geteuid(), os.getegid())
        if (level, name) == (socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            return int(end.backlog is not None)
        return bytes(size) if size else end.options.get((level, name), 0)

    def getsockname(self) -> Any:
        return self._usable().address

    def getpeername(self) -> Any:
        if self._usable().peer is None:
            raise error(errno.ENOTCONN)
        return self._end.peer_address

    def bind(self, address: Any) -> None:
        end = self._usable()
        if end.family == socket.AF_UNIX:
            if not os.fsdecode(address).startswith("\0"):
                try:
                    os.mknod(address, stat.S_IFSOCK | 0o600)
                except FileExistsError:
                    raise error(errno.EADDRINUSE) from None
            key = _unix_key(address)
            if isinstance(key, int):  # the disk may have reused the inode of a deleted socket file
                end.boot.bound.get(key, []).clear()
            end.bind(key, address)
            return
        ip, port = _ip_of(address[0] or "0.0.0.0"), address[1] or _free_port()
        if not is_loopback(ip) and ip != end.boot.ip:
            raise error(errno.EADDRNOTAVAIL)
        end.bind((end.kind, port), (ip, port))

    def listen(self, _backlog: int = 0) -> None:
        end = self._usable()
        if end.backlog is None:
            end.backlog = deque()
            end.pid = KERNEL.process.pid

    def accept(self) -> tuple[Socket, Any]:
        end = self._usable()
        if end.backlog is None:
            raise error(errno.EINVAL)
        self._wait_for(lambda: end.backlog)
        accepted = Socket(fileno=open_descriptor(end.backlog[0]))
        return accepted, end.backlog.popleft().peer_address

    def connect(self, address: Any) -> None:
        end = self._usable()
        if end.family == socket.AF_UNIX:
            end.peer_address = address
            end.meet(end.boot, _unix_key(address))
        else:
            end.peer_address = ip, _ = _ip_of(address[0]), address[1]
            own = end.address[0]
            own = ("127.0.0.1" if is_loopback(ip) else end.boot.ip) if own in ANY else own
            end.address = own, end.address[1] or _free_port()
            if end.kind == socket.SOCK_DGRAM:
                return
            end.dial()
            if self._timeout_s == 0:
                raise error(errno.EINPROGRESS)
            self._wait_for(lambda: end.is_writable)
        self._raise_error()

    def connect_ex(self, address: Any) -> int:
        try:
            self.connect(address)
        except OSError as failure:
            return failure.errno or errno.EAGAIN
        return 0

    def shutdown(self, how: int) -> None:
        end = self._usable()
        if end.backlog is not None:
            end.stop_listening()
        elif end.peer is None or end.is_broken:
            raise error(errno.ENOTCONN)
        elif how != socket.SHUT_RD:
            end.shut()

    def send(self, data: Any, _flags: int = 0) -> int:
        return self.sendmsg((data,))

    def sendall(self, data: Any, _flags: int = 0) -> None:
        self.send(data)

    def sendmsg(self, buffers: Iterable[Any], controls: Iterable[Any] = (), *_rest: object) -> int:
        end = self._usable()
        data = b"".join(buffers)
        if end.kind == socket.SOCK_DGRAM:
            return len(data)
        self._raise_error()
        if end.peer is None or end.is_shut or end.is_broken:
            raise error(errno.EPIPE)
        passed = [_open[number] for *_, numbers in controls for number in numbers]
        for target in passed:
            target.descriptors += 1
        if data:
            end.send((data, passed))
        return len(data)

    def recv(self, size: int, flags: int = 0) -> bytes:
        end = self._usable()
        received = end.received
        if not received:
            if flags & socket.MSG_DONTWAIT and not end.is_at_end:
                raise error(errno.EAGAIN)
            self._wait_for(lambda: end.is_readable)
        if not received:
            self._raise_error()
            return b""
        if flags & socket.MSG_PEEK:
            return received[0][0][:size]
        data = received.popleft()[0]
        if end.kind == socket.SOCK_STREAM:
            while received and len(data) < size:
                data += received.popleft()[0]
            if len(data) > size:
                received.appendleft((data[size:], []))
        return data[:size]

    def recv_into(self, buffer: Any, size: int = 0, flags: int = 0) -> int:
        data = self.recv(size or len(buffer), flags)
        buffer[: len(data)] = data
        return len(data)

    def recvmsg(self, size: int, *_rest: object) -> tuple[bytes, list[Any], int, None]:
        end = self._usable()
        self._wait_for(lambda: end.is_readable)
        passed = end.received[0][1] if end.received else []
        numbers = array.array("i")
        with suppress(OSError):  # Linux drops the descriptors for which there is no room
            for target in passed:
                numbers.append(open_descriptor(target))
        for target in passed:
            release(target)
        controls = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, numbers.tobytes())] if passed else []
        return self.recv(size), controls, 0, None

    def _usable(self) -> Endpoint:
        if self._number < 0:
            raise error(errno.EBADF)
        return self._end

    def _raise_error(self) -> None:
        if number := self._end.error:
            self._end.error = 0
            raise error(number)

    def _wait_for(self, condition: Callable[[], object]) -> None:
        if condition():
            return
        if self._timeout_s == 0:
            raise error(errno.EAGAIN)
        self._end.watchers.append(wake := KERNEL.thread.wake)
        is_met = wait_until(condition, self._timeout_s)
        self._end.watchers.remove(wake)
        if not is_met:
            raise TimeoutError("timed out")


class Selector(selectors._BaseSelectorImpl):
    def __init__(self) -> None:
        super().__init__()
        self._watched: dict[int, tuple[Pollable, Callable[[], None]]] = {}
        self._candidates: dict[int, None] = {}  # only these may be ready
        self._waiting: Any = None

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        key = super().register(fileobj, events, data)
        target, watcher = self._watched[key.fd] = _open[key.fd], partial(self._on_change, key.fd)
        target.watchers.append(watcher)
        self._candidates[key.fd] = None
        return key

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        key = super().unregister(fileobj)
        target, watcher = self._watched.pop(key.fd)
        target.watchers.remove(watcher)
        self._candidates.pop(key.fd, None)
        return key

    def _on_change(self, number: int) -> None:
        self._candidates[number] = None
        if thread := self._waiting:
            self._waiting = None
            thread.wake()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if (ready := self._ready()) or timeout == 0:
            KERNEL.take_turn()
            return ready
        self._waiting = KERNEL.thread
        wait(timeout)
        self._waiting = None
        return self._ready()

    def _ready(self) -> list[tuple[selectors.SelectorKey, int]]:
        ready = []
        for number in tuple(self._candidates):
            key, target = self._fd_to_key[number], self._watched[number][0]
            events = key.events & selectors.EVENT_READ if target.is_readable else 0
            if key.events & selectors.EVENT_WRITE and target.is_writable:
                events |= selectors.EVENT_WRITE
            if events:
                ready.append((key, events))
            else:
                del self._candidates[number]
        return ready


class Poll(dict[int, int]):
    """As `select.poll`, but it never waits, and knows only of reading."""

    def register(self, file: Any, events: int) -> None:
        self[file if isinstance(file, int) else file.fileno()] = events

    def poll(self, _timeout_ms: int) -> list[tuple[int, int]]:
        def events_of(end: Endpoint) -> int:
            return select.POLLIN * end.is_readable | select.POLLRDHUP * end.is_at_end

        return [
            (descriptor, events)
            for descriptor, wanted in self.items()
            if (events := events_of(_open[descriptor]) & wanted)
        ]


def _socket_pair(family: int = socket.AF_UNIX, kind: int = socket.SOCK_STREAM) -> tuple[Socket, Socket]:
    one, other = Socket(family, kind), Socket(family, kind)
    one._end.pair(other._end)
    return one, other


def _unix_key(address: Any) -> object:
    name = os.fsdecode(address)
    return name if name.startswith("\0") else os.lstat(name).st_ino


def _free_port() -> int:
    NETWORK.ports = 32768 + (NETWORK.ports - 32767) % 28000
    return NETWORK.ports


def _ip_of(host: Any) -> str:
    """No machine has a resolver."""
    name = os.fsdecode(host)
    try:
        return "127.0.0.1" if name == "localhost" else str(ipaddress.IPv4Address(name))
    except ValueError:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from None


def _get_address_info(
    host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0
) -> list[Any]:
    ip = _ip_of(host or ("0.0.0.0" if flags & socket.AI_PASSIVE else "localhost"))
    return [(socket.AF_INET, socket.SocketKind(type or socket.SOCK_STREAM), proto, "", (ip, int(port or 0)))]


def _for_simulated(real: Callable[..., Any], simulated: Callable[..., Any]) -> Callable[..., Any]:
    return lambda number, *rest: (simulated if _is_simulated(number) else real)(number, *rest)


def _is_simulated(descriptor: Any) -> bool:
    return isinstance(descriptor, int) and descriptor >= FIRST_DESCRIPTOR


def install() -> None:
    socket.socket = Socket
    socket.socketpair = _socket_pair
    socket.getaddrinfo = _get_address_info
    socket.gethostname = socket.getfqdn = lambda: KERNEL.process.machine.name if KERNEL.process else "none"
    selectors.DefaultSelector = Selector
    select.poll = Poll
    os.close = _for_simulated(os.close, close_descriptor)
    os.dup = _for_simulated(os.dup, lambda number: open_descriptor(_open[number]))
    fcntl.ioctl = _for_simulated(fcntl.ioctl, lambda _number, _request, buffer: bytes(len(buffer)))
