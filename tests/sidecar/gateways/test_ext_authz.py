"""External authorisers, by both protocols, at a gateway and at a sidecar."""

import asyncio

import grpc
import pytest
from aiohttp import web
from structlog.testing import capture_logs

from sidecar.proxy.open_streams import count_bytes
from sidecar.telemetry.counters import AUTHORIZATIONS
from tests.support.control_plane.old_entries import accept_flaws
from tests.support.data_plane.http1 import calling
from tests.support.data_plane.ingress import gateway, listener, route, rule, running_edge
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.pb.vendor.envoy.v3.auth_pb2 import CheckRequest, CheckResponse

ANN = {"Cookie": "ann"}
FORGED = {"X-User": "root", "X_User": "root", "X-Role": "admin"}


class Authorizer:
    """Allows the cookie `ann`, and waits for `goes_on` first. `asked` has each path with its headers."""

    def __init__(self):
        self.asked, self.goes_on = [], asyncio.Event()
        self.goes_on.set()

    async def allows(self, path, headers):
        self.asked.append((path, headers))
        await self.goes_on.wait()
        return headers.get("cookie") == "ann"

    async def by_http(self, request):
        if await self.allows(request.raw_path, {name.lower(): it for name, it in request.headers.items()}):
            return web.Response(headers={"x-user": "ann", "set-cookie": "fresh", "user-agent": "checked"})
        return web.Response(status=302, headers={"location": "/login"}, text="sign in" * 5000)

    async def by_grpc(self, data, _context):
        def options(headers):
            return [{"header": {"key": name, "value": it}} for name, it in headers.items()]

        http = CheckRequest.FromString(data).attributes.request.http
        if await self.allows(http.path, dict(http.headers)):
            added = {"response_headers_to_add": options({"set-cookie": "fresh"})}
            headers = options({"X-User": "ann", "user-agent": "checked"})
            return CheckResponse(ok_response={"headers": headers, **added}).SerializeToString()
        denied = {
            "status": {"code": 302},
            "headers": options({"location": "/login"}),
            "body": "sign in" * 5000,
        }
        return CheckResponse(status={"code": 16}, denied_response=denied).SerializeToString()


@pytest.fixture(params=["edge http", "edge grpc", "web http"])
async def edge(tmp_path, request):
    """`edge.guard` has the proxy `edge.asker` ask."""
    asker, protocol = request.param.split()
    async with running_edge(tmp_path) as it:
        it.asker, it.authorizer = asker, Authorizer()
        port = await it.app(it.authorizer.by_http)
        if protocol == "grpc":
            methods = {"Check": grpc.unary_unary_rpc_method_handler(it.authorizer.by_grpc)}
            handler = grpc.method_handlers_generic_handler("envoy.service.auth.v3.Authorization", methods)
            server = grpc.aio.server(handlers=[handler])
            port = server.add_insecure_port("127.0.0.1:0")
            await server.start()
            it.stack.push_async_callback(server.stop, 0)
        it.stack.callback(it.authorizer.goes_on.set)
        await it.serve("auth", port)

        async def guard(**more):
            vouched = ["X-User", "X-Role", *["user-agent"] * (protocol == "http")]
            check = {
                "Service": "auth",
                "Protocol": protocol,
                "AllowedResponseHeaders": vouched,
                "Timeout": "20s",
            }
            owner = (
                gateway(listener(it.port)) if asker == "edge" else {"Kind": "service-defaults", "Name": "web"}
            )
            await it.write(owner | {"ExtAuthz": check | more})

        it.guard = guard
        await it.write(gateway(listener(it.port)), route(rule()))
        await guard()
        yield it


async def test_every_request_is_authorized_and_forged_authorizer_headers_are_stripped(edge):
    reply = await edge.get("/a/../seen?b", ANN | FORGED)
    assert [reply.seen(it) for it in ("x-user", "x_user", "x-role", "user-agent")] == [
        ["ann"],
        [],
        [],
        ["checked"],
    ]
    assert reply.headers["set-cookie"] == "fresh"
    path, headers = edge.authorizer.asked[0]
    assert (path, headers["x-forwarded-for"], "x-user" in headers) == ("/seen?b", "127.0.0.1", False)
    reply = await edge.get("/seen?c", FORGED)
    assert (reply.status, reply.headers["location"], reply.body) == (302, "/login", b"sign in" * 5000)
    assert edge.authorizer.asked[1][0] == "/seen?c"
    assert (await edge.get("/a%2F..%2Fseen", ANN)).status == 400
    assert [edge.counted(AUTHORIZATIONS, "auth", it, at=edge.asker) for it in ("allowed", "denied")] == [1, 1]
    assert "authorizer auth must allow it" in await edge.explain("edge", "web")


