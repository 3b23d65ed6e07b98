"""App Mesh's resources, in each form of export."""

import json
import re
from itertools import combinations
from pathlib import Path

import pytest

from weft.kernel.errors import UsageError
from weft_migrate.translators.appmesh.translate import Options, translate
from weft_migrate.translators.documents import Document, parse
from weft_migrate.translators.plan import Target
from weft_migrate.translators.traffic import range_pattern, to_percentages

TEMPLATE = (Path(__file__).parents[2] / "samples/migration/appmesh.yaml").read_text()


def planned(*parts, **options):
    text = "\n".join(it if isinstance(it, str) else json.dumps(it) for it in parts)
    return translate(parse(text, "export"), Options(**options), Target())


def described(kind, name, parent=None, **spec):
    return {
        kind: {"meshName": "m", f"{kind}Name": name, "spec": spec, "metadata": {"uid": "1"}, **(parent or {})}
    }


def listening(kind, name, protocol="http", ports=(80,), **more):
    return described(
        kind, name, listeners=[{"portMapping": {"port": it, "protocol": protocol}, **more} for it in ports]
    )


def route(
    name, match, *, protocol="http", targets=({"virtualNode": "a", "weight": 1},), priority=None, **more
):
    spec = {f"{protocol}Route": {"match": match, "action": {"weightedTargets": targets}, **more}}
    return described("route", name, {"virtualRouterName": "r"}, priority=priority, **spec)


def routed(*more, protocol="http", ports=(80,)):
    return planned(
        *(listening("virtualNode", it, protocol, ports) for it in "ab"),
        listening("virtualRouter", "r", protocol, ports),
        described("virtualService", "s", provider={"virtualRouter": {"virtualRouterName": "r"}}),
        described("virtualNode", "web", backends=[{"virtualService": {"virtualServiceName": "s"}}]),
        *more,
    )


def dropped(plan):
    return [f"{it.resource} {it.field}".strip() for it in plan.notes if it.level == "dropped"]


def test_routes_are_ordered_by_priority_then_longest_prefix():
    priorities = {"/": None, "/long": None, "/p5": 5, "/z": 0}
    plan = routed(
        *(route(f"r{n}", {"prefix": it}, priority=priorities[it]) for n, it in enumerate(priorities))
    )
    routes = plan.items["service-router", "s"]["Routes"]
    assert [it["Match"]["HTTP"]["PathPrefix"] for it in routes] == ["/z", "/p5", "/long", "/"]
    assert not dropped(plan)


def test_route_match_and_retry_policy_are_translated():
    match = {"serviceName": "p.S", "metadata": [{"name": "x", "invert": True, "match": {"suffix": "y"}}]}
    retry = {"maxRetries": 3, "httpRetryEvents": ["server-error"], "grpcRetryEvents": ["internal"]}
    retry["perRetryTimeout"] = {"unit": "ms", "value": 250}
    never = {"perRequest": {"unit": "s", "value": 0}}
    plan = routed(route("x", match, protocol="grpc", retryPolicy=retry, timeout=never), protocol="grpc")
    (found,) = plan.items["service-router", "s"]["Routes"]
    assert found["Match"] == {
        "GRPC": {"Service": "p.S"},
        "HTTP": {"Header": [{"Name": "x", "Suffix": "y", "Invert": True}]},
    }
    assert found["Destination"] == {
        "Service": "a",
        "NumRetries": 3,
        "RetryOn": ["5xx", "internal"],
        "PerTryTimeout": "250ms",
        "RetryBodyBytes": 2**20,
        "RetryBudget": {"Percent": 100, "Min": 10_000},
    }


def test_zero_retries_omit_the_per_try_timeout_and_report_it():
    retry = {"maxRetries": 0, "httpRetryEvents": ["server-error"]}
    retry["perRetryTimeout"] = {"unit": "ms", "value": 250}
    plan = routed(route("x", {"prefix": "/"}, retryPolicy=retry))
    (found,) = plan.items["service-router", "s"]["Routes"]
    assert found["Destination"] == {"Service": "a", "RequestTimeout": "15s"}
    assert dropped(plan) == ["route/r/x spec.httpRoute.retryPolicy.perRetryTimeout"]


