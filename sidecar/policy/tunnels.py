"""Keeps a caller from writing reserved headers inside a TCP stream to a port without a protocol. Sans-IO.

The stream stays one connection to the application, so handshakes, PINGs and resets work end to end. No
time-out decides anything. The caller's bytes are

- cleaned, if they are HTTP/1 or HTTP/2: each request loses the reserved headers and gains the caller's name;
- searched, if a lenient server might read them as HTTP: they pass as they are, but a reserved header ends
  the stream, also one in HTTP/2;
- unread, once the first line or the application's first bytes show another protocol.

A first line has no headers, so it passes at once. No protocol has to wait for the detection.

What follows a CONNECT or an upgrade is searched, unless the application has refused that request by then.
Neither way lets a reserved header pass, so a misread answer cannot help a caller to forge one.
"""

import re
from collections.abc import Callable
from enum import Enum, auto
from functools import lru_cache
from typing import cast

from weft.proxy_rules.headers import CALLER

from ..h2 import frames
from ..h2.abuse import BLOCK_PER_LIST
from ..h2.block import Field
from ..h2.control import strip_padding
from ..h2.decoder import Decoder as HpackDecoder
from ..h2.encoder import Encoder as HpackEncoder
from ..h2.errors import H2Error
from ..h2.fields import unrouted_request_head
from ..http1.decoder import Decoder
from ..http1.encoder import encode_chunk
from ..http1.errors import BadMessage
from ..http1.reader import Reader
from .header_edits import without_names

LINE_BYTES_MAX = 64 * 1024  # a longer first line is judged by its beginning
SHORT_LINES_MAX = 64  # a stream that begins with more short lines is searched, which costs less per line
ANSWER_BYTES_MAX = 4096  # an answer's final status must lie within these, after any 100 or 103
TABLE_BYTES_MAX = 64 * 1024  # the application sets the size of the caller's HPACK table, mostly to 4 KiB
# One write may grow by this much. A few octets of HPACK can stand for 64 KiB of headers.
GROWTH_BYTES_MAX = 4 * 1024 * 1024

_CONTROLS = bytes((*range(0x21), 0x7F, 0x85, 0xA0))  # some server skips each of these like a space
_PREFACE_LINE = frames.PREFACE[: frames.PREFACE.index(b"\n") + 1]
_SETTINGS_HEADER = bytes((frames.SETTINGS, 0, 0, 0, 0, 0))  # without its length
_PRIORITY_BYTES = 5
_is_request_line = re.compile(rb"[!#$%&'*+\-.^_`|~\w]+ [!-~\x80-\xff]+ HTTP/1\.[01]\r\n").fullmatch
_has_version = re.compile(rb"(?i)HTTP/|/[0-9]{1,9}\.[0-9]{1,9}\s").search
_has_binary = re.compile(rb"[\0-\x08]").search
# GET needs no version (HTTP/0.9). The other two words are the first of a PROXY header, which HTTP may follow.
_FIRST_WORDS = ("GET", "PROXY", "QUIT")
# A search ignores case, spaces and the spellings of a dash, and takes a bare CR for the end of a line.
_FOLDED = bytes.maketrans(b"\r_.", b"\n--").lower()
_IGNORED = _CONTROLS.translate(None, b"\r\n")
_has_expect = re.compile(rb"\n(?i:expect):").search
_has_upgrade = re.compile(rb"\n(?i:upgrade):").search
_find_final_status = re.compile(rb"(?m)^HTTP/1\.[01] (101|[2-9][0-9][0-9])").search
_FORGERY = "a tunnel or irregular HTTP in a TCP stream sets a header that only the sidecar may set"


class _State(Enum):
    FIRST_LINE = auto()  # of the stream, or after a request
    HEAD = auto()
    BODY = auto()
    AFTER_REQUEST = auto()  # until the caller's next byte
    FRAMES = auto()
    SEARCHED = auto()
    UNREAD = auto()


