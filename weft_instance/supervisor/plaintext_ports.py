"""The sidecar's plaintext listeners in permissive mode. They have the numbers of the application's ports."""

import asyncio
import contextlib
from collections.abc import Iterable, Mapping
from typing import Any

from weft.host.listening import listeners
from weft.protocol.readiness import PLAINTEXT_PORTS

from .application_check import Find

OPEN_WAIT_S = 2.0  # a port that the sidecar cannot open must not keep the instance from its mesh callers
POLL_S = 0.01
ALL_ADDRESSES = ("0.0.0.0", "::")


def sidecar_listeners(readiness: Mapping[str, Any], ports: Iterable[int], find: Find) -> frozenset[int]:
    """Returns the inodes of the sidecar's plaintext listeners. `readiness` is the content of its `/ready`."""
    held = {(row["host"], row["port"]) for row in readiness.get(PLAINTEXT_PORTS, ()) if row["open"]}
    found = ((listener, port) for port in ports if held for listener in find(port))
    return frozenset(listener.inode for listener, port in found if (listener.host, port) in held)


async def wait_until_open(readiness: Mapping[str, Any]) -> None:
    """Waits until the catalog's address takes connections, so that no caller is sent to a closed port."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(OPEN_WAIT_S):
            while True:
                if all(_is_served(row["host"], row["port"]) for row in readiness.get(PLAINTEXT_PORTS, ())):
                    return
                await asyncio.sleep(POLL_S)


def _is_served(host: str, port: int) -> bool:
    return any(listener.accepts_host(host) for listener in listeners(port))
