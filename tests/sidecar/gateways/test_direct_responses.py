"""Redirects, fixed answers and CORS at an ingress gateway."""

import asyncio
import subprocess

import pytest
from aiohttp import web

from sidecar.gateways import ingress_manager
from sidecar.telemetry.counters import FILTERED
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks
from tests.support.data_plane.ingress import SHOP, answering, gateway, listener, route, rule, running_edge
from tests.support.processes import free_port

APP = "https://app.shop.test"


@pytest.fixture
async def edge(tmp_path):
    async with running_edge(tmp_path) as it:
        await it.write(gateway(listener(it.port)))
        yield it


async def redirected(edge, path, host="shop.test"):
    reply = await edge.get(path, {"Host": host})
    return reply.status, reply.headers.get("location")


async def test_redirect_to_https_works_and_reflects_no_malicious_host(edge):
    tls = free_port()
    both = gateway(listener(edge.port, RedirectToHTTPS=True), listener(tls, "shop", Name="tls"))
    await edge.write(SHOP, both, route(rule()))
    for path in ("/a?b=c%20d", "/e", "/f%2Fg", "//h"):
        assert await redirected(edge, path) == (308, f"https://shop.test{path}")
    assert await redirected(edge, "/", "Shop.Test:8080") == (308, f"https://shop.test:{tls}/")
    for host in (
        "evil.test",
        "shop.test.evil.test",
        "shop.test@evil.test",
        "evil.test/shop.test",
        "shop.test:1@evil",
    ):
        assert await redirected(edge, "/", host) in ((400, None), (404, None)), host
    assert edge.counted(FILTERED, "to-https", "redirect") == 5
    assert "a redirect to https://shop.test/" in await edge.explain("edge", "web", Port=edge.port)


@pytest.mark.parametrize("by_route", [False, True])
async def test_request_with_tls_terminated_by_trusted_proxy_uses_https_rules(edge, by_route):
    plain, tls = listener(edge.port, RedirectToHTTPS=not by_route), listener(free_port(), "shop", Name="tls")
    on = {
        it: {"Parents": [{"Name": "edge", "SectionName": it}], "Hostnames": ["shop.test"]}
        for it in ("main", "tls")
    }
    moving = route(
        answering("/", RequestRedirect={"Scheme": "https", "StatusCode": 308}), Name="to", **on["main"]
    )
    site = route(rule(), rule("/seen/admin", JWT=asks()), **on["tls"])
    await edge.write(SHOP, PROVIDER, gateway(plain, tls), site, *[moving] * by_route)

    async def status(scheme, path="/seen"):
        return (await edge.get(path, {"Host": "shop.test", "X-Forwarded-Proto": scheme})).status

    assert await status("https") == 308  # from a stranger
    await edge.write(gateway(plain, tls, TrustedProxies=["127.0.0.1"]))
    assert [await status(it) for it in ("http", "https", "HTTPS, http", "http, https")] == [
        308,
        200,
        200,
        308,
    ]
    assert await status("https", "/seen/admin") == 401
    tls["TLS"]["FrontendValidation"] = {"CACertificates": SHOP["Certificate"]}
    await edge.write(gateway(plain, tls, TrustedProxies=["127.0.0.1"]))
    assert await status("https") == 404


async def test_redirect_changes_only_configured_url_parts(edge):
    rules = (
        answering("/old/", RequestRedirect={"Path": {"ReplacePrefixMatch": "/new"}, "StatusCode": 301}),
        answering("/strip", RequestRedirect={"Path": {"ReplacePrefixMatch": "/"}}, KeepSlashes=True),
        answering("/away", RequestRedirect={"Hostname": "b.test", "Path": {"ReplaceFullPath": "/x"}}),
        answering("/safe", RequestRedirect={"Scheme": "https"}),
    )
    await edge.write(route(*rules))
    assert await redirected(edge, "/old/a/b?c") == (301, "/new/a/b?c")
    assert await redirected(edge, "/strip//evil.test") == (302, "/evil.test")
    assert await redirected(edge, "/away/y?z", "a.test:81") == (302, "http://b.test:81/x?z")
    assert await redirected(edge, "/safe", "evil.test") == (404, None)
    assert "give the route Hostnames" in str(await edge.client.get("/v1/config/http-route/shop"))
    await edge.write(route(*rules, Hostnames=["*.shop.test"]))
    assert await redirected(edge, "/safe", "a.shop.test:81") == (302, "https://a.shop.test/safe")


