"""The access matrix of an agent, which answers for its own node, and from memory."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from registry.agent.sync.cache import is_discovery_path
from registry.agent.sync.server_client import Trust
from registry.processes.agent import AgentProcess, AgentSettings
from tests.registry.access.asking import answer
from tests.registry.access.judge import Judge
from tests.registry.access.populated_registry import (
    GONE,
    HOME,
    MANAGEMENT,
    TOKENS,
    PopulatedRegistry,
    definition,
    filled,
)
from tests.registry.access.requests import Ask, requests

NODE = "agate-node"


@asynccontextmanager
async def beside(world: PopulatedRegistry, directory: Path) -> AsyncIterator[PopulatedRegistry]:
    """The same world as an agent shows it, that has instances of its own of amber and of cobalt."""
    settings = AgentSettings(
        data_dir=directory,
        servers=(f"http://{world.client.registry.http}",),
        trust=Trust(None, ""),
        datacenter="dc1",
        node_name=NODE,
        advertise="127.0.0.1",
        client_address="127.0.0.1",
        http_port=0,
        dns=None,
        sync_interval_s=3600.0,
        tokens={"agent": MANAGEMENT},
    )
    agent = await AgentProcess.start(settings)
    try:
        seen = replace(world, client=replace(world.client, registry=agent))
        for number, colour in enumerate(("amber", "cobalt"), 1):
            await seen.write("PUT", "/v1/agent/service/register", definition(colour, number))
        yield seen
    finally:
        await agent.close()


def at_the_agent(ask: Ask) -> Ask:
    """Of its own node; and from memory, where the route has one."""
    cached = f"{'&' if '?' in ask.path else '?'}cached" if ask.method == "GET" else ""
    return replace(
        ask, path=ask.path + cached, needs=ask.needs.replace(HOME, NODE), whole=ask.whole.replace(HOME, NODE)
    )


@pytest.mark.parametrize(
    "default_allow", [False, pytest.param(True, marks=pytest.mark.long)], ids=["deny", "allow"]
)
@pytest.mark.system
async def test_agent_grants_no_more_access_than_servers(tmp_path: Path, default_allow: bool) -> None:
    """Whoever may do everything asks first: what an agent remembers of that is for nobody else."""
    async with (
        filled(tmp_path, default_allow=default_allow) as world,
        beside(world, tmp_path / "agent") as seen,
    ):
        judge = Judge(world)
        for ask in map(at_the_agent, requests(world.ids, "amber", "cobalt")):
            path = ask.path.partition("?")[0]
            if not path.startswith("/v1/agent/") and (ask.writes or not is_discovery_path(path)):
                continue  # is a server's alone
            for token in (*TOKENS, *GONE):
                if not (ask.writes and judge.may(token, ask.needs)):
                    judge.judge(token, ask, await answer(seen, token, ask), world.state, world.state)
    assert not judge.verdict, judge.verdict
