"""A service with several ports, called through sidecars and gateways. Each port answers with its name."""

import pytest

from tests.support.data_plane.http1 import calling, raw_app
from tests.support.data_plane.ingress import definition, gateway, listener, route, running_edge
from tests.support.processes import free_port

REGISTER = "/v1/agent/service/register"


async def greet(_reader, writer):
    writer.write(b"sql")
    writer.close()


def entry(kind, name="orders", **fields):
    return {"Kind": f"service-{kind}", "Name": name, **fields}


def permit(*permissions, name="orders"):
    return entry("intentions", name, Sources=[{"Name": "*", "Permissions": permissions}])


async def add_caller(edge, name, service, *ports):
    edge.to = {it: free_port() for it in ports}
    rows = [{"DestinationName": service, "DestinationPort": it, "LocalBindPort": edge.to[it]} for it in ports]
    await edge.serve(name, upstreams=rows)


@pytest.fixture
async def edge(tmp_path):
    async with running_edge(tmp_path) as it, raw_app(greet) as sql:
        it.apps = {"http": await it.app("http"), "admin": await it.app("admin"), "sql": sql.port}
        it.orders = definition("orders", **it.apps)
        await it.start(it.orders)
        await add_caller(it, "shop", "orders", "", "http", "admin", "sql", "typo")
        await it.write(entry("defaults", Protocol="http", Ports=[{"Name": "sql", "Protocol": "tcp"}]))
        yield it


async def ask(edge, port, path="/"):
    if port == "sql":
        try:
            async with calling(edge.to[port]) as (reader, _):
                return (await reader.read()).decode()
        except ConnectionError:
            return ""
    reply = await edge.get(path, port=edge.to[port])
    return reply.body.decode() if reply.status == 200 else reply.status


async def each(edge, path="/"):
    return [await ask(edge, it, path) for it in edge.to if it != "typo"]


async def test_each_upstream_reaches_its_named_port_using_that_ports_protocol(edge):
    assert await each(edge) == ["http", "http", "admin", "sql"]
    assert await ask(edge, "typo") == 503
    assert "it has no port typo" in await edge.explain("shop", "orders:typo")
    served = {it.route for it in edge.engines["orders"].telemetry.all_series if it.source == "shop"}
    assert served == {"port/http", "port/admin", "port/sql"}


async def test_a_port_that_the_intention_does_not_name_is_denied(edge):
    await edge.write(permit({"Action": "allow", "Port": "http"}))
    assert await each(edge) == ["http", "http", 403, ""]
    assert "denies" in await edge.explain("shop", "orders:admin")
    only_reads = {"Action": "allow", "Port": "admin", "HTTP": {"PathPrefix": "/read"}}
    await edge.write(permit(only_reads, {"Action": "allow", "Port": "sql"}))
    assert await each(edge) == [403, 403, 403, "sql"]
    assert await each(edge, "/read") == [403, 403, "admin", "sql"]
    await edge.write(permit({"Action": "deny", "Port": "http"}, {"Action": "allow", "Port": "*"}))
    assert await each(edge) == [403, 403, "admin", "sql"]


async def test_route_matches_one_port_and_can_target_another(edge):
    await edge.serve("other", await edge.app("other"))
    match = {"HTTP": {"PathPrefix": "/x"}}
    routes = [
        {"Match": match, "Destination": {"Port": "admin"}},
        {"Match": match, "Port": "admin", "Destination": {"Service": "other"}},
        {"Port": "admin", "Destination": {"NumRetries": 1}},
    ]
    await edge.write(entry("router", Routes=routes))
    assert await each(edge, "/x") == ["admin", "admin", "other", "sql"]
    assert await each(edge) == ["http", "http", "admin", "sql"]


async def test_splitter_applies_to_all_ports(edge):
    await edge.serve("next", http=await edge.app("new http"), admin=await edge.app("new admin"))
    await edge.write(entry("splitter", Splits=[{"Weight": 100, "Service": "next"}]))
    assert [await ask(edge, it) for it in ("", "admin")] == ["new http", "new admin"]


async def test_open_connections_keep_their_port_when_the_default_changes(edge):
    await each(edge)
    edge.orders["Ports"][1]["Default"] = True
    await edge.client.put(REGISTER, edge.orders)
    await edge.write()
    assert await each(edge) == ["admin", "http", "admin", "sql"]


async def test_all_ports_share_a_rate_limit(edge):
    await edge.write(entry("rate-limits", Limits=[{"Name": "all", "RequestsPerSecond": 0.01, "Burst": 1}]))
    assert [await ask(edge, it) for it in ("admin", "http")] == ["admin", 429]


async def test_an_ingress_reaches_a_named_port(edge):
    await edge.write(gateway(listener(edge.port)), route({"Services": [{"Name": "orders", "Port": "admin"}]}))
    assert (await edge.get()).body == b"admin"


async def test_one_listener_serves_two_ports_of_a_service(tmp_path):
    async with running_edge(tmp_path, "ingress-gateway") as edge:
        await edge.serve("orders", a=await edge.app("a"), b=await edge.app("b"))
        both = [{"Name": "orders", "Port": it, "Hosts": [it]} for it in "ab"]
        await edge.write(
            gateway({"Port": edge.port, "Protocol": "http", "Services": both}, Kind="ingress-gateway")
        )
        assert [(await edge.get("/", {"Host": it})).body for it in "ab"] == [b"a", b"b"]


async def test_terminating_gateway_routes_and_enforces_intentions_per_port(edge):
    await edge.client.put(REGISTER, {"Name": "legacy", "Ports": edge.orders["Ports"]})
    await edge.start({"Kind": "terminating-gateway", "Name": "out", "Port": free_port()})
    await add_caller(edge, "batch", "legacy", "", "http", "admin")
    await edge.write({"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "legacy"}]})
    assert await each(edge) == ["http", "http", "admin"]
    await edge.write(permit({"Action": "allow", "Port": "admin"}, name="legacy"))
    assert await each(edge) == [403, 403, "admin"]
