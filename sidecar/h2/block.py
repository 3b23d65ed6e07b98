"""A decoded header block, split into stable fields (`Head`) and varying fields (`Extra`).

`Head` holds the fields that shape a request's plan. Equal heads of one connection are one object, which
caches that plan. `Extra` holds the rest: user agents, ids, cookies, dates, the length and the end of the
path. `placement` decides where each field goes.
"""

from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from typing import Final, NamedTuple

from .names import TRACE_CONTEXT
from .octets import part
from .primitives import decode_integer, decode_string, encode_raw

Field = tuple[bytes, bytes]  # lower-case name, value; decoded

# A header name's role says where the decoder stores the field. Roles below IN_HEAD are pseudo-headers. Roles
# from IN_EXTRA up go into `Extra`, and so does a CONTENT_TYPE that is not gRPC's.
PSEUDO: Final = 0
PATH: Final = 1
IN_HEAD: Final = 2
CONTENT_TYPE: Final = 3
IN_EXTRA: Final = 4
LENGTH: Final = 5
TIMEOUT: Final = 6
TRACE: Final = 7
TRACEPARENT: Final = 8

_NOTED = {b"content-length": LENGTH, b"grpc-timeout": TIMEOUT, b"traceparent": TRACEPARENT}


def extra_field_role(name: bytes) -> int:
    return _NOTED.get(name, TRACE if name in TRACE_CONTEXT else IN_EXTRA)


class Kind(IntEnum):
    """The kinds of header block (RFC 9113 section 8.1)."""

    REQUEST = 0
    RESPONSE = 1
    INFORMATIONAL = 2
    TRAILERS = 3


class NeverIndexed(tuple[bytes, bytes]):
    """A field that arrived as "never indexed" and must be forwarded so (RFC 7541 section 7.1.3).

    It never equals a plain field, so the memos cannot confuse the two.
    """

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return type(other) is NeverIndexed and tuple.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = tuple.__hash__


class Head:
    """The header fields that decide how a request is handled, without per-request ones such as ids.

    They are valid by RFC 9113 section 8. Caches use the object as a key.
    """

    __slots__ = (
        "authority", "content_length", "fields", "grpc_status", "kind", "method", "path", "plan",
        "plan_epoch", "protocol", "scheme", "size", "status",
    )  # fmt: skip

    def __init__(self, kind: Kind, fields: tuple[Field, ...]) -> None:
        self.kind = kind
        self.fields = fields  # pseudo-header fields first, then the others, in wire order
        self.method = b""  # this and the next four attributes are set only in requests; b"" if absent
        self.scheme = b""
        self.path = b""  # the prefix that routing and policy read; `Block.path` returns the whole path
        self.protocol = b""  # the upgrade protocol; with extended CONNECT (RFC 8441), `method` is GET
        self.authority = b""  # :authority, or else Host
        self.status = 0
        self.grpc_status = -1  # of responses and trailers; -1: absent, 2 (UNKNOWN): not a known code
        self.content_length = -1  # -1 if absent or stored in `Extra` (see `Block.content_length`)
        self.size = 0  # octets by RFC 9113 section 6.5.2 (32 per field on top of its strings)
        self.plan: object | None = None  # the proxy's cached routing decision for this head
        self.plan_epoch: object | None = None  # the `ConnectionManager.epoch` in which `plan` is valid

    def value(self, name: bytes) -> bytes | None:
        """Returns a field's value, or None. Joins repeats with ", " (RFC 9110, 5.2), cookies with "; "."""
        values = [value for field, value in self.fields if field == name]
        return (b"; " if name == b"cookie" else b", ").join(values) if values else None

    def copy_with(self, fields: tuple[Field, ...], path: bytes) -> Head:
        """Returns a copy of a request's head with `fields` added, and `path` appended to its path.

        `fields` must already be valid. The cached routing plan is not copied.
        """
        own: list[Field] = list(self.fields)
        whole: bytes = self.path + path
        at: int = 0
        while path and at < len(own):
            if own[at][0] == b":path":
                own[at] = (b":path", whole)
                at = len(own)
            at += 1
        head = Head(self.kind, tuple(own) + fields)
        head.method = self.method
        head.scheme = self.scheme
        head.path = whole
        head.protocol = self.protocol
        head.authority = self.authority
        head.content_length = self.content_length
        head.size = self.size + len(path)
        for name, value in fields:
            head.size += len(name) + len(value)
        return head


