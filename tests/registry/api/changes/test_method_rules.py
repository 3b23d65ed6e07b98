"""What plans, writes and experiments say about rules and the gRPC methods that were seen."""

import pytest

from sidecar.control_plane.measurements import LoadMeter
from sidecar.telemetry.counters import INJECTED
from sidecar.telemetry.stats import Telemetry
from tests.registry.api.changes.seen_methods import (
    CHECK,
    EMPTY,
    GET,
    allow,
    called,
    deny,
    grpc,
    permissions,
    with_old_sidecar,
)
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.changes import entry, router
from weft.protocol.warning_header import WARNINGS

REST = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
NEAREST = f"Cart/Empty matches no gRPC method that was seen; the nearest is {EMPTY}"
BETA = {"HTTP": {"Header": [{"Name": "beta", "Present": True}]}}


def gateway_route(**rule):
    rules = [{"Services": [{"Name": "orders"}], **rule}]
    return {"Kind": "http-route", "Name": "site", "Parents": [{"Name": "edge"}], "Rules": rules}


def entries_matching(method):
    match, rate = {"Name": "a", "Match": grpc(method)}, {"RequestsPerSecond": 100}
    return [
        permissions(deny(method), REST),
        entry("router", Routes=[{"Match": {"HTTP": {"PathRegex": f"/{method}"}}}]),
        entry("rate-limits", Limits=[match | rate]),
        entry("faults", Faults=[match | {"Reset": True, "EndsAt": "2020-01-01T00:00:00Z"}]),
        entry("defaults", RateLimits={"InstanceLevel": {"Routes": [{"PathExact": f"/{method}"} | rate]}}),
        gateway_route(Matches=[{"Path": {"Match": "prefix", "Value": f"/{method}"}}]),
    ]


async def warned(shop, words, *entries, **options):
    return [it["Text"] for it in (await shop.plan(*entries, **options))["Warnings"] if words in it["Text"]]


async def header_of(shop, path, body):
    status, headers, text = await shop.client.call("PUT", path, body, X_Consul_Token=MANAGEMENT)
    assert status == 200, text
    return headers.get(WARNINGS, "")


async def test_each_kind_of_rule_is_named_once_with_the_nearest_method(shop):
    await called(shop, GET, "Card/Empt")
    await called(shop, EMPTY, by="jobs")
    assert not await warned(shop, "matches no", *entries_matching(EMPTY))
    for it in entries_matching("Cart/Empty"):
        assert len(await warned(shop, NEAREST, it)) == 1, it
        assert NEAREST in await header_of(shop, "/v1/config", it)
        assert not await warned(shop, NEAREST, it | {"Meta": {"a": "b"}})
    path = "/v1/connect/intentions/exact?source=jobs&destination=orders"
    header = await header_of(shop, path, {"Permissions": [allow("Cart/Empty")]})
    assert NEAREST in header and f"calls of {EMPTY} would be denied" in header


async def test_strict_apply_refuses_only_an_unmatched_deny_and_only_on_request(shop):
    await called(shop, GET, EMPTY)
    for query, rule, accept, status in (
        ("?unmatched", deny("Cart/Empty"), [], 409),
        ("?unmatched", deny("Cart/Empty"), ["unmatched"], 200),
        ("?unmatched", allow("Cart/Empty"), [], 200),
        ("", deny("Cart/Get"), [], 200),
    ):
        plan = await shop.plan(permissions(rule, REST))
        body = {"Entries": [permissions(rule, REST)], "Strict": True, "Accept": [*accept, plan["Accept"]]}
        assert (await shop.call("PUT", f"/v1/mesh/apply{query}", body))[0] == status


async def test_plan_says_what_the_record_cannot_tell(shop):
    misspelt = permissions(deny("Cart/Empty"), {"Action": "allow", "HTTP": {"PathPrefix": "/items"}})
    assert "No gRPC method was seen at orders" in str((await shop.plan(misspelt))["Notes"])
    await called(shop, EMPTY, open_tcp=1)
    (text,) = await warned(shop, "matches no", misspelt)
    assert "Permissions[0]" in text and "some calls have no known method" in text
    assert await warned(shop, "calls without a known gRPC method may be denied", permissions(allow(EMPTY)))


