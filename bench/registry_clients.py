"""HTTP over plain sockets, so that a call costs the client little beside what it costs the server."""

import asyncio
import json
from typing import cast

from .errors import LoadFailed


class Http(asyncio.Protocol):
    """One connection with one call at a time."""

    def __init__(self, token: str) -> None:
        self._token = f"X-Consul-Token: {token}\r\n" if token else ""
        self._received = bytearray()
        self._done: asyncio.Future[tuple[bytes, bytes]] | None = None
        self._transport: asyncio.Transport

    @classmethod
    async def connect(cls, address: str, token: str, source: str = "127.0.0.1") -> Http:
        host, _, port = address.rpartition(":")
        loop = asyncio.get_running_loop()
        _, made = await loop.create_connection(lambda: cls(token), host, int(port), local_addr=(source, 0))
        return made

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        end = self._received.find(b"\r\n\r\n")
        if end < 0:
            return
        head = bytes(self._received[:end])
        length = int(field(head, b"Content-Length") or 0)
        if len(self._received) >= end + 4 + length and self._done and not self._done.done():
            body = bytes(self._received[end + 4 : end + 4 + length])
            del self._received[: end + 4 + length]
            self._done.set_result((head, body))

    def connection_lost(self, exc: Exception | None) -> None:
        if self._done and not self._done.done():
            self._done.set_exception(LoadFailed(f"the connection was lost: {exc}"))

    def close(self) -> None:
        self._transport.abort()

    async def call(self, method: str, path: str, body: bytes = b"") -> tuple[bytes, bytes]:
        """Head and body of an answer that must be 200. Raises LoadFailed."""
        head_got, body_got = await self.ask(method, path, body)
        if head_got[9:12] != b"200":
            raise LoadFailed(f"{method} {path}: {head_got[:40]!r} {body_got[:200]!r}")
        return head_got, body_got

    async def ask(self, method: str, path: str, body: bytes = b"") -> tuple[bytes, bytes]:
        """Head and body, whatever the status. Raises LoadFailed where the connection is lost."""
        head = (
            f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{self._token}Content-Length: {len(body)}\r\n\r\n"
        )
        self._done = asyncio.get_running_loop().create_future()
        self._transport.write(head.encode() + body)
        return await self._done

    async def put(self, path: str, body: object) -> bytes:
        return (await self.call("PUT", path, json.dumps(body).encode()))[1]


def field(head: bytes, name: bytes) -> bytes:
    """The value of a field as servers of ours write it; b"" without one."""
    _, found, rest = head.partition(b"\r\n" + name + b": ")
    return rest.partition(b"\r\n")[0] if found else b""