async def test_uploads_and_websockets_wait_for_ext_authz_decision(edge):
    body = bytes(range(256)) * 2000
    assert (await edge.get("/echo", ANN, method="POST", data=body)).body == body
    assert (await edge.get("/echo", method="POST", data=body)).status == 302
    async with edge.http.ws_connect(f"http://127.0.0.1:{edge.port}/socket", headers=ANN) as socket:
        await socket.send_str("hello")
        assert "hello" in (await socket.receive_str()).lower()


async def test_dead_or_slow_authorizer_denies_unless_failure_mode_allow(edge):
    await edge.serve("dead", free_port())
    edge.authorizer.goes_on.clear()
    for failing in ({"Timeout": "50ms"}, {"Service": "dead", "Timeout": "200ms"}, {"Service": "typo"}):
        await edge.guard(**failing)
        reply = await edge.get(headers=ANN)
        assert (reply.status, reply.headers["x-weft-reason"]) == (503, "authorizer_failed")
        await edge.guard(**failing, FailureModeAllow=True)
        assert (await edge.get(headers=FORGED)).seen("x-user") == []


async def test_ext_authz_call_denied_by_intention_does_not_fail_open(edge):
    await edge.guard(FailureModeAllow=True, StatusOnError=403)
    await edge.write(
        {"Kind": "service-intentions", "Name": "auth", "Sources": [{"Name": "*", "Action": "deny"}]}
    )
    with capture_logs() as logs:
        assert (await edge.get(headers=ANN)).status == 403
    assert any("intentions deny" in it.get("problem", "") for it in logs)
    assert "the call to authorizer auth may fail" in await edge.explain("edge", "web")
    assert [it["Callers"] for it in await edge.client.get("/v1/mesh/dead-ends")] == [[edge.asker]]


async def test_client_disconnect_during_check_leaks_nothing(edge):
    edge.authorizer.goes_on.clear()
    engine = edge.engines[edge.asker]
    async with calling(edge.port) as (_, writer):
        writer.write(b"POST /echo HTTP/1.1\r\nhost: a\r\ncookie: ann\r\ncontent-length: 9\r\n\r\nhalf")
        await until(lambda: edge.authorizer.asked)
    await until(lambda: sum(it.active for it in engine.telemetry.all_series.values()) == 1)
    (check,) = engine.authorizers.downstream.streams.values()
    count_bytes(check)
    assert 0 <= check.plan.series.request_bytes < 1000
    edge.authorizer.goes_on.set()
    series = engine.telemetry.all_series.values()
    await until(lambda: (sum(it.requests for it in series), {it.active for it in series}) == (2, {0}))
    assert engine.outbox.buffered == 0


@pytest.mark.parametrize("edge", ["edge http"], indirect=True)
async def test_rule_with_ext_authz_disabled_allows_no_forged_headers_or_auth_bypass(edge):
    await edge.serve("blog", await edge.app("blog"))
    exempt = {"ExtAuthz": {"Disabled": True}, "URLRewrite": {"Path": "/"}}
    public = rule("/seen", ExtAuthz={"Disabled": True})
    await edge.write(route(rule(), public, rule("/open/", **exempt), rule("/blog/", "blog", **exempt)))
    assert (await edge.get("/open/private")).status == 302
    assert (await edge.get("/open/seen", FORGED)).seen("x-user") == []
    assert (await edge.get("/blog/seen")).body == b"blog"
    await edge.write({"Kind": "service-resolver", "Name": "blog", "Redirect": {"Service": "web"}})
    assert (await edge.get("/blog/seen")).status == 302


@pytest.mark.parametrize("edge", ["edge grpc"], indirect=True)
async def test_header_replaced_by_authorizer_cannot_reroute_past_another_authorizer(edge):
    await edge.serve("admin", await edge.app("secret"))
    stays = {"Match": {"HTTP": {"Header": [{"Name": "user-agent", "Prefix": "Python"}]}}}
    router = {
        "Kind": "service-router",
        "Name": "web",
        "Routes": [stays, {"Destination": {"Service": "admin"}}],
    }
    await edge.write(route(rule(), rule("/admin/", "admin", ExtAuthz={"Service": "strict"})), router)
    assert (await edge.get(headers=ANN)).headers["x-weft-reason"] == "authorizer_failed"


