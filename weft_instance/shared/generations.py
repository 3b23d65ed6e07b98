"""Replaces a shared proxy's process by one of another build, and has its processes watch each other.

The old process keeps its instances until each has been reloaded. systemd watches only the newest one.
"""

import asyncio
import contextlib
import os
import signal
import sys
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

import structlog

from sidecar.lifecycle.successor import Successor
from weft.host import systemd
from weft.host.programs import installed_command
from weft.kernel.aio import next_tick, run_until_first
from weft.kernel.errors import EnvironmentProblem

BEAT_S = 2.0
BEATS_MISSED_MAX = 10  # as the unit's WatchdogSec=
POLL_S = 0.05

log = structlog.get_logger(__name__)


class Generations:
    """Each process that accepts instances touches a file in `folder`, which has its pid as the name."""

    def __init__(self, folder: Path, listener: int, environment: Mapping[str, str]) -> None:
        self._folder = folder
        self._listener = listener
        self._environment = environment
        self._replacing = asyncio.Lock()
        self.is_replaced = False

    def others(self) -> dict[int, int]:
        """The time of each other process's last beat, by pid."""
        beats = {}
        for file in self._folder.glob("[0-9]*"):
            try:
                os.kill(int(file.name), 0)
                beats[int(file.name)] = file.stat().st_mtime_ns
            except OSError:
                file.unlink(missing_ok=True)
        beats.pop(os.getpid(), None)
        return beats

    async def beat(self) -> None:
        """It counts its own beats, so that a pause of the whole machine is nobody's fault."""
        missed = Counter[tuple[int, int]]()
        while True:
            (self._folder / str(os.getpid())).touch()
            missed = Counter({beat: missed[beat] + 1 for beat in self.others().items()})
            for (pid, _), count in missed.items():
                if count > BEATS_MISSED_MAX:
                    log.error("another process of this proxy is frozen; killing it", pid=pid)
                    with contextlib.suppress(OSError):
                        os.kill(pid, signal.SIGKILL)
            await next_tick(BEAT_S)

    async def replace(self) -> None:
        """Returns once a process of the installed build accepts instances. Raises EnvironmentProblem."""
        successor = Successor([*installed_command(), *sys.argv[1:]], stdin=self._listener)

        async def start() -> None:
            raise EnvironmentProblem(await successor.run(self._environment))

        async def accepts() -> None:
            while successor.pid not in self.others():  # noqa: ASYNC110 - another process writes it
                await asyncio.sleep(POLL_S)

        async with self._replacing:
            if not self.is_replaced:
                await run_until_first(start(), accepts())
                systemd.notify(f"MAINPID={successor.pid}")
                log.info("a new process takes further instances; this one ends with its last")
                self.is_replaced = True
