"""Known calls through real sidecars: the graph, the history, the tap and `weft explain` tell the same."""

import asyncio
import json
import math
import subprocess
import time
import urllib.request
from collections import Counter, defaultdict
from contextlib import closing, suppress
from datetime import datetime
from functools import partial

import aiohttp
import grpc
import pytest

from tests.e2e.pairs import becomes, pair, weft
from tests.support.plugins.external_programs import require
from tests.support.processes import free_port
from tests.support.protocols.grpc_matrix import connect
from tests.support.real_processes.dev_mesh import DevMesh, in_thread
from tests.support.real_processes.released import released_weft
from tests.support.waiting import until

SLOW_S = 1.24
HEADS = {b"/fail": b"500 x", b"/forbidden": b"403 x", b"/relayed": b"403 x\r\nx-weft-reason: denied"}
NO_ADMIN = [
    {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
    {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
]


class Application(asyncio.Protocol):
    def __init__(self, transports):
        self.transports, self.rest = transports, b""

    def connection_made(self, transport):
        self.transport = transport
        self.transports.append(transport)

    def data_received(self, data):
        *requests, self.rest = (self.rest + data).split(b"\r\n\r\n")
        for path in (it.split()[1] for it in requests):
            answer = b"HTTP/1.1 %b\r\ncontent-length: 0\r\n\r\n" % HEADS.get(path, b"200 x")
            if path == b"/slow":
                asyncio.get_running_loop().call_later(SLOW_S, self.transport.write, answer)
            elif path != b"/hang":
                self.transport.write(answer)


@pytest.fixture
async def app_port():
    transports = []
    server = await asyncio.get_running_loop().create_server(lambda: Application(transports), "127.0.0.1", 0)
    yield server.sockets[0].getsockname()[1]
    for it in (server, *transports):
        it.close()


def ask(mesh: DevMesh, path, body=None):
    data, method = (json.dumps(body).encode(), "PUT") if body else (None, "GET")
    request = urllib.request.Request(f"http://{mesh.registry.http}/v1/{path}", data, method=method)
    with urllib.request.urlopen(request, timeout=30) as answer:
        return json.load(answer)


def write(mesh, kind, name, **fields):
    ask(mesh, "config", {"Kind": f"service-{kind}", "Name": name, **fields})


def load(mesh, address, calls, paths):
    """Calls the paths in turn. Returns the microseconds of each call, as the client measured them."""
    log = mesh.folder / "h2load.log"
    log.unlink(missing_ok=True)
    urls = [f"http://{address}{it}" for it in paths]
    command = [require("h2load"), f"-n{calls}", "-c4", "-m16", f"--log-file={log}", *urls]
    subprocess.run(command, check=True, capture_output=True, timeout=240)
    return [int(line.split()[2]) for line in log.read_text().splitlines()]


async def edge(mesh, source, destination, holds):
    def look():
        edges = ask(mesh, f"mesh/graph?window=60s&service={source}")["Edges"]
        return next((it for it in edges if it["Destination"] == destination and holds(it)), None)

    return await until(look, f"the calls from {source} to {destination}")


def unix(text):
    return int(datetime.fromisoformat(text).timestamp()) if text else 0


async def history(mesh, source):
    """All calls until now by destination. A slow machine needs more time for them than the window has."""
    now, found = time.time(), defaultdict(Counter)
    await until(lambda: unix(ask(mesh, "mesh/graph")["HistoryUntil"]) > now, "the last step")
    span = ask(mesh, "mesh/graph")
    for at in range(unix(span["HistorySince"]), unix(span["HistoryUntil"]), 10):
        step = ask(mesh, f"mesh/graph?at={at}&service={source}")
        assert step["LeftOut"] == 0
        for it in step["Edges"]:
            counts = {key: it[key] for key in ("Requests", "Errors", "Refused")}
            found[it["Destination"]] += Counter(counts | it["Reasons"])
    return found


def shop(mesh, app_port):
    for name in ("orders", "search", "vault"):
        write(mesh, "defaults", name, Protocol="http")
    write(mesh, "intentions", "orders", Sources=[{"Name": "shop", "Permissions": NO_ADMIN}])
    write(mesh, "intentions", "search", Sources=[{"Name": "shop", "Action": "allow"}])
    write(mesh, "intentions", "vault", Sources=[{"Name": "shop", "Action": "deny"}])
    destinations = {"/find": {"Service": "search"}, "/fail": {"NumRetries": 1, "RetryOnStatusCodes": [500]}}
    routes = [
        {"Match": {"HTTP": {"PathExact": path}}, "Destination": it} for path, it in destinations.items()
    ]
    write(mesh, "router", "orders", Routes=routes)
    limit = {
        "Name": "few",
        "Match": {"HTTP": {"PathExact": "/limited"}},
        "RequestsPerSecond": 0.001,
        "Burst": 100,
    }
    write(mesh, "rate-limits", "orders", Limits=[limit])
    called = [mesh.add(name, app_port=app_port) for name in ("orders", "search", "vault")]
    caller = mesh.add("shop", upstreams=[it.service for it in called], app_port=app_port, sidecar=False)
    mesh.start_sidecar(caller, "--workers", "2")
    mesh.wait(caller, *called)
    return caller


@pytest.mark.long
async def test_call_statistics_are_exact_after_100000_calls(mesh, app_port):
    caller = await in_thread(shop, mesh, app_port)
    mixed = [*["/"] * 12, *["/find"] * 3, "/fail", "/admin", "/limited", "/forbidden", "/relayed"]
    await in_thread(load, mesh, caller.to("orders"), 80_000, mixed)
    await in_thread(load, mesh, caller.to("vault"), 10_000, ["/"])
    times_us = await in_thread(load, mesh, caller.to("search"), 10_000, [*["/"] * 49, "/slow"])

    search = await edge(mesh, "shop", "search", lambda it: it["Requests"] == 10_000)
    p99_ms = sorted(times_us)[math.ceil(0.99 * len(times_us)) - 1] / 1000
    print(f"p99: {search['P99Ms']} ms in the graph, {p99_ms} ms at the client")
    assert search["P99Ms"] == pytest.approx(p99_ms, rel=0.05)
    vault = await edge(mesh, "shop", "vault", bool)
    assert (vault["State"], vault["Rule"]["Name"]) == ("denied", "shop => vault")
    assert await history(mesh, "shop") == {
        "orders": {"Requests": 80_000, "Errors": 4000, "Refused": 7900, "denied": 4000, "rate_limited": 3900},
        "vault": {"Requests": 10_000, "Refused": 10_000, "denied": 10_000},
        "search": {"Requests": 10_000},
    }
    preview = ask(mesh, "mesh/intention-preview?source=shop&destination=search&action=deny")
    assert preview["Summary"] == "This would have denied 22,000 requests from shop.", "12,000 came by a route"
    assert caller.metric("weft_request_duration_seconds_count") == 100_000


async def test_graph_tap_and_explain_agree_on_a_denied_grpc_call(mesh):
    write(mesh, "defaults", "ledger", Protocol="grpc")
    server, caller = await pair(mesh, "ledger", "clerk")
    async with connect(caller.to("ledger")) as client, aiohttp.ClientSession() as session:
        await becomes(client, grpc.StatusCode.OK)
        await edge(mesh, "clerk", "ledger", bool)
        mesh.registry.intend("clerk", "ledger", "deny")
        for member in (caller, server):
            async with session.get(
                f"http://127.0.0.1:{member.admin_port}/tap?status=PERMISSION_DENIED"
            ) as tap:
                await becomes(client, grpc.StatusCode.PERMISSION_DENIED)
                line = await anext(it async for it in tap.content if b"path" in it)
            assert json.loads(line)["reason"] == "denied"

    async def top_agrees():
        """A report can arrive between the two looks."""
        found = await edge(mesh, "clerk", "ledger", lambda it: it["Reasons"].get("denied", 0) >= 20)
        assert found["Why"].endswith("were denied; intention clerk => ledger denies")
        return found["Why"] in await weft(mesh, "top", "clerk", "--window", "60s")

    await until(top_agrees, "weft top gives the graph's reason")
    assert "clerk => ledger" in await weft(mesh, "explain", "clerk", "ledger")


async def test_denied_tcp_connections_count_as_denials_not_errors(mesh, app_port):
    called, caller = (
        mesh.add("db", app_port=app_port),
        mesh.add("job", upstreams=["db"], upstream_config={"protocol": "tcp"}, app_port=app_port),
    )
    await in_thread(mesh.wait, called, caller)
    for _ in range(5):
        with suppress(ConnectionResetError):  # which may come before the connect has returned
            reader, writer = await asyncio.open_connection("127.0.0.1", caller.upstreams["db"])
            with closing(writer):
                assert await reader.read() == b""
    found = await edge(mesh, "job", "db", lambda it: it["Requests"] == 5 and it["Targets"])
    assert (found["State"], found["Errors"], found["Reasons"]) == ("denied", 0, {"denied": 5})
    assert found["Rule"]["Kind"] == "default"


async def test_service_graph_is_correct_with_old_sidecar_as_caller_or_callee(mesh, app_port, tmp_path):
    for name, other in (("old", "new"), ("new", "old")):
        write(mesh, "defaults", name, Protocol="http")
        write(mesh, "intentions", name, Sources=[{"Name": other, "Permissions": NO_ADMIN}])
    new = mesh.add("new", upstreams=["old"], app_port=app_port)
    old = mesh.add("old", upstreams=["new"], app_port=app_port, sidecar=False)
    mesh.start_sidecar(old, weft=released_weft(tmp_path))
    await in_thread(mesh.wait, old, new)
    for caller, called in ((old, "new"), (new, "old")):
        await in_thread(load, mesh, caller.to(called), 400, ["/", "/", "/admin", "/forbidden"])
        found = await edge(
            mesh,
            caller.service,
            called,
            lambda it: it["Targets"] and (it["Requests"], it["Refused"]) == (400, 100),
        )
        assert (found["State"], found["Reasons"]) == ("denied", {"denied": 100})


async def fail_and_give_up(mesh, app_port, **caller_runs):
    """Returns the edge of 17 calls. Four fail, and the client gives up on five after a long wait."""
    write(mesh, "defaults", "till", Protocol="http")
    mesh.registry.intend("kiosk", "till", "allow")
    called = mesh.add("till", app_port=app_port)
    caller = mesh.add("kiosk", upstreams=["till"], app_port=app_port, sidecar=False)
    mesh.start_sidecar(caller, **caller_runs)
    await in_thread(mesh.wait, called, caller)
    hung = [(await asyncio.open_connection(*caller.to("till").split(":")))[1] for _ in range(5)]
    for writer in hung:
        writer.write(b"GET /hang HTTP/1.1\r\nhost: till\r\n\r\n")
    await asyncio.sleep(2)
    await in_thread(load, mesh, caller.to("till"), 12, ["/", "/", "/fail"])
    for writer in hung:
        writer.close()
    return await edge(mesh, "kiosk", "till", lambda it: it["Requests"] == 17 and it["Targets"])


async def test_graph_counts_failed_and_abandoned_calls_of_old_sidecar(mesh, app_port, tmp_path):
    found = await fail_and_give_up(mesh, app_port, weft=released_weft(tmp_path))
    assert (found["State"], found["Errors"], found["GivenUp"]) == ("failing", 4, 5)


async def test_old_server_accepts_reports_of_current_sidecar(app_port, tmp_path):
    old = await in_thread(partial(DevMesh, tmp_path, weft=released_weft(tmp_path)))
    try:
        assert (await fail_and_give_up(old, app_port))["Errors"] == 4
    finally:
        await in_thread(old.close)


async def test_ingress_gateway_reports_backend_denials(mesh, app_port):
    write(mesh, "defaults", "site", Protocol="http")
    write(mesh, "intentions", "site", Sources=[{"Name": "door", "Permissions": NO_ADMIN}])
    await in_thread(mesh.wait, mesh.add("site", app_port=app_port))
    port, door = free_port(), mesh.member("door")
    listener = {"Port": port, "Protocol": "http", "Services": [{"Name": "site", "Hosts": ["*"]}]}
    ask(mesh, "config", {"Kind": "ingress-gateway", "Name": "door", "Listeners": [listener]})
    credential = mesh.registry.register(
        {
            "Kind": "ingress-gateway",
            "Name": "door",
            "Address": "127.0.0.1",
            "Proxy": {"Config": {"bind_address": "127.0.0.1"}},
        }
    )
    door.credential_path.touch(0o600)
    door.credential_path.write_text(json.dumps(credential))
    mesh.start_sidecar(door)
    await until(door.is_ready, "the gateway")
    await in_thread(load, mesh, f"127.0.0.1:{port}", 400, ["/", "/admin"])
    found = await edge(mesh, "door", "site", lambda it: it["Requests"] == 400 and it["Targets"])
    assert (found["State"], found["Reasons"]) == ("denied", {"denied": 200})
