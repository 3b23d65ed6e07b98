"""What of Consul's stays behind, and what the bridge adds."""

from collections import defaultdict
from datetime import UTC, datetime
from itertools import count

import pytest

from tests.support.identity.mock_oidc import CONFIG
from weft.kernel.errors import UsageError
from weft_migrate.translators.compare import WRITE_ORDER, diff_items
from weft_migrate.translators.consul.bridge import Bridge, DesiredState, RegistryState
from weft_migrate.translators.consul.bridge_steps import sync_steps
from weft_migrate.translators.consul.definitions import Agent
from weft_migrate.translators.consul.overlay import preserve_bridge_parts, with_failover, without_bridge
from weft_migrate.translators.consul.rows import key_of
from weft_migrate.translators.consul.translate import Dump, translate
from weft_migrate.translators.plan import Level, Target

TOKEN = {"AccessorID": "t", "SecretID": "0123456789"}
SERVER = Target()


def planned(*rows, target=SERVER, **more):
    found = {key_of(kind, row): row for kind, row in rows}
    return translate(
        Dump(SERVER, datetime(2030, 1, 1, tzinfo=UTC), {it for it, _ in rows}, found, **more), target
    )


def entry(kind, name="api", **fields):
    return f"service-{kind}", {"Kind": f"service-{kind}", "Name": name, **fields}


def fields(plan, level):
    return [it.field for it in plan.notes if it.level == level]


@pytest.mark.parametrize(
    ("kind", "row"),
    [
        ("token", TOKEN | {"SecretID": "<hidden>"}),
        ("token", TOKEN | {"AuthMethod": "sso"}),
        ("token", TOKEN | {"ExpirationTime": "2030-01-03T00:00:00.123456789Z"}),
        ("token", TOKEN | {"Rules": 'key "" { policy = "deny" }'}),
        ("auth-method", {"Name": "k", "Type": "kubernetes"}),
        ("auth-method", {"Name": "k", "Type": "oidc", "Config": CONFIG | {"OIDCClientAssertion": {"a": 1}}}),
        ("key", {"Key": "lock", "Session": "s"}),
        ("key", {"Key": "a/../b"}),
        ("query", {"ID": "1", "Service": {"Service": "db"}}),
        entry("resolver", Redirect={"Datacenter": "dc2"}),
        entry("resolver", Redirect={"Service": "db", "Namespace": "team"}),
        entry("router", Routes=[{"Match": {"HTTP": {"Novel": "x"}}}]),
        entry("splitter", Splits=[{"Weight": 100, "ServiceSubset": "missing"}]),
    ],
)
def test_unmigratable_item_is_counted_as_skipped(kind, row):
    plan = planned((kind, row))
    assert (plan.items, plan.count_outcomes()) == ({}, {kind: {"left out": 1}})


@pytest.mark.parametrize(
    ("config", "is_wider"),
    [
        ({"JWKSURL": "https://idp.example/keys", "BoundAudiences": []}, True),
        ({"JWKSURL": "https://idp.example/keys", "boundAudiences": ["weft"]}, False),
        ({"OIDCDiscoveryURL": "https://idp.example"}, False),
    ],
)
def test_auth_method_that_takes_more_audiences_than_in_consul_is_wider(config, is_wider):
    plan = planned(("auth-method", {"Name": "corp", "Type": "jwt", "Config": config}))
    assert bool(fields(plan, Level.WIDER)) == is_wider
    (body,) = plan.items.values()
    assert body["Config"].get("boundAudiences") or body["Config"]["BoundAudiences"] == ["*"]


def test_rule_that_excludes_by_a_claim_is_reported_as_changed():
    rule = {"AuthMethod": "corp", "BindType": "service", "BindName": "a", "Selector": "value.team != a"}
    assert fields(planned(("binding-rule", rule)), Level.CHANGED)


