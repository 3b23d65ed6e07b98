"""Istio's resources. A model of Istio's authorization checks that no plan allows more."""

import random
import re
from fnmatch import fnmatchcase
from itertools import product

import pytest

from registry.filter.expression import compile_filter
from registry.filter.rows import HEALTH_ENTRY
from tests.weft_migrate.translators.istio_resources import TO_API, resource, workload
from weft_migrate.translators.documents import Document
from weft_migrate.translators.istio.inventory import Options
from weft_migrate.translators.istio.translate import translate
from weft_migrate.translators.plan import Target

ON_API = {"matchLabels": {"app": "api"}}


def planned(*resources, **options):
    return translate([Document("mesh.yaml", it) for it in resources], Options(**options), Target())


def places(plan, level):
    return [f"{it.resource} {it.field}".strip() for it in plan.notes if it.level == level]


def test_each_http_match_becomes_route_with_istio_default_retries():
    targets = [{"destination": {"host": "api", "subset": it}, "weight": 1} for it in ("V_1", "v2")]
    route = {"match": [{"uri": {"prefix": "/a"}}, {"uri": {"exact": "/b"}}], "route": targets}
    route |= {
        "rewrite": {"uri": "/"},
        "mirror": {"host": "shadow"},
        "corsPolicy": {"maxAge": "1h"},
        "novel": 1,
    }
    plan = planned(resource("VirtualService", "v", hosts=["api"], http=[route]))
    first, second, _ = plan.items["service-router", "api"]["Routes"]
    assert first["Destination"] == second["Destination"]
    assert first["Destination"] == {
        "Service": "api.r1",
        "PrefixRewrite": "/",
        "NumRetries": 2,
        "RetryOn": ["connect-failure", "refused-stream", "unavailable", "cancelled"],
        "RetryBodyBytes": 2**20,
        "Mirrors": [{"Service": "shadow"}],
    }
    assert list(plan.items["service-resolver", "api"]["Subsets"]) == ["v-1", "v2"]
    assert places(plan, "dropped") == [
        f"VirtualService/v spec.http[0].{it}" for it in ("corsPolicy", "novel")
    ]


def test_direct_response_route_does_not_reach_service():
    blocked = {"match": [{"uri": {"prefix": "/admin"}}], "directResponse": {"status": 403}}
    unclear = blocked | {"match": [{"sourceLabels": {"app": "x"}}]}
    plan = planned(resource("VirtualService", "v", hosts=["api"], http=[blocked, unclear, {"route": TO_API}]))
    assert plan.items["service-router", "api"]["Routes"][0]["Destination"] == {"Service": "no-route"}
    assert places(plan, "wider") == [f"VirtualService/v spec.http{it}" for it in ("[0]", "[1].match[0]")]


def test_subset_labels_become_filter_matching_migrated_workload():
    labels = {"app.kubernetes.io/part-of": "1.10"}
    rule = resource("DestinationRule", "d", host="api", subsets=[{"name": "x", "labels": labels}])
    plan = planned(rule, workload("api", **labels), workload("api"))
    keeps = compile_filter(plan.items["service-resolver", "api"]["Subsets"]["x"]["Filter"], HEALTH_ENTRY)
    assert [name for name, it in plan.definitions.items() if keeps({"Service": it})] == ["api-1.10.json"]


def test_traffic_policy_becomes_resolver_settings_and_upstream_overrides():
    policy = {
        "outlierDetection": {"consecutive5xxErrors": 7},
        "loadBalancer": {"consistentHash": {"httpHeaderName": "u"}},
    }
    plan = planned(resource("DestinationRule", "d", host="api", trafficPolicy=policy), workload("web"))
    assert plan.items["service-resolver", "api"]["LoadBalancer"] == {
        "Policy": "ring_hash",
        "HashPolicies": [{"Field": "header", "FieldValue": "u"}],
    }
    assert plan.items["service-defaults", "web"]["UpstreamConfig"]["Overrides"] == [
        {"Name": "api", "PassiveHealthCheck": {"Consecutive5xx": 7, "MaxEjectionPercent": 10}}
    ]


def test_fault_is_migrated_only_with_end_time():
    fault = {"delay": {"fixedDelay": "7s", "percentage": {"value": 0.5}}}
    service = resource("VirtualService", "v", hosts=["api"], http=[{"route": TO_API, "fault": fault}])
    assert places(planned(service), "dropped") == ["VirtualService/v spec.http[0].fault"]
    (found,) = planned(service, faults_until="2030-01-01T00:00:00Z").items["service-faults", "api"]["Faults"]
    assert (found["Percent"], found["Delay"]) == (0.5, {"Fixed": "7s"})


