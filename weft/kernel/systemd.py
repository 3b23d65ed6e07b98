"""Notifies the service manager, if there is one, by the protocol of sd_notify(3)."""

import asyncio
import contextlib
import os
import socket
from collections.abc import Mapping


def notify(*lines: str) -> None:
    """Sends lines such as `READY=1`. Ignores failures, since the manager may be gone."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, contextlib.suppress(OSError):
        manager.connect("\0" + address[1:] if address[0] == "@" else address)
        manager.sendall("\n".join(lines).encode())


def child_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the environment for a child process, which must not notify the manager."""
    ours = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")
    return {name: value for name, value in environment.items() if name not in ours}


def watchdog_s() -> float:
    """Returns the interval for `WATCHDOG=1`: half of WatchdogSec, or 0 without a watchdog.

    Ignores WATCHDOG_PID, because a successor process serves under the same unit after a hand-over.
    """
    try:
        return max(0.0, int(os.environ.get("WATCHDOG_USEC", "0")) / 2_000_000)
    except ValueError:
        return 0.0


async def feed_watchdog() -> None:
    """Pings the watchdog, if one is set. The manager then restarts a process whose event loop hangs."""
    if interval_s := watchdog_s():
        while True:
            notify("WATCHDOG=1")
            await asyncio.sleep(interval_s)
