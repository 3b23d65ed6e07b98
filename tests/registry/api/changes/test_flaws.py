"""A setting that would narrow or guard something, and has no effect, is refused unless it is stored."""

import json

import pytest

from registry.local_services import validation
from registry.observe.proxies import ConnectedProxy, ProxyStatus
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.changes import entry, intentions, router
from tests.support.control_plane.old_entries import store_as_before
from tests.support.refusals import id_in
from weft.pb.mesh.v1.mesh_pb2 import DataPlane

pytestmark = pytest.mark.invariant("settings")

ALL = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
NO_ADMIN = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
RATE = {"PassiveHealthCheck": {"FailurePercent": 50}}
BY_QUERY = {
    "Name": "find",
    "RequestsPerSecond": 9,
    "Match": {"HTTP": {"QueryParam": [{"Name": "q", "Present": True}]}},
}
AUTHORISER = {"ExtAuthz": {"Service": "stock"}}
TCP_GATEWAY = {
    "Kind": "api-gateway",
    "Name": "edge",
    "Listeners": [{"Name": "a", "Port": 1, "Protocol": "tcp"}],
}


def permitting(*permissions):
    return entry("intentions", Sources=[{"Name": "web", "Permissions": permissions}])


def proxy_defaults(**settings):
    return {"Kind": "proxy-defaults", "Name": "global", "Config": settings}


async def answer(shop, path, body):
    status, *_, text = await shop.call("PUT", path, body, MANAGEMENT)
    return status, str(text)


@pytest.mark.parametrize(
    ("flawed", "words"),
    [
        (permitting(ALL, NO_ADMIN), "Permissions[1]: can never match"),
        (permitting({"Action": "deny", "Port": "admn"}, ALL), "no instance of orders has a port admn"),
        (entry("intentions", Sources=[{"Name": "a", "Peer": "dc1", "Permissions": [NO_ADMIN]}]), "cluster"),
        (intentions("alias", web="deny"), "redirected to orders"),
        (intentions("edge", web="deny"), "has no effect at an ingress gateway"),
        (entry("defaults", UpstreamConfig={"Defaults": RATE}), "FailurePercent: needs an Interval"),
        (entry("defaults", Protocol="tcp", MaxInboundRequests=5), "has no effect on TCP"),
        (entry("defaults", "edge", **AUTHORISER), "closes port 1"),
        (TCP_GATEWAY | AUTHORISER, "has no effect on the TCP port 1"),
        (router(PerTryTimeout="1s"), "set NumRetries"),
        (proxy_defaults(max_inbound_connections=5), "set MaxInboundConnections"),
        (proxy_defaults(limits={"max_connections": "few"}), "Config.limits"),
        (proxy_defaults(**RATE), "FailurePercent: needs an Interval"),
    ],
)
async def test_flaw_is_refused_when_new_and_accepted_when_stored(shop, monkeypatch, flawed, words):
    for written in TCP_GATEWAY, entry("resolver", "alias", Redirect={"Service": "orders"}):
        await shop.told("PUT", "/v1/config", written)
    status, text = await answer(shop, "/v1/config", flawed)
    assert status == 400 and words in text
    if "dc1" not in str(flawed):  # an apply translates that
        assert words in (await shop.plan(flawed))["Errors"][0]["Text"]
        assert (await answer(shop, "/v1/mesh/apply", {"Entries": [json.dumps(flawed)]}))[0] == 400
    await store_as_before(shop, monkeypatch, flawed)
    await shop.told("PUT", "/v1/config", flawed)
    await shop.apply(flawed | {"Meta": {"edited": "yes"}})


async def test_old_flaw_holds_up_no_deny_but_a_second_one_is_refused(shop, monkeypatch):
    flawed = permitting(ALL, NO_ADMIN)
    await store_as_before(shop, monkeypatch, flawed)
    exact = "/v1/connect/intentions/exact?destination=orders&source="
    await shop.told("PUT", exact + "jobs", {"Action": "deny"})
    await shop.told("PUT", exact + "web", {"Permissions": [ALL, NO_ADMIN]})
    await shop.told(
        "PUT", "/v1/config", flawed | {"Sources": [{"Name": "a", "Action": "deny"}, *flawed["Sources"]]}
    )
    assert (await answer(shop, exact + "stock", {"Permissions": [ALL, NO_ADMIN]}))[0] == 400


