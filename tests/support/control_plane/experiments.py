"""Starts and reads chaos experiments over HTTP."""

import json
from typing import Any

from registry.measurements.tally import Edge
from tests.support.control_plane.registry import Client

ABORT: dict[str, Any] = {"Abort": {"HTTPStatus": 503}, "Percent": 10}
INBOUND = Edge(True, "web", "orders", reporter="dc1/n1/orders")


def body(name: str = "exp1", **fields: Any) -> dict[str, Any]:
    return {"Name": name, "Service": "orders", "Fault": ABORT, **fields}


async def start(client: Client, **fields: Any) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(await client.put("/v1/mesh/chaos/experiment", body(**fields)))
    return found


async def one(client: Client, name: str = "exp1") -> dict[str, Any]:
    found: dict[str, Any] = next(
        it for it in await client.get("/v1/mesh/chaos/experiments") if it["Name"] == name
    )
    return found