@pytest.mark.parametrize("edge", ["edge http"], indirect=True)
async def test_circuit_breaker_overflow_does_not_fail_open(edge):
    check = {"Service": "auth", "FailureModeAllow": True, "Timeout": "20s"}
    await edge.write(gateway(listener(edge.port), ExtAuthz=check, Defaults={"MaxConcurrentRequests": 1}))
    edge.authorizer.goes_on.clear()
    first = asyncio.create_task(edge.get())
    await until(lambda: edge.authorizer.asked)
    assert (await edge.get()).status == 503
    edge.authorizer.goes_on.set()
    await first


def matching(name, value):
    return {
        "Matches": [{"Headers": [{"Match": "exact", "Name": name, "Value": value}]}],
        "Services": [{"Name": "admin"}],
    }


@pytest.mark.parametrize("edge", ["edge http", "edge grpc"], indirect=True)
async def test_routing_and_hashing_use_headers_set_by_authorizer(edge):
    async def is_admin(**headers):
        reply = await edge.get("/echo?a", ANN | FORGED | headers, method="POST", data=b"body")
        return {b"secret": True, b"body": False}[reply.body]

    await edge.serve("admin", await edge.app("secret"))
    for user in "root", "ann":
        await edge.write(route(rule(), matching("X-User", user)))
        assert await is_admin() == (user == "ann")
        to_admin = {
            "Match": {"HTTP": {"Header": [{"Name": "X-User", "Exact": user}]}},
            "Destination": {"Service": "admin"},
        }
        await edge.write(route(rule()), {"Kind": "service-router", "Name": "web", "Routes": [to_admin]})
        assert await is_admin() == (user == "ann")
        await edge.delete("service-router/web")
    assert len(edge.authorizer.asked) == 4
    splits = {
        "Splits": [{"Weight": 50}, {"Weight": 50, "Service": "admin"}],
        "Sticky": [{"Field": "header", "FieldValue": "X-User"}],
    }
    await edge.write({"Kind": "service-splitter", "Name": "web", **splits})
    assert len({await is_admin(**{"X-User": str(it)}) for it in range(20)}) == 1


@pytest.mark.parametrize("edge", ["web http"], indirect=True)
async def test_intention_ignores_client_supplied_authorizer_header(edge, monkeypatch):
    accept_flaws(monkeypatch)  # as if the authoriser came later
    permission = {"Action": "allow", "HTTP": {"Header": [{"Name": "X-User", "Exact": "root"}]}}
    await edge.write(
        {"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "*", "Permissions": [permission]}]}
    )
    assert (await edge.get(headers=ANN | FORGED)).status == 403
    assert "never sees X-User" in str(await edge.client.get("/v1/mesh/ignored"))


@pytest.mark.parametrize("edge", ["edge http"], indirect=True)
async def test_client_sent_authorizer_header_is_kept_only_for_unprotected_backends(edge):
    exempt = route(rule(ExtAuthz={"Disabled": True}), Name="open", Hostnames=["open.test"])
    for guarded, seen in ("admin", ["root"]), ("web", []):
        await edge.write(exempt, route(rule("/", guarded)))
        assert (await edge.get(headers=FORGED | {"Host": "open.test"})).seen("x-user") == seen


@pytest.mark.parametrize("edge", ["edge http", "web http"], indirect=True)
@pytest.mark.parametrize("vouched", [["X-User"], []])
async def test_authorizers_own_page_is_no_allow(edge, vouched):
    async def like_oauth2_proxy(request):
        is_open = request.path in ("/ping", "/oauth2/ready", "/robots.txt", "/webhook")
        return web.Response(status=200 if is_open or request.headers.get("Cookie") == "ann" else 401)

    await edge.serve("pages", await edge.app(like_oauth2_proxy))
    await edge.guard(Service="pages", AllowedResponseHeaders=vouched)

    async def is_served(method, path, headers=None):
        return "x-weft-reason" not in (await edge.get(path, headers, method=method)).headers

    for method, path in ("POST", "/ping"), ("DELETE", "/oauth2/ready"), ("GET", "/robots.txt?query=all"):
        assert not await is_served(method, path)
        assert await is_served(method, path, ANN)
    assert await is_served("GET", "/ping")
    assert await is_served("POST", "/webhook"), "the authoriser opens this path on purpose"