def test_gateway_server_with_unsupported_tls_mode_is_omitted():
    servers = [
        {"port": {"number": port, "protocol": "HTTPS"}, "hosts": ["./*.example"], "tls": {"mode": mode}}
        for port, mode in ((443, "SIMPLE"), (444, "MUTUAL"))
    ]
    plan = planned(
        resource("Gateway", "g", servers=servers),
        resource("VirtualService", "v", hosts=["a.example"], gateways=["g"], http=[{"route": TO_API}]),
        resource(
            "VirtualService",
            "v",
            "other",
            hosts=["b.example"],
            gateways=["default/g"],
            http=[{"route": TO_API}],
        ),
    )
    assert [it["Port"] for it in plan.items["api-gateway", "g"]["Listeners"]] == [443]
    assert sorted(map(str, plan.items)) == [
        "api-gateway/g",
        "http-route/g.443.a.example",
        "service-router/g.443.a.example",
    ]


def test_request_principal_becomes_jwt_requirement():
    rule = {"from": [{"source": {"requestPrincipals": ["https://id/ada"]}}]}
    plan = planned(
        resource(
            "RequestAuthentication", "id", jwtRules=[{"issuer": "https://id", "jwksUri": "https://id/k"}]
        ),
        resource("AuthorizationPolicy", "p", selector=ON_API, rules=[rule]),
    )
    (permission,) = plan.items["service-intentions", "api"]["Sources"][0]["Permissions"]
    assert permission["JWT"]["Providers"] == [
        {"Name": "id", "VerifyClaims": [{"Path": ["sub"], "Value": "ada"}]}
    ]
    assert plan.items["jwt-provider", "id"]["Audiences"] == ["*"]
    assert any("Set Audiences" in note.text for note in plan.notes)


@pytest.mark.parametrize(
    "spec",
    [
        {},
        {"action": "CUSTOM", "provider": {"name": "opa"}, "rules": [{}]},
        {"rules": [{"to": [{"operation": {"methods": ["not a method"]}}]}]},
        {"rules": [{"form": [{"source": {"namespaces": ["x"]}}]}]},
        {"rules": [{"from": [{"source": {"requestPrincipals": ["*"]}}]}]},
    ],
)
def test_untranslatable_authorization_policy_becomes_deny(spec):
    plan = planned(workload("api"), resource("AuthorizationPolicy", "p", **spec))
    assert plan.items["service-intentions", "api"]["Sources"] == [{"Name": "*", "Action": "deny"}]


@pytest.mark.parametrize(
    "guard",
    [
        resource("EnvoyFilter", "x"),
        resource("AuthorizationPolicy", "x", selector={"matchLabels": {"tier": "db"}}),
        resource("AuthorizationPolicy", "x", targetRefs=[{"name": "api"}]),
    ],
)
def test_dropped_security_resource_is_reported_as_loosening_access(guard):
    assert f"{guard['kind']}/x" in places(planned(workload("api"), guard), "wider")


CALLERS = {"web": ("default", "web"), "job.ops": ("ops", "job"), "unlisted": ("ops", "unlisted")}
PRINCIPALS = [
    *(f"cluster.local/ns/{it}/sa/{name}" for it, name in CALLERS.values()),
    "*",
    "*/sa/web",
    "cluster.local/ns/ops/*",
]
SOURCES = {
    "principals": PRINCIPALS,
    "notPrincipals": PRINCIPALS,
    "namespaces": ["ops", "def*"],
    "notNamespaces": ["ops"],
    "ipBlocks": ["10.0.0.1", "10.0.0.2"],
}
OPERATIONS = {
    "methods": ["GET", "POST", "*"],
    "paths": ["/a", "/a*", "*/b", "*"],
    "notPaths": ["/a"],
    "notMethods": ["GET"],
}


def istio_allows(policies, facts):
    def holds(tests):
        return all(
            fnmatchcase(facts[key.lower().removeprefix("not")], pattern) != key.startswith("not")
            for key, (pattern,) in tests.items()
        )

    def matches(action):
        rules = (it["spec"]["rules"][0] for it in policies if it["spec"]["action"] == action)
        return [holds(it["from"][0]["source"]) and holds(it["to"][0]["operation"]) for it in rules]

    return not any(matches("DENY")) and any(matches("ALLOW") or [True])


def weft_allows(sources, caller, method, path):
    source = next(it for it in sources if it["Name"] in (caller, "*"))
    for it in source.get("Permissions", ()):
        http = it["HTTP"]
        pattern = http.get("PathRegex") or http.get("PathExact") or http.get("PathPrefix", "") + ".*"
        if re.fullmatch(pattern, path) and method in http.get("Methods", [method]):
            return it["Action"] == "allow"
    return source.get("Action") == "allow"