@pytest.mark.peer("curl")
async def test_curl_receives_direct_response_during_upload(edge, tmp_path, monkeypatch):
    monkeypatch.setattr(ingress_manager, "LINGER_S", 5)
    await edge.write(
        SHOP, gateway(listener(edge.port, "shop")), route(answering("/", DirectResponse={"StatusCode": 401}))
    )
    (tmp_path / "body").write_bytes(bytes(1_000_000))
    line = f"curl -sk -w %{{http_code}} --data-binary @body https://127.0.0.1:{edge.port}"
    done = await asyncio.to_thread(subprocess.run, line.split(), cwd=tmp_path, capture_output=True)
    assert (done.returncode, done.stdout) == (0, b"401")


async def test_direct_response_applies_to_all_methods_and_equivalent_paths(edge):
    gone = answering("/seen", DirectResponse={"StatusCode": 410, "Body": "für immer"})
    await edge.write(route(rule(), gone | {"ResponseFilters": {"Headers": [{"Set": {"x-a": "b"}}]}}))
    for path, more in (
        ("/seen", {}),
        ("/;a/seen", {}),
        ("/seen", {"method": "POST", "data": bytes(300_000)}),
    ):
        reply = await edge.get(path, **more)
        assert (reply.status, reply.body.decode(), reply.headers["x-a"]) == (410, "für immer", "b")
    assert (await edge.get(method="HEAD")).headers["content-length"] == "10"
    assert (await edge.get("/status/201")).status == 201
    assert edge.engines["edge"].outbox.buffered == 0


def granted(reply):
    pairs = ((name.lower(), value) for name, value in reply.headers.items())
    return {name.removeprefix("access-control-"): it for name, it in pairs if name.startswith("access-")}


async def test_preflight_needs_no_jwt_and_denial_has_cors_headers(edge):
    cors = {"AllowOrigins": ["https://*.Shop.test:443/"], "AllowMethods": ["PUT"], "AllowHeaders": ["*"]}
    guarded = rule(JWT=asks(role="admin"), CORS=cors | {"AllowCredentials": True, "MaxAge": 60})
    await edge.write(PROVIDER, route(guarded | {"Matches": [{"Method": "PUT"}, {"Method": "DELETE"}]}))
    asking = {"Origin": APP, "Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "x-a"}
    always = {"allow-origin": APP, "allow-credentials": "true"}
    reply = await edge.get(headers=asking, method="OPTIONS")
    assert reply.status == 204
    assert granted(reply) == always | {
        "allow-methods": "GET, HEAD, POST, PUT",
        "allow-headers": "x-a",
        "max-age": "60",
    }
    reply = await edge.get(headers={"Origin": APP}, method="PUT")
    assert (reply.status, granted(reply)) == (401, always)
    reply = await edge.get(headers=asking | {"Access-Control-Request-Method": "DELETE"}, method="OPTIONS")
    assert (reply.status, granted(reply)) == (403, {})


async def test_disallowed_origin_gets_no_cors_headers_even_from_app(edge):
    async def generous(_request):
        return web.Response(headers={"Access-Control-Allow-Origin": "*", "Vary": "cookie"})

    await edge.serve("open", await edge.app(generous))
    await edge.write(route(rule("/", "open", CORS={"AllowOrigins": ["https://*.shop.test"]})))
    assert granted(await edge.get(headers={"Origin": APP})) == {"allow-origin": APP}
    for origin in (
        "null",
        f"{APP}.evil.test",
        f"{APP}:1",
        "http://a.shop.test",
        "https://e/.shop.test",
        "https://shop.test",
    ):
        reply = await edge.get(headers={"Origin": origin})
        assert (reply.status, granted(reply), reply.headers.getall("vary")) == (200, {}, ["cookie", "origin"])
        reply = await edge.get(
            headers={"Origin": origin, "Access-Control-Request-Method": "GET"}, method="OPTIONS"
        )
        assert (reply.status, granted(reply)) == (403, {})
