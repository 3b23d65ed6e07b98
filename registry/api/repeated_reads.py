"""Definitions that only agent_sync/plain_reads.py imports."""

from collections.abc import Callable, Mapping
from email.utils import formatdate
from functools import lru_cache
from http.client import responses

from aiohttp.http import SERVER_SOFTWARE

REQUESTS_MAX = 4096  # then all are forgotten
REQUEST_BYTES_MAX = 1024  # of the target and the headers

Done = Callable[[bytes | None], None]
"""Takes the whole response. None: the request must go the ordinary way."""


def http_response(status: int, headers: Mapping[str, str], body: bytes, now_s: int) -> bytes | None:
    """None if a header needs aiohttp's checks."""
    lines = [f"{name}: {value}" for name, value in headers.items()]
    if not "".join(lines).isprintable():
        return None
    lines.append(f"Content-Length: {len(body)}\r\n\r\n")
    return (_opening(status, now_s) + "\r\n".join(lines)).encode() + body


@lru_cache(4)
def _opening(status: int, now_s: int) -> str:
    date = formatdate(now_s, usegmt=True)
    return f"HTTP/1.1 {status} {responses.get(status, '')}\r\nDate: {date}\r\nServer: {SERVER_SOFTWARE}\r\n"
