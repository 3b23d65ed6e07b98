"""A canary of the service `orders` in a running registry."""

from typing import Any

from registry.measurements.tally import Edge, Tally
from tests.support.control_plane.registry import Client
from tests.support.control_plane.tallies import latencies
from tests.support.waiting import until

V2 = Edge(False, "web", "orders", "default", "v2.orders.default.default.dc1", "dc1/n1/web")
V2_ITSELF = V2._replace(inbound=True, route="", reporter="dc1/n1/orders")
RESOLVER = {
    "Kind": "service-resolver",
    "Name": "orders",
    "DefaultSubset": "v1",
    "Subsets": {"v1": {}, "v2": {}},
}
SPLITTER = {
    "Kind": "service-splitter",
    "Name": "orders",
    "Splits": [{"Weight": 100, "ServiceSubset": "v1"}],
    "Meta": {"owner": "shop"},
}
CANARY = {
    "Kind": "service-canary",
    "Name": "orders",
    "ServiceSubset": "v2",
    "Steps": [10, 50, 100],
    "Interval": "1s",
    "MinRequests": 10,
    "Patience": "60s",
}


async def write(client: Client, entry: dict[str, Any], **changed: Any) -> None:
    await client.put("/v1/config", entry | changed)


async def prepared(client: Client, *, splitter: bool = True) -> None:
    await client.register({"Name": "orders", "Port": 1, "Connect": {"SidecarService": {"Checks": []}}})
    await write(client, RESOLVER)
    if splitter:
        await write(client, SPLITTER)


async def canary(client: Client) -> Any:
    (found,) = await client.get("/v1/mesh/canaries?service=orders")
    return found


async def ended(client: Client, phase: str) -> Any:
    async def has_ended() -> Any:
        found = await canary(client)
        return found if found["Status"]["Phase"] not in ("running", "paused") else None

    found = await until(has_ended, f"the end of the canary, {await canary(client)}")
    assert found["Status"]["Phase"] == phase, found
    return found["Status"]


def bad() -> Tally:
    return Tally(3, 3, latencies({0.0004: 3}), 0.001)