class TunnelCleaner:
    """Removes reserved headers from any HTTP that a TCP stream's caller sends, and adds its identity."""

    def __init__(self, caller: bytes, reserved: Callable[[], frozenset[bytes]], head_bytes_max: int) -> None:
        """`caller` is the value of x-forwarded-client-cert; b"" adds none. `reserved` returns the names that
        no caller may send. They can change while the stream is open."""
        self._added = ((CALLER, caller),) if caller else ()
        self._reserved = reserved
        self._head_bytes_max = head_bytes_max
        self._state = _State.FIRST_LINE
        self._line = b""  # the first line so far, which has been passed on
        self._short_lines = 0  # how many came before it
        self._searched = b""  # the end of what was searched last, as a name may come in pieces
        self._is_http = False  # one side has spoken HTTP, so the bytes never pass unread
        self._reader: Reader | None = None
        self._is_chunked = False
        self._searches_body = False
        self._is_connect = False  # the last request is a CONNECT
        self._asks_for_tunnel = False  # it is a CONNECT or an upgrade
        self._answer = b""  # the beginning of what the application has sent since that request's head
        self._is_pipelined = False  # a request came before the last one's answer, so answers match no request
        self._recent = b""  # the last searched bytes as they were sent, as a preface may come in pieces
        self._http2: _Http2Cleaner | None = None

    @property
    def is_done(self) -> bool:
        """Whether all further bytes pass unread."""
        return self._state is _State.UNREAD

    def on_reply(self, data: bytes) -> None:
        """Inspects bytes from the application. If its first ones are not HTTP, cleaning stops."""
        self._answer += data[: ANSWER_BYTES_MAX - len(self._answer)]
        if self._is_http or self.is_done:
            return
        is_settings = b"\0\0".startswith(data[:2]) and _SETTINGS_HEADER.startswith(data[3:9])
        self._is_http = is_settings or b"HTTP/".startswith(data[:5])
        if not self._is_http:
            self._state = _State.UNREAD

    def clean(self, data: bytes) -> bytes:
        """Returns what the application gets for `data`. Raises BadMessage; the stream must then end."""
        out: list[bytes] = []
        try:
            while data:
                data = self._step(data, out)
        except H2Error as fault:
            raise BadMessage(fault.reason) from None
        return b"".join(out)

    def _step(self, data: bytes, out: list[bytes]) -> bytes:
        """Handles `data` in the current state, appending to `out`. Returns the bytes left for the next."""
        match self._state:
            case _State.FIRST_LINE:
                return self._pass_first_line(data, out)
            case _State.HEAD:
                return self._clean_head(data, out)
            case _State.BODY:
                return self._clean_body(data, out)
            case _State.AFTER_REQUEST:
                self._state = self._state_after_request()
                return data
            case _State.FRAMES:
                assert self._http2 is not None
                self._http2.clean(data, self._reserved(), out)
            case _State.SEARCHED:
                return self._pass_searched(data, out)
            case _State.UNREAD:
                out.append(data)
        return b""

    def _pass_first_line(self, data: bytes, out: list[bytes]) -> bytes:
        start = 0 if self._line else len(data) - len(data.lstrip(_CONTROLS))
        end = data.find(b"\n", start) + 1 or len(data)
        line = self._line = self._line + data[start:end]
        is_first = line.endswith(b"\n") and not self._short_lines  # a later line may be a value in Redis
        if is_first and line == _PREFACE_LINE:
            self._state = _State.FRAMES
            self._is_http = True
            self._http2 = _Http2Cleaner(self._added, self._head_bytes_max)
        elif is_first and _is_request_line(line):
            self._state = _State.HEAD
            self._is_http = True
            self._reader = self._reader or Reader(Decoder(requests=True, list_max=self._head_bytes_max))
            self._reader.feed(line)
        else:
            self._search(data[:end])
            if line.endswith(b"\n") or len(line) > LINE_BYTES_MAX:
                self._state = self._state_after(line)
                self._line = b""
        out.append(data[:end])
        return data[end:]

    def _state_after(self, line: bytes) -> _State:
        """Returns the state that follows a first line that is not a valid request line (RFC 9112).

        Some servers skip a line of under three words, so the next line then counts as a first line too.
        """
        if self._is_http or self._short_lines >= SHORT_LINES_MAX or _may_be_http(line):
            return _State.SEARCHED
        if line.endswith(b"\n") and sum(1 for word in line.split(b" ") if word.strip(_CONTROLS)) < 3:
            self._short_lines += 1
            return _State.FIRST_LINE
        return _State.UNREAD

    def _clean_head(self, data: bytes, out: list[bytes]) -> bytes:
        reader = self._reader
        assert reader is not None
        reader.feed(data)
        passed = len(self._line)
        try:
            message = reader.read_head()
        except BadMessage:  # the end of its body is unknown, so no later request can be cleaned either
            self._state = _State.SEARCHED
            self._searched = b"\n"
            self._line = b""
            self._reader = None
            return reader.buffer[passed:]
        if message is None:
            return b""
        out += (b"%b: %b\r\n" % field for field in self._added)
        out.append(_without(self._reserved(), reader.raw[passed:]))
        self._is_connect = message.method == b"CONNECT"
        self._asks_for_tunnel = self._is_connect or _has_upgrade(reader.raw) is not None
        # The application may answer such a request without reading its body, and take that for a request.
        self._searches_body = self._asks_for_tunnel or _has_expect(reader.raw) is not None
        self._answer = b""
        self._line = b""
        self._searched = b"\n"
        self._is_chunked = message.chunked
        # Cleaning rewrites chunks, and the tunnel may open before the last one.
        if self._asks_for_tunnel and message.chunked:
            self._state = _State.SEARCHED
        else:
            self._state = _State.BODY if reader.start_request_body(message) else _State.AFTER_REQUEST
        return reader.take_unread()

    def _clean_body(self, data: bytes, out: list[bytes]) -> bytes:
        reader = self._reader
        assert reader is not None
        reader.feed(data)
        payload, ended = reader.read_body(reader.unread_bytes())
        if self._searches_body:
            self._search(payload)
        if payload:
            out.append(encode_chunk(payload) if self._is_chunked else payload)
        if not ended:
            return b""
        if self._is_chunked:
            out += b"0\r\n", _without(self._reserved(), reader.trailers or b"\r\n")
        self._state = _State.AFTER_REQUEST
        return reader.take_unread()

    def _state_after_request(self) -> _State:
        """Returns SEARCHED if the last request has opened a tunnel or still may, and else FIRST_LINE."""
        found = _find_final_status(self._answer) if self._answer.startswith(b"HTTP/") else None
        if found is None or self._is_pipelined:
            self._is_pipelined = True
            return _State.SEARCHED if self._asks_for_tunnel else _State.FIRST_LINE
        is_open = found[1] == b"101" or (self._is_connect and found[1].startswith(b"2"))
        return _State.SEARCHED if is_open else _State.FIRST_LINE

    def _pass_searched(self, data: bytes, out: list[bytes]) -> bytes:
        """Passes `data` unchanged. From HTTP/2's first preface on, it also decodes the header blocks.

        The search goes on beside that, because the application may not have taken the preface for one.
        """
        if self._http2 is not None:
            self._search(data)
            self._http2.clean(data, self._reserved(), out)
            return b""
        text = self._recent + data
        start = text.find(frames.PREFACE)
        if start < 0:
            self._search(data)
            self._recent = text[-len(frames.PREFACE) :]
            out.append(data)
            return b""
        end = start + len(frames.PREFACE) - len(self._recent)
        self._search(data[: end - 1])  # the search refuses a whole preface
        self._searched = b"\n"
        self._is_http = True
        self._http2 = _Http2Checker(self._head_bytes_max)
        out.append(data[:end])
        return data[end:]

    def _search(self, data: bytes) -> None:
        """Raises BadMessage if the stream has a reserved header, in any spelling, or HTTP/2's preface."""
        forbidden, longest = _forbidden_lines(self._reserved())
        text = self._searched + data.translate(_FOLDED, _IGNORED)
        if forbidden.search(text):
            raise BadMessage(_FORGERY)
        # An answer in HTTP/0.9 has no status line, and with this header the server reads further requests.
        self._is_http = self._is_http or b"\nconnection:" in text
        self._searched = text[-longest:]


