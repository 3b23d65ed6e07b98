"""Simulated Envoys on one agent: memory, CPU time, and the time until all acknowledge a change.

    python -m bench.xds [--envoys 1000]

Each Envoy is a delta ADS client with a connection, a sidecar registration and a certificate of its own. Ten
share a service and its token. All call the same three upstreams, so one change reaches all of them.
"""

import argparse
import asyncio
import json
import resource
import statistics
import sys
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import grpc

from registry.xds import names
from registry.xds.contract import ADS, DELTA, TOKEN_KEY
from weft.api_client.client import ApiClient
from weft.kernel.aio import run_until_first
from weft.kernel.files import write_private
from weft.pb.vendor.envoy.v3.cluster_pb2 import Cluster
from weft.pb.vendor.envoy.v3.core_pb2 import Node
from weft.pb.vendor.envoy.v3.discovery_pb2 import DeltaDiscoveryRequest, DeltaDiscoveryResponse
from weft.protocol.data_planes import ENVOY_VERSIONS

from .processes import Child, end_on_signals
from .procfs import cpu_s, rss_mb

UPSTREAMS = ("orders", "billing", "stock")
PER_SERVICE = 10
TIMEOUT_S = 300.0
PAUSE_S = 1.0  # after a change, for the agent's reports to the server
_WEFT = (sys.executable, "-m", "weft")
_TYPES = (names.CLUSTER, names.ENDPOINTS, names.SECRET, names.LISTENER, names.ROUTE)
_OVERLOADED = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED)


class SimulatedEnvoy:
    """Subscribes in Envoy's order, and acknowledges everything. It sends no load reports."""

    def __init__(self, proxy_id: str, token: str) -> None:
        self._node = Node(id=proxy_id, user_agent_name="envoy", user_agent_version=ENVOY_VERSIONS[0])
        self._token = token
        self._acknowledged_at: dict[str, float] = {}
        self._progress = asyncio.Event()

    async def run(self, address: str) -> None:
        async with grpc.aio.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
            method: Any = channel.stream_stream(
                f"/{ADS}/{DELTA}", DeltaDiscoveryRequest.SerializeToString, DeltaDiscoveryResponse.FromString
            )
            while True:
                try:
                    await self._follow(method(metadata=[(TOKEN_KEY, self._token)], wait_for_ready=True))
                except grpc.aio.AioRpcError as error:
                    if error.code() not in _OVERLOADED:
                        raise
                await asyncio.sleep(0.5)  # Envoy's first back-off

    async def acknowledged(self, types: Sequence[str], since: float) -> float:
        """Seconds from `since` until it has acknowledged a response of each type."""
        while any(self._acknowledged_at.get(type_url, 0) < since for type_url in types):
            self._progress.clear()
            await self._progress.wait()
        return max(self._acknowledged_at[type_url] for type_url in types) - since

    async def _follow(self, call: Any) -> None:
        await call.write(DeltaDiscoveryRequest(node=self._node, type_url=names.CLUSTER))
        seen = set()
        async for response in call:
            kind = response.type_url
            if kind not in seen:
                for type_url, wanted in _dependencies(response):
                    await call.write(
                        DeltaDiscoveryRequest(type_url=type_url, resource_names_subscribe=wanted)
                    )
            seen.add(kind)
            await call.write(DeltaDiscoveryRequest(type_url=kind, response_nonce=response.nonce))
            self._acknowledged_at[kind] = time.monotonic()
            self._progress.set()


def _dependencies(response: DeltaDiscoveryResponse) -> Iterable[tuple[str, list[str]]]:
    if response.type_url == names.CLUSTER:
        clusters = (Cluster.FromString(packed.resource.value) for packed in response.resources)
        yield (
            names.ENDPOINTS,
            [cluster.name for cluster in clusters if cluster.HasField("eds_cluster_config")],
        )
        yield names.SECRET, [names.LEAF_SECRET, names.ROOTS_SECRET]
        yield names.LISTENER, []
    elif response.type_url == names.LISTENER:
        yield names.ROUTE, ["*"]