async def test_plan_lists_the_calls_of_each_rule_and_those_newly_denied(shop):
    await called(shop, GET, EMPTY)
    await called(shop, EMPTY, by="jobs")
    rules = permissions(deny("/Empty"), deny(GET) | BETA, REST)
    routes = entry("router", Routes=[{"Match": grpc(EMPTY)}, {"Match": grpc("shop.Cart/")}, {}])
    matches = (await shop.plan(rules, routes))["Matches"]
    assert [it["Text"] for it in matches] == [
        f"Sources[0].Permissions[0]: matches {EMPTY} (web)",
        f"Sources[0].Permissions[1]: may match {GET} (web)",
        f"Sources[0].Permissions[2]: matches {GET} (web)",
        f"Routes[0]: matches {EMPTY} (jobs, web)",
        f"Routes[1]: matches {GET} (web)",
        "Routes[2]: matches none",
    ]
    assert matches[0]["Calls"] == [{"Source": "web", "Method": EMPTY}]
    assert [it.partition(";")[0] for it in await warned(shop, "be denied", rules)] == [
        f"web → orders: calls of {EMPTY} would be denied",
        f"web → orders: calls of {GET} may be denied",
    ]
    await shop.apply(rules)
    assert not await warned(shop, "be denied", permissions(allow(GET)))


@pytest.mark.parametrize(
    ("rules", "denied"),
    [
        ([allow(GET)], {EMPTY}),
        ([allow("/Empty"), REST | {"Action": "deny"}], {GET}),
        ([allow("shop.Cart/"), deny("grpc.health.v1.Health/")], {CHECK}),
        ([deny("shop.Cart/"), allow(GET)], {GET, EMPTY, CHECK}),
        ([{"Action": "allow", "HTTP": {"Methods": ["GET"]}}], {GET, EMPTY, CHECK}),
        (
            [{"Action": "deny", "HTTP": {"PathPrefix": "/SHOP.CART/E", "CaseInsensitive": True}}, REST],
            {EMPTY},
        ),
    ],
)
async def test_plan_and_sidecar_deny_the_same_methods(shop, rules, denied):
    await called(shop, GET, EMPTY, CHECK)
    plan = await shop.plan(permissions(*rules))
    await shop.apply(permissions(*rules))
    for method in GET, EMPTY, CHECK:
        request = {"Source": "web", "Destination": "orders", "Method": "POST", "Path": f"/{method}"}
        is_refused = "refuses it with 403" in str(await shop.told("POST", "/v1/mesh/explain", request))
        assert (f"{method} would be denied" in str(plan["Warnings"])) == is_refused == (method in denied)
    for rule, matches in zip(rules, plan["Matches"], strict=True):
        assert all((it["Method"] in denied) == (rule["Action"] == "deny") for it in matches["Calls"])


async def test_plan_hides_the_callers_and_services_that_the_token_may_not_read(shop):
    await shop.apply(entry("resolver", Failover={"*": {"Service": "stock"}}))
    await called(shop, GET, by="jobs")
    await called(shop, EMPTY, to="stock")
    token = await shop.secret('service "orders" { policy = "write" }')
    routes = entry("router", Routes=[{"Match": grpc("Cart/Empty")}, {}])
    shown = str(await shop.plan(routes, permissions(allow("a.B/C"), source="*"), token=token))
    assert GET in shown and "jobs" not in shown and EMPTY not in shown


@pytest.mark.parametrize("retry", [{"RetryOn": ["5xx"]}, {"RetryOnStatusCodes": [503]}])
async def test_retry_on_http_status_is_named_only_on_a_grpc_route(shop, retry):
    advice = 'never fires for a gRPC status; add "unavailable" to RetryOn'
    assert not await warned(shop, advice, router(**retry))
    assert await warned(shop, advice, router(**retry), entry("defaults", Protocol="grpc"))
    assert await warned(shop, advice, entry("router", Routes=[{"Match": grpc(GET), "Destination": retry}]))
    await called(shop, GET)
    assert await warned(shop, advice, gateway_route(Filters={"RetryFilter": retry}))
    assert not await warned(shop, advice, router(**retry | {"RetryOn": ["5xx", "unavailable"]}))
    assert "never fires" in await header_of(shop, "/v1/config", router(**retry))


async def test_experiment_says_what_it_has_injected(shop):
    async def effect():
        (row,) = await shop.get("chaos/experiments")
        return row["Injected"], row["Effect"]

    await called(shop, EMPTY)
    shop.now += 3600
    body = {"Name": "slow", "Service": "orders", "Fault": {"Reset": True, "Match": grpc("Cart/Empty")}}
    assert NEAREST in await header_of(shop, "/v1/mesh/chaos/experiment", body)
    assert await effect() == (0, f"It has injected nothing: {NEAREST}.")
    with with_old_sidecar(shop, "orders"):
        assert (await effect())[0] is None
    meter = LoadMeter(telemetry := Telemetry())
    for instance, fault, injected in (
        ("stock-1", "slow", 0),
        ("orders-1", "other", None),
        ("orders-1", "slow", 2),
        ("orders-2", "slow", 4),
    ):
        telemetry.count(INJECTED, "web", fault).value += 2
        shop.deliver(instance, "web", meter.collect())
        assert (await effect())[0] == injected
    await shop.told("DELETE", "/v1/mesh/chaos/experiment/slow")
    await shop.told("PUT", "/v1/mesh/chaos/experiment", body)
    assert (await effect())[0] == 0
