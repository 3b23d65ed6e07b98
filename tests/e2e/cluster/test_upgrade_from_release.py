"""An upgrade as operators do it: from the released version to this one, process by process, under load."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from registry.agent_join.files import MembershipFiles
from registry.agent_join.joining import Joiner
from registry.catalog.tables.cluster_version import COMMAND_VERSION
from registry.identity.join_text import JoinText
from tests.e2e.cluster.upgrading import DRAINED_S, Sidecar, upgrade
from tests.e2e.load import calling
from tests.support.processes import Processes, free_port
from tests.support.real_processes.agents import Agent, joining_agent, when_known
from tests.support.real_processes.dev_mesh import HOST, in_thread
from tests.support.real_processes.released import EACH_RELEASE, released_weft
from tests.support.real_processes.sample_cluster_data import corrected, kept, may_read, store, stored
from tests.support.real_processes.servers import LoopbackServers, Process, Server, running_servers
from tests.support.waiting import eventually, until

INTENTION = "/v1/connect/intentions/exact?source=web&destination=orders"


@dataclass
class Writer:
    """Writes keys one after the other, through whom it is told to."""

    through: Process
    written: set[str] = field(default_factory=set)
    failed: list[str] = field(default_factory=list)

    async def move_to(self, other: Process) -> None:
        """Returns when no write is under way through the one before."""
        self.through, before = other, len(self.written)
        await until(lambda: len(self.written) > before or self.failed, "the next write", DRAINED_S)

    async def write(self) -> None:
        for number in range(1_000_000):
            through, key = self.through, f"load/{number}"
            try:
                status, _, body = await in_thread(through.call, "PUT", f"/v1/kv/{key}", key.encode())
            except OSError as error:
                status, body = 0, str(error).encode()
            if status == 200:
                self.written.add(key)
            else:
                self.failed.append(f"{key} through {through.name}: {status} {body.decode()}")
            await asyncio.sleep(0.05)


@contextlib.asynccontextmanager
async def writing(through: Process) -> AsyncIterator[Writer]:
    writer = Writer(through)
    task = asyncio.create_task(writer.write())
    try:
        yield writer
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


@dataclass
class MeshToUpgrade:
    cluster: LoopbackServers
    agent: Agent
    web: Sidecar
    orders: Sidecar
    release: str


@pytest.fixture(params=EACH_RELEASE)
def world(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[MeshToUpgrade]:
    """All of it as released."""
    weft = released_weft(tmp_path, request.param)
    with running_servers(tmp_path, 3, weft) as cluster, Processes(tmp_path) as processes:
        agent = joining_agent(cluster, "vm-1")
        agent.weft = weft
        agent.start()
        try:
            when_known(cluster, agent.name)
            orders = Sidecar(processes, tmp_path, "orders", free_port())
            web = Sidecar(processes, tmp_path, "web", free_port(), {"orders": free_port()})
            for it in (orders, web):
                options = (f"--listen={HOST}:{it.app_port}", f"--name={it.service}")
                processes.start_python(
                    f"{it.service}-app", "tests.support.real_processes.matrix_app", *options
                )
                it.register(agent)
            with ThreadPoolExecutor() as pool:
                list(pool.map(lambda it: it.start(weft), (orders, web)))
            yield MeshToUpgrade(cluster, agent, web, orders, request.param)
        finally:
            if agent.running:
                agent.kill()


def levels(server: Server) -> set[int]:
    """The newest commands that each server knows: what is common to all may be written."""
    rows = server.ok("GET", "/v1/catalog/service/consul")
    assert len(rows) == 3
    return {int(row["ServiceMeta"]["command_level"]) for row in rows}


async def test_rolling_upgrade_from_release_loses_no_data(world: MeshToUpgrade) -> None:
    cluster, agent = world.cluster, world.agent
    first = cluster.servers[0]
    secrets = await in_thread(store, first)
    await in_thread(first.ok, "PUT", INTENTION, {"Action": "allow"})
    await in_thread(first.ok, "PUT", "/v1/connect/ca/configuration?rotate", {})
    before = await in_thread(stored, first)
    released = await in_thread(levels, first)
    assert max(released) <= COMMAND_VERSION
    async with calling(f"{HOST}:{world.web.upstreams['orders']}", callers=2, pause_s=0.05) as calls:
        await calls.served_by({"orders"})
        early = len(calls.failed)  # while the sidecars heard of each other
        async with writing(agent) as writer:
            for server in cluster.servers:  # agents of that version do not say that they come back
                server.flags += ("--agent-lost-after", "30s")
            for server in [*await in_thread(cluster.followers), await in_thread(cluster.leader)]:
                assert released <= await in_thread(levels, first)
                await in_thread(upgrade, server)
                await in_thread(cluster.when_ready)
            await in_thread(
                eventually, lambda: levels(first) == {COMMAND_VERSION}, "the leader writes the last level"
            )
            await writer.move_to(first)
            await in_thread(upgrade, agent)
            await in_thread(world.orders.replace)
            await in_thread(world.web.replace)
        await calls.served_by({"orders"})
    assert calls.failed[early:] == []
    assert writer.failed == []
    for server in cluster.servers:
        now = await in_thread(stored, server)
        assert [
            path for path, said in corrected(before, world.release).items() if not kept(said, now[path])
        ] == []
        keys = await in_thread(server.ok, "GET", "/v1/kv/load/?keys")
        assert writer.written <= set(keys)
        assert await in_thread(may_read, server, secrets["token"])
    text = JoinText.parse(secrets["join"])
    seeds, files = (first.told["https"],), MembershipFiles(cluster.folder)
    assert await Joiner(seeds, text, "newcomer", "dc1", files, lambda: 0.5).join()
