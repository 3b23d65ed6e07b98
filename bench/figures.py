"""`python -m bench.figures`: what the measurements of a large mesh cost the leader.

leader   CPU and memory of one server that receives all reports, without readers and with open tabs
replay   what the leader of three keeps of a minute of reports, and of those of a quarter of the sidecars
hour     memory of a full history, and the time to write and read it
serve    runs such a mesh to look at, and prints its address
"""

import argparse
import asyncio
import json
import random
import resource
import tempfile
import time
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path

from registry.measurements.flows import Figures, Flow, LeftOut, Traffic
from registry.measurements.history import HOUR_S, STEP_S, SUM_STEPS, History
from weft.kernel.aio import Tasks
from weft.telemetry.histogram import FINE_BOUNDS_S

from . import registry_servers
from .processes import end_on_signals
from .procfs import cpu_s, rss_mb
from .registry_clients import Http
from .replay import replay
from .reporting_mesh import CALLS_PER_S, Plan, plan, reporting

TABS = 20
POLL_S = 2.0
PHASE_S = 30  # a multiple of the sidecars' period and of the history's step
SUMMED_S = SUM_STEPS[-1] * STEP_S  # the period of the history's work


async def leader(pid: int, http: str, grpc: str, mesh: Plan) -> None:
    await _phase(pid, "an empty server", STEP_S)
    async with reporting(http, [grpc], mesh):
        await asyncio.sleep(STEP_S)
        print(f"{len(mesh)} sidecars are connected: {rss_mb(pid):.0f} MB")
        await _phase(pid, "receiving and recording")
        tabs = Tasks()
        for _ in range(TABS):
            tabs.spawn(_tab(http), "tab")
        await _phase(pid, f"the same with {TABS} open tabs")
        await tabs.close()
        await _compare(http, mesh)


async def _phase(pid: int, name: str, seconds: int = PHASE_S) -> None:
    before = cpu_s(pid)
    await asyncio.sleep(seconds)
    print(f"{name}: {(cpu_s(pid) - before) / seconds:.1%} of a core, {rss_mb(pid):.0f} MB")


async def _tab(http: str) -> None:
    lane = await Http.connect(http, "")
    try:
        for turn in count():
            await lane.call("GET", "/v1/mesh/picture")
            if turn * POLL_S % STEP_S == 0:
                await lane.call("GET", "/v1/mesh/history")
            await asyncio.sleep(POLL_S)
    finally:
        lane.close()


async def _compare(http: str, mesh: Plan) -> None:
    lane = await Http.connect(http, "")
    graph = json.loads((await lane.call("GET", "/v1/mesh/graph"))[1])
    lane.close()
    edges = sum(map(len, mesh.values())) // 2
    rate = sum(edge["RequestsPerSecond"] for edge in graph["Edges"])
    print(f"graph: {len(graph['Edges'])} of {edges} edges and {rate / edges / CALLS_PER_S:.1%} of the rate")
    print(f"left out: {graph['LeftOut']}")
    print(f"open calls: {sum(edge['Open'] for edge in graph['Edges'])}")
    print(f"ejected instances: {sum(service['Ejected'] for service in graph['Services'])}")


async def compare_replays(mesh: Plan, instances: int) -> None:
    for each in max(1, instances // 4), instances:
        found = await replay(mesh, each)
        print(
            f"{len(mesh) * each:,} sidecars: {found.edge_rows:,} rows of edges, "
            f"{found.other_rows:,} others; "
            f"{found.calls:.1%} of a minute's calls in {found.span_s:g} s, "
            f"{'without a gap' if found.is_complete else 'with gaps'}; "
            f"receiving takes {found.receiving_share:.0%} of a core, and reading {found.reading_s:.1f} s"
        )


def hour(mesh: Plan) -> None:
    """Random figures, which compress worse than real ones."""
    rng = random.Random(1)
    history = History()
    time_us = partial(rng.choice, [round(bound_s * 1e6) for bound_s in FINE_BOUNDS_S[20:100]])
    flows = [
        Flow(*edge[:2], Figures(rng.randrange(1, 10_000), rng.randrange(3), 0, time_us(), time_us(), {}))
        for edge in sorted({edge for edges in mesh.values() for edge in edges})
    ]
    instances = [
        Flow(f"dc1/node/{name}", name, flow.figures) for name, flow in zip(mesh, flows, strict=False)
    ]

    def record(first_s: int) -> None:
        for at in range(first_s, first_s + SUMMED_S, STEP_S):
            deque(history.record(Traffic(at, at + STEP_S, STEP_S, LeftOut(), flows, instances)), 0)

    for at in range(0, HOUR_S, SUMMED_S):
        record(at)
    share = _cpu_s(partial(record, HOUR_S)) / SUMMED_S
    print(f"{len(flows)} edges, {len(history.steps)} steps: {history.bytes / 1e6:.0f} MB")
    print(f"keeping the history: {share:.2%} of a core")
    reading_s = _cpu_s(lambda: deque(history.sum_until(history.steps[-1], HOUR_S // STEP_S), 0))
    print(f"adding up a window of an hour: {reading_s * 1000:.0f} ms")


def _cpu_s(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return time.process_time() - began


async def serve(http: str, grpc: str, mesh: Plan, seconds: float) -> None:
    async with reporting(http, [grpc], mesh):
        print(f"http://{http}/ui/", flush=True)
        await asyncio.sleep(seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("what", choices=("leader", "replay", "hour", "serve"))
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--edges", type=int, help="both ends report each; default 5000, and 2200 for serve")
    parser.add_argument("--instances", type=int, default=12, help="of each service in the replay")
    parser.add_argument("--seconds", type=float, default=600, help="of serve")
    asked = parser.parse_args()
    mesh = plan(asked.services, asked.edges or (2200 if asked.what == "serve" else 5000))
    if asked.what == "hour":
        hour(mesh)
        return
    if asked.what == "replay":
        asyncio.run(compare_replays(mesh, asked.instances))
        return
    end_on_signals()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        server, told = registry_servers.dev(stack, Path(directory))
        where = told["http"][0], told["grpc"], mesh
        asyncio.run(serve(*where, asked.seconds) if asked.what == "serve" else leader(server.pid, *where))


if __name__ == "__main__":
    main()
