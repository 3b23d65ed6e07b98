"""Requests from outside, from config entries to the application."""

import asyncio
import time
from collections import Counter

import pytest

from tests.sidecar.gateways.jwt_rules import PROVIDER, asks, bearing
from tests.support.control_plane.peering import export, imported, join
from tests.support.control_plane.registry import running_registry
from tests.support.data_plane.http1 import calling, raw_app
from tests.support.data_plane.ingress import Edge, gateway, listener, route, rule, running_edge, tcp_route
from tests.support.waiting import until


@pytest.fixture
async def edge(tmp_path):
    async with running_edge(tmp_path) as running:
        await running.write(gateway(listener(running.port)), route(rule()))
        yield running


def marked(mark, **match):
    return {**rule(Headers=[{"Set": {"x-rule": mark}}]), "Matches": [match]}


async def test_most_specific_hostname_and_route_rule_take_precedence(edge):
    longer = {"Match": "prefix", "Value": "/se"}
    await edge.write(
        route(
            marked("all"),
            marked("longer", Path=longer),
            marked("header", Path=longer, Headers=[{"Match": "present", "Name": "X-Beta"}]),
            marked(
                "exact", Path={"Match": "exact", "Value": "/seen"}, Query=[{"Match": "present", "Name": "q"}]
            ),
            Hostnames=["*.shop.test"],
        ),
        route(marked("www", Path=longer), Name="www", Hostnames=["www.shop.test"]),
        route(marked("younger", Path=longer), Name="a", Hostnames=["www.shop.test"]),
    )
    for path, headers, expected in (
        ("/seen", {"host": "a.b.shop.test"}, "longer"),
        ("/seen", {"host": "a.shop.test", "x-beta": "1"}, "header"),
        ("/seen?q=1", {"host": "a.shop.test", "x-beta": "1"}, "exact"),
        ("/seen", {"host": "WWW.shop.test.:80"}, "www"),
    ):
        assert (await edge.get(path, headers)).seen("x-rule") == [expected]
    for host, status in (("a.shop.test", 200), ("www.shop.test", 404), ("shop.test", 404), ("a,b", 400)):
        assert (await edge.get("/echo", {"host": host})).status == status


async def test_path_traversal_cannot_escape_rule_prefix(edge):
    await edge.write(route(rule("/status/"), rule("/s", URLRewrite={"Path": "/status/"})))
    assert (await edge.get("/s/204")).status == 204
    for path in ("/s../echo", "/s..;/echo", "/status/%2e%2e/echo", "/status/..%2fecho"):
        assert (await edge.get(path)).status == 400, path
    assert (await edge.get("/status/../echo")).headers["x-weft-reason"] == "no_route"


