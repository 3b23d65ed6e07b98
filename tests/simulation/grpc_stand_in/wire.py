"""What both ends share: the frames of a connection, its keepalive, and the messages of a call.

Each end sends the preface and SETTINGS. A frame is its payload's length, its kind, the number of its call,
and the payload. A message is sent as it is, and any other payload is a marshalled tuple.
"""

import asyncio
import marshal
import math
import struct
from collections import deque
from contextlib import suppress

import grpc

Code = grpc.StatusCode
EOF = grpc.aio.EOF

PREFACE = b"RPC * STAND-IN\r\n\r\n"  # an HTTP server that has taken over the address refuses it at once
SETTINGS, PING, PONG, GOAWAY, OPEN, HEADERS, MESSAGE, CREDIT, HALF_CLOSE, STATUS, CANCEL = range(11)
_HEAD = struct.Struct("!IBI")
_MARSHAL_VERSION = 2  # the bytes of later versions depend on reference counts
_MIB = 1024 * 1024


class Options(dict):
    """The options of a channel or a server."""

    def seconds(self, name, default):
        return self[name] / 1000 if name in self else default

    def limit(self, name, default=math.inf):
        value = self.get(name, default)
        return math.inf if value < 0 else value

    @property
    def window(self):
        """The unread bytes of a call at which its writer waits. gRPC's probes widen the window."""
        if self.get("grpc.http2.bdp_probe", 1):
            return 4 * _MIB
        return self.get("grpc.http2.lookahead_bytes", 64 * 1024)


class Signal(asyncio.Event):
    """Lets tasks wait for a condition. Whoever changes the condition calls `notify`."""

    def notify(self):
        self.set()
        self.clear()

    async def until(self, condition):
        while not condition():
            await self.wait()

    async def until_or_after(self, seconds, condition):
        """Waits at most `seconds`, and not at all for None."""
        if seconds:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await self.until(condition)


class Connection(asyncio.Protocol):
    """One end of a connection. A subclass adds `on_ready`, `on_frame` and `on_closed`."""

    def __init__(self, options, keepalive_default_s):
        self.loop = asyncio.get_running_loop()
        self.options = options
        self.transport = None
        self.streams = {}
        self.is_closed = False
        self.is_draining = False
        self.peer_window = self.peer_streams_max = 0
        self._has_preface = False
        self._received = bytearray()
        self._unsent = []
        self._timer = None
        self._heard_at = 0.0
        self._keepalive_s = options.seconds("grpc.keepalive_time_ms", keepalive_default_s)

    def connection_made(self, transport):
        self.transport = transport
        if self.is_closed:
            transport.abort()
            return
        self.send(SETTINGS, 0, self.options.window, self.options.limit("grpc.max_concurrent_streams"))
        self._unsent.insert(0, PREFACE)
        self.data_received(b"")  # `start_tls` may deliver data before it returns the transport

    def connection_lost(self, error):
        self.close(f"recvmsg:{error}" if error else "Socket closed")

    def data_received(self, data):
        self._heard_at = self.loop.time()
        received = self._received
        received += data
        if self.transport is None or not (self._has_preface or self._take_preface()):
            return
        while len(received) >= _HEAD.size and not self.is_closed:
            length, kind, number = _HEAD.unpack_from(received)
            if len(received) < (end := _HEAD.size + length):
                return
            payload = bytes(received[_HEAD.size : end])
            del received[:end]
            self._dispatch(kind, number, (payload,) if kind == MESSAGE else marshal.loads(payload))

    def _take_preface(self):
        if self._received.startswith(PREFACE):
            del self._received[: len(PREFACE)]
            self._has_preface = True
        elif not PREFACE.startswith(self._received):
            self.close("Failed parsing HTTP/2")
        return self._has_preface

    def _dispatch(self, kind, number, fields):
        if stream := self.streams.get(number):
            stream.on_frame(kind, *fields)
        elif kind == SETTINGS:
            self.peer_window, self.peer_streams_max = fields
            self._ping_when_silent()
            self.on_ready()
        elif kind == PING:
            self.send(PONG, 0)
        else:
            self.on_frame(kind, number, *fields)

    def send(self, kind, number, *fields):
        """Queues a frame. The frames of one turn of the loop go out in one write."""
        if self.is_closed:
            return
        if not self._unsent:
            self.loop.call_soon(self._flush)
        payload = fields[0] if kind == MESSAGE else marshal.dumps(fields, _MARSHAL_VERSION)
        self._unsent += _HEAD.pack(len(payload), kind, number), payload

    def _flush(self):
        if self._unsent and not self.transport.is_closing():
            self.transport.write(b"".join(self._unsent))
        self._unsent.clear()

    def set_timer(self, seconds, callback, *arguments):
        """Replaces the connection's one timer."""
        if self._timer:
            self._timer.cancel()
        self._timer = None if seconds == math.inf else self.loop.call_later(seconds, callback, *arguments)

    def _ping_when_silent(self):
        left_s = self._heard_at + self._keepalive_s - self.loop.time()
        if left_s > 0.001:  # a timer may fire a little early
            self.set_timer(left_s, self._ping_when_silent)
        elif self.streams or self.options.get("grpc.keepalive_permit_without_calls"):
            self.send(PING, 0)
            timeout_s = self.options.seconds("grpc.http2.ping_timeout_ms", 60)
            self.set_timer(timeout_s, self._close_unless_heard, self._heard_at)
        else:
            self.set_timer(self._keepalive_s, self._ping_when_silent)

    def _close_unless_heard(self, heard_before):
        if self._heard_at == heard_before:
            self.close("ping timeout")
        else:
            self._ping_when_silent()

    def close(self, reason):
        """Closes the socket without TLS's closing handshake, as gRPC does, and ends the open calls."""
        if self.is_closed:
            return
        self.is_closed = True
        self.set_timer(math.inf, None)
        if self.transport:
            self._flush()
            self.transport.abort()
        self.on_closed(reason)
        for stream in list(self.streams.values()):
            stream.on_lost(reason)


