"""Tells the process that holds a transparent proxy's nftables rules which instance addresses to intercept."""

import asyncio
import contextlib
import socket

from weft.kernel.aio import run_until_first
from weft.protocol.address_feed import encode_addresses, feed_socket

from .serving import Serving

RETRY_DELAY_S = 0.2  # the holder may start later, or restart


async def feed_addresses(serving: Serving) -> None:
    """Runs until it is cancelled."""
    while True:
        if port := _redirect_port(serving):
            with socket.socket(socket.AF_UNIX) as channel, contextlib.suppress(OSError):
                channel.setblocking(False)
                channel.connect(feed_socket(port))  # uvloop cannot dial an abstract address
                closed = asyncio.get_running_loop().sock_recv(channel, 1)
                await run_until_first(_send_changes(serving, port, channel), closed)
        await asyncio.sleep(RETRY_DELAY_S)


async def _send_changes(serving: Serving, port: int, channel: socket.socket) -> None:
    sent = None
    while serving.snapshot and _redirect_port(serving) == port:
        serving.changed.clear()
        if serving.snapshot.addresses is not sent:
            sent = serving.snapshot.addresses
            await asyncio.get_running_loop().sock_sendall(channel, encode_addresses(sent.rows))
        await serving.changed.wait()


def _redirect_port(serving: Serving) -> int:
    listener = serving.snapshot.transparent if serving.snapshot else None
    return listener.port if listener else 0
