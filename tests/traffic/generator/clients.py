"""The client of each protocol. It never retries. A call's result is "" or the reason of its failure."""

import asyncio
import re
from collections import defaultdict

from sidecar.config.snapshot import Protocol
from tests.support.protocols.wire import DATA, GOAWAY, HEADERS, PREFACE, RST_STREAM, frame, settings, u32
from tests.traffic.generator import http2
from tests.traffic.generator.network import HOST
from tests.traffic.generator.scene import Call, CallKind
from tests.traffic.generator.server_codecs import GRPC_STATUS, WRONG_BODY

OK, TIMEOUT, CUT, REFUSED = "", "timeout", "cut", "refused"
WRONG = WRONG_BODY.decode()
_CANCEL = 8  # RFC 9113 section 7
_DEADLINE_EXCEEDED = b"4"
_FIELD = re.compile(rb"\r\n([^:]+): *([^\r]*)")


def _result(fields: http2.Fields, body: bytes = b"") -> str:
    status, grpc_status = fields[b":status"], fields.get(b"grpc-status", b"0")
    if grpc_status == _DEADLINE_EXCEEDED:
        return TIMEOUT
    if reason := fields.get(b"x-weft-reason"):
        return reason.decode()
    if status != b"200":
        return status.decode()
    if grpc_status != b"0":
        return f"grpc-{grpc_status.decode()}"
    return WRONG if WRONG_BODY in body else OK


def judge_answer(call: Call, result: str) -> str:
    """Returns the call's failure, or OK. A call that deserves a 4xx fails if it is served."""
    if call.due_status == 200:
        return result
    is_due = result in (str(abs(call.due_status)), f"grpc-{GRPC_STATUS[call.due_status].decode()}")
    return OK if is_due else result or WRONG


def _own_fields(call: Call) -> http2.Fields:
    fields = {b"x-call": b"%d" % call.number}
    if call.hashed_user is not None:
        fields[b"x-user"] = b"%d" % call.hashed_user
    if call.is_tester:
        fields[b"x-tester"] = b"yes"
    return fields


def _method(call: Call) -> bytes:
    return b"POST" if call.kind is CallKind.SLOW or call.upload_bytes else b"GET"


class _Connection(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self) -> None:
        self.is_usable = True
        self._results: dict[int, asyncio.Future[str]] = {}  # by stream
        self._unread = b""

    def connection_made(self, transport: asyncio.Transport) -> None:
        self.transport = transport

    def connection_lost(self, error: Exception | None) -> None:
        self.is_usable = False
        for stream in list(self._results):
            self._end(stream, CUT)

    async def call(self, call: Call) -> str:
        raise NotImplementedError

    async def _exchange(self, stream: int, request: bytes) -> str:
        if self.transport.is_closing():
            return CUT
        result = self._results[stream] = asyncio.get_running_loop().create_future()
        self.transport.write(request)
        try:
            return await result
        except asyncio.CancelledError:
            if self._results.pop(stream, None):
                self._cancel(stream)
            raise

    def _end(self, stream: int, result: str) -> None:
        if (waiting := self._results.pop(stream, None)) and not waiting.done():
            waiting.set_result(result)

    def _cancel(self, stream: int) -> None:
        self._close()

    def _close(self) -> None:
        self.is_usable = False
        self.transport.close()


class _Tcp(_Connection):
    async def call(self, call: Call) -> str:
        return await self._exchange(0, b"\0%d%b\n" % (call.number, b" " * call.upload_bytes))

    def data_received(self, data: bytes) -> None:
        self._unread += data
        if self._unread.endswith(b"\n"):
            self._end(0, _result({b":status": self._unread.strip()}))
            self._close()


class _Http1(_Connection):
    async def call(self, call: Call) -> str:
        request = b"%b %b HTTP/1.1\r\nhost: api\r\n" % (_method(call), call.path.encode())
        request += b"".join(b"%b: %b\r\n" % field for field in _own_fields(call).items())
        if _method(call) == b"POST":
            request += b"content-length: %d\r\n" % call.upload_bytes
        return await self._exchange(0, request + b"\r\n" + bytes(call.upload_bytes))

    def data_received(self, data: bytes) -> None:
        self._unread += data
        head, is_whole, body = self._unread.partition(b"\r\n\r\n")
        if not is_whole:
            return
        fields = {b":status": head.split()[1], **dict(_FIELD.findall(head.lower()))}
        length = fields.get(b"content-length")
        if len(body) >= int(length) if length else body.endswith(b"0\r\n\r\n"):
            self._unread = b""
            self._end(0, _result(fields, body))
            if fields.get(b"connection") == b"close":
                self._close()