def test_virtual_service_hostname_is_kept_as_alias_for_callers():
    plan = routed(route("x", {"prefix": "/"}))
    proxy = plan.definitions["web.json"]["Connect"]["SidecarService"]["Proxy"]
    assert (proxy, plan.aliases) == (
        {"Mode": "transparent", "Upstreams": [{"DestinationName": "s"}]},
        {"s": "s"},
    )
    assert plan.items["service-intentions", "b"]["Sources"] == [{"Name": "*", "Action": "deny"}]


def test_multiple_listeners_become_named_ports_of_one_service():
    plan = routed(
        route("x", {"port": 81}, targets=[{"virtualNode": "a", "weight": 1, "port": 81}]), ports=(80, 81)
    )
    (only,) = plan.items["service-router", "s"]["Routes"]
    assert (only["Port"], only["Destination"]["Service"], only["Destination"]["Port"]) == (
        "port-81",
        "a",
        "port-81",
    )
    assert plan.items["service-defaults", "s"]["Ports"] == [
        {"Name": "port-81", "Protocol": "http", "VirtualPort": 81}
    ]
    assert "port-81" in str(plan.definitions["a.json"])


def test_weighted_tcp_route_becomes_redirect_to_highest_weight_target():
    targets = [{"virtualNode": "a", "weight": 1}, {"virtualNode": "b", "weight": 2}]
    plan = routed(route("x", None, protocol="tcp", targets=targets), protocol="tcp")
    assert plan.items["service-resolver", "s"]["Redirect"] == {"Service": "b"}
    assert dropped(plan) == ["route/r/x spec.tcpRoute.action.weightedTargets"]


def test_gateway_with_client_certificate_validation_is_dropped():
    plan = planned(listening("virtualGateway", "g", tls={"mode": "STRICT", "validation": {"trust": {}}}))
    assert (plan.items, dropped(plan)) == ({}, ["virtualGateway/g spec.listeners[0]"])


@pytest.mark.parametrize(("prefix", "keeps"), [("/a", True), ("/", None)])
def test_keep_slashes_is_enabled_for_gateway_with_path_matches(prefix, keeps):
    to = {"target": {"virtualService": {"virtualServiceName": "s"}}}
    spec = {"match": {"prefix": prefix}, "action": to}
    plan = routed(
        listening("virtualGateway", "g"),
        described("gatewayRoute", "x", {"virtualGatewayName": "g"}, httpRoute=spec),
    )
    assert plan.items.get(("service-defaults", "g"), {}).get("KeepSlashes") is keeps
    assert [it.resource for it in plan.notes if "TrustedProxies" in it.text] == [""]


def test_terraform_state_gives_same_plan_as_api_export():
    listener = {"port_mapping": [{"port": 80, "protocol": "http"}], "tls": [], "health_check": []}
    values = {"id": "1", "name": "a", "mesh_name": "m", "tags": {}, "spec": [{"listener": [listener]}]}
    resource = {"type": "aws_appmesh_virtual_node", "mode": "managed"}
    state = {"resources": [resource | {"instances": [{"attributes": values}]}]}
    shown = {"values": {"root_module": {"child_modules": [{"resources": [resource | {"values": values}]}]}}}
    expected = planned(listening("virtualNode", "a"))
    for it in (state, shown):
        plan = planned(it | {"terraform_version": "1.9.0"})
        assert (plan.items, plan.definitions, plan.notes) == (
            expected.items,
            expected.definitions,
            expected.notes,
        )


def test_missing_cloudformation_parameter_is_named_in_error():
    text = TEMPLATE.replace(", Default: local", "")
    with pytest.raises(UsageError, match="give --parameter Domain=VALUE"):
        planned(text)
    assert planned(text, parameters={"Domain": "local"}).items == planned(TEMPLATE).items


