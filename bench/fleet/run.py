"""Runs events on one fleet, and makes the table of the manual."""

import json
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

import aiohttp
import uvloop

from weft.host import open_files

from .events import EVENTS
from .fleet import Fleet, Json
from .servers import FleetServers

HARMS = ("nodes_failed", "locks_lost", "calls_failed", "elections", "sidecars_moved")


def measure(
    instances: int,
    servers: int,
    events: Sequence[str],
    progress: Callable[[str], None],
    *,
    on_etcd: bool = False,
    has_calls: bool = True,
    checkout: Path = Path(__file__).parents[2],
) -> Json:
    """Raises BenchError."""

    async def run() -> Json:
        connector = aiohttp.TCPConnector(limit=0)
        results = {}
        async with aiohttp.ClientSession(
            connector=connector, timeout=aiohttp.ClientTimeout(), auto_decompress=False
        ) as cluster.http:
            fleet = Fleet(cluster, instances)
            try:
                await fleet.build(has_calls=has_calls)
                for name in events:
                    results[name] = await fleet.measure(EVENTS[name](fleet))
                    progress(f"{name} {json.dumps(results[name])}")
            finally:
                await fleet.tasks.close()
        return results

    open_files.raise_limit()
    weft = (
        sys.executable,
        "-c",
        f"import sys; sys.path[0] = {str(checkout)!r}; from weft.cli import main; main()",
    )
    with tempfile.TemporaryDirectory(prefix="weft-fleet-") as folder, ExitStack() as stack:
        cluster = FleetServers(stack, Path(folder), servers, weft, on_etcd=on_etcd)
        cluster.shares_proxies = (checkout / "weft_instance/shared").exists()
        return uvloop.run(run())


def markdown(runs: Json) -> str:
    heads = "Sidecars on servers", "Event", "Seconds until", "CPU", "gRPC MB", "Memory MB", "Harm"
    rows = [heads, ("---",) * len(heads)]
    for title, results in runs.items():
        for name, result in results.items():
            times = ", ".join(f"{what} {seconds:.1f}" for what, seconds in result["times"].items())
            harm = ", ".join(f"{result[key]} {key}" for key in HARMS if result.get(key))
            cost = (
                f"{result['cpu_s']:.1f} s in {result['s']:.0f} s",
                f"{result['grpc_bytes'] / 1e6:.1f}",
                f"{result['rss_mb']:,}",
            )
            rows.append((title, str(EVENTS[name].__doc__), times, *cost, harm.replace("_", " ") or "none"))
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)
