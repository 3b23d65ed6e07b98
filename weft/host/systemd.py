"""Notifies the service manager, if there is one, by the protocol of sd_notify(3)."""

import contextlib
import os
import re
import socket
from collections.abc import Mapping, Sequence
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ..kernel.blocking import Threads

FIRST_PASSED = 3  # SD_LISTEN_FDS_START
SEND_S = 30.0  # how long a message waits for a busy manager


@cache
def _late() -> Threads:
    """Sends those messages, in order. It is loaded on demand, because a runner must stay small."""
    from ..kernel.blocking import Threads

    return Threads(1)


def notify(*lines: str, descriptors: Sequence[int] = ()) -> None:
    """Sends lines such as `READY=1` to systemd, as sd_notify(3) does.

    It never blocks, and ignores failures, since the service manager may be gone.
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return
    message = "\n".join(lines).encode()
    is_behind = _late.cache_info().currsize and _late().is_busy
    if is_behind or not _send(address, message, descriptors, 0.0):
        _late().submit(_send_late, address, message, list(map(os.dup, descriptors)))


def _send_late(address: str, message: bytes, copies: Sequence[int]) -> None:
    _send(address, message, copies, SEND_S)
    for descriptor in copies:
        os.close(descriptor)


def _send(address: str, message: bytes, descriptors: Sequence[int], timeout_s: float) -> bool:
    """Sends one datagram to systemd's notify socket. Returns False only if its queue stays full."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.settimeout(timeout_s)
        try:
            manager.connect("\0" + address[1:] if address[0] == "@" else address)
            socket.send_fds(manager, [message], descriptors)
        except BlockingIOError, TimeoutError:
            return False
    return True


def open_notify_socket() -> int | None:
    """Returns a descriptor on which each write is a message to systemd, or None without one."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.connect(re.sub("^@", "\0", address))
        return manager.detach()
    return None


def has_store() -> bool:
    """Whether the unit has a file descriptor store, whose content systemd passes to the next main process."""
    return os.environ.get("FDSTORE", "0") != "0"


def store(name: str, descriptors: Sequence[int]) -> None:
    """Replaces what the unit's file descriptor store has under `name`, which must not contain a colon."""
    notify("FDSTOREREMOVE=1", f"FDNAME={name}")
    if descriptors:
        notify("FDSTORE=1", f"FDNAME={name}", descriptors=descriptors)


def passed_descriptors() -> list[tuple[str, int]]:
    """Returns the descriptors that the manager has passed to this process, by name (sd_listen_fds(3))."""
    count = os.environ.get("LISTEN_FDS", "")
    if os.environ.get("LISTEN_PID") != str(os.getpid()) or not re.fullmatch("[0-9]{1,5}", count):
        return []
    names = dict(enumerate(os.environ.get("LISTEN_FDNAMES", "").split(":")))
    return [(names.get(index, ""), FIRST_PASSED + index) for index in range(int(count))]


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
    import asyncio

    if interval_s := watchdog_s():
        while True:
            notify("WATCHDOG=1")
            await asyncio.sleep(interval_s)
