"""A port on loopback that leads to another one late, as a distant or busy server answers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress

from weft.kernel.aio import Tasks


@asynccontextmanager
async def late_port(target: str, delay_s: float) -> AsyncIterator[str]:
    """An address whose connections reach `target` after the delay."""
    tasks = Tasks()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await asyncio.sleep(delay_s)
            answers, onward = await asyncio.open_connection(*target.split(":"))
            with closing(onward):
                await asyncio.gather(_copy(reader, onward), _copy(answers, writer))

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.spawn(relay(reader, writer), "a late connection")

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        await tasks.close()
        await asyncio.sleep(0)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError), closing(writer):
        while data := await reader.read(65536):
            writer.write(data)
