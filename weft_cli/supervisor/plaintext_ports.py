"""The sidecar's plaintext listeners in permissive mode. They have the numbers of the application's ports."""

import asyncio
import contextlib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from weft.host.listening import listeners
from weft.kernel.addresses import is_loopback
from weft.protocol.readiness import PLAINTEXT_PORTS

from .application_check import Find
from .upstream_readiness import get_admin_json

OPEN_WAIT_S = 2.0  # a port that the sidecar cannot open must not keep the instance from its mesh callers
POLL_S = 0.01
ALL_ADDRESSES = ("0.0.0.0", "::")


async def sidecar_listeners(ready_file: Path, ports: Iterable[int], find: Find) -> frozenset[int] | None:
    """Returns the inodes of the sidecar's plaintext listeners, or None if it does not answer.

    It asks only if a listener could be one.
    """
    candidates = [
        (listener, port)
        for port in ports
        for listener in find(port)
        if listener.host not in ALL_ADDRESSES and not is_loopback(listener.host)
    ]
    if not candidates:
        return frozenset()
    page = await asyncio.to_thread(get_admin_json, ready_file, "/ready")
    if not page:
        return None
    held = {(row["host"], row["port"]) for row in page.get(PLAINTEXT_PORTS, ()) if row["open"]}
    return frozenset(listener.inode for listener, port in candidates if (listener.host, port) in held)


async def wait_until_open(ready_file: Path) -> None:
    """Waits until the catalog's address takes connections, so that no caller is sent to a closed port."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(OPEN_WAIT_S):
            rows = await _plaintext_ports(ready_file)
            while True:
                if all(_is_served(row["host"], row["port"]) for row in rows):
                    return
                await asyncio.sleep(POLL_S)


async def _plaintext_ports(ready_file: Path) -> list[dict[str, Any]]:
    page = await asyncio.to_thread(get_admin_json, ready_file, "/ready")
    return list(page.get(PLAINTEXT_PORTS, ()))


def _is_served(host: str, port: int) -> bool:
    return any(listener.accepts_host(host) for listener in listeners(port))