class Stream:
    """One end of a call. A subclass adds `fail`, `on_lost`, and its own frames in `on_frame`."""

    def __init__(self, options):
        self.connection = None
        self.number = 0
        self.is_open = True  # whether frames still pass
        self.changed = Signal()
        self._options = options
        self._inbox = deque()
        self._is_inbox_complete = False
        self._deadline = None
        self._unread_by_peer = self._credit_owed = 0

    def attach(self, connection, number):
        self.connection, self.number = connection, number
        connection.streams[number] = self

    def detach(self):
        self.is_open = False
        self._is_inbox_complete = True
        if self._deadline:
            self._deadline.cancel()
        if self.connection:
            del self.connection.streams[self.number]
            self.connection.on_stream_ended()
        self.changed.notify()

    def set_deadline(self, seconds):
        if seconds is not None:
            status = Code.DEADLINE_EXCEEDED, "Deadline Exceeded"
            self._deadline = asyncio.get_running_loop().call_later(seconds, self.fail, *status)

    def time_remaining(self):
        return self._deadline and max(0, self._deadline.when() - asyncio.get_running_loop().time())

    def on_frame(self, kind, *fields):
        if kind == MESSAGE:
            size, size_max = len(fields[0]), self._options.limit("grpc.max_receive_message_length", 4 * _MIB)
            if size > size_max:
                self.fail(
                    Code.RESOURCE_EXHAUSTED, f"Received message larger than max ({size} vs. {size_max})"
                )
                return
            self._inbox.append(fields[0])
        elif kind == CREDIT:
            self._unread_by_peer -= fields[0]
        elif kind == HALF_CLOSE:
            self._is_inbox_complete = True
        self.changed.notify()

    def send(self, kind, *fields):
        if self.is_open and self.connection:
            self.connection.send(kind, self.number, *fields)

    def send_message(self, data):
        if not isinstance(data, bytes):
            raise TypeError(f"Expected bytes, got {type(data).__name__}")
        self._unread_by_peer += len(data)
        self.send(MESSAGE, data)

    async def drain(self):
        """Waits for room in the peer's window. Like any write of grpcio, it lets other tasks run."""
        await asyncio.sleep(0)
        while self.is_open and self._unread_by_peer > self.connection.peer_window:
            await self.changed.wait()

    async def receive(self, deserialize):
        """Returns the next message, or EOF."""
        while not self._inbox:
            if self._is_inbox_complete:
                return EOF
            await self.changed.wait()
        data = self._inbox.popleft()
        self._credit_owed += len(data)
        if self._credit_owed > self._options.window // 2:
            self.send(CREDIT, self._credit_owed)
            self._credit_owed = 0
        return deserialize(data) if deserialize else data


def split_address(address):
    """Splits `host:port` or `[host]:port`. Raises ValueError."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def unix_path(address):
    """Returns the path of `unix:path` or `unix://path`, or None for another address."""
    return address.removeprefix("unix:").removeprefix("//") if address.startswith("unix:") else None


def describe_address(address):
    """Writes a socket's address as gRPC does."""
    if not isinstance(address, tuple):
        return f"unix:{address or ''}"
    host, port = address[0].removeprefix("::ffff:"), address[1]
    return f"ipv6:%5B{host}%5D:{port}" if ":" in host else f"ipv4:{host}:{port}"
