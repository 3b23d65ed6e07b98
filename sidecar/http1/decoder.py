# Hot path: bench/http1.py
"""Decodes HTTP/1.1 heads into the switch's Blocks.

One pass moves the varying parts into `Extra` (`h2.placement`): valid fields, the end of the path and the
digits of the length. llhttp and `strict` validate the stable rest, so they alone decide the framing. The
stable rest mostly repeats, so the decoder memoises the result.
"""

from collections.abc import Hashable
from typing import Final

from ..h2.block import CONTENT_TYPE, IN_EXTRA, IN_HEAD, LENGTH, NO_EXTRA, Block, Extra, Field, Head
from ..h2.codec import BlockDecoder
from ..h2.errors import StreamFault
from ..h2.fields import FIELD_OVERHEAD_BYTES, request_head, response_head, trailers_head
from ..h2.names import UPGRADE
from ..h2.octets import is_value
from ..h2.placement import Placement, placement_of
from ..h2.primitives import encode_length
from . import strict, websocket
from .errors import BadMessage
from .heads import read_request, read_response, read_trailers
from .hop_by_hop import ClassifiedFields, classify_fields, is_keep_alive
from .message import Message
from .shared_heads import SharedHeads

# Replaces any positive length in the cache key, because the exact number does not affect validation.
_SOME_LENGTH: Final = b"content-length: 1"
STABLE_MAX = 64  # entries in a connection's memo, which is emptied when full
STABLE_BYTES_MAX = 4096
# Trailers may not hold these fields, which frame, route or authorise a message (RFC 9110 section 6.5.1).
NO_TRAILERS = frozenset(
    (
        *(b"authorization", b"connection", b"content-encoding", b"content-length", b"content-range"),
        *(b"content-type", b"cookie", b"host", b"keep-alive", b"max-forwards", b"te", b"trailer"),
        *(b"proxy-connection", b"transfer-encoding", b"upgrade", b"x-forwarded-client-cert"),
    )
)


