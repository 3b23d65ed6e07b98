"""An ingress rewrites hosts, paths and the queries of redirects. A write names the mistakes in a route."""

import asyncio

import orjson
import pytest
from aiohttp import web

from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import entry_from_json
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks, bearing
from tests.support.data_plane.ingress import (
    answering,
    definition,
    gateway,
    listener,
    route,
    rule,
    running_edge,
)
from weft.protocol.warning_header import WARNINGS


@pytest.fixture
async def edge(tmp_path):
    async with running_edge(tmp_path) as it:
        await it.write(PROVIDER, gateway(listener(it.port)))
        yield it


async def refusal_of(edge, entry):
    status, _, body = await edge.client.call("PUT", "/v1/config", entry)
    return str(body) if status == 400 else ""


async def warnings_of(edge, entry):
    status, headers, body = await edge.client.call("PUT", "/v1/config", entry)
    assert status == 200, body
    await edge.write()
    return " ".join(orjson.loads(headers.get(WARNINGS, "[]")))


async def test_the_host_and_the_whole_path_are_replaced_for_each_request(edge):
    rewrite = {"Hostname": "Inner.test", "ReplaceFullPath": "/seen"}
    pattern = rule(URLRewrite=rewrite) | {"Matches": [{"Path": {"Match": "regex", "Value": "/r[0-9]"}}]}
    await edge.write(route(rule("/a", URLRewrite=rewrite)))
    for path, target in ("/a", "/seen"), ("/a/b/c?d=1", "/seen?d=1"), ("/a/b/e?f", "/seen?f"):
        reply = await edge.get(path, {"Host": "shop.test:81"})
        assert (reply.target, reply.seen("host")) == (target, ["inner.test"])
    assert "the host becomes inner.test" in await edge.explain("edge", "web", Path="/a")
    await edge.write(route(pattern))
    assert (await edge.get("/r1?x")).target == "/seen?x"


async def test_a_redirect_replaces_or_removes_the_query(edge):
    to = {"Hostname": "b.test", "Path": {"ReplaceFullPath": "/find"}}
    queries = {"/a": "q=für alle&to=/x?y", "/b": "?q=1", "/c": "?"}
    await edge.write(
        route(*(answering(at, RequestRedirect=to | {"Query": it}) for at, it in queries.items()))
    )
    found = [(await edge.get(f"{it}?old", {"Host": "a"})).headers["location"] for it in queries]
    assert found == [f"http://b.test/find{it}" for it in ("?q=f%C3%BCr%20alle&to=/x?y", "?q=1", "")]


@pytest.mark.parametrize(
    ("wrong", "text"),
    [
        (rule(URLRewrite={"Path": "/a", "ReplaceFullPath": "/b"}), "not both"),
        (rule(URLRewrite={"ReplaceFullPath": "/a/../b"}), "no . or .. segment"),
        (rule(URLRewrite={"Hostname": "*.a.test"}), "without a wildcard or port"),
        (answering("/", RequestRedirect={"Path": {"ReplaceFullPath": "/a?b"}}), "the redirect's Query"),
        (answering("/", RequestRedirect={"Query": "a\r\nb: c"}), "invalid in a query"),
        (answering("/", DirectResponse={"Body": "a"}, Buffering=True), "need Services"),
    ],
)
def test_invalid_filter_is_rejected_with_fix_hint(wrong, text):
    with pytest.raises(InvalidEntry, match=text):
        entry_from_json(route(wrong))


async def test_rewritten_request_needs_jwt_of_service_it_reaches(edge):
    await edge.serve("admin", await edge.app("secret"))
    routes = [{"Match": {"HTTP": {"PathExact": "/in"}}, "Destination": {"Service": "admin"}}]
    rules = rule("/admin", "admin", JWT=asks()), rule("/open", URLRewrite={"ReplaceFullPath": "/in"})
    await edge.write({"Kind": "service-router", "Name": "web", "Routes": routes}, route(*rules))
    assert (await edge.get("/open")).status == 401