def test_cloudformation_conditions_and_imports_are_evaluated():
    text = TEMPLATE.replace("Weight: 9", "Weight: !If [IsLocal, !ImportValue share, 0]")
    text += "Conditions: {IsLocal: !Equals [!Ref Domain, local]}\n---\n"
    plan = planned(text, "Resources: {}\nOutputs: {Share: {Value: 3, Export: {Name: share}}}")
    assert plan.items["service-splitter", "stock.local.r1"]["Splits"][0]["Weight"] == 75


def objects(value):
    if isinstance(value, dict) and not any(it.startswith(("Fn::", "Ref")) for it in value):
        yield value
        value = list(value.values())
    for it in value if isinstance(value, list) else ():
        yield from objects(it)


def test_unknown_field_is_reported_at_any_depth():
    template = parse(TEMPLATE, "t")[0].value
    for it in list(objects([it["Properties"] for it in template["Resources"].values()])):
        it["Novel"] = "1"
        assert "Novel" in str(translate([Document("t", template)], Options(), Target()).notes), it
        del it["Novel"]


def test_a_listed_resource_without_a_spec_is_reported():
    listing = {"virtualNodes": [{"virtualNodeName": it} for it in "ab"]}
    assert planned(listing, listening("virtualNode", "a")).count_outcomes() == {
        "virtualNode": {"whole": 1, "left out": 1}
    }


