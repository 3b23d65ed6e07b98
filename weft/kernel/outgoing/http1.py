"""One HTTP/1.1 request on a connection of its own, for health checks and small documents.

The caller opens the connection, and so sets the time limit and the address policy. Failures are OSError and
BadResponse.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

from ..errors import WeftError

HEAD_BYTES_MAX = 64 * 1024  # also the reader's limit for a line

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class BadResponse(WeftError):
    """Expected. The server breaks its protocol, or a limit of ours."""


class Response(NamedTuple):
    status: int
    reason: str
    fields: dict[bytes, bytes]  # by names in lower case
    reader: asyncio.StreamReader

    async def read_body(self, limit: int) -> bytes:
        """Returns the start of the body. A server may log an error if its client leaves without it."""
        body = bytearray()
        await self.read_body_into(body, limit)
        return bytes(body)

    async def read_body_into(self, body: bytearray, limit: int) -> None:
        """Reads the start of the body into the empty `body`. After an error, that holds what has arrived."""
        length = self.fields.get(b"content-length", b"")
        if self.fields.get(b"transfer-encoding", b"").lower().endswith(b"chunked"):
            await _read_chunks(self.reader, body, limit)
        elif re.fullmatch(rb"[0-9]{1,19}", length):
            await _fill(self.reader, body, min(int(length), limit))
        else:
            with suppress(asyncio.IncompleteReadError):  # the body ends with the connection
                await _fill(self.reader, body, limit)


def encode_head(start: str, fields: Mapping[str, str] | Iterable[tuple[str, str]]) -> bytes:
    """`start` is the method and the target. Raises ValueError."""
    pairs = fields.items() if isinstance(fields, Mapping) else fields
    lines = [f"{start} HTTP/1.1", *(f"{name}: {value}" for name, value in pairs)]
    if re.search(r"[\x00-\x08\x0a-\x1f\x7f]", "".join(lines)):
        raise ValueError("a header of the request holds a control character")
    return "\r\n".join((*lines, "", "")).encode()


@asynccontextmanager
async def connected(opening: Awaitable[Streams]) -> AsyncIterator[Streams]:
    """Closes the connection afterwards, and translates the errors of its reader."""
    reader, writer = await opening
    try:
        yield reader, writer
    except asyncio.IncompleteReadError:
        raise ConnectionError("the connection was closed before the end of the response") from None
    except asyncio.LimitOverrunError:
        raise BadResponse(f"a line of the response is over {HEAD_BYTES_MAX} bytes") from None
    finally:
        writer.transport.abort()  # `close` would wait for a close_notify, which may never come


@asynccontextmanager
async def exchange(opening: Awaitable[Streams], request: bytes) -> AsyncIterator[Response]:
    """Sends the request, and reads the head of the final response."""
    async with connected(opening) as (reader, writer):
        writer.write(request)
        response = await read_head(reader)
        while response.status < 200 and response.status != 101:
            response = await read_head(reader)
        if request.startswith(b"HEAD ") or response.status in (101, 204, 304):  # RFC 9112 section 6.3
            response.fields.update({b"transfer-encoding": b"", b"content-length": b"0"})
        yield response


async def read_head(reader: asyncio.StreamReader) -> Response:
    if not (start := re.match(rb"HTTP/\d\.\d +(\d{3})\b(.*)", await reader.readuntil(b"\n"))):
        raise BadResponse("the response is not HTTP/1.1")
    fields: dict[bytes, bytes] = {}
    size = 0
    while size < HEAD_BYTES_MAX:
        size += len(line := await reader.readuntil(b"\n"))
        if line.isspace():
            return Response(int(start[1]), start[2].strip().decode(errors="replace"), fields, reader)
        name, _, value = line.partition(b":")
        fields.setdefault(name.lower(), value.strip())
    raise BadResponse(f"the head of the response is over {HEAD_BYTES_MAX} bytes")


async def _read_chunks(reader: asyncio.StreamReader, body: bytearray, limit: int) -> None:
    while len(body) < limit:
        if body:
            await reader.readuntil(b"\n")  # the end of the chunk before
        if not (digits := re.match(rb"[0-9A-Fa-f]+", await reader.readuntil(b"\n"))):
            raise BadResponse("the response has an invalid chunk")
        if not (size := int(digits[0], 16)):
            break
        await _fill(reader, body, min(len(body) + size, limit))


async def _fill(reader: asyncio.StreamReader, body: bytearray, size: int) -> None:
    """Appends to `body` until it has `size` bytes."""
    while len(body) < size:
        if not (piece := await reader.read(size - len(body))):
            raise asyncio.IncompleteReadError(b"", size - len(body))
        body += piece
