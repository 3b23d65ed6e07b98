"""What sidecars are told about peers: trust, intentions, routes, gateways and fail-over."""

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from registry.acl.caller import ReadFilter
from registry.api.mesh.view_filter import filter_view
from registry.catalog.apply import dry_run
from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.tables.peer_trust import PEER_TRUST, PeerTrust
from registry.catalog.tables.peerings import PEERINGS
from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import encode_entry, entry_from_json
from registry.errors import InvalidCommand
from registry.mesh import outbound, peer_trust
from registry.mesh.compile import ProxyCompiler
from registry.mesh.view import build_view
from sidecar.policy.authorize import Authorizer
from tests.registry.mesh.cluster_catalogs import (
    HOME,
    NORTH,
    ROOT,
    SETTINGS,
    SUBSETS,
    UPSTREAMS,
    WEST,
    ClusterCatalog,
    joined,
    route,
    shares,
)
from tests.support.control_plane.catalog import proxy, stamp
from weft.identity.spiffe import SpiffeId
from weft.pb.peering.v1.exports_pb2 import ExportedTrust
from weft.protocol.peers import instance_sni
from weft.proxy_rules.budget import PROXY_BUDGET

TO_WEST = {"*": {"Targets": [{"Peer": "west"}]}}


def allows(site: ClusterCatalog, other: ClusterCatalog, name: str) -> bool:
    inbound = site.sidecar().inbound
    return (
        Authorizer(inbound.rules, inbound.default_allow).decide(SpiffeId(other.domain, "dc1", name)).allowed
    )


@pytest.mark.invariant("exports")
def test_peer_access_requires_export_and_intention() -> None:
    east, west = joined()
    east.export("web", to="west")
    east.put("service-intentions", "*", Sources=[{"Name": "*", "Action": "allow"}])
    assert not allows(east, west, "audit")
    east.put(
        "service-intentions",
        "web",
        Sources=[
            {"Name": "*", "Peer": "west", "Action": "allow"},
            {"Name": "orders", "Peer": "west", "Action": "deny"},
        ],
    )
    assert allows(east, west, "audit")
    assert not allows(east, west, "orders")
    assert allows(east, east, "orders")
    east.export("orders", to="west")
    assert not allows(east, west, "audit")


def test_peer_revocations_and_leaf_age_limit_reach_sidecar(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_trust, "REVOCATIONS_MAX", 1)
    east, west = joined()
    assert east.sidecar().peers[west.domain].leaf_age_max_s == 72 * 3600
    east.put("mesh", "mesh", Peering={"MaxLeafAge": "1h"})
    assert east.sidecar().peers[west.domain].leaf_age_max_s == 3600
    trust = ExportedTrust(roots_der=[ROOT])
    trust.revocations.leaves.add(serial=b"\7", trust_domain=east.domain)
    east.write(PEER_TRUST, PeerTrust("west", trust.SerializeToString()))
    assert east.sidecar().revoked == {(west.domain, 7)}
    trust.revocations.leaves.add(serial=b"\1")
    east.write(PEER_TRUST, PeerTrust("west", trust.SerializeToString()))
    assert west.domain not in east.sidecar().bundles


def test_peer_upstream_tracks_peering_creation_and_deletion() -> None:
    east, west = ClusterCatalog("east"), ClusterCatalog("west")
    assert east.sidecar().targets[WEST].instances == ()
    assert "no peering west" in east.trouble()
    east.sync(west)
    assert east.sidecar().targets[WEST].instances == ()
    assert "does not export orders" in east.trouble()
    west.export("orders")
    east.sync(west)
    targets = east.sidecar().targets
    ours, theirs = targets[HOME].instances[0], targets[WEST].instances[0]
    assert targets[WEST].spiffe_id == SpiffeId(west.domain, "dc1", "orders")
    assert (theirs.key, theirs.sni) == (
        ours.key.replace("dc1", "dc1@west"),
        instance_sni(west.domain, ours.key),
    )
    assert not east.trouble()
    east.write(PEERINGS, east.world.state[PEERINGS].get(("west",)), delete=True)
    assert east.sidecar().targets[WEST].instances == ()
    assert list(east.sidecar().bundles) == [east.domain]


def with_canary() -> ClusterCatalog:
    east, west = joined()
    west.put("service-resolver", Subsets=SUBSETS, LoadBalancer={"Policy": "random"})
    west.put(
        "service-splitter",
        Splits=[{"Weight": 10, "ServiceSubset": "v2"}, {"Weight": 90, "ServiceSubset": "v1"}],
    )
    west.put("service-router", Routes=[route("/new", ServiceSubset="v2", NumRetries=1, RequestTimeout="3s")])
    east.sync(west)
    return east


