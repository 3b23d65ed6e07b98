"""Serves metrics on a Unix socket for the local agent, which does not know the sidecar's admin port."""

import asyncio
import socket
import sys

import structlog

from weft.protocol.scraping import SCRAPE_TIMEOUT_S, metrics_socket

from .server import Admin, Pages

RETRY_DELAY_S = 1.0

log = structlog.get_logger(__name__)


async def serve_agent_metrics(instance_key: str, pages: Pages, until: asyncio.Event) -> None:
    """Serves the pages until the event is set. First waits for any previous sidecar to free the socket."""
    if sys.platform != "linux":  # only Linux has abstract Unix sockets
        return
    admin = Admin(pages, timeout_s=SCRAPE_TIMEOUT_S)
    try:
        while not until.is_set():
            if listening := _bind(metrics_socket(instance_key)):
                await admin.listen(listening)
                await until.wait()
            else:
                await asyncio.sleep(RETRY_DELAY_S)
    finally:
        await admin.close()


def _bind(name: str) -> socket.socket | None:
    try:
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(name)
            return listener.dup()
    except OSError as error:
        log.debug("failed to bind the metrics socket for the agent; retrying", error=error.strerror)
        return None