@pytest.mark.parametrize(
    ("parts", "message"),
    [
        ([""], "no App Mesh resource"),
        ([{"spec": {}}], "without a name"),
        ([listening("virtualNode", "a", it) for it in ("http", "tcp")], "differs from its definition"),
        ([described("mesh", it) for it in "xy"], "choose one with --mesh"),
        (
            [listening("virtualNode", "a", ports=["eighty"])],
            r"virtualNode/a: spec.listeners\[0\].portMapping.port",
        ),
        (["```yaml"], "Markdown fence"),
        (["a:\xa01\nb: 2"], "no-break space"),
        (["a: 1\na: 2"], "appears twice"),
        (["a:\n\tb: 1"], "line 2: indent with spaces"),
        (["a: " + "[" * 101 + "]" * 101], "levels deep"),
        (["a0: &a0 x", *(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]" for n in range(40))], "aliases expand to"),
    ],
)
def test_bad_input_is_refused_with_its_cause(parts, message):
    with pytest.raises(UsageError, match=message):
        planned(*parts)


def test_weights_sum_to_a_hundred():
    assert to_percentages([1, 1, 1, 0]) == [33.34, 33.33, 33.33, 0]


def test_range_regex_matches_exactly_the_integers_in_range():
    for start, end in combinations((-120, -10, -1, 0, 1, 9, 10, 100, 150, 1001), 2):
        pattern = re.compile(range_pattern(start, end))
        assert [it for it in range(-200, 1200) if pattern.fullmatch(str(it))] == list(range(start, end))


def pooled(protocol, **pool):
    return planned(
        listening("virtualNode", "a", protocol, connectionPool={protocol: pool}),
        described("virtualService", "s", provider={"virtualNode": {"virtualNodeName": "a"}}),
        *(
            described("virtualNode", it, backends=[{"virtualService": {"virtualServiceName": "s"}}])
            for it in "xy"
        ),
    )


@pytest.mark.parametrize(
    ("protocol", "pool"),
    [("http", {"maxConnections": 4, "maxPendingRequests": 2}), ("grpc", {"maxRequests": 4})],
)
def test_connection_pool_becomes_max_concurrent_requests(protocol, pool):
    plan = pooled(protocol, **pool)
    assert plan.items["service-defaults", "x"]["UpstreamConfig"]["Overrides"] == [
        {"Name": "a", "Limits": {"MaxConcurrentRequests": 4}}
    ]
    assert plan.count_outcomes()["virtualNode"] == {"partial": 1, "whole": 2}


def test_tcp_pool_becomes_max_inbound_connections():
    assert pooled("tcp", maxConnections=4).items["service-defaults", "a"]["MaxInboundConnections"] == 4


def test_route_to_wrong_target_port_is_sent_to_placeholder_service():
    plan = routed(route("x", {"prefix": "/"}, targets=[{"virtualNode": "a", "weight": 1, "port": 81}]))
    assert plan.items["service-defaults", "s"]["VirtualPort"] == 80
    assert plan.items["service-router", "s"]["Routes"][0]["Destination"]["Service"] == "no-route"
    assert plan.count_outcomes()["route"] == {"partial": 1}


def test_route_with_unsupported_regex_counts_as_partially_migrated():
    assert routed(route("x", {"path": {"regex": "(?=a)"}})).count_outcomes()["route"] == {"partial": 1}


def manifest(kind, name, namespace="shop", **spec):
    head = {"name": name, "namespace": namespace}
    return {"apiVersion": "appmesh.k8s.aws/v1beta2", "kind": kind, "metadata": head, "spec": spec}


def test_kubernetes_manifests_give_same_plan_as_api_export():
    listeners = [{"portMapping": {"port": 80, "protocol": "http"}}]
    targets = [
        {"virtualNodeRef": {"name": "one"}, "weight": 1},
        {"virtualNodeARN": "arn:aws:appmesh:r:1:mesh/m/virtualNode/b", "weight": 3},
    ]
    routes = [{"name": "x", "httpRoute": {"match": {"prefix": "/"}, "action": {"weightedTargets": targets}}}]
    items = [
        manifest("VirtualNode", "one", awsName="a", podSelector={}, listeners=listeners),
        manifest("VirtualNode", "two", awsName="b", podSelector={}, listeners=listeners),
        manifest("VirtualRouter", "router", awsName="r", listeners=listeners, routes=routes),
        manifest(
            "VirtualService",
            "front",
            awsName="s",
            provider={"virtualRouter": {"virtualRouterRef": {"name": "router"}}},
        ),
        manifest("BackendGroup", "all", virtualservices=[{"name": "front"}]),
        manifest(
            "VirtualNode", "web", "other", awsName="web", backendGroups=[{"name": "all", "namespace": "shop"}]
        ),
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}},
    ]
    plan = planned({"apiVersion": "v1", "kind": "List", "items": items})
    weighted = [{"virtualNode": "a", "weight": 1}, {"virtualNode": "b", "weight": 3}]
    expected = routed(route("x", {"prefix": "/"}, targets=weighted))
    assert (plan.items, plan.definitions, plan.notes) == (
        expected.items,
        expected.definitions,
        expected.notes,
    )


def test_a_gateway_route_finds_its_gateway_by_labels():
    listeners = [{"portMapping": {"port": 80, "protocol": "http"}}]
    to = {"target": {"virtualService": {"virtualServiceRef": {"name": "s"}}}}
    selectors = {
        "in": {"matchLabels": {"edge": "in"}},
        "out": {"matchExpressions": [{"key": "edge", "operator": "NotIn", "values": ["in"]}]},
    }
    parts = [
        *(
            manifest("VirtualGateway", name, namespaceSelector=it, listeners=listeners)
            for name, it in selectors.items()
        ),
        manifest("GatewayRoute", "x", httpRoute={"match": {"prefix": "/"}, "action": to}),
    ]
    with pytest.raises(UsageError, match="add its Namespace"):
        planned(*parts)
    namespace = {
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": "shop", "labels": {"edge": "in"}},
    }
    found = planned(*parts, namespace).items["http-route", "in_shop.x_shop"]
    assert found["Rules"][0]["Services"] == [{"Name": "s.shop"}]


def test_v1beta1_manifest_is_rejected_with_export_hint():
    with pytest.raises(UsageError, match="aws appmesh describe"):
        planned(manifest("Mesh", "m") | {"apiVersion": "appmesh.k8s.aws/v1beta1"})