def test_routes_of_exporting_peer_apply_to_upstreams_and_redirects() -> None:
    east = with_canary()
    assert [*map(shares, east.sidecar().upstreams["orders"].routes)] == [{HOME: 10_000}]
    east.put("service-resolver", Redirect={"Peer": "west"})
    for upstream in east.sidecar().upstreams.values():
        assert {it.name: shares(it) for it in upstream.routes} == {
            "orders@west/0": {f"v2.{WEST}": 10_000},
            "default": {f"v2.{WEST}": 1000, f"v1.{WEST}": 9000},
        }
    assert east.sidecar().targets[f"v1.{WEST}"].balance == "random"


def test_local_route_settings_override_routes_of_exporting_peer() -> None:
    east = with_canary()
    east.put(
        "service-router", Routes=[route("/", Peer="west", NumRetries=4, RequestHeaders={"Set": {"a": "b"}})]
    )
    routes = east.sidecar().upstreams["orders"].routes
    assert [(it.retry.attempts_max, it.timeout_s) for it in routes] == [(5, 3), (5, 0)]
    assert all(it.request_headers.set == (("a", "b"),) for it in routes)


def test_splits_mirrors_and_failover_to_peer_honor_its_splitter() -> None:
    east = with_canary()
    east.put("service-splitter", Splits=[{"Weight": 50}, {"Weight": 50, "Peer": "west"}])
    east.put("service-router", Routes=[route("/a", Mirrors=[{"Peer": "west"}, {"Peer": "north"}])])
    east.put("service-resolver", Failover=TO_WEST)
    found = east.sidecar()
    first = found.upstreams["orders"].routes[0]
    assert shares(first) == {HOME: 5000, f"v1.{WEST}": 4500, f"v2.{WEST}": 500}
    assert [it.target for it in first.mirrors] == [f"v1.{WEST}"]
    assert found.targets[HOME].failover == (f"v1.{WEST}", f"v2.{WEST}")
    assert found.targets[HOME].proportional_failover


def test_failover_to_peer_honors_its_catch_all_route() -> None:
    east, west = joined()
    west.put("service-resolver", Subsets=SUBSETS)
    west.put("service-router", Routes=[route("/", ServiceSubset="v2")])
    east.sync(west)
    east.put("service-resolver", Failover=TO_WEST)
    assert east.sidecar().targets[HOME].failover == (f"v2.{WEST}",)


def test_proxy_view_hides_imports_without_permission() -> None:
    east, west = joined()
    west.gateway("192.0.2.2")
    east.sync(west)
    east.put("service-resolver", Failover=TO_WEST)
    whole = build_view(east.world.state, ProxyCompiler(SETTINGS), "web")
    only_ours = Mock(allows=lambda *_: True, allows_any=lambda *_: False, allows_all=lambda *_: False)
    shown = filter_view(whole, ReadFilter(Mock(may=only_ours)))
    assert "upstream/orders" in shown.resources
    for word in ("upstream/orders@west", "dc1@west", "192.0.2.2"):
        assert word in str(whole)
        assert word not in str(shown)


def test_number_of_imported_targets_per_proxy_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbound, "IMPORTS_BUDGET", PROXY_BUDGET._replace(targets=1))
    east = with_canary()
    assert set(east.sidecar().targets) == {HOME, WEST}
    assert "fewer upstreams" in east.trouble()


def test_upstream_override_is_matched_by_peer() -> None:
    east, _ = joined()
    overrides = [
        {"Name": "orders", "ConnectTimeoutMs": 1000},
        {"Name": "orders", "Peer": "west", "ConnectTimeoutMs": 2000},
    ]
    east.put("service-defaults", "web", UpstreamConfig={"Overrides": overrides})
    assert [east.sidecar().targets[it].connect_timeout_s for it in (HOME, WEST)] == [1, 2]


OURS, THEIRS = ["10.0.0.1:8080"], ["192.0.2.2:8444"]


@pytest.mark.parametrize(
    ("mode", "expected"),
    [
        ("", [[], THEIRS, OURS]),
        ("none", [[], [], []]),
        ("remote", [None, THEIRS, THEIRS]),
        ("local", [None, None, OURS]),
    ],
)
def test_mesh_gateway_mode_selects_among_available_gateways(
    mode: str, expected: list[list[str] | None]
) -> None:
    east, west = joined()
    east.put("proxy-defaults", "global", MeshGateway={"Mode": mode})
    for starts, gateways in zip((None, west, east), expected, strict=True):
        if starts:
            starts.gateway("192.0.2.2")
        east.sync(west)
        target = east.sidecar().targets[WEST]
        assert ([str(it.address) for it in target.gateways] if target.instances else None) == gateways
        assert target.try_direct == bool(gateways and not mode)
        assert ("no mesh gateway" in east.trouble()) == (gateways is None)


