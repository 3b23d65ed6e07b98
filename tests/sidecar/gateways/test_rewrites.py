"""An ingress rewrites hosts, paths and the queries of redirects. A write names the mistakes in a route."""

import asyncio

import orjson
import pytest

from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import entry_from_json
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks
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


@pytest.mark.parametrize(
    ("guarded", "opening"),
    [
        (rule("/admin/", JWT=asks()), rule("/open", URLRewrite={"ReplaceFullPath": "/admin/users"})),
        (rule(JWT=asks()), rule(URLRewrite={"Hostname": "admin.test"})),
    ],
)
async def test_config_write_warns_about_rewrite_to_jwt_protected_url(edge, guarded, opening):
    await edge.write(route(guarded, Name="admin", Hostnames=["admin.test"]))
    assert "JWT" in await warnings_of(edge, route(opening, Hostnames=["shop.test"]))


@pytest.mark.parametrize("others", [(), (rule(),)])
@pytest.mark.parametrize(
    ("host", "rewrite", "warns"),
    [
        ("a.test", {"Path": "/admin/"}, True),
        ("a.test", {"Path": "/admin/users/"}, True),
        ("a.test", {"ReplaceFullPath": "/admin/users"}, True),
        ("a.test", {"ReplaceFullPath": "/report7"}, True),
        ("b.test", {"Path": "/admin/", "Hostname": "a.test"}, True),
        ("b.test", {"Hostname": "all.test"}, True),
        ("a.test", {"Path": "/admin/help/"}, False),
    ],
)
async def test_adding_rewrite_to_protected_path_warns_once(edge, others, host, rewrite, warns):
    pattern = rule(JWT=asks()) | {"Matches": [{"Path": {"Match": "regex", "Value": "/report[0-9]"}}]}
    guarded = rule("/admin/", JWT=asks()), rule("/admin/help/"), pattern
    await edge.write(
        route(*guarded, *others, Name="a", Hostnames=["a.test"]),
        route(rule(JWT=asks()), Name="all", Hostnames=["all.test"]),
        route(rule("/x/"), Hostnames=[host]),
    )
    rewriting = rule("/x/", URLRewrite=rewrite)
    assert ("JWT" in await warnings_of(edge, route(rewriting, Hostnames=[host]))) == warns
    assert not await warnings_of(edge, route(rewriting, Hostnames=[host], Meta={"a": "b"}))


async def test_config_write_warns_when_rule_shares_rewrite_target_with_jwt_protected_rule(edge):
    guarded = rule("/admin/", JWT=asks(), URLRewrite={"Path": "/inner/"})
    await edge.write(route(guarded, rule("/x/")))
    assert "JWT" in await warnings_of(edge, route(guarded, rule("/x/", URLRewrite={"Path": "/inner/"})))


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