async def test_service_router_and_intentions_apply_after_gateway_rule(edge):
    inner = {"PrefixRewrite": "/", "ResponseHeaders": {"Set": {"x-a": "router", "x-b": "router"}}}
    routes = [{"Match": {"HTTP": {"PathPrefix": "/v2/"}}, "Destination": inner}]
    edits = {"ResponseFilters": {"Headers": [{"Set": {"x-a": "gateway"}, "Remove": ["server"]}]}}
    await edge.write(route(rule("/api/", URLRewrite={"Path": "/v2/"}) | edits))
    assert (await edge.get("/api/seen?a=1")).status == 404
    await edge.write({"Kind": "service-router", "Name": "web", "Routes": routes})
    reply = await edge.get("/api/seen?a=1")
    assert reply.target == "/seen?a=1"
    assert [reply.headers.get(it) for it in ("x-a", "x-b", "server")] == ["gateway", "router", None]
    await edge.write(
        {"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "edge", "Action": "deny"}]}
    )
    assert (await edge.get("/api/seen")).status == 403


async def test_weighted_split_applies_per_request_on_same_connection(edge):
    await edge.write(
        route(
            {
                "Services": [
                    {"Name": "web", "Weight": 3},
                    {"Name": "web", "Weight": 1, "Filters": {"Headers": [{"Add": {"x-b": "1"}}]}},
                ]
            }
        )
    )
    counted = Counter([len((await edge.get()).seen("x-b")) for _ in range(200)])
    assert 15 < counted[1] < 90


async def test_route_rule_retry_and_timeout_filters_are_applied(edge):
    statuses = [200, 503]

    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        if not statuses:
            await reader.read()
            return
        writer.write(b"HTTP/1.1 %d X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n" % statuses.pop())

    async with raw_app(serve) as app:
        await edge.serve("flaky", app.port)
        await edge.write(
            {"Kind": "service-defaults", "Name": "flaky", "Protocol": "http"},
            route(
                rule("/again", "flaky", RetryFilter={"NumRetries": 1, "RetryOnStatusCodes": [503]}),
                rule("/slow", "flaky", TimeoutFilter={"RequestTimeout": "50ms"}),
            ),
        )
        assert [(await edge.get(it)).status for it in ("/again", "/slow")] == [200, 504]
        await edge.engines["flaky"].close()


async def test_client_cannot_spoof_identity_headers(edge):
    await edge.write(PROVIDER, route(rule(), rule("/echo", JWT=asks())))
    names = ("x-forwarded-for", "x-forwarded-client-cert", "X_Forwarded-Client_Cert", "x-real-ip", "x-claims")
    reply = await edge.get(headers=dict.fromkeys((*names, "forwarded", "x-forwarded-proto"), "forged"))
    assert b"forged" not in reply.body
    assert reply.seen("x-forwarded-for") + reply.seen("x-forwarded-proto") == ["127.0.0.1", "http"]
    assert reply.seen("x-forwarded-client-cert")[0].endswith("/svc/edge")


async def test_each_client_behind_a_trusted_proxy_has_its_own_rate_limit(edge):
    limit = {"Name": "each", "RequestsPerSecond": 0.001, "Burst": 1, "PerCaller": True}
    await edge.write({"Kind": "service-rate-limits", "Name": "edge", "Limits": [limit]})

    async def statuses(*chains):
        return [(await edge.get(headers={"x-forwarded-for": it})).status for it in chains]

    assert await statuses("192.0.2.1", "192.0.2.2") == [200, 429]
    await edge.write(gateway(listener(edge.port), TrustedProxies=["127.0.0.0/8"]))
    assert await statuses("192.0.2.1", "192.0.2.2", "192.0.2.3, 192.0.2.1", "junk") == [200, 200, 429, 429]
    assert await statuses("2001:db8::1", "2001:db8::2", "2001:db8:1::1") == [200, 429, 200]
    assert await statuses("192.0.2.4:80", "192.0.2.5:80", "192.0.2.4:81, 127.0.0.9:82") == [200, 200, 429]
    reply = await edge.get(headers={"x-forwarded-for": "192.0.2.9", "x-forwarded-proto": "https"})
    assert reply.seen("x-forwarded-for") + reply.seen("x-forwarded-proto") == [
        "192.0.2.9, 127.0.0.1",
        "https",
    ]
    assert "retry-after" in (await edge.get()).headers


async def test_route_rule_jwt_replaces_listener_default_but_not_listener_override(edge):
    policies = {"Default": {"JWT": asks(role="user")}, "Override": {"JWT": asks(org="shop")}}
    rules = route(rule(), rule("/echo", JWT=asks(role="admin")))
    await edge.write(PROVIDER, gateway(listener(edge.port, **policies)), rules)
    for headers, expected in (
        ({}, [401, 401]),
        (bearing(role="admin"), [401, 401]),
        (bearing(role="user", org="shop"), [200, 401]),
        (bearing(role="admin", org="shop"), [401, 200]),
    ):
        assert [(await edge.get(it, headers)).status for it in ("/seen", "/echo")] == expected
    reply = await edge.get(headers=bearing(role="user", org="shop"))
    assert (len(reply.seen("x-claims")), reply.seen("authorization")) == (1, [])


async def test_jwt_is_rejected_on_open_connection_after_expiry_or_provider_removal(edge):
    await edge.write(PROVIDER, route(rule(JWT=asks())))
    headers = bearing(exp=int(time.time()) + 600)
    assert (await edge.get(headers=headers)).status == 200
    edge.engines["edge"].wall = lambda: time.time() + 1200
    assert (await edge.get(headers=headers)).status == 401
    assert (await edge.get(headers=bearing())).status == 200
    await edge.delete("jwt-provider/idp")
    assert (await edge.get(headers=bearing())).status == 401


async def test_listener_without_jwt_does_not_serve_hosts_of_jwt_protected_listener(edge):
    guarded = listener(edge.port, Name="admin", Hostname="*.admin.test", Override={"JWT": asks()})
    hosts = ["a.admin.test", "shop.test"]
    await edge.write(PROVIDER, gateway(listener(edge.port), guarded), route(rule(), Hostnames=hosts))
    assert [(await edge.get(headers={"host": it})).status for it in hosts] == [401, 200]


async def test_connect_and_oversized_headers_are_rejected(edge):
    await edge.write(gateway(listener(edge.port, MaxRequestHeadersKB=1)))
    assert (await edge.get(headers={"x-long": "a" * 2000})).status == 431
    async with calling(edge.port) as (reader, writer):
        writer.write(b"CONNECT web:80 HTTP/1.1\r\nhost: web:80\r\n\r\n")
        assert b" 400 " in await reader.readline()


async def test_listener_can_change_protocol_and_be_removed(edge):
    async def greet(reader, writer):
        writer.write(b"hello ")
        writer.write(await reader.read())

    async with raw_app(greet) as app:
        await edge.serve("db", app.port)
        await edge.write(gateway(listener(edge.port, Protocol="tcp")), tcp_route("db"))
        async with calling(edge.port) as (reader, writer):
            assert await reader.readexactly(6) == b"hello "
            await edge.delete("api-gateway/edge")
            writer.write(b"still")
            writer.write_eof()
            assert await reader.read() == b"still"
    await until(lambda: not edge.engines["edge"].bound_listeners())
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", edge.port)


async def test_an_ingress_gateway_maps_hosts_to_services(tmp_path):
    async with running_edge(tmp_path, "ingress-gateway") as edge:

        async def statuses(service):
            listeners = [{"Port": edge.port, "Protocol": "http", "Services": [service]}]
            await edge.write({"Kind": "ingress-gateway", "Name": "edge", "Listeners": listeners})
            return [
                (await edge.get(headers={"host": it})).status for it in ("web.ingress.consul", "shop.test")
            ]

        assert await statuses({"Name": "*"}) == [404, 404]
        await edge.write({"Kind": "service-defaults", "Name": "web", "Protocol": "http"})
        assert await statuses({"Name": "*"}) == [200, 404]
        await edge.write({"Kind": "service-defaults", "Name": "late", "Protocol": "http"})
        await edge.serve("late", edge.engines["web"].snapshot.inbound.app.port)
        await until(lambda: "late" in edge.engines["edge"].snapshot.upstreams)
        assert await statuses({"Name": "web", "Hosts": ["shop.test:80"], "MaxConnections": 7}) == [404, 200]
        assert [it.connections_max for it in edge.engines["edge"].snapshot.targets.values()] == [7]


async def test_route_forwards_to_service_in_peer_cluster(edge, tmp_path):
    await edge.write(route({"Services": [{"Name": "orders", "Peer": "west"}]}))
    assert (await edge.get()).status == 503
    west = Edge(await edge.stack.enter_async_context(running_registry()), tmp_path, edge.stack)
    await west.serve("orders", edge.engines["web"].snapshot.inbound.app.port)
    await join(edge.client, west.client)
    await export(west.client, "east", "orders")
    sources = [{"Name": "edge", "Peer": "east", "Action": "allow"}]
    await west.write({"Kind": "service-intentions", "Name": "orders", "Sources": sources})
    await imported(edge.client, "west", "orders")
    await edge.write()
    assert "/svc/orders;" in (await edge.get()).seen("x-forwarded-client-cert")[0]
