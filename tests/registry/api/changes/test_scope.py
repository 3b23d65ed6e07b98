"""Which proxies a plan touches."""

from unittest.mock import Mock

import orjson

from registry.changes.plan import build_plan, read_entries
from registry.changes.scope import compute_scope
from registry.mesh import outbound
from registry.mesh.compile import ProxyCompiler
from tests.support.control_plane.changes import default, entry, intentions
from tests.support.control_plane.registry import service
from weft.kernel.steps import run_steps


async def test_plan_scope_includes_service_whose_named_port_is_on_one_instance(shop):
    ports = [{"Name": "main", "Port": 9000, "Default": True}, {"Name": "admin", "Port": 9001}]
    await shop.told("PUT", "/v1/agent/service/register", service("stock", ID="stock-3", Port=0, Ports=ports))
    old, new = (
        entry("defaults", "stock", Ports=[{"Name": "admin", "Protocol": it}]) for it in ("tcp", "http")
    )
    await shop.apply(old)
    writes, _ = run_steps(read_entries(shop.state, [orjson.dumps(new)]))
    assert run_steps(compute_scope(run_steps(build_plan(shop.state, writes)), True)).called == {"stock"}


async def test_plan_that_changes_only_owners_compiles_no_proxy(shop, monkeypatch):
    stored = entry("defaults", "stock", Protocol="http")
    await shop.apply(stored)
    writes, _ = run_steps(read_entries(shop.state, [orjson.dumps(stored)], "another"))
    plan = run_steps(build_plan(shop.state, writes))
    assert plan.revisions
    monkeypatch.delattr(ProxyCompiler, "resources")
    monkeypatch.delattr(ProxyCompiler, "sidecar")
    scope = run_steps(compute_scope(plan, True))
    assert "stock" in scope.proxied
    assert not scope.reconfigured


async def test_plan_builds_endpoints_once_unless_their_subset_changes(shop, monkeypatch):
    def resolver(version):
        subsets = {"live": {"Filter": f"Service.Meta.version == {version}"}}
        return entry("resolver", "stock", DefaultSubset="live", Subsets=subsets)

    def stock_filters(wanted):
        built.reset_mock()
        writes, _ = run_steps(read_entries(shop.state, [orjson.dumps(wanted)]))
        scope = run_steps(compute_scope(run_steps(build_plan(shop.state, writes)), True))
        assert ("cart", "stock") in scope.edges
        return [call.args[2].filter[-2:] for call in built.call_args_list if call.args[1] == "stock"]

    for definition in service("cart", "stock"), service("stock", ID="stock-3", Meta={"version": "v2"}):
        await shop.told("PUT", "/v1/agent/service/register", definition)
    await shop.apply(resolver("v1"))
    monkeypatch.setattr(outbound, "endpoints", built := Mock(wraps=outbound.endpoints))
    assert stock_filters(entry("defaults", "stock", Protocol="http2")) == ["v1"]
    assert stock_filters(resolver("v2")) == ["v1", "v2"]


async def test_plan_that_changes_intentions_and_upstreams_compiles_no_whole_proxy(shop, monkeypatch):
    ruled = [intentions(name, audit="deny") for name in ("web", "jobs", "orders")]
    monkeypatch.delattr(ProxyCompiler, "resources")
    bodies = map(orjson.dumps, [*ruled, entry("defaults", "orders", Protocol="grpc")])
    writes, _ = run_steps(read_entries(shop.state, bodies))
    scope = run_steps(compute_scope(run_steps(build_plan(shop.state, writes)), True))
    assert scope.called == {"web", "jobs", "orders"}
    assert scope.relistened == {("web", "orders"), ("jobs", "orders")}


async def test_plan_of_a_default_intention_compiles_no_upstream(shop, monkeypatch):
    monkeypatch.delattr(outbound.OutboundCompiler, "fit_to_budget")
    writes, _ = run_steps(read_entries(shop.state, [orjson.dumps(default("deny"))]))
    scope = run_steps(compute_scope(run_steps(build_plan(shop.state, writes)), True))
    assert (scope.called, scope.edges) == ({"web", "jobs", "orders", "stock"}, set())
