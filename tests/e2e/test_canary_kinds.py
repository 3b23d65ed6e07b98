"""Each kind of version of the canary's simulation, on real processes and side by side."""

import asyncio
import itertools
import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
from aiohttp import web

from tests.e2e.versions import HOST
from tests.support.processes import free_port
from tests.support.real_processes.dev_mesh import DevMesh, Member, in_thread
from tests.support.waiting import until
from weft.kernel.aio import Tasks

OLD_S = 0.1  # long beside the delays of a busy machine


class Kind(NamedTuple):
    """Every `nth` call gets `status` after `delay_s`. The canary's last reason has `said`."""

    said: str
    status: int = 200
    delay_s: float = OLD_S
    nth: int = 1
    per_s: int = 20
    patience: str = "30s"


KINDS = {
    "good": Kind("good: ", patience="60s"),
    "errors": Kind("calls failed", 500, nth=20, per_s=70),
    "hung": Kind("unanswered", delay_s=600, nth=2, patience="15s"),  # its clients have no timeout
    "dead": Kind("", patience="15s"),  # killed in its first step, behind a fail-over
    "missing": Kind("got a 4xx answer", 404),
    "slow": Kind("took longer than", delay_s=3 * OLD_S),
}


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[DevMesh]:
    """Not the shared one, where its many sidecars would outlive the test."""
    running = DevMesh(tmp_path)
    yield running
    assert running.close() == []


@asynccontextmanager
async def application(kind: Kind) -> AsyncIterator[int]:
    numbers, port = itertools.count(1), free_port()

    async def answer(_: web.BaseRequest) -> web.Response:
        does = KINDS["good"] if next(numbers) % kind.nth else kind
        await asyncio.sleep(does.delay_s)
        return web.Response(status=does.status)

    quiet = logging.Logger("application", logging.CRITICAL)  # a sidecar's probe for HTTP/2 is no fault
    runner = web.ServerRunner(web.Server(answer, access_log=None, logger=quiet), shutdown_timeout=0.01)
    await runner.setup()
    await web.TCPSite(runner, HOST, port).start()
    try:
        yield port
    finally:
        await runner.cleanup()


def started(mesh: DevMesh, ports: dict[tuple[str, int], int]) -> tuple[Member, Member]:
    """The caller, and the instance that is to die."""
    members = {key: mesh.member(*key, app_port=port) for key, port in ports.items()}
    for (_, number), member in members.items():
        mesh.enrol(member, {}, Meta={"version": f"v{number}"})
        mesh.start_sidecar(member)
    subsets = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
    for name in KINDS:
        resolver = {"Kind": "service-resolver", "Name": name, "DefaultSubset": "v1", "Subsets": subsets}
        mesh.registry._ask("PUT", "config", resolver | {"Failover": {"v2": {"ServiceSubset": "v1"}}})
        mesh.registry.intend("shopper", name, "allow")
    mesh.wait(*members.values())
    caller = mesh.add("shopper", upstreams=list(KINDS), upstream_config={"protocol": "http"}, app_port=1)
    mesh.wait(caller)
    return caller, members["dead", 2]


async def call(session: aiohttp.ClientSession, url: str) -> None:
    with suppress(aiohttp.ClientError):
        async with session.get(url) as answer:
            await answer.read()


async def load(session: aiohttp.ClientSession, tasks: Tasks, url: str, per_s: int) -> None:
    while True:
        for _ in range(per_s // 10):
            tasks.spawn(call(session, url), "a call")
        await asyncio.sleep(0.1)


@pytest.mark.long
async def test_only_healthy_canary_is_promoted_and_faulty_ones_roll_back(mesh: DevMesh) -> None:
    async def canaries() -> dict[str, Any]:
        return {it["Name"]: it for it in await in_thread(mesh.registry._ask, "GET", "mesh/canaries")}

    async def is_doomed_proven() -> bool:
        return bool((await canaries())["dead"]["Live"]["Requests"] >= 30)

    async def have_ended() -> bool:
        await asyncio.sleep(0.5)
        return not any("Live" in it for it in (await canaries()).values())

    async with AsyncExitStack() as stack:
        ports = {
            (name, number): await stack.enter_async_context(application(does))
            for name, kind in KINDS.items()
            for number, does in enumerate((KINDS["good"], kind), 1)
        }
        caller, doomed = await in_thread(started, mesh, ports)
        session = await stack.enter_async_context(
            aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0))
        )
        stack.push_async_callback((tasks := Tasks()).close)
        for name, kind in KINDS.items():
            tasks.spawn(load(session, tasks, f"http://{caller.to(name)}/", kind.per_s), "load")
            entry = {"Kind": "service-canary", "Name": name, "ServiceSubset": "v2", "Steps": [50, 100]}
            times = {"Interval": "7s", "MinRequests": 30, "Patience": kind.patience}
            await in_thread(mesh.registry._ask, "PUT", "config", entry | times)
        await until(is_doomed_proven, "enough good calls of the version that dies")
        await in_thread(mesh.kill, doomed.sidecar)
        await until(have_ended, "the end of all canaries", 120)
    for name, found in (await canaries()).items():
        last = found["Status"]["History"][-1]
        assert last["Event"] == ("promoted" if name == "good" else "rolled-back"), (name, last)
        assert KINDS[name].said in last["Reason"], (name, last)