@pytest.mark.system
def test_migrated_intentions_never_widen_access_and_report_any_narrowing():
    chance = random.Random(1)

    def some(tests):
        return {it: [chance.choice(tests[it])] for it in chance.sample(list(tests), chance.randrange(3))}

    def policy(name):
        rule = {"from": [{"source": some(SOURCES)}], "to": [{"operation": some(OPERATIONS)}]}
        return resource(
            "AuthorizationPolicy",
            name,
            selector=ON_API,
            action=chance.choice(["ALLOW", "DENY"]),
            rules=[rule],
        )

    for _ in range(300):
        policies = [policy(f"p{it}") for it in range(chance.randint(1, 3))]
        plan = planned(workload("api"), workload("web"), workload("job", "ops"), *policies)
        levels = {it.level for it in plan.notes if it.resource.startswith("AuthorizationPolicy")}
        for caller, method, path in product(CALLERS, ("GET", "POST"), ("/a", "/a/b", "/c")):
            namespace, account = CALLERS[caller]
            facts = {"principals": f"cluster.local/ns/{namespace}/sa/{account}", "namespaces": namespace}
            before = istio_allows(
                policies, facts | {"methods": method, "paths": path, "ipblocks": "10.0.0.1"}
            )
            after = weft_allows(plan.items["service-intentions", "api"]["Sources"], caller, method, path)
            is_told = "dropped" in levels or (levels and caller == "unlisted")
            assert after == before or (before and is_told), (policies, caller, method, path)


def service(name, namespace="default", ports=(("http", 80),), **spec):
    ports = [{"name": word, "port": number} for word, number in ports]
    return resource("Service", name, namespace, **{"selector": {"app": name}, "ports": ports} | spec) | {
        "apiVersion": "v1"
    }


def ruled(policy, *more, protocol="http", namespace="default"):
    host = "api.default.svc.cluster.local"
    rule = resource("DestinationRule", "d", namespace, host=host, trafficPolicy=policy)
    return planned(rule, service("api", ports=[(protocol, 80)]), workload("api"), workload("web"), *more)


def overrides(plan, caller="web"):
    return plan.items.get(("service-defaults", caller), {}).get("UpstreamConfig", {}).get("Overrides")


POOL = {"connectionPool": {"tcp": {"maxConnections": 10}}}
TEN = [{"Name": "api", "Limits": {"MaxConcurrentRequests": 10}}]


@pytest.mark.parametrize(
    ("protocol", "expected", "inbound", "fate"),
    [
        ("http", TEN, None, "partial"),
        ("any", TEN, None, "partial"),
        ("grpc", None, None, "whole"),
        ("tcp", None, 10, "partial"),
    ],
)
def test_connection_limit_is_translated_per_protocol(protocol, expected, inbound, fate):
    plan = ruled(POOL, protocol=protocol)
    assert (overrides(plan), plan.count_outcomes()["DestinationRule"]) == (expected, {fate: 1})
    assert plan.items["service-defaults", "api"].get("MaxInboundConnections") == inbound


def test_port_level_settings_replace_traffic_policy():
    assert (
        overrides(ruled({"outlierDetection": {}, "portLevelSettings": [{"port": {"number": 80}} | POOL]}))
        == TEN
    )


def test_traffic_policy_also_applies_to_gateway():
    servers = [{"port": {"number": 80, "protocol": "HTTP"}, "hosts": ["*"]}]
    assert overrides(ruled(POOL, resource("Gateway", "g", servers=servers)), "g") == TEN


def test_destination_rule_of_other_namespace_applies_only_to_callers_there():
    plan = ruled(POOL, workload("job", "ops"), namespace="ops")
    assert (overrides(plan), overrides(plan, "job.ops")) == (None, TEN)


def test_second_destination_rule_is_dropped_and_first_still_applies():
    plan = ruled(POOL, resource("DestinationRule", "e", host="api", trafficPolicy=POOL))
    assert overrides(plan) == TEN
    assert "DestinationRule/e spec.trafficPolicy" in places(plan, "dropped")


