"""The view of a proxy for people: which entry says what, and who is left out of a target."""

import pytest

from registry.catalog.cross_table.registrations import register
from registry.catalog.tables.intentions import set_intention
from registry.errors import NotFound
from registry.mesh.compile import ProxyCompiler, Settings
from registry.mesh.view import View, build_view
from tests.support.control_plane.catalog import MemoryCatalog, check, intention, node, stamp
from tests.support.control_plane.proxy_world import KEY, put
from tests.support.control_plane.proxy_world import world as world

ORDERS = "orders.default.default.dc1"


def shown(world: MemoryCatalog, service: str = "web", instance: str = "") -> View:
    return build_view(world.state, ProxyCompiler(Settings(default_allow=False)), service, instance)


def test_proxy_view_shows_which_config_entry_set_each_setting(world: MemoryCatalog) -> None:
    put(
        world, "service-resolver", "orders",
        DefaultSubset="v1", LoadBalancer={"Policy": "maglev"}, Failover={"*": {"Service": "audit"}},
        Subsets={it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")},
    )  # fmt: skip
    put(
        world, "service-splitter", "orders",
        Splits=[{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10, "ServiceSubset": "v2"}],
    )  # fmt: skip
    put(
        world, "service-router", "orders",
        Routes=[{"Match": {"HTTP": {"PathPrefix": "/v2"}}, "Destination": {"ServiceSubset": "v2"}}],
    )  # fmt: skip
    put(
        world, "service-defaults", "web",
        UpstreamConfig={"Defaults": {"ConnectTimeoutMs": 900}, "Overrides": [{"Name": "audit"}]},
    )  # fmt: skip
    found = shown(world).origins
    assert found["route/orders/orders/0"] == ["service-router/orders Routes[0]"]
    assert found["route/orders/default"] == ["service-router/orders: none of its routes matches"]
    assert found["split/orders/orders/0"] == []
    assert found["split/orders/default"] == ["service-splitter/orders"]
    assert found["route/audit/default"] == ["there is no service-router/audit"]
    assert found[f"target/v2.{ORDERS}"] == [
        f"service-resolver/orders {it}" for it in ("Subsets[v2]", "LoadBalancer", "Failover")
    ]
    assert found[f"use/v1.{ORDERS}"] == [
        "service-defaults/web UpstreamConfig.Defaults",
        "registration of web: Upstreams[orders].Config",
    ]
    assert "service-defaults/web UpstreamConfig.Overrides[audit]" in found["use/audit.default.default.dc1"]


def test_shared_nested_splitter_is_listed_once(world: MemoryCatalog) -> None:
    for name, behind in ("c", "xy"), ("a", "cx"), ("b", "cy"), ("orders", "ab"):
        put(world, "service-splitter", name, Splits=[{"Weight": 50, "Service": it} for it in behind])
    found = shown(world).origins["split/orders/default"]
    assert found == [f"service-splitter/{it}" for it in ("orders", "a", "c", "b")]


def test_view_shows_source_of_intentions_limits_and_faults(world: MemoryCatalog) -> None:
    row = intention("web", "orders")
    world.do(set_intention(stamp(), row))
    put(world, "service-rate-limits", "orders", Limits=[{"Name": "all", "RequestsPerSecond": 5}])
    fault = {"Name": "exp1", "Abort": {"HTTPStatus": 503}, "EndsAt": "2026-03-01T10:00:00Z"}
    put(world, "service-faults", "orders", Faults=[fault])
    found = shown(world, "orders").origins
    assert found[f"intention/{row.id}"] == ["intention web => orders, precedence 9"]
    assert found["limit/all"] == ["service-rate-limits/orders Limits"]
    assert found["fault/exp1"] == ["service-faults/orders Faults"]


def test_view_lists_excluded_instances_with_reason(world: MemoryCatalog) -> None:
    put(world, "service-resolver", "orders", Subsets={"v2": {"Filter": "Service.Meta.version == v2"}})
    put(world, "service-splitter", "orders", Splits=[{"Weight": 100, "ServiceSubset": "v2"}])
    sick = check("app-orders-3", "orders-3", "critical", "orders3")
    world.do(register(stamp(), node("orders3", address="10.1.0.3"), (), [sick]))
    rows = shown(world).endpoint_health[f"v2.{ORDERS}"]
    left_out = (
        "the subset's filter excludes its sidecar's record, {}-sidecar-proxy: Service.Meta.version == v2"
    )
    assert [(it.service_id, it.out) for it in rows] == [
        ("orders-1", left_out.format("orders-1")),
        ("orders-2", left_out.format("orders-2")),
        ("orders-3", "check app-orders-3 is critical"),
    ]


def test_view_covers_one_instance_and_tracks_its_dependencies(world: MemoryCatalog) -> None:
    found = shown(world, instance="web-1")
    assert (found.instance_key, found.others) == (f"{KEY}-sidecar-proxy", (f"{KEY}-sidecar-proxy",))
    assert found.resources.keys() >= {"proxy", "intentions", "upstream/orders", f"target/{ORDERS}"}
    for service, instance in (("nobody", ""), ("web", "web-7")):
        with pytest.raises(NotFound, match="is not registered"):
            shown(world, service, instance)


def test_proxy_view_of_node_hidden_by_acls_raises_not_found(world: MemoryCatalog) -> None:
    compiler = ProxyCompiler(Settings(default_allow=False))
    own = shown(world).instance_key.split("/")[1]
    assert build_view(world.state, compiler, "web", reads=lambda node: node == own).instance_key
    with pytest.raises(NotFound):
        build_view(world.state, compiler, "web", reads=lambda node: node != own)