def _without(names: frozenset[bytes], fields: bytes) -> bytes:
    """Returns valid HTTP/1 headers or trailers without the fields in `names`."""
    return b"\r\n".join(
        [line for line in fields.split(b"\r\n") if line.partition(b":")[0].lower() not in names]
    )


def _may_be_http(line: bytes) -> bool:
    """Whether some HTTP server might accept a first line that breaks RFC 9112."""
    if not line.endswith(b"\n"):
        return not _has_binary(line)
    first, target, *_ = *line.decode("latin-1").split(maxsplit=2), ""
    has_target = target.startswith(("/", "*")) or "://" in target
    return first in _FIRST_WORDS or has_target or _has_version(line) is not None


@lru_cache(64)
def _forbidden_lines(reserved: frozenset[bytes]) -> tuple[re.Pattern[bytes], int]:
    """Returns a pattern that matches a reserved header, or the end of HTTP/2's preface.

    Also returns the length of the longest possible match.
    """
    names = sorted({name.translate(_FOLDED) for name in reserved | {CALLER}})
    spellings = b"|".join(b"-?".join(map(re.escape, name.split(b"-"))) for name in names)
    return re.compile(rb"\n(?:(?:%b):|\nsm\n\n\n\n)" % spellings), max(map(len, names)) + len(b"\n:")


