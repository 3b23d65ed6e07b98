"""`weft explain` where a gateway calls, or stands before the service."""

import json
import re
from collections.abc import AsyncIterator

import pytest

from tests.support.control_plane.peering import export
from tests.support.control_plane.registry import Client, running_registry
from tests.support.identity.tokens import token
from tests.weft_cli.commands.explaining import Pair, explain, pair, register, register_mesh_gateway, says

__all__ = ["explain", "pair"]

REGISTER = "/v1/agent/service/register"
LINK = {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "orders"}]}
REPLICA = {"Kind": "terminating-gateway", "Name": "out", "Port": 8445, "Check": {"TTL": "1h"}}
OUTSIDE = {"Name": "orders", "Address": "api.pay.example", "Port": 443, "Check": {"TTL": "1h"}}
LISTENERS = [
    {"Name": "any", "Port": 8080, "Protocol": "http"},
    {"Name": "shop", "Port": 8080, "Protocol": "http", "Hostname": "*.example.com"},
]


async def entry(client: Client, kind: str, name: str, **fields: object) -> None:
    await client.put("/v1/config", {"Kind": kind, "Name": name, **fields})


async def set_check(client: Client, service: str, status: str) -> None:
    await client.put(f"/v1/agent/check/update/service:{service}", {"Status": status})


async def allow(client: Client, source: str) -> None:
    await client.put(f"/v1/connect/intentions/exact?source={source}&destination=orders", {"Action": "allow"})


def has(told: str, *lines: str) -> None:
    assert not [it for it in lines if it not in told], told


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    async with running_registry(default_allow=False) as client:
        await entry(client, "proxy-defaults", "global", Config={"protocol": "http"})
        await register(client, "web")
        yield client


async def api_gateway(client: Client, **filters: object) -> None:
    await register(client, "orders")
    await client.put(REGISTER, {"Kind": "api-gateway", "Name": "edge"})
    await entry(client, "api-gateway", "edge", Listeners=LISTENERS)
    api = {
        "Matches": [{"Path": {"Match": "prefix", "Value": "/api/"}}],
        "Filters": {"URLRewrite": {"Path": "/"}, "TimeoutFilter": {"RequestTimeout": "5s"}, **filters},
        "Services": [{"Name": "orders", "Weight": 3}, {"Name": "web", "Weight": 1}],
    }
    parents, rules = [{"Name": "edge", "SectionName": "shop"}], [api, {"Services": [{"Name": "web"}]}]
    await entry(client, "http-route", "shop", Parents=parents, Hostnames=["shop.example.com"], Rules=rules)


async def test_explain_shows_api_gateway_routing_steps_before_service_decision(
    client: Client, explain
) -> None:
    await api_gateway(client)
    asked = "edge", "orders", "--path=/api/items"
    has(await explain(client, *asked), "orders refuses it with 403: default deny")
    await allow(client, "edge")
    has(
        await explain(client, *asked),
        "enters at port 8080 as http",
        "host shop.example.com goes to listener *.example.com, host shop.example.com",
        "rule shop/0 takes it, because",
        "75 % go to orders",
        "route default matches every request",
        "times out after 5 s",
        "orders allows the request for /items",
    )
    body = {"Source": "edge", "Destination": "orders", "Path": "/api/items", "Port": 8080}
    served = json.loads((await client.call("POST", "/v1/mesh/explain", body))[2])
    assert served.pop("Steps")
    assert served == json.loads(await explain(client, *asked, "--format=json"))


@pytest.mark.parametrize(
    ("arguments", "code", "line"),
    [
        ("edge orders", 0, "this rule does not lead to orders"),
        (
            "edge orders --host=other.test",
            0,
            "404, no route matches (the gateway does not serve this host); give another",
        ),
        ("edge audit --host=other.test", 0, "does not serve this host); add the service"),
        ("edge orders --header=host=other.test", 0, "the gateway does not serve this host"),
        ("edge orders --header=host=other.test --host=shop.example.com", 2, "two different hosts"),
        ("edge orders --path=/api/..%2fb", 0, "it answers 400"),
        ("edge orders --port=81", 1, "no listener on port 81 (available: 8080)"),
        ("edge audit", 1, "no rule of edge routes to audit"),
        ("web edge", 1, "edge is a gateway, and only passes calls on; run `weft explain edge SERVICE`"),
        ("web orders --port=8080", 2, "are for an ingress gateway"),
    ],
)
async def test_request_rejected_at_gateway_shows_no_service_decision(
    client: Client, explain, arguments: str, code: int, line: str
) -> None:
    await api_gateway(client)
    told = await explain(client, *arguments.split(), code=code)
    has(told, line)
    assert "orders allows" not in told and "orders refuses" not in told


async def test_tcp_listener_without_route_closes_connection(client: Client, explain) -> None:
    await client.put(REGISTER, {"Kind": "api-gateway", "Name": "edge"})
    await entry(client, "api-gateway", "edge", Listeners=[{"Name": "db", "Port": 5432, "Protocol": "tcp"}])
    has(await explain(client, "edge", "orders", "--host=any"), "it closes the connection")


async def test_explain_shows_401_when_route_rule_requires_missing_jwt(client: Client, explain) -> None:
    await entry(
        client,
        "jwt-provider",
        "corp",
        Audiences=["*"],
        JSONWebKeySet={"Remote": {"URI": "https://localhost:1/keys"}},
    )
    await api_gateway(client, JWT={"Providers": [{"Name": "corp"}]})
    has(await explain(client, "edge", "orders", "--path=/api/"), "it answers 401", "no token of corp")