def test_gateway_mode_of_registration_overrides_service_defaults() -> None:
    east, west = joined()
    west.gateway("192.0.2.2", "critical")
    east.sync(west)
    east.put("service-defaults", "web", MeshGateway={"Mode": "none"})
    assert not east.sidecar().targets[WEST].gateways
    upstream = replace(
        UPSTREAMS[1], rest_json=b'{"MeshGateway":{"Mode":"remote"}}', config_json=b'{"peer":1}'
    )
    east.world.register(proxy("web-1", "web", upstreams=(upstream,)))
    assert [it.healthy for it in east.sidecar().targets[WEST].gateways] == [False]


MEMBERS = [{"Peer": "west"}, {"Peer": "north"}]


def with_group() -> ClusterCatalog:
    east = ClusterCatalog("east")
    for site, round_trip_ms in ((ClusterCatalog("west"), 80), (ClusterCatalog("north"), 10)):
        site.export("orders")
        site.put("sameness-group", "shops", Members=[{"Peer": "east"}])
        east.sync(site, round_trip_ms)
    east.put("sameness-group", "shops", Members=MEMBERS)
    return east


@pytest.mark.parametrize(
    ("failover", "order"),
    [
        ({"Targets": MEMBERS}, (WEST, NORTH)),
        ({"Targets": MEMBERS, "Policy": {"Mode": "order-by-locality"}}, (NORTH, WEST)),
        ({"SamenessGroup": "shops"}, (NORTH, WEST)),
        ({"SamenessGroup": "shops", "Policy": {"Mode": "sequential"}}, (WEST, NORTH)),
        ({"SamenessGroup": "unknown"}, ()),
    ],
)
def test_failover_targets_are_in_expected_order(failover: dict[str, Any], order: tuple[str, ...]) -> None:
    east = with_group()
    east.put("service-resolver", Failover={"*": failover})
    assert east.sidecar().targets[HOME].failover == order


@pytest.mark.parametrize("local", [(), (HOME,)])
def test_redirect_to_sameness_group_fails_over_across_members(local: tuple[str, ...]) -> None:
    east = with_group()
    east.put("sameness-group", "shops", Members=MEMBERS, IncludeLocal=bool(local))
    east.put("service-resolver", Redirect={"SamenessGroup": "shops"})
    found = east.sidecar()
    first = found.targets[found.upstreams["orders"].default_target]
    assert (first.instances, first.failover) == ((), (*local, NORTH, WEST))


@pytest.mark.parametrize(("ours", "theirs"), [("orders", "*"), ("orders", "audit"), ("audit", "orders")])
def test_default_failover_requires_service_in_both_sameness_groups(ours: str, theirs: str) -> None:
    east, west = joined()
    east.put("sameness-group", "shops", Members=MEMBERS[:1], Services=[ours], DefaultForFailover=True)
    west.put("sameness-group", "shops", Members=[{"Peer": "east"}], Services=[theirs])
    east.sync(west)
    assert east.sidecar().targets[HOME].failover == ((WEST,) if theirs == "*" else ())
    assert theirs != "audit" or "sameness-group/shops there" in east.trouble("orders")


def command(kind: str, **fields: Any) -> Any:
    return set_config_entry(
        stamp(), encode_entry(entry_from_json({"Kind": kind, "Name": "orders", **fields}))
    )


def test_only_one_sameness_group_can_be_default_for_failover() -> None:
    east = ClusterCatalog("east")
    east.put("sameness-group", "shops", Members=MEMBERS, DefaultForFailover=True)
    with pytest.raises(InvalidCommand, match='"shops" is the default already'):
        dry_run(east.world.state, command("sameness-group", Members=MEMBERS, DefaultForFailover=True))


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (
            "service-rate-limits",
            {"Limits": [{"Name": "a", "RequestsPerSecond": 1, "Match": {"Sources": ["a@b"]}}]},
        ),
        (
            "service-resolver",
            {"Failover": {"*": {"Service": "b", "SamenessGroup": "", "Policy": {"Mode": ""}}}},
        ),
    ],
)
def test_peer_source_of_a_limit_and_empty_peering_fields_are_accepted(
    kind: str, fields: dict[str, Any]
) -> None:
    dry_run(ClusterCatalog("east").world.state, command(kind, **fields))


@pytest.mark.parametrize("other", ["ServiceSubset", "Datacenter", "SamenessGroup"])
def test_redirect_peer_conflicts_with_other_location_fields(other: str) -> None:
    with pytest.raises(InvalidEntry, match=f"Redirect.{other}: cannot be combined with"):
        command("service-resolver", Redirect={"Service": "a", "Peer": "west", other: "b"})