class _Http2Cleaner:
    """Re-encodes each HTTP/2 header block without the reserved headers. Other frames pass unchanged."""

    def __init__(self, added: tuple[Field, ...], list_max: int) -> None:
        self._added = added
        self._block_max = BLOCK_PER_LIST * list_max
        self._decoder = HpackDecoder(
            requests=True,
            table_size_max=TABLE_BYTES_MAX,
            header_list_max=list_max,
            make_request_head=unrouted_request_head,
        )
        self._encoder = HpackEncoder()
        self._encoder.set_table_size(0)  # this suits every SETTINGS_HEADER_TABLE_SIZE of the application
        self._reserved = frozenset[bytes]()
        self._preface = frames.PREFACE.removeprefix(_PREFACE_LINE)  # what is still to come of it
        self._held = b""  # an incomplete frame header, HEADERS or CONTINUATION
        self._passing = 0  # octets left of a frame that passes
        self._block = bytearray()  # a header block without END_HEADERS yet
        self._block_sid = 0
        self._block_end = 0
        self._last_sid = 0

    def clean(self, data: bytes, reserved: frozenset[bytes], out: list[bytes]) -> None:
        if reserved != self._reserved:
            self._reserved = reserved
            self._decoder.set_head_fields(reserved)
        if self._preface:
            if not self._preface.startswith(data[: len(self._preface)]):
                raise BadMessage("not an HTTP/2 client preface")
            self._passing = len(self._preface)
            self._preface = self._preface[len(data) :]
        data = self._held + data
        passed = 0
        at = self._passing
        grown = 0
        while at + frames.HEADER_BYTES <= len(data):
            high, low, kind, flags, sid = frames.HEADER.unpack_from(data, at)
            length = high << 16 | low
            end = at + frames.HEADER_BYTES + length
            if self._block_sid or kind in (frames.HEADERS, frames.CONTINUATION, frames.PUSH_PROMISE):
                if len(self._block) + length > self._block_max:
                    raise BadMessage("header block too long")
                if end > len(data):
                    break
                encoded = self._clean_frame(kind, flags, sid & frames.STREAM_ID_MAX, data[at:end])
                out += data[passed:at], encoded
                passed = end
                grown = grown + len(encoded) - length
                if grown > GROWTH_BYTES_MAX:
                    raise BadMessage("too many large headers at once")
            at = end
        out.append(data[passed:at])
        self._held = data[at:]
        self._passing = max(0, at - len(data))

    def _clean_frame(self, kind: int, flags: int, sid: int, frame: bytes) -> bytes:
        """Returns what the application gets for a frame of a header block: nothing before the last one."""
        payload = frame[frames.HEADER_BYTES :]
        if kind == frames.HEADERS and sid and not self._block_sid:
            payload = strip_padding(payload) if flags & frames.PADDED else payload
            payload = payload[_PRIORITY_BYTES:] if flags & frames.PRIORITISED else payload
            self._block_sid = sid
            self._block_end = flags & frames.END_STREAM
        elif kind != frames.CONTINUATION or not sid or sid != self._block_sid:
            raise BadMessage("interrupted header block, or unexpected frame")
        self._block += payload
        if not flags & frames.END_HEADERS:
            return b""
        block = self._clean_block(bytes(self._block), is_trailers=sid <= self._last_sid)
        self._block = bytearray()
        self._block_sid = 0
        self._last_sid = max(sid, self._last_sid)
        if len(block) > frames.FRAME_BYTES_MAX:
            return frames.split_header_block(block, self._block_end, sid)
        return frames.header(len(block), frames.HEADERS, frames.END_HEADERS | self._block_end, sid) + block

    def _clean_block(self, block: bytes, *, is_trailers: bool) -> bytes:
        decoded = self._decoder.decode(block, is_trailers)
        head = decoded.head
        if head.plan_epoch is not self._reserved:  # the same tuple each time lets the encoder use its memo
            kept = without_names(head.fields, self._reserved)
            head.plan = (*kept, *(() if is_trailers else self._added))
            head.plan_epoch = self._reserved
        return self._encoder.encode(cast(tuple[Field, ...], head.plan), decoded.extra)


class _Http2Checker(_Http2Cleaner):
    """Passes the frames after a preface unchanged. Raises BadMessage for a block with a reserved header."""

    def __init__(self, list_max: int) -> None:
        super().__init__((), list_max)
        self._preface = b""
        self._block_frames = bytearray()  # the frames of the unfinished block, as they were sent

    def _clean_frame(self, kind: int, flags: int, sid: int, frame: bytes) -> bytes:
        self._block_frames += frame
        if len(self._block_frames) > self._block_max:
            raise BadMessage("header block too long")
        super()._clean_frame(kind, flags, sid, frame)
        if self._block_sid:
            return b""
        checked = bytes(self._block_frames)
        self._block_frames.clear()
        return checked

    def _clean_block(self, block: bytes, *, is_trailers: bool) -> bytes:
        if any(name in self._reserved for name, _ in self._decoder.decode(block, is_trailers).head.fields):
            raise BadMessage(_FORGERY)
        return b""
