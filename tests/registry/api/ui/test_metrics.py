"""The metrics proxy, before a Prometheus that answers, hangs or is gone."""

import asyncio
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from structlog.testing import capture_logs

from registry.ui.prometheus import QUERIES_MAX, RETRY_S, Prometheus, PrometheusUnavailable
from registry.ui.settings import UiSettings
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until

PROXY = "/v1/internal/ui/metrics-proxy"


@pytest.fixture
async def fake():
    async def handle(request):
        state.requests.append(request)
        await state.awake.wait()
        return web.json_response({"status": "success"}, status=state.status)

    async with RawTestServer(handle) as server:
        url = f"http://ada:hunter2@127.0.0.1:{server.port}/prom"
        state = SimpleNamespace(url=url, requests=[], awake=asyncio.Event(), status=200, close=server.close)
        state.awake.set()
        yield state


async def test_proxy_forwards_only_queries_and_strips_token(fake):
    async with running_registry(ui=UiSettings(prometheus_url=fake.url)) as client:
        answer = await client.call("GET", f"{PROXY}/api/v1/query?query=a%2Bb&token=t", X_Consul_Token="t")
        assert answer[::2] == (200, b'{"status": "success"}')
        assert (await client.call("GET", f"{PROXY}/api/v1/status/config"))[0] == 403
    (request,) = fake.requests
    assert (request.path, dict(request.query)) == ("/prom/api/v1/query", {"query": "a+b"})
    assert "X-Consul-Token" not in request.headers
    assert request.headers["Authorization"].startswith("Basic ")


async def test_requests_to_hung_prometheus_are_capped_and_do_not_block_ui(fake):
    fake.awake.clear()
    async with running_registry(ui=UiSettings(prometheus_url=fake.url)) as client:
        held = asyncio.gather(*(client.get(f"{PROXY}/api/v1/query") for _ in range(QUERIES_MAX)))
        await until(lambda: len(fake.requests) == QUERIES_MAX)
        assert (await client.call("GET", f"{PROXY}/api/v1/query"))[0] == 502
        assert await client.get("/v1/internal/ui/nodes")
        assert not held.done()
        fake.awake.set()
        await held


async def test_outage_is_logged_once_and_later_queries_fail_fast(fake):
    now = 0.0
    prometheus = Prometheus(fake.url, lambda: now)

    async def fails(reason):
        with pytest.raises(PrometheusUnavailable, match=reason):
            await prometheus.get("api/v1/query", {})

    with capture_logs() as lines:
        fake.awake.clear()
        await fails("timed out")
        fake.awake.set()
        await fails("timed out")
        now, fake.status = RETRY_S, 503
        await fails("status 503")
        now, fake.status = 2 * RETRY_S, 400
        assert (await prometheus.get("api/v1/query", {}))[0] == 400
        await fake.close()
        await fails("unavailable")
    assert len([it for it in lines if it["log_level"] == "warning"]) == 2
    assert "hunter2" not in str(lines)