class Decoder(BlockDecoder):
    __slots__ = ("_authority", "_by_stable", "_caller", "_placement", "_shared", "list_max", "requests")

    def __init__(
        self,
        *,
        requests: bool,
        authority: bytes = b"",
        promoted: frozenset[bytes] = frozenset(),
        list_max: int = strict.HEAD_BYTES_MAX,
    ) -> None:
        """Creates an HTTP/1.1 decoder for requests or for responses.

        `authority` is the default Host for HTTP/1.0. `list_max` limits the size of a head, both in raw bytes
        and as RFC 9113 counts a header list.
        """
        self.requests = requests
        self.list_max = list_max
        self._authority = authority
        self._placement: Placement = placement_of(promoted)
        self._by_stable: dict[bytes, Message] = {}
        self._shared: SharedHeads | None = None
        self._caller: Hashable = None

    def share_heads(self, shared: SharedHeads, caller: Hashable) -> None:
        """Shares parsed heads, and their plans, with the decoders that are given an equal `caller`."""
        self._shared = shared
        self._caller = caller, self._authority

    def set_head_fields(self, reads: frozenset[bytes]) -> None:
        self._placement = placement_of(reads)
        self._by_stable.clear()

    def decode(self, block: bytes, trailers: bool = False) -> Block:
        """Decodes a head or trailers. Raises BadMessage."""
        return self._decode_trailers(block) if trailers else self.decode_head(block)

    def decode_head(self, raw: bytes) -> Message:
        """Decodes a complete head. Raises BadMessage."""
        lines: list[bytes] = raw.split(b"\r\n")
        if len(lines) * FIELD_OVERHEAD_BYTES > self.list_max:  # refuse before parsing thousands of lines
            raise self._too_large_error()
        extra = Extra()
        stable_lines = [self._strip_path_suffix(lines[0], extra) if self.requests else lines[0]]
        extra_parts: list[bytes] = []
        length = b""
        size = len(extra.path)
        has_extra_type = False
        value: bytes
        for line in lines[1:-2]:
            raw_name, colon, value = line.partition(b":")
            name = self._placement.parse_http1_name(raw_name)
            if name.role > IN_HEAD and colon:
                value = value.strip(b" \t")
                is_type = name.role == CONTENT_TYPE  # two of them must stay in order
                if name.is_extra_field(value) or (is_type and has_extra_type and is_value(value)):
                    has_extra_type = has_extra_type or is_type
                    size += len(name.text) + len(value) + FIELD_OVERHEAD_BYTES
                    if name.role > IN_EXTRA:
                        extra.record_field(name.role, value)
                    if name.role == LENGTH:
                        length = name.wire + encode_length(len(value)) + value
                        stable_lines.append(_SOME_LENGTH)
                    else:
                        extra_parts += name.wire, encode_length(len(value)), value
                    continue
            stable_lines.append(line)
        stable_lines += lines[-2:]
        stable = b"\r\n".join(stable_lines)
        cached: Message | None = self._by_stable.get(stable)
        if cached is None:
            cached = self._look_up_or_decode(stable, length != b"")
        if cached.head.size + size > self.list_max:
            raise self._too_large_error()
        message = cached.with_extra(extra)
        if length and cached.length > 0:
            message.length = extra.content_length
        if cached.passes_length:
            extra_parts.append(length)
        else:
            extra.content_length = -1
        extra.wire = b"".join(extra_parts)
        if cached.hop_by_hop is not None:
            message.extra = extra.without(cached.hop_by_hop.__contains__)
        return message

    def _strip_path_suffix(self, line: bytes, extra: Extra) -> bytes:
        words: list[bytes] = line.split(b" ")
        if len(words) != 3:
            return line
        target: bytes = words[1]
        length = self._placement.path_prefix_length(target)
        words[1] = target[:length]
        extra.path = target[length:]
        return b" ".join(words)

    def _too_large_error(self) -> BadMessage:
        return BadMessage(f"the header fields are over {self.list_max} bytes", 431)

    def _look_up_or_decode(self, stable: bytes, has_extra_length: bool) -> Message:
        if len(stable) > STABLE_BYTES_MAX:
            return self._decode_stable(stable, has_extra_length)
        message: Message | None = None if self._shared is None else self._shared.get(self._caller, stable)
        if message is None:
            message = self._decode_stable(stable, has_extra_length)
            if self._shared is not None:
                self._shared.put(self._caller, stable, message)
        if len(self._by_stable) >= STABLE_MAX:
            self._by_stable.clear()
        self._by_stable[stable] = message
        return message

    def _decode_stable(self, raw: bytes, has_extra_length: bool) -> Message:
        message: Message
        fields, message = _parse_request(raw, self._authority) if self.requests else _parse_response(raw)
        if has_extra_length and fields[-1][0] == b"content-length":
            message.passes_length = True
            del fields[-1]
        try:
            message.head = request_head(tuple(fields)) if self.requests else response_head(tuple(fields))
        except StreamFault as fault:
            raise BadMessage(fault.reason) from None
        return message

    def _decode_trailers(self, raw: bytes) -> Message:
        if len(raw) + raw.count(b"\n") * FIELD_OVERHEAD_BYTES > self.list_max:
            raise self._too_large_error()
        fields = tuple([(name.lower(), value) for name, value in read_trailers(raw)])
        if any(name in NO_TRAILERS for name, _ in fields):
            raise BadMessage("the trailers contain a forbidden field")
        try:
            return Message(trailers_head(fields), NO_EXTRA, b"1.1")
        except StreamFault as fault:
            raise BadMessage(fault.reason) from None


_NO_HEAD = Head.__new__(Head)


def _parse_request(raw: bytes, default_host: bytes) -> tuple[list[Field], Message]:
    method, target, version, fields = read_request(raw)
    headers = classify_fields(fields)
    message = Message(_NO_HEAD, NO_EXTRA, version)
    message.method = method
    message.hop_by_hop = headers.named or None
    message.keep_alive = is_keep_alive(version, headers.options)
    authority, path = _parse_target(method, target, _parse_host(headers, version, default_host))
    _parse_framing(message, headers)
    _parse_expect(message, headers)
    _parse_upgrade(message, headers)
    return _request_fields(message, headers, authority, path), message


def _parse_host(headers: ClassifiedFields, version: bytes, default: bytes) -> bytes:
    """Returns the request's only Host, or `default` if HTTP/1.0 omits it (RFC 9112 section 3.2)."""
    if len(headers.hosts) > 1:
        raise BadMessage("duplicate host header")
    if not headers.hosts and version == b"1.1":
        raise BadMessage("the host header is missing")
    return headers.hosts[0] if headers.hosts else default