async def statuses(edge, paths, host="a.test", **headers):
    return {path: (await edge.get(path, {"Host": host, **headers})).status for path in paths}


@pytest.fixture
async def site(edge):
    await edge.serve("site", await edge.app("page"))
    return edge


def to_site(prefix="/", **filters):
    return rule(prefix, "site", **filters)


REPORTS = to_site(JWT=asks()) | {"Matches": [{"Path": {"Match": "regex", "Value": "/report[0-9]"}}]}
GUARDED = to_site("/admin/", JWT=asks()), to_site("/admin/help/"), REPORTS


@pytest.mark.parametrize("others", [(), (to_site(),)])
async def test_rewritten_request_needs_guards_of_path_that_backend_gets(site, others):
    """The open paths come first, so that a decision that is cached for too short a path would show."""
    own = (
        to_site("/api/", URLRewrite={"Path": "/"}),
        to_site("/bare", URLRewrite={"Path": "/"}),
        to_site("/full", URLRewrite={"ReplaceFullPath": "/admin/users"}),
        to_site("/seven", URLRewrite={"ReplaceFullPath": "/report7"}),
        to_site("/help/", URLRewrite={"Path": "/admin/help/"}),
        to_site("/console/", JWT=asks(), URLRewrite={"Path": "/inner/"}),
    )
    foreign = (
        to_site("/host/", URLRewrite={"Path": "/admin/", "Hostname": "a.test"}),
        to_site("/all/", URLRewrite={"Hostname": "all.test"}),
        to_site("/api/", URLRewrite={"Path": "/"}),
    )
    await site.write(
        route(*GUARDED, *own, *others, Name="a", Hostnames=["a.test"]),
        route(to_site(JWT=asks()), Name="all", Hostnames=["all.test"]),
        route(*foreign, Hostnames=["b.test"]),
    )
    opened = (
        "/api/a",
        "/api/adm",
        "/api/administer",
        "/api/admin/help/a",
        "/api/reports",
        "/help/a",
        "/bare./a",
    )
    closed = (
        *("/api/admin/a", "/api/ADMIN/a", "/api/admin", "/api/admin;a/b", "/api/%61dmin/a", "/api/report1"),
        *("/bareadmin/a", "/bare/admin/a", "/bare./admin/a", "/full/a?b", "/seven/a", "/api/inner/a"),
    )
    assert await statuses(site, opened) == dict.fromkeys(opened, 200)
    assert await statuses(site, closed) == dict.fromkeys(closed, 401)
    assert await statuses(site, closed, **bearing()) == dict.fromkeys(closed, 200)
    expected = {"/api/a": 200, "/host/help/a": 200, "/host/a": 401, "/all/a": 401, "/api/admin/a": 401}
    assert await statuses(site, expected, "b.test") == expected


async def test_routers_rewrite_needs_guards_of_path_that_backend_gets(site):
    routes = [{"Match": {"HTTP": {"PathPrefix": "/old/"}}, "Destination": {"PrefixRewrite": "/"}}]
    rules = to_site("/admin/", JWT=asks()), to_site(), to_site("/api/", URLRewrite={"Path": "/"})
    await site.write({"Kind": "service-router", "Name": "site", "Routes": routes}, route(*rules))
    expected = {"/old/a": 200, "/api/old/a": 200, "/old/admin/a": 401, "/api/old/Admin/a": 401}
    assert await statuses(site, expected) == expected


async def test_rewrite_meets_fixed_answer_that_hides_path_but_no_guard_of_another_backend(site):
    hiding = answering("/hidden/", DirectResponse={"StatusCode": 404})
    await site.write(
        route(hiding, rule("/web/", JWT=asks()), to_site(), to_site("/api/", URLRewrite={"Path": "/"}))
    )
    expected = {"/api/web/a": 200, "/api/hidden/a": 403}
    assert await statuses(site, expected) == expected


