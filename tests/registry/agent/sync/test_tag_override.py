"""`EnableTagOverride`: a new registration wins, and the catalog's later change stays."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from registry.catalog.tables.services import SERVICES
from registry.local_services.definitions import DefinitionPaths
from tests.support.control_plane.local_agent import joined_agent
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until

PG = {"Name": "pg", "Port": 5432, "EnableTagOverride": True}


@pytest.fixture
async def server():
    async with running_registry(node_name="s1") as client:
        yield client


@asynccontextmanager
async def agent_of(server, folder, **settings):
    async with joined_agent(server.registry, folder / "data", "vm1", has_lease=False, **settings) as process:
        yield replace(server, registry=process)


async def tags(client):
    return (await client.get("/v1/catalog/service/pg"))[0]["ServiceTags"]


async def retag(client, node, tag):
    service = {"Service": "pg", "Port": 5432, "EnableTagOverride": True, "Tags": [tag]}
    await client.put("/v1/catalog/register", {"Node": node, "SkipNodeUpdate": True, "Service": service})


async def test_every_registration_overwrites_catalog_tags(server, tmp_path):
    async with agent_of(server, tmp_path) as agent:
        for tag in ("replica", "primary", "primary"):
            await agent.register(PG | {"Tags": [tag]})
            assert await tags(agent) == [tag]
            await retag(server, "vm1", "theirs")


async def test_catalog_tag_changes_persist_and_reach_agent(server, tmp_path):
    async with agent_of(server, tmp_path) as agent:
        await agent.register(PG | {"Tags": ["mine"], "Check": {"TTL": "5m"}})
        assert await tags(agent) == ["mine"]
        await retag(server, "vm1", "theirs")
        await agent.put("/v1/agent/check/pass/service:pg")
        assert await tags(agent) == ["theirs"]
    async with agent_of(server, tmp_path, sync_interval_s=0.02) as agent:
        assert await tags(agent) == ["theirs"]
        await retag(server, "vm1", "later")
        await until(lambda: agent.registry.agent.service("pg").tags == ("later",))
        await server.put("/v1/catalog/deregister", {"Node": "vm1"})
        await until(lambda: ("vm1", "pg") in server.registry.log.view()[SERVICES])
        assert await tags(server) == ["later"]


async def test_unsynced_registration_overwrites_tags_after_restart(server, tmp_path):
    async with agent_of(server, tmp_path) as agent:
        await agent.register(PG | {"Tags": ["replica"]})
        assert await tags(agent) == ["replica"]
        await agent.registry.tasks.close()  # anti-entropy among them
        await agent.register(PG | {"Tags": ["primary"]})
    assert await tags(server) == ["replica"]
    async with agent_of(server, tmp_path) as agent:
        assert await tags(agent) == ["primary"]


@pytest.mark.parametrize("node", ["vm1", "n1"], ids=["agent", "server"])
async def test_definition_file_overwrites_tags_only_when_edited(server, tmp_path, node):
    file = tmp_path / "pg.json"
    paths = DefinitionPaths((file,), ())

    def started():
        if node == "vm1":
            return agent_of(server, tmp_path, definitions=paths)
        return running_registry(data_dir=tmp_path / "data", definitions=paths)

    for written, expected in (("a", "a"), ("a", "theirs"), ("b", "b")):
        await asyncio.to_thread(file.write_text, json.dumps({"service": PG | {"Tags": [written]}}))
        async with started() as client:
            await client.put("/v1/agent/reload")
            assert await tags(client) == [expected]
            await retag(client, node, "theirs")
            await client.put("/v1/agent/reload")
            assert await tags(client) == ["theirs"]
