"""A setting that would narrow or guard something, and has no effect, is refused unless it is stored."""

import json

import pytest

from registry.local_services import registrations
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.changes import entry, intentions, router
from tests.support.control_plane.old_entries import store_as_before

pytestmark = pytest.mark.invariant("settings")

ALL = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
NO_ADMIN = {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}
RATE = {"PassiveHealthCheck": {"FailurePercent": 50}}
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
        patch.setattr(registrations, "refuse_ineffective", lambda *_: None)
        await shop.told("PUT", *request)
    await shop.told("PUT", *request)
