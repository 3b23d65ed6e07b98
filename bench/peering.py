"""How long a change takes to reach a sidecar of another cluster, and what the stream costs.

    python -m bench.peering [--services 1000] [--instances 10] [--changes 200]

Two durable `weft dev` run on loopback, and west exports `*`. Each instance has a proxy and a check. A change
is timed from the start of its write in west to its delta on a sidecar's subscription in east. The sidecar's
own compile is not included. Prints JSON.
"""

import asyncio
import json
import math
import tempfile
import time
from collections.abc import Awaitable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import aiohttp
import click
import grpc

from weft import __version__
from weft.identity.credential import Credential
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.mesh.v1.mesh_pb2_grpc import MeshStub

from . import procfs, registry_servers
from .errors import LoadFailed
from .processes import end_on_signals

UPSTREAMS = 10  # of the watching sidecar
INSTANCES_PER_TXN = 20
IDLE_S = 3.0
TIMEOUT_S = 120.0
Json = dict[str, Any]


class Side:
    """One cluster."""

    def __init__(self, stack: ExitStack, directory: Path, http: aiohttp.ClientSession) -> None:
        directory.mkdir()
        self.child, self.told = registry_servers.dev(stack, directory)
        self._http = http

    async def call(self, method: str, path: str, body: object = None) -> Any:
        async with self._http.request(method, f"http://{self.told['http'][0]}{path}", json=body) as answer:
            text = await answer.text()
        if answer.status != 200:
            raise LoadFailed(f"{path}: {answer.status} {text[:300]}")
        return json.loads(text or "null")


def _check(service: int, instance: int, status: str) -> Json:
    ids = {"CheckID": f"s{service}", "Name": "alive", "ServiceID": f"s{service}-proxy"}
    return {"Check": {"Verb": "set", "Check": {"Node": f"vm{instance}", **ids, "Status": status}}}


def _instance(service: int, instance: int) -> list[Json]:
    name = f"s{service}"
    proxy = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": name, "DestinationServiceID": name}}
    rows = (
        {"ID": name, "Service": name, "Port": 10_000 + service},
        {"ID": f"{name}-proxy", "Service": f"{name}-sidecar-proxy", "Port": 30_000 + service, **proxy},
    )
    sets = [{"Service": {"Verb": "set", "Node": f"vm{instance}", "Service": row}} for row in rows]
    return [*sets, _check(service, instance, "passing")]


async def _fill(west: Side, services: int, instances: int) -> None:
    for at in range(instances + 1):  # the last node is for new instances
        await west.call("PUT", "/v1/catalog/register", {"Node": f"vm{at}", "Address": f"127.0.1.{at + 1}"})
    pairs = [(service, at) for service in range(services) for at in range(instances)]
    for first in range(0, len(pairs), INSTANCES_PER_TXN):
        batch = pairs[first : first + INSTANCES_PER_TXN]
        await west.call("PUT", "/v1/txn", [operation for pair in batch for operation in _instance(*pair)])
    everything = [{"Name": "*", "Consumers": [{"Peer": "east"}]}]
    await west.call(
        "PUT", "/v1/config", {"Kind": "exported-services", "Name": "default", "Services": everything}
    )


async def _join(east: Side, west: Side, services: int) -> None:
    token = (await west.call("POST", "/v1/peering/token", {"PeerName": "east"}))["PeeringToken"]
    await east.call("POST", "/v1/peering/establish", {"PeerName": "west", "PeeringToken": token})
    while True:
        row = await east.call("GET", "/v1/peering/west")
        if row["State"] == "ACTIVE":
            break
        await asyncio.sleep(0.2)
    if len(row["StreamStatus"]["ImportedServices"]) != services:
        raise LoadFailed(f"not all services were imported: {row['Link']['Warnings'][:1]}")


async def _next_endpoints(stream: Any, service: int) -> None:
    while True:
        delta = await stream.read()
        await stream.write(pb.SubscribeRequest(ack=pb.Ack(nonce=delta.nonce)))
        changed = *delta.upserts, *(patch.resource for patch in delta.patches)
        if any(resource.name.startswith(f"endpoints/s{service}.") for resource in changed):
            return