class Literal(NamedTuple):
    """One header field whose value varies between requests, with the value still HPACK-encoded."""

    name: bytes
    raw: bytes  # the value with its length, as on the wire
    never_indexed: bool

    def value(self) -> bytes:
        return decode_string(self.raw)

    def to_field(self) -> Field:
        field = self.name, self.value()
        return NeverIndexed(field) if self.never_indexed else field

    def to_hpack(self) -> bytes:
        """The field as an HPACK literal that refers to no table."""
        return (b"\x10" if self.never_indexed else b"\0") + encode_raw(self.name) + self.raw


class Extra:
    """The header fields that vary between requests, such as ids and cookies. It iterates in wire order.

    `wire` holds them as HPACK literals without indices or Huffman code, so an encoder just appends it.
    """

    __slots__ = ("content_length", "is_traced", "length_count", "path", "timeout", "traceparent", "wire")

    def __init__(self) -> None:
        self.wire = b""
        self.path = b""  # the rest of the path, after `Head.path`
        self.content_length = -1
        self.length_count = 0
        self.timeout = b""  # the first `grpc-timeout`
        self.is_traced = False  # a trace context field is present
        self.traceparent: bytes | None = None  # b"" if there are several

    def record_field(self, role: int, value: bytes) -> None:
        """Stores the length, timeout or trace context in an attribute, so that nobody must parse `wire`."""
        if role == LENGTH:
            self.content_length = int(value)
            self.length_count += 1
        elif role == TIMEOUT:
            self.timeout = self.timeout or value
        elif role >= TRACE:
            self.is_traced = True
            if role == TRACEPARENT:
                self.traceparent = value if self.traceparent is None else b""

    def with_wire(self, wire: bytes) -> Extra:
        extra = Extra()
        extra.wire = wire
        extra.path = self.path
        extra.timeout = self.timeout
        extra.content_length = self.content_length
        extra.length_count = self.length_count
        extra.is_traced = self.is_traced
        extra.traceparent = self.traceparent
        return extra

    def with_literals(self, literals: Iterable[Literal]) -> Extra:
        return self.with_wire(b"".join([literal.to_hpack() for literal in literals]))

    def with_never_indexed(self, fields: Iterable[Field]) -> Extra:
        added = [b"\x10" + encode_raw(name) + encode_raw(value) for name, value in fields]
        return self.with_wire(self.wire + b"".join(added))

    def without(self, is_dropped: Callable[[bytes], bool]) -> Extra:
        wire = self.wire
        parts = []
        at = 0
        kept_from = 0
        while at < len(wire):
            length, start = decode_integer(wire, at + 1, 0x7F)
            name = part(wire, start, start + length)
            length, start = decode_integer(wire, start + length, 0x7F)
            if is_dropped(name):
                parts.append(part(wire, kept_from, at))
                kept_from = start + length
            at = start + length
        parts.append(part(wire, kept_from, at))
        return self.with_wire(b"".join(parts))

    def __iter__(self) -> Iterator[Literal]:
        wire = self.wire
        literals = []
        at = 0
        while at < len(wire):
            never_indexed = wire[at] != 0
            length, start = decode_integer(wire, at + 1, 0x7F)
            name_end = start + length
            length, at = decode_integer(wire, name_end, 0x7F)
            at += length
            literals.append(Literal(wire[start:name_end], wire[name_end:at], never_indexed))
        return iter(literals)

    def get_fields(self, names: frozenset[bytes]) -> tuple[Field, ...]:
        fields: list[Field] = []
        wire = self.wire
        at = 0
        while at < len(wire):
            length, start = decode_integer(wire, at + 1, 0x7F)
            name = part(wire, start, start + length)
            length, start = decode_integer(wire, start + length, 0x7F)
            at = start + length
            if name in names:
                fields.append((name, part(wire, start, at)))
        return tuple(fields)

    def value(self, name: bytes) -> bytes | None:
        """The value of the first field of that name."""
        fields = self.get_fields(frozenset((name,))) if self.wire.find(name) >= 0 else ()
        return fields[0][1] if fields else None


NO_EXTRA = Extra()


class Block:
    """One decoded header block. Do not mutate it: memos share it between requests."""

    __slots__ = ("extra", "head")

    def __init__(self, head: Head, extra: Extra) -> None:
        self.head = head
        self.extra = extra

    def path(self) -> bytes:
        return self.head.path + self.extra.path

    def content_length(self) -> int:
        """Returns the value of Content-Length, or -1 if no length is declared."""
        length = self.extra.content_length
        return length if length >= 0 else self.head.content_length

    def size(self) -> int:
        """The approximate size in octets."""
        return self.head.size + len(self.extra.wire) + len(self.extra.path)
