"""Runs the cases against one real server, whose sidecars report their calls meanwhile."""

import asyncio
import json
import os
import re
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

from .. import procfs, registry_servers
from ..registry_clients import Http
from ..reporting_mesh import plan, reporting
from . import cases, catalog

Json = dict[str, Any]

SERVICES = 100  # in the small catalog
GROWTH = 10
EDGES_PER_SERVICE = 2.2
IDLE = "nothing"
IDLE_S = 10.0  # two periods of the reports
COMMAND_S_MAX = 600
_NEEDED = ("apply",)  # later cases need these, so they run whatever `rows` says


def measure(services: int, checkout: Path, rows: str, progress: Callable[[str], None]) -> Json:
    """Number of services -> case -> its figures. `rows` is a pattern for the cases. Raises BenchError."""
    weft = ("env", f"PYTHONPATH={checkout}", sys.executable, "-P", "-m", "weft")
    found = {}
    for size in sorted({services, services * GROWTH}):
        progress(f"wide: {size:,} services")
        with ExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weft-bench-")))
            (server,), told = registry_servers.weft(stack, home, 1, weft)
            found[str(size)] = asyncio.run(_Run(home, server.pid, told, weft, rows).play(size))
    return found


class _Run:
    def __init__(self, home: Path, pid: int, told: Json, weft: Sequence[str], rows: str) -> None:
        self._home = home
        self._pid = pid
        self._told = told
        self._http = registry_servers.leader_first(told)[0]
        self._weft = weft
        self._rows = rows
        self._found: Json = {}
        self._names: catalog.Names

    async def play(self, size: int) -> Json:
        mesh = plan(size, round(size * EDGES_PER_SERVICE))
        edge = next(iter(mesh.values()))[0]
        catalog.write_files(self._home, mesh, edge.destination)
        with closing(await self._connect()) as lane:
            accessor = await catalog.fill(lane, mesh)
        self._names = {"caller": edge.source, "callee": edge.destination, "accessor": accessor, "change": 0}
        async with reporting(self._http, self._told["grpc"], mesh, self._told["token"]):
            await self._time(IDLE, lambda: asyncio.sleep(IDLE_S, ""))
            for line in cases.FIRST_COMMANDS:
                await self._time_command(line)
            for route in cases.ROUTES:
                await self._time_route(route)
            for line in cases.LAST_COMMANDS:
                await self._time_command(line)
        return self._found

    async def _connect(self) -> Http:
        return await Http.connect(self._http, self._told["token"])

    async def _time_command(self, line: str) -> None:
        title = f"weft {line}"
        if line.startswith(_NEEDED) or re.search(self._rows, title):
            await self._time(title, partial(asyncio.to_thread, self._command, await self._fill_in(line)))

    def _command(self, line: str) -> str:
        """Returns why it failed, or "". The command gets none of the user's clusters and logins."""
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self._home),
            "WEFT_HTTP_ADDR": self._http,
            "WEFT_HTTP_TOKEN": self._told["token"],
        }
        done = subprocess.run(
            [*self._weft, *line.split()],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            cwd=self._home,
            env=environment,
            timeout=COMMAND_S_MAX,
            check=False,
        )
        findings = (code for command, code in cases.FINDINGS.items() if line.startswith(command))
        if done.returncode in (0, *findings):
            return ""
        return f"exit code {done.returncode}: {(done.stdout + done.stderr).strip()[-200:]}"

    async def _time_route(self, route: str) -> None:
        title = f"GET /v1/{route}"
        if not re.search(self._rows, title):
            return
        path = f"/v1/{await self._fill_in(route)}"
        with closing(await self._connect()) as lane:

            async def read() -> str:
                head, body = await lane.ask("GET", path)
                return "" if head[9:12] == b"200" else f"status {head[9:12].decode()}: {body[:200].decode()}"

            # A change of the catalog, so that no cached answer serves.
            moved = {"Service": "moving", "Port": 1 + len(self._found)}
            await lane.put(
                "/v1/catalog/register", {"Node": "moving", "Address": "127.2.0.1", "Service": moved}
            )
            await self._time(title, read)

    async def _fill_in(self, text: str) -> str:
        if "{change}" in text:
            with closing(await self._connect()) as lane:
                _, changes = await lane.call("GET", "/v1/mesh/changes?limit=1")
            self._names["change"] = json.loads(changes)[0]["Number"]
        return text.format_map(self._names)

    async def _time(self, title: str, case: Callable[[], Awaitable[str]]) -> None:
        before = self._clocks()
        failure = await case()
        spent = {name: now - before[name] for name, now in self._clocks().items()}
        self._found[title] = spent | {"failure": failure}

    def _clocks(self) -> dict[str, float]:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return {
            "wall_s": time.monotonic(),
            "command_s": commands.ru_utime + commands.ru_stime,
            "server_s": procfs.cpu_s(self._pid),
        }