class _Http2(_Connection):
    def __init__(self) -> None:
        super().__init__()
        self._out = bytearray()
        self._reader = http2.Reader(self._out)
        self._sender = http2.BodySender(self._out)
        self._bodies: defaultdict[int, bytes] = defaultdict(bytes)
        self._fields: defaultdict[int, http2.Fields] = defaultdict(dict)
        self._last_stream = -1

    def connection_made(self, transport: asyncio.Transport) -> None:
        super().connection_made(transport)
        transport.write(PREFACE + settings())

    async def call(self, call: Call) -> str:
        self._last_stream += 2
        stream = self._last_stream
        fields, body = self._request(call)
        self._out += http2.headers(stream, fields, ends=not body)
        if body:
            self._sender.send(stream, body)
        return await self._exchange(stream, self._take_output())

    def data_received(self, data: bytes) -> None:
        for received in self._reader.frames(data):
            stream = received.stream
            self._sender.on_frame(received)
            if received.kind == HEADERS:
                self._fields[stream] |= received.fields
            elif received.kind == DATA:
                self._bodies[stream] += received.payload
            elif received.kind == RST_STREAM:
                self._sender.drop(stream)
                self._end(stream, CUT)
            elif received.kind == GOAWAY:
                self.is_usable = False
            if received.ends_stream:
                self._end(stream, _result(self._fields.pop(stream), self._bodies.pop(stream, b"")))
                if self._sender.drop(stream):
                    self._out += frame(RST_STREAM, 0, stream, u32(_CANCEL))
        self.transport.write(self._take_output())

    def _take_output(self) -> bytes:
        output = bytes(self._out)
        self._out.clear()
        return output

    def _request(self, call: Call) -> tuple[http2.Fields, bytes]:
        """Returns the head and the body."""
        fields = self._head(_method(call), call)
        if call.upload_bytes:
            fields[b"content-length"] = b"%d" % call.upload_bytes
        return fields, bytes(call.upload_bytes)

    def _head(self, method: bytes, call: Call) -> http2.Fields:
        target = {b":scheme": b"http", b":authority": b"api", b":path": call.path.encode()}
        return {b":method": method, **target, **_own_fields(call)}

    def _cancel(self, stream: int) -> None:
        self._sender.drop(stream)
        self.transport.write(frame(RST_STREAM, 0, stream, u32(_CANCEL)))


class _Grpc(_Http2):
    def _request(self, call: Call) -> tuple[http2.Fields, bytes]:
        fields = self._head(b"POST", call) | {b"content-type": b"application/grpc", b"te": b"trailers"}
        if call.kind is not CallKind.WATCH:
            fields[b"grpc-timeout"] = b"%dm" % (call.deadline_s * 1000)
        return fields, http2.message(bytes(call.upload_bytes))


_KINDS = {Protocol.TCP: _Tcp, Protocol.HTTP: _Http1, Protocol.HTTP2: _Http2, Protocol.GRPC: _Grpc}


class Client:
    """The connections of one caller to one port. HTTP/2 shares one, and HTTP/1.1 reuses idle ones."""

    def __init__(self, protocol: Protocol, port: int) -> None:
        self._kind, self._port = _KINDS[protocol], port
        self._opened: list[_Connection] = []
        self._idle: list[_Connection] = []
        self._connecting = asyncio.Lock()

    async def call(self, call: Call) -> str:
        try:
            async with asyncio.timeout(call.hang_up_s or call.deadline_s):
                return await (self._call_shared if issubclass(self._kind, _Http2) else self._call_alone)(call)
        except TimeoutError:
            return TIMEOUT
        except ConnectionError:
            return REFUSED

    def close(self) -> None:
        for conn in self._opened:
            conn.transport.abort()

    async def _call_shared(self, call: Call) -> str:
        async with self._connecting:
            if not (self._opened and self._opened[-1].is_usable):
                await self._connect()
        return await self._opened[-1].call(call)

    async def _call_alone(self, call: Call) -> str:
        self._idle = [it for it in self._idle if it.is_usable]
        conn = self._idle.pop() if self._idle else await self._connect()
        result = await conn.call(call)
        self._idle.append(conn)
        return result

    async def _connect(self) -> _Connection:
        _, conn = await asyncio.get_running_loop().create_connection(self._kind, HOST, self._port)
        self._opened.append(conn)
        return conn
