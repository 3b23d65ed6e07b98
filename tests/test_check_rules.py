"""Each kind of check judges an HTTP status as the manual's table says."""

import re
from dataclasses import replace

import pytest
from aiohttp import web

from sidecar.config.snapshot import Address, AppPolicy, Protocol
from sidecar.config.traffic import HealthCheck, ProbeKind
from tests.registry.local_services.probing import http_server, prober
from tests.support.data_plane.proxy_engines import EngineMesh
from tests.support.sources import PROJECT
from tests.support.waiting import until
from weft_cli.supervisor.application_check import Checks, check

ROWS = {200: "200 to", 299: "200 to", 302: "301, 302", 304: "any other from", 429: "429", 503: "503"}
ROWS |= {404: "any other |", 500: "any other |"}
WORDS = {"passing": "passes", "warning": "warns", "critical": "fails"}


async def by_agent(port):
    async with prober() as probe:
        outcome = await probe("http", http=f"http://127.0.0.1:{port}/health")
    return "is followed" if outcome.output.endswith("moved") else WORDS[outcome.status]


async def by_supervisor(port):
    verdict = await check(port, Checks("/health"))
    if verdict.is_healthy:
        return "passes"
    return "fails, unless busy" if verdict.failure.is_due_to_load(is_busy=True) else "fails"


async def by_sidecar(port, asked):
    mesh = EngineMesh()
    snapshot = mesh.snapshot("orders", app=Address("127.0.0.1", port))
    policy = AppPolicy(checks=(HealthCheck(ProbeKind.HTTP, "/health", 0.02, 30.0, unhealthy_threshold=1),))
    inbound = replace(snapshot.inbound, app_policy=policy, app_protocol=Protocol.HTTP)
    try:
        engine = await mesh.engine(replace(snapshot, inbound=inbound))
        asked.clear()
        await until(lambda: asked.count("/health") > 1, "the first probe is judged")
        return "fails" if engine.unhealthy_reason() else "passes"
    finally:
        await mesh.close()


@pytest.mark.parametrize("status", ROWS)
async def test_status_is_judged_as_the_manual_says(status):
    def answer(request):
        asked.append(request.path)
        if request.path == "/moved":
            return web.Response(text="moved")
        return web.Response(status=status, headers={"Location": "/moved"})

    asked = []
    page = (PROJECT / "docs/reference/checks.md").read_text()
    (row,) = re.findall(rf"^\| {re.escape(ROWS[status])}.*", page, re.MULTILINE)
    agent, supervisor, sidecar = (cell.strip() for cell in row.split("|")[2:5])
    async with http_server(answer) as url:
        port = int(url.rstrip("/").rpartition(":")[2])
        assert await by_agent(port) == agent.partition(",")[0]
        assert await by_supervisor(port) == supervisor
        assert await by_sidecar(port, asked) == sidecar.partition(",")[0]