def test_all_service_ports_are_migrated_with_routes_and_policies():
    def named(kind, group, **spec):
        return {"apiVersion": f"{group}.istio.io/v1", "kind": kind, "metadata": {"name": "api"}, "spec": spec}

    slow = {"match": [{"port": 81}], "timeout": "9s", "route": [{"destination": {"host": "api"}}]}
    plan = planned(
        service("api", ports=[("http", 80), ("grpc", 81), ("tcp-admin", 82)]),
        workload("api"),
        named("VirtualService", "networking", hosts=["api"], http=[slow]),
        named(
            "AuthorizationPolicy",
            "security",
            action="DENY",
            rules=[{"to": [{"operation": {"ports": ["82"]}}]}],
        ),
    )
    assert not places(plan, "dropped")
    assert "tcp-admin" in str(plan.definitions["api.json"])
    ports = plan.items["service-defaults", "api"]["Ports"]
    assert [(it["Protocol"], it.get("VirtualPort")) for it in ports] == [
        ("http", None),
        ("grpc", 81),
        ("tcp", 82),
    ]
    route = plan.items["service-router", "api"]["Routes"][-1]
    assert (route["Port"], route["Destination"]["RequestTimeout"]) == ("grpc", "9s")
    permissions = plan.items["service-intentions", "api"]["Sources"][-1]["Permissions"]
    assert {it["Port"]: it["Action"] for it in permissions} == {
        "http": "allow",
        "grpc": "allow",
        "tcp-admin": "deny",
    }


def test_short_name_gets_alias_only_if_unambiguous():
    one = service("api", "staging"), workload("api", "staging")
    names = ["api.staging", "api.staging.svc", "api.staging.svc.cluster.local"]
    assert planned(*one).aliases == dict.fromkeys(["api", *names], "api.staging")
    both = planned(*one, service("api"), workload("api")).aliases
    assert both == dict.fromkeys(names, "api.staging") | {
        it.replace("staging", "default"): "api" for it in names
    }


def test_transparent_proxies_get_distinct_outbound_ports():
    found = planned(workload("a"), workload("b"), workload("c")).definitions.values()
    assert [it["Connect"]["SidecarService"]["Proxy"].get("TransparentProxy") for it in found] == [
        None,
        {"OutboundListenerPort": 15101},
        {"OutboundListenerPort": 15102},
    ]


def test_workload_not_matching_service_selector_is_not_registered_under_service():
    versions = (workload("api", version=it) for it in ("v1", "v2"))
    plan = planned(service("api", selector={"app": "api", "version": "v1"}), *versions)
    assert [it["ID"] for it in plan.definitions.values() if it["Name"] == "api"] == ["api-v1"]


@pytest.mark.parametrize(
    "lost",
    [
        service("db"),
        resource(
            "VirtualService",
            "v",
            hosts=["api"],
            http=[{"match": [{"method": {"exact": "get"}}], "route": TO_API}, {"route": TO_API}],
        ),
        service("db", selector={"app": "api"}, clusterIP="None"),
        resource("ServiceEntry", "e", hosts=["a.example"], location="MESH_INTERNAL", resolution="DNS"),
        resource("DestinationRule", "d", host="api.default"),
        resource(
            "VirtualService", "v", hosts=["api"], http=[{"route": [{"destination": {"host": "a.example"}}]}]
        ),
        resource(
            "VirtualService", "v", hosts=["api"], http=[{"match": [{"uri": {"exact": "/"}}], "route": TO_API}]
        ),
    ],
)
def test_resource_whose_behavior_changes_is_not_counted_as_fully_migrated(lost):
    assert "whole" not in planned(workload("api"), lost).count_outcomes()[lost["kind"]]


def test_a_host_of_a_virtual_service_gets_an_alias():
    plan = planned(
        workload("api"), resource("VirtualService", "v", hosts=["a.example"], http=[{"route": TO_API}])
    )
    assert plan.aliases["a.example"] == "a.example"


def test_external_host_with_routes_uses_gateway_and_keeps_tls():
    ports = [{"number": 443, "protocol": "HTTPS"}, {"number": 80, "protocol": "HTTP"}]
    to = [{"destination": {"host": "a.example", "port": {"number": 443}}}]
    policy = {"portLevelSettings": [{"port": {"number": 443}, "tls": {"mode": "SIMPLE"}}]}
    plan = planned(
        resource("ServiceEntry", "e", hosts=["a.example", "b.example"], ports=ports),
        resource("VirtualService", "v", hosts=["a.example"], http=[{"route": to}]),
        resource("DestinationRule", "d", host="a.example", trafficPolicy=policy),
        resource("AuthorizationPolicy", "nothing"),
    )
    assert plan.aliases == {"a.example": "a.example"}
    assert plan.items["service-defaults", "a.example"]["VirtualPort"] == 80
    assert plan.items["service-router", "a.example"]["Routes"][0]["Destination"]["Service"] == "a.example-443"
    plain, secure = plan.items["terminating-gateway", "terminating-gateway"]["Services"]
    assert (plain.get("CAFile"), secure["Name"], secure["SNI"]) == (None, "a.example-443", "a.example")
    assert plan.items["external-service", "outside-a.example/a.example-443-1"]["Service"]["Port"] == 443
    assert not any(it.kind == "service-intentions" for it in plan.items)
