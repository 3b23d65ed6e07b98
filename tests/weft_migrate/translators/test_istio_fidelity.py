"""An Istio resource counts as whole only if its callers get the same answers."""

import pytest

from weft_migrate.translators.documents import Document
from weft_migrate.translators.istio.inventory import Options
from weft_migrate.translators.istio.translate import translate
from weft_migrate.translators.plan import Target

TO_API = [{"destination": {"host": "api"}}]
INJECT = "sidecar.istio.io/inject"
SETS_PROTO = {"route": TO_API, "headers": {"request": {"set": {"X-Forwarded-Proto": "https", "a": "b"}}}}


def resource(kind, name, **spec):
    return {"apiVersion": "networking.istio.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def pod(app, account="", labels=(), annotations=None, **spec):
    metadata = {"labels": {"app": app, **dict(labels)}, "annotations": annotations}
    template = {"metadata": metadata, "spec": {"serviceAccountName": account or app, **spec}}
    return resource("Deployment", account or app, template=template)


def namespace(labels):
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default", "labels": labels}}


def policy(*rules, action="ALLOW"):
    return resource(
        "AuthorizationPolicy", "p", selector={"matchLabels": {"app": "api"}}, action=action, rules=list(rules)
    )


def of(account):
    return {"from": [{"source": {"principals": [f"cluster.local/ns/default/sa/{account}"]}}]}


def gateway(name, host, protocol="HTTP", ingress="main"):
    servers = [{"port": {"number": 80, "protocol": protocol}, "hosts": [host]}]
    return resource("Gateway", name, selector={"istio": ingress}, servers=servers)


def routes(*http, name="v", hosts=("api",), gateways=()):
    return resource("VirtualService", name, hosts=list(hosts), gateways=list(gateways), http=list(http))


def planned(*resources, **options):
    return translate([Document("m", it) for it in (pod("api"), *resources)], Options(**options), Target())


def action(plan, caller="web"):
    found = {it["Name"]: it["Action"] for it in plan.items["service-intentions", "api"]["Sources"]}
    return found.get(caller, found.get("*"))


def fate(plan, kind):
    return " and ".join(sorted(plan.count_outcomes()[kind]))


@pytest.mark.parametrize(
    ("said", "expected"),
    [
        (policy(of("web")), ("deny", "partial")),
        (policy(of("guest"), action="DENY"), ("deny", "partial")),
        (policy(of("web"), of("guest")), ("allow", "whole")),
    ],
)
def test_workload_with_two_service_accounts_gets_only_access_allowed_to_both(said, expected):
    plan = planned(pod("web"), pod("web", "guest"), said)
    assert (action(plan), fate(plan, "AuthorizationPolicy")) == expected


@pytest.mark.parametrize("rule", [of("web"), {"from": [{"source": {"principals": ["*"]}}]}])
@pytest.mark.parametrize(
    ("parts", "expected"),
    [
        ([pod("web", annotations={INJECT: "false"})], "deny"),
        ([pod("web", labels={INJECT: "false"})], "deny"),
        ([pod("web", hostNetwork=True)], "deny"),
        ([pod("web"), namespace({})], "deny"),
        ([pod("web", labels={INJECT: "true"}), namespace({"istio-injection": "disabled"})], "deny"),
        ([pod("web", labels={INJECT: "true"}), namespace({})], "allow"),
        ([pod("web"), namespace({"istio.io/rev": "a"})], "allow"),
        ([pod("web"), namespace({"istio.io/dataplane-mode": "ambient"})], "allow"),
        ([pod("web", labels={INJECT: "false"}, containers=[{"name": "istio-proxy"}])], "allow"),
    ],
)
def test_principal_rules_match_only_workloads_with_sidecar(parts, expected, rule):
    assert action(planned(*parts, policy(rule))) == expected
    assert action(planned(*parts, policy(rule), identities=[("web", "web")])) == "allow"


def test_strict_mtls_becomes_deny_for_workload_without_sidecar():
    plan = planned(pod("web", hostNetwork=True), resource("PeerAuthentication", "s", mtls={"mode": "STRICT"}))
    assert (action(plan), action(plan, "other")) == ("deny", None)
    assert fate(plan, "Deployment") == "partial and whole"


def test_path_authorization_policy_enables_keep_slashes_and_plan_warns_of_resets():
    plan = planned(policy({"to": [{"operation": {"paths": ["/admin*"]}}]}, action="DENY"))
    assert plan.items["service-defaults", "api"]["KeepSlashes"]
    assert fate(plan, "AuthorizationPolicy") == "whole"
    assert [it.resource for it in plan.notes if "reset" in it.text] == [""]


def test_x_forwarded_header_edit_is_moved_to_gateway_route():
    plan = planned(gateway("g", "*"), routes(SETS_PROTO, hosts="*", gateways="g"))
    (rule,) = plan.items["http-route", "g.80._"]["Rules"]
    assert rule["Filters"]["Headers"] == [{"Set": {"X-Forwarded-Proto": "https"}}]
    (route,) = plan.items["service-router", "g.80._"]["Routes"]
    assert route["Destination"]["RequestHeaders"] == {"Set": {"a": "b"}}
    assert fate(plan, "VirtualService") == "whole"


@pytest.mark.parametrize("gateways", ["", "g"])
def test_untranslatable_header_edit_is_omitted(gateways):
    some = SETS_PROTO | {"match": [{"uri": {"prefix": "/a"}}]}
    plan = planned(gateway("g", "*"), routes(some, {"route": TO_API}, gateways=gateways))
    assert "X-Forwarded-Proto" not in str(plan.items)
    assert fate(plan, "VirtualService") == "partial"


@pytest.mark.parametrize(
    ("test", "condition", "expected"),
    [
        ({"exact": "a%40b"}, {"Exact": "a@b"}, "whole"),
        ({"prefix": "a%40"}, {"Regex": "a@.*"}, "whole"),
        ({"regex": "a%40.*"}, {"Regex": "a%40.*"}, "partial"),
    ],
)
def test_query_parameter_match_is_percent_decoded(test, condition, expected):
    plan = planned(routes({"match": [{"queryParams": {"q": test}}], "route": TO_API}, {"route": TO_API}))
    match = plan.items["service-router", "api"]["Routes"][0]["Match"]
    assert match["HTTP"]["QueryParam"] == [{"Name": "q", **condition}]
    assert fate(plan, "VirtualService") == expected


@pytest.mark.parametrize(("prefixes", "expected"), [(["/v1"], "partial"), (["/v1/", "/v1"], "whole")])
def test_rewrite_producing_double_slash_counts_as_partially_migrated(prefixes, expected):
    route = {"match": [{"uri": {"prefix": it}} for it in prefixes], "rewrite": {"uri": "/"}, "route": TO_API}
    assert fate(planned(routes(route, {"route": TO_API})), "VirtualService") == expected


def test_gateway_resources_for_same_ingress_are_merged_with_per_host_routes():
    plan = planned(
        gateway("g", "a.test"),
        gateway("h", "b.test"),
        gateway("i", "*", "TCP"),
        routes({"route": TO_API}, hosts="*", gateways="g"),
        routes({"route": [{"destination": {"host": "web"}}]}, name="w", hosts="*", gateways="h"),
    )
    assert [it.name for it in plan.items if it.kind == "api-gateway"] == ["g"]
    for host, service in (("a.test", "api"), ("b.test", "web")):
        entry = plan.items["http-route", f"g.80.{host}"]
        assert (entry["Hostnames"], entry["Parents"][0]["Name"]) == ([host], "g")
        (route,) = plan.items["service-router", f"g.80.{host}"]["Routes"]
        assert route["Destination"]["Service"] == service
    assert plan.count_outcomes()["Gateway"] == {"whole": 2, "partial": 1}


def test_two_ingresses_on_same_port_get_note_to_bind_separate_addresses():
    plan = planned(gateway("g", "*"), gateway("h", "*", ingress="other"))
    assert [it.resource for it in plan.notes if "--bind" in it.text] == ["Gateway/g", "Gateway/h"]


def test_dropped_service_settings_get_specific_advice():
    service = resource("Service", "far", type="ExternalName", externalName="a.test") | {"apiVersion": "v1"}
    entry = resource("ServiceEntry", "e", location="MESH_INTERNAL", hosts=["b.test"], addresses=["10.0.0.1"])
    assert "no such setting" not in str(planned(service, entry).notes)
