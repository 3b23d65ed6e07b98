"""Replays the reports of a large mesh to the measurements of three servers, on a clock of its own.

The reports pass the servers' checks, and the followers encode them for the leader. There is no network.
"""

import random
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any, NamedTuple
from unittest.mock import Mock

from registry.catalog.apply import apply, raise_if_refused
from registry.catalog.command import Stamp
from registry.catalog.cross_table.registrations import register
from registry.catalog.state import Cluster, State
from registry.catalog.tables.cluster import init_cluster
from registry.catalog.tables.nodes import Node
from registry.catalog.tables.services import CONNECT_PROXY, Proxy, Service
from registry.measurements.gauges import build_sample
from registry.measurements.history import STEP_S
from registry.measurements.report_interval import period_s
from registry.measurements.reporter import Reporter
from registry.measurements.window import SPAN_S
from registry.observe.aggregator import Aggregator
from sidecar.control_plane.measurements import pack_successes
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.server.v1.server_pb2 import ReportRequest

from .reporting_mesh import CALLS_PER_S, Plan, observation

SECONDS = SPAN_S + STEP_S + 5  # the last minute then begins in the middle of a step
_CLUSTER_ID = "11111111-2222-3333-4444-555555555555"


class Result(NamedTuple):
    """What the leader has in the end. `calls` is the share of the last minute's calls that it shows."""

    edge_rows: int
    other_rows: int
    span_s: float
    calls: float
    is_complete: bool
    receiving_share: float  # of a core
    reading_s: float


class _Link:
    """A follower's client of the leader. It adds up the CPU time of the leader."""

    is_elsewhere = True

    def __init__(self, leader: Aggregator) -> None:
        self._leader = leader
        self.leader_cpu_s = 0.0

    async def report(self, request: ReportRequest, _metadata: object) -> None:
        with self.timed(self._leader):
            self._leader.on_follower_report(request)

    @contextmanager
    def timed(self, server: Aggregator) -> Iterator[None]:
        began_s = time.process_time()
        yield
        if server is self._leader:
            self.leader_cpu_s += time.process_time() - began_s


async def replay(mesh: Plan, instances: int, servers: int = 3) -> Result:
    """Each service of the mesh has so many `instances`. Each reports in a second of its own choice."""
    state, proxies = _catalog(mesh, instances)
    period = period_s(state)
    now_s = 0.0

    def new_server(to_leader: Any) -> Aggregator:
        return Aggregator(lambda: now_s, to_leader, Mock(), True, lambda: state)

    leader = new_server(None)
    link = _Link(leader)
    cluster = [*(new_server(link) for _ in range(servers - 1)), leader]
    messages = {
        name: observation(name, edges, period, "dc1/vm-0").measurements for name, edges in mesh.items()
    }
    for message in messages.values():
        pack_successes(message)
    chance = random.Random(1)
    due = defaultdict[int, list[tuple[int, Aggregator, Reporter]]](list)
    for stream, proxy in enumerate(proxies):
        server = chance.choice(cluster)
        due[chance.randrange(period)].append((stream, server, Reporter(server.rules, proxy)))
    for second in range(SECONDS):
        now_s = second + 0.25
        for stream, server, reporter in due[second % period]:
            with link.timed(server):
                report = reporter.read(state, messages[reporter.service])
                server.on_sidecar_report(report, build_sample(stream, period, report.calls, report.parts))
        now_s = second + 0.5
        for server in cluster:
            with link.timed(server):
                await server.tick()
    now_s = SECONDS
    began_s = time.process_time()
    minute = (await leader.recent_traffic(SPAN_S, period, is_dated=True)).traffic
    assert minute is not None
    sent = sum(map(len, mesh.values())) // 2 * instances * CALLS_PER_S * SPAN_S
    return Result(
        leader.window.held,
        leader.store.parts.held,
        minute.span_s,
        sum(flow.figures.requests for flow in minute.flows) / sent,
        not (minute.left_out.lost or leader.gaps(minute.since_s, minute.until_s)),
        link.leader_cpu_s / SECONDS,
        time.process_time() - began_s,
    )


def _catalog(mesh: Plan, instances: int) -> tuple[State, list[Service]]:
    """Returns a catalog in which each of `instances` nodes has a sidecar of every service, and those rows."""
    state = State()
    numbers = count(1)

    def stamp() -> Stamp:
        return Stamp(1000, next(numbers).to_bytes(16))

    def applied(command: Command) -> State:
        done = apply(state, command, state.index + 1)
        raise_if_refused(done.answer)
        return done.state

    state = applied(init_cluster(stamp(), Cluster(_CLUSTER_ID, "dc1", f"{_CLUSTER_ID}.weft")))
    proxies = []
    for number in range(instances):
        node = Node(f"vm-{number}", "10.0.0.1", "dc1")
        for name in mesh:
            proxy = Service(
                node=node.name,
                id=f"{name}-sidecar-proxy",
                name=f"{name}-sidecar-proxy",
                datacenter="dc1",
                kind=CONNECT_PROXY,
                port=21_000,
                proxy=Proxy(name, name),
            )
            state = applied(register(stamp(), node, [proxy]))
            proxies.append(proxy)
    return state, proxies
