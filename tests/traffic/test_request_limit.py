"""MaxInboundRequests, as the callers and the applications see it."""

import asyncio
import io
from collections import Counter
from contextlib import suppress

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from sidecar.telemetry.stats import Direction
from tests.support.control_plane.changes import entry
from tests.support.data_plane.ingress import definition
from tests.support.protocols.listener import HOST


class Worker:
    """Works for `?s=` seconds, also if its caller has left. Answers with its name and the body's size."""

    def __init__(self, name):
        self.name, self.seen = name, []
        self.working = self.most = 0
        self.fails = False

    async def handle(self, request):
        if request.path == "/socket":
            await (socket := web.WebSocketResponse()).prepare(request)
            await socket.receive()
            return socket
        if request.path == "/watch":
            await web.StreamResponse().prepare(request)
        if request.path == "/download":
            return web.Response(body=bytes(20_000_000))
        self.seen.append(request.path)
        if self.fails:
            return web.Response(status=500)
        self.working += 1
        self.most = max(self.most, self.working)
        size = len(await request.content.read())
        await asyncio.sleep(float(request.query.get("s", 0)))
        self.working -= 1
        return web.Response(text=f"{self.name} {size}")

    async def listen(self, stack):
        server = RawTestServer(self.handle, host=HOST)
        await server.start_server(shutdown_timeout=0.1)
        server.runner.server.handler_cancellation = False
        stack.push_async_callback(server.close)
        return server.port


async def start(mesh, names, limit=1, *entries):
    apps = [Worker(it) for it in names]
    for app in apps:
        await mesh.start(definition("api", await app.listen(mesh.stack)) | {"ID": app.name})
    await mesh.write(entry("defaults", "api", Protocol="http", MaxInboundRequests=limit), *entries)
    await mesh.caller()
    return apps


def call(mesh, path="/", s=0.0, within_s=60, **more):
    """A task whose result is the answer, the reason of a refusal, or "late"."""
    url = f"http://{HOST}:{mesh.port}{path}?s={s}"

    async def run():
        with suppress(TimeoutError):
            async with (
                asyncio.timeout(within_s),
                mesh.http.request("POST" if "data" in more else "GET", url, **more) as reply,
            ):
                return reply.headers.get("x-weft-reason") or await reply.text() or str(reply.status)
        return "late"

    task = asyncio.create_task(run())
    mesh.stack.callback(task.cancel)
    return task


async def timed(task):
    clock = asyncio.get_running_loop().time
    began = clock()
    return await task, clock() - began


async def occupy(mesh, s):
    """Keeps one more slot busy. Its caller is another sidecar than that of later calls."""
    task = call(mesh, "/long", s)
    await asyncio.sleep(0.1)
    await mesh.caller(name=f"web-{len(mesh.engines)}")
    return task


def total(mesh, direction, counter):
    rows = (it for engine in mesh.engines.values() for it in engine.telemetry.all_series.values())
    return sum(getattr(it, counter) for it in rows if it.call.direction is direction)


async def test_limit_holds_across_callers_and_a_burst_is_served(mesh):
    (a,) = await start(mesh, "a", 2)
    calls = [call(mesh, s=0.05) for _ in range(40)]
    await mesh.caller(name="web-2")
    calls += [call(mesh, s=0.05) for _ in range(40)]
    assert {*await asyncio.gather(*calls)} == {"a 0"} and a.most == 2


@pytest.mark.parametrize("size", [0, 1000, 60_000, 3_000_000])
async def test_full_instance_hands_a_post_back_without_a_failure_or_a_retry(mesh, size):
    apps = await start(mesh, "ab", 1, entry("resolver", "api", LoadBalancer={"Policy": "round_robin"}))
    await occupy(mesh, 2)
    busy, free = sorted(apps, key=lambda it: -it.working)
    for _ in range(2):
        answer, took_s = await timed(call(mesh, data=io.BytesIO(bytes(size))))
        assert answer == f"{free.name} {size}" and took_s < 0.5
    assert busy.seen == ["/long"]
    assert (
        total(mesh, Direction.INBOUND, "handed_back") == total(mesh, Direction.OUTBOUND, "handed_back") == 1
    )
    assert total(mesh, Direction.INBOUND, "requests") == 3
    assert total(mesh, Direction.OUTBOUND, "retries") == 0
    assert not any(it.reasons for it in mesh.engines[busy.name].telemetry.all_series.values())


async def test_waiting_requests_move_to_the_first_instance_that_has_room(mesh):
    await start(mesh, "ab")
    await occupy(mesh, 2.8)
    await occupy(mesh, 0.6)
    results = await asyncio.gather(*(timed(call(mesh, s=0.01)) for _ in range(10)))
    assert len({answer for answer, _ in results}) == 1 and max(took_s for _, took_s in results) < 0.8
    assert total(mesh, Direction.INBOUND, "queued") == 0


async def test_request_with_a_hash_waits_for_its_own_instance(mesh):
    sticky = {"Policy": "ring_hash", "HashPolicies": [{"Field": "header", "FieldValue": "x-user"}]}
    await start(mesh, "ab", 1, entry("resolver", "api", LoadBalancer=sticky))
    answers = await asyncio.gather(*(call(mesh, s=0.1, headers={"x-user": "ada"}) for _ in range(5)))
    assert {*answers} in ({"a 0"}, {"b 0"})


