"""A company's forward proxy. It takes CONNECT, and leads every name to loopback."""

import asyncio
import ssl
from contextlib import suppress

from tests.support.protocols.listener import ACCEPT_TURNS, close_listener


class ForwardProxy:
    """`says` replaces the tunnel with a response."""

    def __init__(self) -> None:
        self.says: bytes | None = None
        self.asked: list[str] = []  # heads of requests
        self._writers: list[asyncio.StreamWriter] = []

    async def start(self, tls: ssl.SSLContext | None = None) -> ForwardProxy:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=tls)
        self.port = self._server.sockets[0].getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        return self

    async def stop(self) -> None:
        close_listener(self._server)
        while self._writers:
            self._writers.pop().transport.abort()
        for _ in range(ACCEPT_TURNS):
            await asyncio.sleep(0)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        with suppress(OSError, asyncio.IncompleteReadError):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            self.asked.append(head)
            if self.says is not None:
                writer.write(self.says)
            else:
                port = int(head.split()[1].rpartition(":")[2])
                far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
                self._writers.append(far_writer)
                writer.write(b"HTTP/1.0 200 Connection established\r\n\r\n")
                await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))
        _close(writer)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while (chunk := await reader.read(65536)) and not writer.is_closing():
            writer.write(chunk)
    _close(writer)


def _close(writer: asyncio.StreamWriter) -> None:
    if not writer.is_closing():  # a TLS transport that was closed twice cannot abort
        writer.close()
