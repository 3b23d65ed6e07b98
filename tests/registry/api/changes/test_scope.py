"""Which proxies a plan touches."""

import orjson

from registry.catalog.steps import run_steps
from registry.changes.plan import build_plan, read_entries
from registry.changes.scope import compute_scope
from registry.mesh.compile import ProxyCompiler
from tests.support.control_plane.changes import entry
from tests.support.control_plane.registry import service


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
    scope = run_steps(compute_scope(plan, True))
    assert "stock" in scope.proxied
    assert not scope.reconfigured