async def test_authoriser_of_rewritten_path_is_asked_about_that_path(site):
    asked = []

    async def policy(request):
        asked.append(request.raw_path)
        return web.Response(status=200 if "cookie" in request.headers else 401)

    await site.serve("policy", await site.app(policy))
    await site.write(
        route(
            to_site("/admin/", ExtAuthz={"Service": "policy", "Timeout": "20s"}),
            to_site("/api/", URLRewrite={"Path": "/"}),
            to_site("/full", URLRewrite={"ReplaceFullPath": "/admin/b"}),
        )
    )
    paths = "/api/admin/users?a", "/full/long/path?c"
    assert await statuses(site, paths) == dict.fromkeys(paths, 401)
    assert await statuses(site, paths, cookie="ada") == dict.fromkeys(paths, 200)
    assert asked == ["/admin/users?a", "/admin/b?c"] * 2


async def test_config_write_warns_only_of_rewrite_to_host_wide_guard_that_does_not_follow(edge):
    await edge.write(route(rule("/admin/", JWT=asks()), Name="admin", Hostnames=["admin.test"]))
    opening = route(rule("/open", URLRewrite={"ReplaceFullPath": "/admin/a"}), Hostnames=["shop.test"])
    assert not await warnings_of(edge, opening)
    await edge.delete("http-route/shop")
    await edge.write(route(rule(JWT=asks()), Name="admin", Hostnames=["admin.test"]))
    assert "JWT" in await warnings_of(edge, opening)


@pytest.mark.invariant("retries")
@pytest.mark.parametrize(
    ("method", "conditions", "runs"), [("POST", [], 1), ("PUT", [], 2), ("POST", ["unavailable"], 2)]
)
async def test_request_whose_sidecar_dies_is_repeated_only_if_idempotent_or_asked_for(
    edge, method, conditions, runs
):
    seen = []

    async def handler(request):
        seen.append(request.method)
        if len(seen) == 1:
            for conn in list(edge.engines["site"].inbound.connections):
                conn.aio.abort()
        return web.Response()

    await edge.serve("site", await edge.app(handler))
    await edge.write(route(to_site(RetryFilter={"NumRetries": 2, "RetryOn": conditions})))
    reply = await edge.get("/", method=method)
    assert (len(seen), reply.status == 200) == (runs, runs == 2)


@pytest.mark.parametrize(
    ("kind", "wide", "own", "kept"),
    [
        ("URLRewrite", {"Path": "/a/"}, {"Hostname": "b"}, {"Path": "/a/"}),
        ("URLRewrite", {"Path": "/a/", "Hostname": "a"}, {"ReplaceFullPath": "/b"}, {"Hostname": "a"}),
        ("URLRewrite", {"ReplaceFullPath": "/a"}, {"Path": "/b/"}, {}),
        ("TimeoutFilter", {"RequestTimeout": "1s"}, {"IdleTimeout": "2s"}, {"RequestTimeout": "1s"}),
        ("RetryFilter", {"NumRetries": 1, "RetryOn": ["5xx"]}, {"NumRetries": 2}, {"RetryOn": ["5xx"]}),
    ],
)
def test_service_filter_inherits_unset_fields_from_rule_filter(kind, wide, own, kept):
    both = rule(**{kind: wide}) | {"Services": [{"Name": "web", "Filters": {kind: own}}]}
    merged, expected = entry_from_json(route(both, rule(**{kind: kept | own}))).rules
    assert merged.settings == expected.settings


async def test_prefix_rewrite_that_drops_slash_is_applied_with_warning(edge):
    said = await warnings_of(edge, route(rule("/service/", URLRewrite={"Path": "/se"})))
    assert "Rules[0].Filters.URLRewrite.Path: rewrites /service/a to /sea; write /se/ to" in said
    assert (await edge.get("/service/en")).target == "/seen"
    for old, new in ("/service/", "/se/"), ("/service", "/se"):
        assert not await warnings_of(edge, route(rule(old, URLRewrite={"Path": new})))
    routes = [{"Match": {"HTTP": {"PathPrefix": "/a/"}}, "Destination": {"PrefixRewrite": "/b"}}]
    assert "write /b/" in await warnings_of(edge, {"Kind": "service-router", "Name": "web", "Routes": routes})


