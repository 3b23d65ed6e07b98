"""Notices that a Docker container has lost the network namespace that it shares with another container.

The owner gets a new namespace at each start, and only a restart moves this container there. Docker gives up
on that restart if the owner is down. So this waits for the owner: its start rewrites the shared
/etc/hostname.
"""

import asyncio
from contextlib import suppress
from pathlib import Path

from ..kernel.aio import next_tick
from ..kernel.errors import EnvironmentProblem

POLL_S = 1.0
# The owner must not start again for this long. In a crash loop Docker doubles its pause, up to a minute.
STEADY_S = 3.0
STEADY_MAX_S = 90.0


class NetworkLost(EnvironmentProblem):
    """Expected. The container whose network namespace this one shares was restarted or deleted.

    The process must exit, so that its restart policy applies.
    """


async def watch(root: Path = Path("/")) -> None:
    """Raises NetworkLost once the container whose network namespace we share is restarted or deleted.

    Outside Docker, it returns at once.
    """
    if not (root / ".dockerenv").exists():
        return
    with suppress(OSError):
        hostname = root / "etc/hostname"
        own_start = (root / "dev/fd").lstat().st_mtime  # the runtime makes this link for each container
        while (owner_start := hostname.stat().st_mtime) <= own_start or _has_route(root):
            if not hostname.stat().st_nlink and not _has_route(root):
                raise NetworkLost(
                    "the network namespace's owner container was deleted; recreate this container"
                )
            await next_tick(POLL_S)
        await asyncio.sleep(steady_s := STEADY_S)
        while owner_start != (owner_start := hostname.stat().st_mtime):  # noqa: ASYNC110
            await asyncio.sleep(steady_s := min(3 * steady_s, STEADY_MAX_S))
        raise NetworkLost("the network namespace's owner container was restarted; exiting for a restart")


def _has_route(root: Path) -> bool:
    try:
        return len((root / "proc/self/net/route").read_bytes().splitlines()) > 1
    except OSError:  # as when no file descriptor is free
        return True
