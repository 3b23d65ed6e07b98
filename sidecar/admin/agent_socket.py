"""Serves `/metrics` to the agent of this machine, which knows the instance but not its admin port."""

import asyncio
import socket
import sys

import structlog

from weft.kernel.scraping import metrics_socket

from .server import Admin, MakePage

RETRY_S = 1.0

log = structlog.get_logger(__name__)


async def serve_agent(instance_key: str, metrics: MakePage, until: asyncio.Event) -> None:
    """Serves until `until` is set. If a previous sidecar still holds the socket, waits for it first."""
    if sys.platform != "linux":  # no abstract sockets
        return
    admin = Admin({"/metrics": metrics})
    try:
        while not until.is_set():
            if listening := _bind(metrics_socket(instance_key)):
                await admin.listen(listening)
                await until.wait()
            else:
                await asyncio.sleep(RETRY_S)
    finally:
        await admin.close()


def _bind(name: str) -> socket.socket | None:
    try:
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(name)
            return listener.dup()
    except OSError as error:
        log.debug("the socket for the agent's scrapes is not free", reason=error.strerror)
        return None