@pytest.mark.parametrize("source", ["edge", "web"])
async def test_explain_claims_no_401_for_jwt_with_remote_keys(client: Client, explain, source) -> None:
    jwt = {"Providers": [{"Name": "corp"}]}
    await entry(
        client,
        "jwt-provider",
        "corp",
        Audiences=["*"],
        JSONWebKeySet={"Remote": {"URI": "https://localhost:1/keys"}},
    )
    await api_gateway(client, JWT=jwt)
    await entry(client, "service-intentions", "orders", JWT=jwt, Sources=[{"Name": "web", "Action": "allow"}])
    output = await explain(
        client, source, "orders", "--path=/api/", f"--header=Authorization: Bearer {token()}"
    )
    assert "is not known" in output and not re.search("(with|answers) 401", output), output


async def test_explain_reports_missing_ingress_gateway_instance_or_certificate(
    client: Client, explain
) -> None:
    await register(client, "orders")
    listeners = [
        {"Port": port, "Protocol": protocol, "Services": [{"Name": "orders"}]}
        for port, protocol in ((8080, "http"), (5432, "tcp"), (8443, "http"))
    ]
    listeners[2]["TLS"] = {"Enabled": True, "Certificates": [{"Name": "shop"}]}
    await entry(client, "ingress-gateway", "edge", Listeners=listeners)
    has(await explain(client, "edge", "orders", code=1), "gateway 'edge' has no replica")
    await client.put(REGISTER, {"Kind": "ingress-gateway", "Name": "edge"})
    has(await explain(client, "edge", "orders"), "port 8080", "host orders.ingress.*", "1 of 1 instance")
    has(await explain(client, "edge", "orders", "--port=5432"), "port 5432 as tcp", "a stream of bytes")
    has(await explain(client, "edge", "orders", "--port=8443"), "over TLS", "certificate shop is missing")


async def test_explain_shows_each_step_through_egress_gateway(client: Client, explain) -> None:
    async def shows(*lines: str) -> None:
        has(await explain(client, "web", "orders"), *lines)

    await client.put(REGISTER, OUTSIDE)
    await shows("or list it in a terminating-gateway entry")
    await client.put("/v1/config", LINK)
    await shows("terminating-gateway/out", "has no replica; run `weft gateway egress --service out`")
    await client.put(REGISTER, REPLICA)
    await shows("excluded: check service:out is critical")
    await set_check(client, "out", "passing")
    await shows("orders has no healthy instance behind it", "api.pay.example:443 is left out: not healthy")
    await set_check(client, "orders", "passing")
    await shows("requests go to 1 of 1 instance", "orders refuses it with 403: default deny")
    await allow(client, "web")
    await shows("orders allows the request", "intention web => orders", "api.pay.example:443 takes requests")
    await entry(client, "egress", "global", Rules=[{"Name": "other", "Hosts": ["other.example"]}])
    await shows(
        "orders refuses it with 403", "left out: not on the allow-list", "add a rule to egress/global"
    )
    has(await explain(client, "out", "orders", code=1), "run `weft explain CALLER SERVICE`")


async def test_explain_shows_each_step_of_call_from_peer(pair: Pair, explain) -> None:
    _, west = pair

    async def shows(*lines: str) -> str:
        has(told := await explain(west, "web@east", "orders"), *lines)
        return told

    await shows("not exported to east", "stops here: add orders to exported-services for east")
    await export(west, "east", "orders")
    await register_mesh_gateway(west, "")
    await shows("is exported to east", "no mesh gateway has an outside listener")
    await register_mesh_gateway(west, "192.0.2.2", "critical")
    await shows("192.0.2.2 port 8444 is critical", "stops here: no mesh gateway is healthy")
    await register_mesh_gateway(west, "192.0.2.2")
    assert "stops here" not in await shows("192.0.2.2 port 8444 is healthy")
    await set_check(west, "orders-sidecar-proxy", "critical")
    await shows("stops here: no instance of orders is healthy")


async def test_explain_shows_peer_call_through_egress_gateway(pair: Pair, explain) -> None:
    east, _ = pair
    await east.put("/v1/config", LINK)
    for it in (REPLICA, OUTSIDE):
        await east.put(REGISTER, it)
        await set_check(east, str(it["Name"]), "passing")
    await export(east, "west", "orders")
    told = await explain(east, "web@west", "orders")
    has(told, "no intention names this service of west", "leaves through egress gateway out")
    assert "stops here" not in told


async def test_explain_shows_mesh_gateway_forwarding_targets(pair: Pair, explain) -> None:
    east, west = pair
    await register_mesh_gateway(west, "")
    has(await explain(west, "border", "orders"), "it has no outside listener")
    await register_mesh_gateway(west, "192.0.2.2")
    has(await explain(west, "border", "orders"), "orders is not exported")
    await export(west, "east", "orders", "audit")
    has(await explain(west, "border", "orders"), "the outside listener", "127.0.0.1 port 21000")
    has(await explain(west, "border", "audit"), "audit has no instance")
    has(await explain(west, "border", "consul"), "set PeerThroughMeshGateways")
    has(await explain(west, "border", "web@north"), "no established peering north")
    has(await explain(west, "border", "web@east"), "east has no mesh gateway")
    has(await explain(west, "web@east", "border", code=1), "border is a gateway")
    await register_mesh_gateway(east, "192.0.2.1")
    await says(explain, "192.0.2.1 port 8444 is healthy", west, "border", "web@east")