async def test_setting_that_narrows_nothing_or_waits_for_its_instance_is_accepted(shop):
    for written in (
        entry("resolver", "alias", Redirect={"Service": "orders"}),
        intentions("alias", web="allow"),
        permitting({"Action": "deny", "HTTP": {}}, NO_ADMIN, ALL),
        entry("defaults", Ports=[{"Name": "admin"}]),
        permitting({"Action": "deny", "Port": "admin"}, ALL),
        entry("defaults", "later", **AUTHORISER),
        proxy_defaults(max_inbound_connections=0, envoy_dogstatsd_url="udp://127.0.0.1:9125"),
    ):
        await shop.told("PUT", "/v1/config", written)


@pytest.mark.parametrize(
    "proxy",
    [
        {"EnvoyExtensions": [{"Name": "builtin/ext-authz"}]},
        {"MutualTLSMode": "strict"},
        {"Config": {"max_inbound_connections": 5}},
        {"Config": {"local_request_timeout_ms": "5s"}},
        {"Upstreams": [{"DestinationName": "orders", "LocalBindPort": 9, "Config": RATE}]},
    ],
)
async def test_registration_with_a_flaw_is_refused_unless_it_is_registered(shop, monkeypatch, proxy):
    request = (
        "/v1/agent/service/register",
        {"Name": "a", "Port": 1, "Connect": {"SidecarService": {"Proxy": proxy}}},
    )
    assert (await answer(shop, *request))[0] == 400
    with monkeypatch.context() as patch:
        patch.setattr(validation, "refuse_ineffective", lambda *_: None)
        await shop.told("PUT", *request)
    await shop.told("PUT", *request)


async def test_catalog_refuses_such_a_registration_unless_an_agent_has_accepted_it(shop):
    proxy = {"DestinationServiceName": "a", "EnvoyExtensions": [{"Name": "builtin/ext-authz"}]}
    service = {"Service": "a-proxy", "Kind": "connect-proxy", "Port": 2, "Proxy": proxy}
    body = {"Node": "n9", "Address": "10.0.0.9", "Service": service}
    operation = {"Service": {"Verb": "set", "Node": "n1", "Service": service}}
    for path, request in ("/v1/catalog/register", body), ("/v1/txn", [operation]):
        status, text = await answer(shop, path, request)
        assert (status != 200, "EnvoyExtensions: has no effect" in text) == (True, True)
    synced = await shop.client.call(
        "PUT", "/v1/catalog/register", body, X_Consul_Token=MANAGEMENT, X_Weft_Sync="1"
    )
    assert synced[0] == 200
    await shop.told("PUT", "/v1/catalog/register", body)


@pytest.mark.parametrize(
    ("plane", "limit", "named"),
    [
        ("grpc-go", entry("rate-limits", Limits=[{"Name": "all", "RequestsPerSecond": 9}]), "RateLimits"),
        ("grpc-go", entry("defaults", MaxInboundConnections=9), "MaxInboundConnections"),
        ("envoy", entry("defaults", MaxInboundRequests=9), "MaxInboundRequests"),
        ("envoy", entry("rate-limits", Limits=[BY_QUERY]), "the rate limit find"),
        ("envoy", entry("rate-limits", Limits=[{"Name": "all", "RequestsPerSecond": 9}]), ""),
    ],
)
async def test_new_limit_that_a_connected_proxy_lacks_needs_the_id(shop, monkeypatch, plane, limit, named):
    async def everywhere():
        status = ProxyStatus("dc1/n1/orders-1", "orders", "", 0)
        status.data_plane = DataPlane(name=plane)
        return [ConnectedProxy("n1", status)], []

    monkeypatch.setattr(shop.registry.proxies, "list_all", everywhere)
    risks = [row["Text"] for row in (await shop.plan(limit))["Warnings"] if row.get("Risk") == "unseen"]
    assert risks == ([f"this sets {named}, which {plane} does not apply, for orders"] if named else [])
    status, text = await answer(shop, "/v1/config?effect", limit)
    if named:
        assert (status, risks[0] in text) == (409, True)
        status, text = await answer(shop, f"/v1/config?effect&accept={id_in(text)}", limit)
    assert status == 200, text
    assert (await answer(shop, "/v1/config?effect", limit | {"Meta": {"a": "b"}}))[0] == 200