def _parse_target(method: bytes, target: bytes, host: bytes) -> tuple[bytes, bytes]:
    """Returns the authority and path of a request target in any of its four forms (RFC 9112, 3.2)."""
    if method == b"CONNECT":
        if target.lower() != host.lower() and host:
            raise BadMessage("the host header does not match the target of CONNECT")
        return target, b""
    if target[:1] == b"/":
        return host, target
    if target == b"*" and method == b"OPTIONS":
        return host, target
    scheme, slashes, rest = target.partition(b"://")
    if scheme.lower() != b"http" or not slashes:
        raise BadMessage("the request target is neither a path nor an http URI")
    end = min((at for at in (rest.find(b"/"), rest.find(b"?")) if at >= 0), default=len(rest))
    authority = rest[:end]
    path = rest[end:]
    if not authority or (host and authority.lower() != host.lower()):
        raise BadMessage("the host header does not match the request target's authority")
    return authority, path if path[:1] == b"/" else b"/" + path


def _parse_framing(message: Message, headers: ClassifiedFields) -> None:
    """Sets the body's framing: chunked, or a content length (RFC 9112 section 6.3)."""
    if headers.codings:
        if headers.lengths:
            raise BadMessage("both content-length and transfer-encoding are set")
        message.chunked = strict.is_chunked(headers.codings, message.version)
    elif headers.lengths:
        message.length = strict.parse_content_length(headers.lengths)


def _parse_expect(message: Message, headers: ClassifiedFields) -> None:
    """Honours 100-continue, except in HTTP/1.0 or without a body (RFC 9110, 10.1.1)."""
    if headers.expect == b"100-continue":
        message.expects_continue = message.version == b"1.1" and (message.chunked or message.length > 0)
    elif headers.expect:
        raise BadMessage("the expect header must be 100-continue", 417)


def _parse_upgrade(message: Message, headers: ClassifiedFields) -> None:
    """Sets `message.upgrade`, unless the request has a body or asks for h2c (RFC 9110 section 7.8)."""
    protocol = headers.upgrade.strip(b" \t")
    token = protocol.lower()
    if not token or message.chunked or message.length > 0 or message.method in (b"HEAD", b"CONNECT"):
        return
    if message.method != b"GET" and token.startswith(b"tls/"):  # Apache's client always offers TLS
        return
    if message.version == b"1.1" and token != b"h2c" and websocket.is_token(token):
        message.upgrade = token if token == websocket.WEBSOCKET else protocol


def _request_fields(
    message: Message, headers: ClassifiedFields, authority: bytes, path: bytes
) -> list[Field]:
    if message.method == b"CONNECT":
        fields = [(b":method", b"CONNECT"), (b":authority", authority)]
    elif message.upgrade and message.method == b"GET":  # becomes an extended CONNECT (RFC 8441)
        fields = [(b":method", b"CONNECT"), (b":protocol", message.upgrade), (b":scheme", b"http")]
        fields += [(b":path", path), (b":authority", authority)]
    else:
        fields = [(b":method", message.method), (b":scheme", b"http"), (b":path", path)]
        if authority:
            fields.append((b":authority", authority))
    fields += headers.passed
    if message.expects_continue:
        fields.append((b"expect", headers.expect))
    if headers.te_trailers:
        fields.append((b"te", b"trailers"))
    if message.upgrade:
        # With length 0, even a proxy that ignores the UPGRADE field forwards no body.
        if message.method != b"GET":
            fields += [(UPGRADE, message.upgrade), (b"content-length", b"0")]
    elif message.length >= 0:
        fields.append((b"content-length", b"%d" % message.length))
    return fields


def _parse_response(raw: bytes) -> tuple[list[Field], Message]:
    status, version, fields = read_response(raw)
    headers = classify_fields(fields)
    message = Message(_NO_HEAD, NO_EXTRA, version)
    message.keep_alive = is_keep_alive(version, headers.options) and headers.keep_alive_s != 0
    message.keep_alive_s = headers.keep_alive_s
    message.hop_by_hop = headers.named or None
    if status == 101:  # HTTP/2 uses 200 for this (RFC 8441 section 5)
        message.upgrade = headers.upgrade.strip(b" \t").lower()
        if not message.upgrade:
            raise BadMessage("the 101 response has no upgrade header")
        return [(b":status", b"200"), *headers.passed], message
    _parse_framing(message, headers)
    if status in (204, 304) and (message.chunked or message.length > 0):
        message.keep_alive = False  # a stray body would be read as the next response
    head: list[Field] = [(b":status", b"%d" % status), *headers.passed]
    if message.length >= 0 and status >= 200 and status != 204:
        head.append((b"content-length", b"%d" % message.length))
    return head, message