def test_oidc_method_migrates_with_its_secret_and_then_matches_without_it():
    def items(**changes):
        return planned(("auth-method", {"Name": "corp", "Type": "oidc", "Config": CONFIG | changes})).items

    assert [it["Config"] for it in items().values()] == [CONFIG]
    assert not diff_items(items(), items(OIDCClientSecret="<hidden>"))
    assert diff_items(items(), items(OIDCClientID="another"))


def test_token_with_unmigratable_policy_is_skipped():
    plan = planned(
        ("token", TOKEN | {"Roles": [{"Name": "r"}]}),
        ("role", {"Name": "r", "Policies": [{"Name": "p"}]}),
        ("policy", {"Name": "p", "Rules": 'namespace "default" { acl = "deny" }'}),
    )
    assert not plan.items


def test_intention_migrates_only_after_its_sameness_group():
    def group(name, *members):
        return "sameness-group", {"Kind": "sameness-group", "Name": name, "Members": list(members)}

    def denying(*groups):
        return [{"Name": "*", "Action": "deny", "SamenessGroup": it} for it in groups]

    plan = planned(
        group("shops", {"Peer": "west"}, {"Partition": "default"}),
        group("teams", {"Partition": "team"}),
        entry("intentions", Sources=denying("teams", "shops")),
        entry("intentions", "db", Sources=denying("teams")),
        entry("intentions", "odd", Sources=denying("Not a name", "shops")),
    )
    moved = {key.name: it["Sources"] for key, it in plan.items.items() if key.kind == "service-intentions"}
    nobody = [{"Name": "*", "Action": "deny"}]
    assert moved == {"api": denying("shops"), "db": nobody, "odd": nobody + denying("shops")}
    assert sum("'teams'" in it.text for it in plan.notes if it.level == "wider") == 2
    assert WRITE_ORDER.index("sameness-group") < WRITE_ORDER.index("service-intentions")


def test_plan_omits_config_that_registry_would_reject():
    exports = [{"Name": it, "Consumers": [{"Peer": "west"}]} for it in ("consul", "api")]
    source = {"Name": "web", "Action": "allow"}
    plan = planned(
        ("exported-services", {"Kind": "exported-services", "Name": "default", "Services": exports}),
        entry("splitter", Splits=[{"Weight": 100, "RequestHeaders": {"Remove": ["X_Real_IP", "a"]}}]),
        entry("intentions", Sources=[source], JWT={"Providers": [{"Name": "absent"}]}),
    )
    assert plan.items["exported-services", "default"]["Services"] == exports[1:]
    assert plan.items["service-splitter", "api"]["Splits"][0]["RequestHeaders"] == {"Remove": ["a"]}
    assert plan.items["service-intentions", "api"]["Sources"] == [{"Name": "*", "Action": "deny"}]
    assert not any(it["whole"] for it in plan.count_outcomes().values())


def test_routes_over_gateway_match_limit_are_skipped(monkeypatch):
    monkeypatch.setattr("registry.mesh.gateways.ingress_bindings.MATCHES_MAX", 1)
    route = {"Kind": "http-route", "Parents": [{"Name": "g"}], "Rules": [{"Services": [{"Name": "api"}]}]}
    plan = planned(*(("http-route", route | {"Name": it}) for it in "ab"))
    assert plan.count_outcomes() == {"http-route": {"whole": 1, "left out": 1}}


