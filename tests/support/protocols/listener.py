"""A TCP or TLS server inside a test, whose connections all end with the block."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable

HOST = "127.0.0.1"
ACCEPT_TURNS = 3  # of the loop, from an accepted socket to the start of its task
Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def close_listener(server: asyncio.Server) -> None:
    """Refuses connections from now on.

    asyncio accepts in one turn and makes the transport in the next. A server that is closed in between
    leaks the socket.
    """
    loop = server.get_loop()
    if not isinstance(loop, asyncio.SelectorEventLoop):
        server.close()
        return
    for bound in server.sockets:
        if loop.remove_reader(bound.fileno()):
            bound.shutdown(socket.SHUT_RDWR)
    loop.call_soon(server.close)


@contextlib.asynccontextmanager
async def listening(serve: Serve, port: int = 0, tls: ssl.SSLContext | None = None) -> AsyncIterator[int]:
    """Runs `serve` for each connection; gives the port."""
    tasks: set[asyncio.Task[None]] = set()

    async def one(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        tasks.add(task)
        try:
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                await serve(reader, writer)
        except asyncio.CancelledError:
            pass  # the block has ended
        finally:
            writer.transport.abort()
            tasks.discard(task)

    server = await asyncio.start_server(one, HOST, port, ssl=tls)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        close_listener(server)
        for _ in range(ACCEPT_TURNS):
            await asyncio.sleep(0)
        for task in list(tasks):
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.sleep(0)  # aborted transports close in the next turn of the loop
