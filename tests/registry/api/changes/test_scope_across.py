"""Which calls a plan touches between clusters, at gateways, and where no field explains a difference."""

import random
from dataclasses import replace
from itertools import islice
from types import SimpleNamespace

import orjson
import pytest

from registry.catalog.cross_table.entry_sets import Write
from registry.catalog.named_ports import NamedPort
from registry.catalog.tables.services import Upstream
from registry.changes.impact import assess_impact
from registry.changes.plan import build_plan, read_entries
from registry.changes.scope import Scope, compute_scope
from registry.config_entries.affects import Calls
from registry.config_entries.kinds import encode_entry
from registry.config_entries.mesh_wide import Mesh
from registry.config_entries.service_defaults import ProxyDefaults, ServiceDefaults
from registry.measurements.flows import NO_FIGURES
from registry.measurements.preview import Effect
from registry.mesh.compile import ProxyCompiler, Settings
from sidecar.policy.compile import compile_snapshot
from tests.guards.samples import leaves, pairs
from tests.registry.api.changes.random_changes import random_entries
from tests.registry.mesh.cluster_catalogs import joined
from tests.support.control_plane.catalog import proxy, service
from tests.support.control_plane.changes import entry
from tests.support.control_plane.proxy_world import KEY
from weft.kernel.steps import run_steps

LOCAL, TO_PEER, FROM_PEER = ("web", "orders"), ("web", "orders@west"), ("web@west", "orders")
TO_WEB = "audit", "web"


def exports(*names):
    services = [{"Name": it, "Consumers": [{"Peer": "west"}]} for it in names]
    return {"Kind": "exported-services", "Name": "default", "Services": services}


@pytest.fixture
def east():
    site, _ = joined()
    site.export("orders", to="west")
    return site


def plan_of(site, *entries):
    writes, problems = run_steps(read_entries(site.world.state, map(orjson.dumps, entries)))
    plan = run_steps(build_plan(site.world.state, writes))
    assert not problems and not plan.refusals
    return plan


def scope_of(site, *entries):
    return run_steps(compute_scope(plan_of(site, *entries), True))


def touched(scope):
    return {it for it in (LOCAL, TO_PEER, FROM_PEER, TO_WEB) if scope.changes_edge(*it)}


@pytest.mark.parametrize(
    ("change", "edges"),
    [
        ({"Kind": "mesh", "Peering": {"MaxLeafAge": "1h"}}, {TO_PEER, FROM_PEER}),
        (entry("defaults", "web", KeepAliveTimeout="10s"), {LOCAL, TO_PEER, TO_WEB}),
        (entry("defaults", "web", LocalRequestTimeoutMs=5), {TO_WEB}),
        (exports("audit"), {FROM_PEER}),
        (entry("defaults", "gateway", MaxInboundConnections=1), {TO_PEER, FROM_PEER}),
    ],
)
def test_scope_has_exactly_the_edges_that_the_field_affects(east, change, edges):
    east.gateway("192.0.2.1")
    assert touched(scope_of(east, change)) == edges


def test_max_leaf_age_affects_an_edge_that_fails_over_to_a_peer(east):
    east.put("service-resolver", Failover={"*": {"Targets": [{"Peer": "west"}]}})
    assert LOCAL in touched(scope_of(east, {"Kind": "mesh", "Peering": {"MaxLeafAge": "1h"}}))


def test_max_leaf_age_affects_an_ingress_with_a_backend_in_a_peer(east):
    east.world.register(service("edge", kind="api-gateway"))
    east.put("api-gateway", "edge", Listeners=[{"Name": "a", "Port": 9080, "Protocol": "tcp"}])
    east.put("tcp-route", "shop", Parents=[{"Name": "edge"}], Services=[{"Name": "orders", "Peer": "west"}])
    assert ("edge", "orders@west") in scope_of(east, {"Kind": "mesh", "Peering": {"MaxLeafAge": "1h"}}).edges


def test_export_without_instances_stands_for_the_services_behind_it(east):
    east.put("service-resolver", "shop", Redirect={"Service": "orders"})
    east.export("orders", "shop", to="west")
    ended = scope_of(east, exports("orders"))
    assert (touched(ended), ended.unexported) == ({FROM_PEER}, {("west", "orders"): ["shop"]})
    assert touched(scope_of(east, entry("resolver", "shop", Redirect={"Service": "audit"}))) == {FROM_PEER}


def test_leaving_a_sameness_group_ends_its_exports(east):
    east.put("sameness-group", "shops", Members=[{"Peer": "west"}])
    consumers = [{"SamenessGroup": "shops"}]
    east.put("exported-services", "default", Services=[{"Name": "*", "Consumers": consumers}])
    group = {"Kind": "sameness-group", "Name": "shops", "Members": [{"Peer": "north"}]}
    assert scope_of(east, group).unexported["west", "orders"] == ["orders"]


