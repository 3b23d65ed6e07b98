"""The leak check fails no test by chance."""

import asyncio
import socket

import pytest


@pytest.mark.parametrize("turns", range(5))
async def test_server_that_closes_while_accepting_leaks_no_connection(turns):
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    with socket.create_connection(server.sockets[0].getsockname()):
        for _ in range(turns):
            await asyncio.sleep(0)
        server.close()
        await asyncio.sleep(1)
    assert not server.is_serving()  # the leak check follows