@pytest.mark.parametrize("merges", [False, True])
def test_keep_slashes_is_not_enabled_if_mesh_entry_sets_merge_slashes(merges):
    http = {"Incoming": {"RequestNormalization": {"MergeSlashes": merges}}}
    source = {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/a"}}]}
    plan = planned(
        ("mesh", {"Kind": "mesh", "Name": "mesh", "HTTP": http}), entry("intentions", Sources=[source])
    )
    assert (("service-defaults", "api") in plan.items) is not merges


def test_item_filtering_on_node_meta_counts_as_partially_migrated():
    plan = planned(
        ("query", {"ID": "1", "Name": "q", "Service": {"Service": "db", "NodeMeta": {"rack": "a"}}}),
        entry("resolver", Subsets={"r": {"Filter": "Node.Meta.rack == a"}}),
        nodes=[
            {"Node": "c1", "Meta": {"rack": "a"}},
            {"Node": "c2", "Meta": {"consul-network-segment": ""}},
            {"Node": "lonely"},
        ],
        empty_nodes={"lonely"},
    )
    assert plan.count_outcomes() == {
        "node": {"partial": 1, "left out": 1},
        "query": {"partial": 1},
        "service-resolver": {"partial": 1},
    }


def test_standalone_proxy_definition_becomes_sidecar_service():
    upstreams = [{"destination_name": "api", "local_bind_port": 9110}]
    proxy = {"destination_service_name": "solo", "upstreams": upstreams}
    solo = "d/a.json", {"name": "solo", "port": 1}
    plan = planned(files=[("d/b.json", {"name": "p", "kind": "connect-proxy", "proxy": proxy}), solo])
    (made,) = plan.definitions.values()
    assert made["Connect"]["SidecarService"]["Proxy"]["Upstreams"][0]["LocalBindPort"] == 9110
    assert plan.count_outcomes() == {"service": {"whole": 2}}
    rows = [{"ID": "solo"}, {"ID": "p", "Proxy": {"DestinationServiceID": "solo"}}]
    assert planned(files=[solo], agents=[Agent("n", rows, [])]).count_outcomes() == {
        "service": {"partial": 1}
    }


def test_unsupported_values_are_dropped_individually():
    to = {"NumRetries": 1, "RetryOn": ["reset", "envoy-ratelimited"], "Novel": 1}
    plan = planned(entry("router", Routes=[{"Destination": to}]))
    assert plan.items["service-router", "api"]["Routes"] == [
        {"Destination": {"NumRetries": 1, "RetryOn": ["reset"], "RetryBodyBytes": 2**20}}
    ]
    assert fields(plan, "dropped") == ["Routes[0].Destination.Novel", "Routes[0].Destination.RetryOn[1]"]


def test_subset_without_filter_is_migrated():
    assert planned(entry("resolver", Subsets={"all": {}})).items["service-resolver", "api"]["Subsets"] == {
        "all": {}
    }


def test_envoy_header_variable_is_reported_as_dropped():
    to = {"RequestHeaders": {"Set": {"x-client": "%DOWNSTREAM_REMOTE_ADDRESS%"}}}
    assert fields(planned(entry("router", Routes=[{"Destination": to}])), "dropped") == [
        "Routes[0].Destination.RequestHeaders.Set"
    ]


def test_permission_with_unknown_condition_becomes_deny():
    source = {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/", "Novel": "x"}}]}
    plan = planned(entry("intentions", Sources=[source]))
    assert plan.items["service-intentions", "api"]["Sources"] == [{"Name": "*", "Action": "deny"}]


def test_more_permissive_defaults_in_target_cluster_are_overridden_or_reported():
    row = entry("intentions", Sources=[{"Name": "web", "Action": "allow"}])
    plan = planned(row, target=Target(allows_calls=True))
    assert plan.items["service-intentions", "*"]["Sources"] == [{"Name": "*", "Action": "deny"}]
    assert not fields(plan, "wider")
    for it in (Target(has_acls=False), Target(allows_requests=True), Target("dc2")):
        assert fields(planned(row, target=it), "wider")


def test_empty_input_is_rejected():
    with pytest.raises(UsageError, match="nothing to migrate"):
        planned()


def test_registered_consul_proxy_is_merged_into_service_definition():
    upstreams = [
        {"DestinationName": "db", "LocalBindPort": 9},
        {"DestinationType": "prepared_query", "LocalBindPort": 8},
        {"DestinationName": "*"},
    ]
    proxy = {"DestinationServiceID": "../w", "Upstreams": upstreams, "Config": {"envoy_statsd_url": ["a"]}}
    services = [
        {"ID": "../w", "Service": "web"},
        {"ID": "p", "Service": "p", "Kind": "connect-proxy", "Proxy": proxy},
    ]
    plan = planned(agents=[Agent("n", services, [])])
    ((file, definition),) = plan.definitions.items()
    assert file == "n/%2E.%2Fw.json"
    assert definition["Connect"] == {"SidecarService": {"Proxy": {"Upstreams": upstreams[:1]}}}
    assert fields(plan, "dropped") == ["Sidecar.Proxy.Config.envoy_statsd_url", "Sidecar.Proxy.Upstreams[1]"]


def test_bridge_failover_precedes_user_failover_and_is_removable():
    _, own = entry("resolver", Subsets={"v1": {}}, Failover={"*": {"Targets": [{"Service": "spare"}]}})
    bridged = with_failover(own, {"api-via-consul", "api--v1-via-consul", "spare-via-consul"})
    assert [it["Service"] for it in bridged["Failover"]["v1"]["Targets"]] == [
        "api--v1-via-consul",
        "spare",
        "spare-via-consul",
    ]
    assert without_bridge(bridged) == own
    assert preserve_bridge_parts(own, bridged) == bridged


def side(*entries, status="passing", **upstreams):
    def instance(name, called):
        proxy = {"DestinationServiceName": name, "Upstreams": [{"DestinationName": it} for it in called]}
        service = {"Kind": "connect-proxy", "ID": name, "Service": name, "Proxy": proxy}
        return {
            "Node": {"Node": "n", "Address": "10.0.0.2"},
            "Service": service,
            "Checks": [{"Status": status}],
        }

    return RegistryState(
        "b",
        "10.0.0.1",
        [instance(*it) for it in upstreams.items()],
        {key_of(*it): it[1] for it in entries},
        {},
    )


def bridged(consul, weft):
    return Bridge(consul, weft, defaultdict(count(1024).__next__).__getitem__)


def test_bridge_service_gets_intentions_before_its_proxy_is_registered():
    sources = [{"Name": "web", "Action": "deny"}]
    weft = side(entry("intentions", Sources=sources))
    first, *rest = sync_steps(weft, bridged(side(api=[]), weft).in_weft)
    assert (first.request.body, first.is_guard) == (
        entry("intentions", "api-via-consul", Sources=sources)[1],
        True,
    )
    assert not any(it.request.body.get("Service", {}).get("Kind") for it in rest)


def test_only_healthy_service_called_from_consul_is_bridged_to_weft():
    consul = side(web=["api"])
    assert bridged(consul, side(api=[], other=[])).in_weft.callees == {"api"}
    assert not bridged(consul, side(api=[], status="critical")).to_weft


def test_bridge_proxy_is_removed_from_consul_one_sync_before_its_weft_route():
    consul = side(web=["api"])
    consul.local["api--v1-via-weft"] = {
        "Meta": {"mesh-bridge": "1"},
        "Proxy": {"DestinationServiceName": "api"},
    }
    found = bridged(consul, side())
    assert "api--v1-via-weft" not in found.in_consul.proxies
    assert found.in_weft.entries["service-resolver", "api--v1-via-weft"]["Redirect"] == {
        "Service": "api",
        "ServiceSubset": "v1",
    }


def test_bridge_proxy_is_registered_under_same_name_as_existing_proxies():
    found = bridged(side(web=["api"], api=[]), side(api=[]))
    assert found.in_consul.proxies["api-via-weft"]["Name"] == "api"


def test_bridge_removal_keeps_user_entries():
    denial = entry("intentions", Sources=[{"Name": "mesh-bridge", "Action": "deny"}])
    assert not list(
        sync_steps(side(denial, entry("resolver", Failover={"*": {"Service": "x"}}), api=[]), DesiredState())
    )


def test_migrated_checks_keep_ids_and_ttl_checks_stay_ttl():
    kinds = {"beat": "ttl", "page": "http", "_service_maintenance:w": "maintenance"}
    checks = [{"CheckID": name, "ServiceID": "w", "Type": it} for name, it in kinds.items()]
    agent = Agent(
        "n", [{"ID": "w", "Service": "w", "Port": 80}], [*checks, {"CheckID": "disk", "Type": "ttl"}]
    )
    plan = planned(agents=[agent])
    assert plan.definitions["n/w.json"]["Checks"] == [
        {"CheckID": "beat", "TTL": "2m"},
        {"CheckID": "page", "TCP": "127.0.0.1:80", "Interval": "10s"},
    ]
    assert plan.count_outcomes() == {"service": {"partial": 1}, "check": {"left out": 1}}


def test_top_level_check_is_merged_into_its_service():
    check = {"name": "beat", "service_id": "w", "ttl": "9s"}
    plan = planned(files=[("f", {"name": "w"})], file_checks=[("f", check)])
    assert plan.definitions["w.json"]["Checks"] == [{"name": "beat", "ttl": "9s", "CheckID": "beat"}]


def test_only_agentless_instances_are_migrated_as_external_services():
    def instance(node, *checks):
        service, found = {"ID": "db", "Service": "db"}, [{"CheckID": it} for it in checks]
        return {"Node": {"Node": node, "Address": "10.0.0.7"}, "Service": service, "Checks": found}

    rows = [
        instance("rds"),
        instance("esm", "ping"),
        instance("n", "serfHealth"),
        instance("unread", "serfHealth"),
    ]
    plan = planned(instances=rows, agents=[Agent("n", [rows[2]["Service"]], [])])
    assert [it.name for it in plan.items] == ["rds/db", "esm/db"]
    assert plan.count_outcomes() == {
        "external-service": {"whole": 1, "partial": 1},
        "service": {"whole": 1, "left out": 1},
    }


@pytest.mark.parametrize(
    ("protocol", "kept"), [("http", {"Limits": {"MaxConcurrentRequests": 10}}), ("tcp", {})]
)
def test_max_connections_becomes_request_limit_or_is_reported_as_dropped(protocol, kept):
    upstream = {
        "destination_name": "api",
        "local_bind_port": 9,
        "config": {"limits": {"max_connections": 10}},
    }
    plan = planned(
        entry("defaults", Protocol=protocol),
        entry(
            "defaults",
            "web",
            UpstreamConfig={"Overrides": [{"Name": "api", "Limits": {"MaxConnections": 10}}]},
        ),
        files=[("f", {"name": "w", "connect": {"sidecar_service": {"proxy": {"upstreams": [upstream]}}}})],
    )
    (found,) = plan.definitions["w.json"]["Connect"]["SidecarService"]["Proxy"]["Upstreams"]
    assert found.get("Config", {}) == kept
    assert plan.items["service-defaults", "web"]["UpstreamConfig"]["Overrides"] == [{"Name": "api"} | kept]
    assert len(fields(plan, "dropped")) == 2


def test_proxy_defaults_bind_address_is_copied_to_sidecar_definition():
    config = {"envoy_prometheus_bind_addr": "0.0.0.0:9102", "bind_address": "10.0.0.7"}
    plan = planned(
        ("proxy-defaults", {"Kind": "proxy-defaults", "Name": "global", "Config": config}),
        files=[("f", {"name": "w", "connect": {"sidecar_service": {}}})],
    )
    assert plan.items["proxy-defaults", "global"]["Config"] == config
    assert plan.definitions["w.json"]["Connect"]["SidecarService"]["Proxy"] == {
        "Config": {"bind_address": "10.0.0.7"}
    }


def test_expose_paths_are_migrated_and_expose_checks_is_dropped():
    paths = [{"Path": "/health", "LocalPathPort": 80, "ListenerPort": 81}]
    sidecar = {"Proxy": {"Expose": {"Checks": True, "Paths": paths}}}
    plan = planned(files=[("f", {"Name": "w", "Connect": {"SidecarService": sidecar}})])
    assert plan.definitions["w.json"]["Connect"]["SidecarService"] == {"Proxy": {"Expose": {"Paths": paths}}}
    assert fields(plan, "dropped") == ["Connect.SidecarService.Proxy.Expose.Checks"]