def _change(kind: str, number: int, instances: int) -> list[Json]:
    service = number // 2 % UPSTREAMS
    undoes = number % 2
    if kind == "health":
        return [_check(service, 0, "passing" if undoes else "critical")]
    if not undoes:
        return _instance(service, instances)
    ids = (f"s{service}", f"s{service}-proxy")
    return [
        {"Service": {"Verb": "delete", "Node": f"vm{instances}", "Service": {"ID": service_id}}}
        for service_id in ids
    ]


async def _changes(west: Side, stream: Any, kind: str, count: int, instances: int) -> Json:
    times = []
    for number in range(count):
        began = time.perf_counter()
        await west.call("PUT", "/v1/txn", _change(kind, number, instances))
        await _next_endpoints(stream, number // 2 % UPSTREAMS)
        times.append((time.perf_counter() - began) * 1000)
    times.sort()
    return {f"p{rank}_ms": round(times[math.ceil(count * rank / 100) - 1], 1) for rank in (50, 99, 100)}


async def _phase(sides: dict[str, Side], work: Awaitable[Json | None]) -> Json:
    """The work's figures, its duration, and the processor time and final memory of each registry."""
    before = {name: procfs.cpu_s(side.child.pid) for name, side in sides.items()}
    began = time.perf_counter()
    async with asyncio.timeout(TIMEOUT_S):
        found = await work or {}
    found["seconds"] = round(time.perf_counter() - began, 2)
    for name, side in sides.items():
        found[f"{name}_cpu_ms"] = round((procfs.cpu_s(side.child.pid) - before[name]) * 1000)
        found[f"{name}_rss_mb"] = round(procfs.rss_mb(side.child.pid))
    return found


async def measure(stack: ExitStack, directory: Path, services: int, instances: int, changes: int) -> Json:
    """Raises BenchError, TimeoutError."""
    async with aiohttp.ClientSession() as http:
        west = Side(stack, directory / "west", http)
        east = Side(stack, directory / "east", http)
        sides = {"exporter": west, "importer": east}
        found: Json = {"services": services, "instances": instances, "changes": changes}
        await _fill(west, services, instances)
        found["idle_unpeered"] = await _phase(sides, asyncio.sleep(IDLE_S))
        found["first_sync"] = await _phase(sides, _join(east, west, services))
        found["idle_peered"] = await _phase(sides, asyncio.sleep(IDLE_S))
        upstreams = [
            {"DestinationName": f"s{number}", "DestinationPeer": "west", "LocalBindPort": 9000 + number}
            for number in range(UPSTREAMS)
        ]
        web = {
            "Name": "web",
            "Connect": {"SidecarService": {"Proxy": {"Upstreams": upstreams}, "Check": {"TTL": "1h"}}},
        }
        minted = await east.call("PUT", "/v1/agent/service/register?credential", web)
        credential = Credential.from_json(json.dumps(minted).encode())
        trust = grpc.ssl_channel_credentials(credential.registry_ca_pem.encode())
        async with grpc.aio.secure_channel(east.told["grpc"], trust) as channel:
            stub: Any = MeshStub(channel)
            stream = stub.Subscribe(metadata=[credential.metadata()], timeout=3 * TIMEOUT_S)
            await stream.write(pb.SubscribeRequest(hello=pb.Hello(sidecar_version=__version__)))
            await _next_endpoints(stream, 0)
            for kind in ("health", "registration"):
                found[kind] = await _phase(sides, _changes(west, stream, kind, changes, instances))
    return found


@click.command(help=__doc__)
@click.option("--services", type=click.IntRange(UPSTREAMS, 10_000), default=1000, show_default=True)
@click.option("--instances", type=click.IntRange(1, 200), default=10, show_default=True)
@click.option("--changes", type=click.IntRange(1, 2000), default=200, show_default=True, help="Of each kind.")
def main(services: int, instances: int, changes: int) -> None:
    end_on_signals()
    with tempfile.TemporaryDirectory(prefix="weft-bench-") as directory, ExitStack() as stack:
        found = asyncio.run(measure(stack, Path(directory), services, instances, changes))
    click.echo(json.dumps(found, indent=2))


if __name__ == "__main__":
    main()
