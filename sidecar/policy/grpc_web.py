"""Translates between gRPC-Web and gRPC (PROTOCOL-WEB in gRPC's documents). Sans-IO.

gRPC-Web has the messages of gRPC, but sends its trailers as a last message, because browsers hide trailers.
Its text form is base64. Nothing here keeps more than four bytes of a body.
"""

import re
from binascii import a2b_base64, b2a_base64
from collections.abc import Iterable
from typing import NamedTuple

from ..h2.block import Field, Head
from ..h2.grpc_messages import Boundaries
from .header_edits import without_names

GRPC = b"application/grpc"
READS = frozenset((b"accept", b"content-type"))
PIECES_MAX = 2048  # padded pieces of base64 in one frame; a frame full of empty messages has that many
_TEXT = GRPC + b"-web-text"
_TYPE = re.compile(rb"application/grpc-web(-text)?(\+[a-z0-9.-]{1,64})? *(;.*)?")
_AFTER_PADDING = re.compile(rb"(?<==)(?=[^=])")
_TRAILERS = b"\x80"


class Dialect(NamedTuple):
    sends_text: bool
    takes_text: bool
    codec: bytes  # such as b"+proto"

    @property
    def response_type(self) -> bytes:
        return (_TEXT if self.takes_text else GRPC + b"-web") + (self.codec or b"+proto")


def detect_dialect(head: Head) -> Dialect | None:
    match = _TYPE.fullmatch((head.value(b"content-type") or b"").lower())
    if not match or head.method != b"POST" or head.protocol:
        return None
    return Dialect(bool(match[1]), bool(match[1]) or _TEXT in (head.value(b"accept") or b""), match[2] or b"")


def to_grpc_headers(fields: Iterable[Field], dialect: Dialect) -> tuple[Field, ...]:
    kept = without_names(fields, (b"content-type", b"content-length", b"te"))
    return (*kept, (b"content-type", GRPC + dialect.codec), (b"te", b"trailers"))


class TextDecoder:
    """Decodes a request's base64, which may have line breaks, and padding after each message."""

    def __init__(self) -> None:
        self._rest = b""

    def decode(self, payload: bytes, end: int) -> bytes:
        """Decodes the next piece of the body, and keeps an incomplete base64 group for the next call.

        Raises ValueError if the body is not base64.
        """
        text = self._rest + payload.translate(None, b"\r\n")
        whole = len(text) if end else len(text) // 4 * 4
        self._rest = text[whole:]
        pieces = _AFTER_PADDING.split(text[:whole], PIECES_MAX)
        if any(len(piece) % 4 or piece.endswith(b"===") for piece in pieces):
            raise ValueError("the body is not base64")
        return b"".join([a2b_base64(piece, strict_mode=True) for piece in pieces])


class ResponseEncoder:
    """Encodes a gRPC response's body and trailers as gRPC-Web, and tracks where its messages end."""

    def __init__(self, dialect: Dialect) -> None:
        self.dialect = dialect
        self._boundaries = Boundaries()
        self._rest = b""  # bytes that fill no group of base64 yet

    @property
    def is_between_messages(self) -> bool:
        return not self._boundaries.is_within_message()

    def encode(self, payload: bytes, end: int) -> bytes:
        """Returns the next piece of the response body: as base64 for gRPC-Web text, and else unchanged.

        Base64 is padded only at the end of a message, where some clients expect it and must not wait.
        """
        border = self._boundaries.feed(payload)
        if not self.dialect.takes_text:
            return payload
        done, begun = (
            (self._rest + payload[:border], payload[border:]) if border else (b"", self._rest + payload)
        )
        whole = len(begun) if end else len(begun) // 3 * 3
        self._rest = begun[whole:]
        return b2a_base64(done, newline=False) + b2a_base64(begun[:whole], newline=False)

    def encode_trailers(self, fields: Iterable[Field]) -> bytes:
        lines = b"".join([b"%b:%b\r\n" % (name, value) for name, value in fields])
        return self.encode(_TRAILERS + len(lines).to_bytes(4, "big") + lines, 1)