async def test_instance_that_fails_at_once_does_not_attract_the_waiting_requests(mesh):
    a, _ = await start(mesh, "ab", 1, entry("resolver", "api", LoadBalancer={"Policy": "round_robin"}))
    a.fails = True
    assert {await call(mesh), await call(mesh)} == {"500", "b 0"}
    assert Counter(await asyncio.gather(*(call(mesh, s=0.1) for _ in range(6))))["b 0"] >= 3


async def test_request_is_refused_after_a_short_wait_and_ejects_nothing(mesh):
    apps = await start(mesh, "ab")
    await occupy(mesh, 20)
    await occupy(mesh, 20)
    results = await asyncio.gather(*(timed(call(mesh)) for _ in range(30)))
    assert {(answer, round(took_s)) for answer, took_s in results} == {("overloaded", 3)}
    assert [it.seen for it in apps] == [["/long"]] * 2
    assert not any(it.series.ejections for engine in mesh.engines.values() for it in engine.pools.values())


async def test_request_whose_caller_has_left_never_reaches_the_application(mesh):
    (a,) = await start(mesh, "a")
    await occupy(mesh, 1)
    assert await asyncio.gather(call(mesh, "/left", within_s=0.5), call(mesh, "/stays")) == ["late", "a 0"]
    assert a.seen == ["/long", "/stays"]


async def test_abandoned_request_keeps_its_slot_until_the_application_is_done(mesh):
    (a,) = await start(mesh, "a")
    assert await call(mesh, s=2, within_s=0.5) == "late"
    answer, took_s = await timed(call(mesh))
    assert (answer, a.most) == ("a 0", 1) and 1.4 < took_s < 1.6


async def test_abandoned_request_that_hangs_gives_its_slot_up(mesh):
    await start(mesh, "a")
    assert await call(mesh, s=3600, within_s=0.5) == "late"
    await asyncio.sleep(3.1)
    assert await call(mesh) == "a 0"


async def test_answered_stream_and_websocket_hold_no_slot(mesh):
    await start(mesh, "a")
    base = f"http://{HOST}:{mesh.port}"
    async with mesh.http.get(f"{base}/watch?s=3600"), mesh.http.ws_connect(f"{base}/socket"):
        assert await call(mesh, within_s=1) == "a 0"


@pytest.mark.parametrize("head", [b"GET /download HTTP/1.1", b"POST / HTTP/1.1\r\ncontent-length: 100"])
async def test_slow_client_cannot_hold_the_last_slot(mesh, head):
    await start(mesh, "a")
    _, writer = await asyncio.open_connection(HOST, mesh.port)
    mesh.stack.callback(lambda: writer.transport.abort())  # keeps the writer, which closes when collected
    writer.write(head + b"\r\nhost: api\r\n\r\n")
    await asyncio.sleep(0.1)
    answer, took_s = await timed(call(mesh))
    assert answer == "a 0" and 0.3 < took_s < 0.6


async def test_health_checks_pass_a_full_instance_but_their_name_opens_no_way_around_it(mesh):
    await start(mesh, "a")
    await occupy(mesh, 20)
    probes = [call(mesh, headers={"user-agent": "weft-health-check"}) for _ in range(20)]
    assert Counter(await asyncio.gather(*probes)) == {"a 0": 5, "overloaded": 15}


async def test_greedy_service_cannot_starve_another(mesh):
    await start(mesh, "a", 2)
    greedy = [call(mesh, s=0.3) for _ in range(90)]
    await asyncio.sleep(0.1)
    await mesh.caller(service="billing", name="billing")
    results = [await timed(call(mesh, s=0.01)) for _ in range(8)]
    assert all(answer == "a 0" and took_s < 0.35 for answer, took_s in results)
    assert "overloaded" in await asyncio.gather(*greedy)


async def test_callers_that_wait_for_each_answer_are_never_refused(mesh):
    await start(mesh, "a", 2)

    async def loop():
        return {await call(mesh, s=0.04) for _ in range(4)}

    assert set().union(*await asyncio.gather(*(loop() for _ in range(60)))) == {"a 0"}


@pytest.mark.parametrize("limit", [4, 0])
async def test_raised_or_lifted_limit_lets_waiting_requests_pass(mesh, limit):
    (a,) = await start(mesh, "a")
    calls = asyncio.gather(*(call(mesh, s=2) for _ in range(4)))
    await asyncio.sleep(0.5)
    await mesh.write(entry("defaults", "api", Protocol="http", MaxInboundRequests=limit))
    assert {*await calls} == {"a 0"} and a.most == 4


async def test_ports_share_the_services_slots_unless_they_have_their_own(mesh):
    shared, own = Worker("a"), Worker("b")
    ports = {name: await app.listen(mesh.stack) for name, app in (("x", shared), ("y", shared), ("z", own))}
    await mesh.start(definition("api", 0, **ports) | {"ID": "a"})
    declared = [{"Name": "z", "MaxInboundRequests": 3}]
    await mesh.write(entry("defaults", "api", MaxInboundRequests=2, Ports=declared))
    calls = []
    for name in ports:
        await mesh.caller(f"api:{name}", name=f"web-{name}")
        calls += [call(mesh, s=0.2) for _ in range(5)]
    assert Counter(await asyncio.gather(*calls)) == {"a 0": 10, "b 0": 5}
    assert (shared.most, own.most) == (2, 3)
