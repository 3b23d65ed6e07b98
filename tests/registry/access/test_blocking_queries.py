"""Reads that wait for a change answer by the rights of their end."""

import asyncio
from pathlib import Path

import pytest

from tests.registry.access.populated_registry import MANAGEMENT, PopulatedRegistry, filled
from tests.registry.access.requests import Ask, requests
from tests.support.waiting import until

SECRET = "secret-that-ends-soon"


async def waiting(world: PopulatedRegistry, ask: Ask) -> str:
    """The path of the read that waits for something newer than there is; "" where none can."""
    _, headers, _ = await world.client.call("GET", ask.path, X_Consul_Token=MANAGEMENT)
    known = {"index": headers.get("X-Consul-Index"), "hash": headers.get("X-Consul-ContentHash")}
    newest = [f"{name}={value}" for name, value in known.items() if value]
    return f"{ask.path}{'&' if '?' in ask.path else '?'}{newest[0]}&wait=60s" if newest else ""


@pytest.mark.invariant("rights")
@pytest.mark.system
async def test_blocking_queries_fail_after_token_deletion(tmp_path: Path) -> None:
    async with filled(tmp_path, default_allow=False) as world:
        wish = {"SecretID": SECRET, "Policies": [{"Name": "global-management"}]}
        token = await world.write("PUT", "/v1/acl/token", wish)
        asked = [ask for ask in requests(world.ids, "amber") if not ask.writes]
        paths = [path for ask in asked if (path := await waiting(world, ask))]
        async with asyncio.TaskGroup() as tasks:
            call = world.client.call
            reads = {path: tasks.create_task(call("GET", path, X_Consul_Token=SECRET)) for path in paths}
            watches = world.client.registry.limits.watches
            await until(lambda: watches.total + sum(read.done() for read in reads.values()) == len(reads))
            parked = {path: read for path, read in reads.items() if not read.done()}
            await world.write("DELETE", f"/v1/acl/token/{token['AccessorID']}")
            world.put_back(world.state)  # moves everything that anybody could wait for
    told = {path: read.result() for path, read in parked.items()}
    assert len(told) > 60
    wrong = {path: (status, body[:100]) for path, (status, _, body) in told.items() if status != 403}
    # For everybody, whatever token they have.
    assert {path.partition("?")[0] for path in wrong} == {
        "/v1/agent/connect/ca/roots",
        "/v1/connect/ca/roots",
    }
