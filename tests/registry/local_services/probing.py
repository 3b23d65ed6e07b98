"""Servers for health checks to probe, and the results of those checks."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from aiohttp import web

from registry.catalog.tables.checks import Check, CheckDefinition
from registry.local_services.probes import Prober
from registry.local_services.status import CheckResult
from tests.support.control_plane.registry import Client

SECRET = "the admin page of a sidecar"
ELSEWHERE = {"X_Forwarded_For": "10.0.0.9"}


SOON = {"Interval": "100ms", "Timeout": "2s"}


async def status_of(client: Client, check_id: str) -> str:
    found: str = (await client.get("/v1/agent/checks"))[check_id]["Status"]
    return found


async def becomes(client: Client, check_id: str, status: str) -> None:
    """Waits on health/state until the check has the status."""
    async with asyncio.timeout(15):
        index = 0
        while True:
            _, headers, _ = await client.call("GET", f"/v1/health/state/any?index={index}&wait=5s")
            if await status_of(client, check_id) == status:
                return
            index = int(headers["X-Consul-Index"])


@asynccontextmanager
async def http_server(handle: Callable[[web.BaseRequest], web.StreamResponse]) -> AsyncIterator[str]:
    async def handler(request: web.BaseRequest) -> web.StreamResponse:
        return handle(request)

    runner = web.ServerRunner(web.Server(handler))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        yield f"http://127.0.0.1:{runner.addresses[0][1]}/"
    finally:
        await runner.cleanup()


@asynccontextmanager
async def prober() -> AsyncIterator[Callable[..., asyncio.Future[CheckResult]]]:
    subject = Prober()

    def probe(kind: str, **definition: object) -> asyncio.Future[CheckResult]:
        given = CheckDefinition(timeout_ms=5000, **definition)  # type: ignore[arg-type]
        return asyncio.ensure_future(subject.probe(Check("n", "c", "c", type=kind, definition=given)))

    yield probe


@asynccontextmanager
async def listening() -> AsyncIterator[tuple[int, list[object]]]:
    """An HTTP server that says a secret, and every connection that was made to it."""
    seen: list[object] = []

    async def answer(request: web.BaseRequest) -> web.Response:
        seen.append(request.path)
        return web.Response(text=SECRET)

    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        yield runner.addresses[0][1], seen
    finally:
        await runner.cleanup()


async def register(client: Client, definition: object, **headers: str) -> None:
    status, _, answer = await client.call("PUT", "/v1/agent/service/register", definition, **headers)
    assert status == 200, answer


async def output_of(client: Client, check_id: str) -> str:
    return str((await client.get("/v1/agent/checks"))[check_id]["Output"])
