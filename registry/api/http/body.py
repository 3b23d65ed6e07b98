"""Reads request bodies, with limits on size and time."""

import asyncio
from collections.abc import AsyncIterator, Awaitable

from aiohttp import StreamReader, web

from ...limits import settings as bounds
from ...limits.errors import TooSlow
from .errors import BodyTooLarge

BODY_BYTES_MAX = 512 * 1024  # Consul's limit for KV values; a service definition takes a few KiB


async def blocks_of(request: web.BaseRequest, carried: bytes | None = None) -> AsyncIterator[bytes]:
    """Yields the body in blocks. Raises TooSlow if a block is late."""
    if carried is not None:
        yield carried
        return
    while block := await _in_time(request.content.readany()):
        yield block


async def _in_time(block: Awaitable[bytes]) -> bytes:
    try:
        async with asyncio.timeout(bounds.BODY_TIMEOUT_S):
            return await block
    except TimeoutError:
        raise TooSlow(f"the request's body did not come within {bounds.BODY_TIMEOUT_S:g} s") from None


async def read_body(
    request: web.BaseRequest, too_large: type[BodyTooLarge] = BodyTooLarge, *, carried: bytes | None = None
) -> bytes:
    """Returns the whole body. Raises TooSlow, or BodyTooLarge as soon as the body exceeds the limit.

    `carried` is a body that has already arrived, as on an agent's link.
    """
    size = request.content_length or 0 if carried is None else len(carried)
    if size > BODY_BYTES_MAX:
        raise too_large(BODY_BYTES_MAX, size)
    if carried is not None:
        return carried
    if not request.can_read_body:
        return b""
    whole = _whole(request.content, too_large)
    return await (whole if request.content.is_eof() else _in_time(whole))


async def _whole(content: StreamReader, too_large: type[BodyTooLarge]) -> bytes:
    body = bytearray()
    while chunk := await content.readany():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            raise too_large(BODY_BYTES_MAX, len(body))
    return bytes(body)