@pytest.mark.parametrize(
    "change",
    [
        entry("defaults", "out", KeepAliveTimeout="10s"),
        entry("defaults", "bank", LocalRequestTimeoutMs=5),
        {"Kind": "egress", "Name": "global"},
        {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "bank", "CAFile": "/ca"}]},
    ],
)
def test_change_at_an_egress_gateway_affects_the_calls_through_it(east, change):
    east.world.register(service("out", kind="terminating-gateway"), service("bank", address="bank.test"))
    east.put("terminating-gateway", "out", Services=[{"Name": "bank"}])
    scope = scope_of(east, change)
    assert scope.changes_edge("web", "bank") and not touched(scope)


def test_scope_includes_a_forward_proxy_whose_port_only_some_instances_have(east):
    """The first instance has none, because its transparent listener takes that port."""
    for name, port in ("jobs-1", 3128), ("jobs-2", 15001):
        rest = orjson.dumps({"TransparentProxy": {"OutboundListenerPort": port}})
        east.world.register(service(name, "jobs"), proxy(name, "jobs", mode="transparent", rest_json=rest))
    east.put("egress", "global", BindPort=3128, DefaultAllow=True)
    assert ("jobs", "egress") in scope_of(east, {"Kind": "egress", "BindPort": 3128}).edges


def test_difference_that_no_field_explains_affects_every_edge_of_the_proxy(east):
    old = ProxyCompiler(Settings(True)).resources(east.world.state, KEY)
    scope = Scope()
    scope.add("web", old, old | {"new-kind": SimpleNamespace(version="1")}, Calls.NONE)
    assert touched(scope) == {LOCAL, TO_PEER, TO_WEB}


@pytest.mark.parametrize(
    ("kind", "name"), [(ServiceDefaults, "web"), (Mesh, "mesh"), (ProxyDefaults, "global")]
)
def test_field_that_a_sidecar_reads_for_both_directions_has_its_outbound_edges_in_scope(east, kind, name):
    def beside_inbound(state):
        snapshot = compile_snapshot(ProxyCompiler(Settings(True)).resources(state, KEY), 1)
        return replace(snapshot, inbound=None, source={})

    start, checked = east.world.state, 0
    usual = beside_inbound(start)
    for specs in {tuple(it.name for it in own if it.affects): own for own in leaves(kind)}.values():
        for new, _ in islice(pairs(kind, name, specs), 1):
            plan = run_steps(build_plan(start, [Write((kind.KIND, name), new, encode_entry(new))]))
            if beside_inbound(plan.after) != usual:
                assert {LOCAL, TO_PEER} & run_steps(compute_scope(plan, True)).edges, specs[-1].name
                checked += 1
    assert checked


def test_calls_of_a_peer_count_as_denied_when_their_export_ends(east):
    east.put("service-intentions", Sources=[{"Name": "web", "Peer": "west", "Action": "allow"}])
    figures = NO_FIGURES._replace(requests=7)
    flow = SimpleNamespace(
        source="web@west", destination="orders", figures=figures, arrivals=(), by_caller=False
    )
    impact = run_steps(
        assess_impact(plan_of(east, exports("audit")), SimpleNamespace(flows=[flow]), {}, True)
    )
    assert impact.effects == [Effect(*FROM_PEER, 7, "deny", 0)]


@pytest.mark.parametrize("seeds", [15, pytest.param(400, marks=pytest.mark.long)])
def test_partial_compiles_give_the_scope_of_whole_compiles(east, monkeypatch, seeds):
    ports = NamedPort("main", 8080), NamedPort("admin", 8081)
    upstreams = Upstream("orders", 9191), Upstream("audit", 9192)
    east.world.register(service("jobs-1", "jobs", ports=ports), proxy("jobs-1", "jobs", upstreams=upstreams))
    east.world.register(service("jobs-2", "jobs"), proxy("jobs-2", "jobs", mode="transparent"))
    east.world.register(proxy("gone", "audit", upstreams=(Upstream("jobs", 9191),)))
    named = Upstream("orders", 9191, destination_instance="orders-1")
    east.world.register(service("audit-9", "audit"), proxy("audit-9", "audit", upstreams=(named,)))
    state = east.world.state
    compared = 0
    for seed in range(seeds):
        bodies = map(orjson.dumps, random_entries(random.Random(seed)))
        writes, problems = run_steps(read_entries(state, bodies))
        assert not problems
        plan = run_steps(build_plan(state, writes))
        if plan.refusals:
            continue
        scope = run_steps(compute_scope(plan, True))
        with monkeypatch.context() as patch:
            patch.setattr(ProxyCompiler, "sidecar", lambda *_: None)
            assert scope == run_steps(compute_scope(plan, True)), seed
        state = plan.after
        compared += 1
    assert compared >= seeds // 4
