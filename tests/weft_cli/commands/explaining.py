"""Two peered registries with services, and `weft explain` against them."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from tests.support.control_plane.peering import peered
from tests.support.control_plane.registry import TIMEOUT_S, Client
from tests.support.waiting import until
from weft_cli.program import run

UPSTREAMS = [
    {"DestinationName": "orders", "LocalBindPort": 9191},
    {"DestinationName": "orders", "DestinationPeer": "west", "LocalBindPort": 9192},
]
Pair = tuple[Client, Client]


async def register(client: Client, service_id: str, status: str = "passing") -> None:
    name = service_id.partition("-")[0]
    sidecar = {
        "Proxy": {"Upstreams": UPSTREAMS if name == "web" else []},
        "Check": {"TTL": "1h", "Status": status},
    }
    await client.put(
        "/v1/agent/service/register",
        {"ID": service_id, "Name": name, "Port": 8080, "Connect": {"SidecarService": sidecar}},
    )


async def register_mesh_gateway(client: Client, wan: str, status: str = "passing") -> None:
    gateway = {"Kind": "mesh-gateway", "Name": "border", "Port": 8443, "Check": {"TTL": "1h"}}
    outside = {"TaggedAddresses": {"wan": {"Address": wan, "Port": 8444}}} if wan else {}
    await client.put("/v1/agent/service/register", gateway | outside)
    await client.put("/v1/agent/check/update/service:border", {"Status": status})


async def says(explain, line: str, client: Client, *arguments: str) -> None:
    """Waits for what has to cross the stream."""

    async def look() -> bool:
        return line in await explain(client, *arguments)

    await until(look, line, TIMEOUT_S)


@pytest.fixture
async def pair() -> AsyncIterator[Pair]:
    async with peered() as (east, west):
        await register(east, "web")
        await register(west, "orders")
        yield east, west


@pytest.fixture
def explain(command_output: pytest.CaptureFixture[str]):
    async def call(client: Client, *arguments: str, code: int = 0) -> str:
        command_output.readouterr()
        assert (
            await asyncio.to_thread(run, ["explain", *arguments, "--http-addr", client.registry.http]) == code
        )
        return "".join(command_output.readouterr())

    return call