class ServerAndAgent:
    """One server with ACLs, and one agent."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._stack = stack
        self._folder = folder
        self.processes: list[Child] = []
        token = str(uuid.uuid4())
        file = folder / "token"
        write_private(file, token.encode())
        server = self._start("dev", "--grpc-port=0", "--acl", f"--management-token-file={file}")
        agent = self._start("agent", f"--server=http://{server['http']}", f"--agent-token-file={file}")
        self.server = ApiClient(server["http"], token)
        self.agent = ApiClient(agent["http"], token)
        self.xds = agent["xds"]

    def _start(self, role: str, *flags: str) -> dict[str, str]:
        ready = self._folder / f"{role}.ready"
        command = [*_WEFT, role, f"--data-dir={self._folder / role}", f"--node-name={role}", *flags]
        command += ["--http-port=0", "--dns-port=-1", f"--ready-file={ready}"]
        child = self._stack.enter_context(Child(role, command, self._folder))
        child.wait_until(ready.exists, "it was ready", TIMEOUT_S)
        self.processes.append(child)
        return dict(json.loads(ready.read_text()))

    def populate(self, count: int) -> list[SimulatedEnvoy]:
        defaults = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
        self.server.call("PUT", "/v1/config", body=defaults)
        for number, name in enumerate(UPSTREAMS * 3):
            _register(self.server, name, 30_000 + number, ())
        envoys = []
        token = ""
        for number in range(count):
            name = f"web{number // PER_SERVICE}"
            if number % PER_SERVICE == 0:
                identity = {"ServiceIdentities": [{"ServiceName": name}]}
                token = self.server.call("PUT", "/v1/acl/token", body=identity)["SecretID"]
            envoys.append(SimulatedEnvoy(_register(self.agent, name, 20_000 + number, UPSTREAMS), token))
        self.processes[-1].wait_until(
            lambda: len((self.server.get("/v1/catalog/node/agent") or {}).get("Services", ())) == count,
            "the server knew all",
            TIMEOUT_S,
        )
        return envoys

    def deny(self, source: str, destination: str) -> None:
        query = {"source": source, "destination": destination}
        self.server.call("PUT", "/v1/connect/intentions/exact", query, {"Action": "deny"})


def _register(api: ApiClient, service: str, port: int, upstreams: Sequence[str]) -> str:
    listed = [{"DestinationName": name, "LocalBindPort": at} for at, name in enumerate(upstreams, 9000)]
    proxy = {"DestinationServiceName": service, "LocalServicePort": 8080, "Upstreams": listed}
    row = {"Kind": "connect-proxy", "Name": f"{service}-sidecar-proxy", "Port": port, "Proxy": proxy}
    api.call("PUT", "/v1/agent/service/register", body=row | {"ID": f"proxy-{port}"})
    return f"proxy-{port}"


async def measure(
    site: ServerAndAgent, envoys: Sequence[SimulatedEnvoy], idle_s: float, changes: int
) -> None:
    async def row(title: str, step: Callable[[int], Awaitable[list[float]]], rounds: int = 1) -> None:
        before = [cpu_s(process.pid) for process in site.processes]
        waits = [wait for turn in range(rounds) for wait in await step(turn)]
        cells = [f"{1000 * statistic(waits):,.0f}" if waits else "" for statistic in (statistics.median, max)]
        for child, begun in zip(site.processes, before, strict=True):
            cells += [f"{(cpu_s(child.pid) - begun) / rounds:.2f}", f"{rss_mb(child.pid):.0f}"]
        print(f"| {title} | {' | '.join(cells)} |", flush=True)

    async def reaching(
        reached: Sequence[SimulatedEnvoy], types: Sequence[str], change: Callable[[], object]
    ) -> list[float]:
        since = time.monotonic()
        await asyncio.to_thread(change)
        async with asyncio.timeout(TIMEOUT_S):
            waits = [await envoy.acknowledged(types, since) for envoy in reached]
        return await asyncio.sleep(PAUSE_S, waits)

    async def steps() -> None:
        few = envoys[:PER_SERVICE]
        routes = [names.ROUTE]
        await row(f"{len(envoys):,} connect at once", lambda _: reaching(envoys, _TYPES, lambda: None))
        await row(f"idle for {idle_s:g} s", lambda _: asyncio.sleep(idle_s, []))
        await row(
            f"an intention for {len(few)}",
            lambda n: reaching(few, routes, lambda: site.deny(f"caller{n}", "web0")),
            changes,
        )
        await row(
            "an intention for all",
            lambda n: reaching(envoys, routes, lambda: site.deny(f"other{n}", "*")),
            changes,
        )
        await row(
            "a new instance for all",
            lambda n: reaching(
                envoys, [names.ENDPOINTS], lambda: _register(site.server, "orders", 31_000 + n, ())
            ),
            changes,
        )

    print("| Step | Median ACK, ms | Last ACK, ms | Server CPU, s | Server MB | Agent CPU, s | Agent MB |")
    print("|---|" + "---:|" * 6)
    await row("registered", lambda _: asyncio.sleep(0, []))
    await run_until_first(steps(), *(envoy.run(site.xds) for envoy in envoys))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--envoys", type=int, default=1000)
    parser.add_argument("--idle", type=float, default=10.0, metavar="SECONDS")
    parser.add_argument("--rounds", type=int, default=3, help="changes of each kind")
    given = parser.parse_args()
    end_on_signals()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with tempfile.TemporaryDirectory(prefix="weft-xds-") as folder, ExitStack() as stack:
        site = ServerAndAgent(stack, Path(folder))
        asyncio.run(measure(site, site.populate(given.envoys), given.idle, given.rounds))


if __name__ == "__main__":
    main()