@pytest.mark.invariant("settings")
async def test_config_write_refuses_per_try_timeout_without_retries(edge):
    def router(**destination):
        return {"Kind": "service-router", "Name": "web", "Routes": [{"Destination": destination}]}

    assert "PerTryTimeout: has no effect" in await refusal_of(edge, router(PerTryTimeout="1s"))
    assert not await warnings_of(edge, router(PerTryTimeout="1s", NumRetries=1))


async def test_config_write_refuses_a_redirect_loop(edge):
    async def loops(path, **to):
        redirecting = route(answering(path, RequestRedirect=to), Hostnames=["a.test"])
        return "Rules[0].Filters.RequestRedirect: loops" in await refusal_of(edge, redirecting)

    assert await loops("/search", Query="q=1")
    assert await loops("/", Hostname="A.test", Scheme="http", Port=edge.port)
    assert await loops("/", Path={"ReplacePrefixMatch": "/app/"})
    assert not await loops("/old", Path={"ReplaceFullPath": "/new"})
    for elsewhere in {"Hostname": "b.test"}, {"Scheme": "https"}, {"Scheme": "http"}, {"Port": 1}:
        assert not await loops("/", **elsewhere)
    await edge.write(route(rule("/app/"), Name="app", Hostnames=["a.test"]))
    assert not await loops("/", Path={"ReplacePrefixMatch": "/app/"})


async def test_port_name_for_service_without_named_ports_warns_with_hint(edge):
    said = await warnings_of(edge, route({"Services": [{"Name": "web", "Port": "http"}]}))
    assert "has a port http (its port has no name, so leave the name out)" in said


async def test_route_status_reports_unknown_port_name_until_instance_registers_it(edge):
    await edge.client.register(definition("api", http=8080))
    assert "a port htpp" in await warnings_of(edge, route({"Services": [{"Name": "api", "Port": "htpp"}]}))
    path = "/v1/config/http-route/shop"
    _, headers, body = await edge.client.call("GET", path)
    accepted = orjson.loads(body)["Status"]["Conditions"][0]
    assert (accepted["Status"], accepted["Reason"]) == ("False", "BackendNotFound")
    waiting = asyncio.create_task(edge.client.get(f"{path}?index={headers['X-Consul-Index']}"))
    await edge.client.register(definition("api", htpp=8080))
    assert (await waiting)["Status"]["Conditions"][0]["Status"] == "True"


@pytest.mark.parametrize(("prefix", "filters"), [("/", {}), ("/shop/", {"URLRewrite": {"Path": "/"}})])
async def test_another_services_routes_do_not_publish_a_hidden_path(site, prefix, filters):
    hiding = answering(f"{prefix}admin/", DirectResponse={"StatusCode": 404})
    shop = route(hiding, to_site(prefix, **filters), Name="a", Hostnames=["a.test"])
    routes = [
        {"Match": {"HTTP": {"PathPrefix": "/x/"}}, "Destination": {"Service": "site", "PrefixRewrite": "/"}},
        {"Match": {"HTTP": {"PathPrefix": "/admin/b"}}, "Destination": {"Service": "site"}},
    ]
    await site.write(shop, route(rule(), Hostnames=["b.test"]))
    await site.write({"Kind": "service-router", "Name": "web", "Routes": routes})
    paths = {f"{prefix}a": 200, f"{prefix}admin/a": 404}
    assert await statuses(site, paths) == paths
    opened = "/x/a", "/x/administer"
    hidden = "/x/admin/a", "/x/ADMIN", "/x/%61dmin/a", "/x/admin;a/b", "/admin/b"
    assert await statuses(site, opened, "b.test") == dict.fromkeys(opened, 200)
    assert await statuses(site, hidden, "b.test") == dict.fromkeys(hidden, 403)
    assert "x-weft-reason" not in (await site.get("/admin/a", {"Host": "b.test"})).headers, "web's own path"
    await site.write(route(rule(), to_site("/admin/"), Hostnames=["b.test"]))
    assert await statuses(site, ["/admin/a"], "b.test") == {"/admin/a": 200}, "an operator may publish it"
