"""The decision for a local name holds on each way from that name into a peer."""

import pytest

from registry.mesh.compile import ProxyCompiler, Settings
from tests.registry.mesh.cluster_catalogs import HOME, WEST, joined, route
from tests.sidecar.gateways.jwt_rules import PROVIDER, asks
from tests.support.control_plane.proxy_world import KEY
from weft.protocol.features import PEER_CHECKS, SIDECAR_FEATURES, XDS_FEATURES

pytestmark = pytest.mark.invariant("exports")

TO_WEST = {"*": {"Targets": [{"Peer": "west"}]}}
HALVES = [{"Weight": 50}, {"Weight": 50, "Peer": "west"}]
ABROAD = ("service-resolver", "abroad", {"Redirect": {"Service": "orders", "Peer": "west"}})
ALL = {"Action": "allow", "HTTP": {"PathPrefix": "/"}}
BUT_ADMIN = [{"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}, ALL]
GROUP = {"IncludeLocal": True, "Members": [{"Peer": "west"}]}
WAYS = {
    "fail-over": [("service-resolver", "orders", {"Failover": TO_WEST})],
    "default group": [("sameness-group", "shops", GROUP | {"DefaultForFailover": True})],
    "redirect to a group with us": [
        ("sameness-group", "shops", GROUP),
        ("service-resolver", "orders", {"Redirect": {"SamenessGroup": "shops"}}),
    ],
    "split": [("service-splitter", "orders", {"Splits": HALVES})],
    "whole split": [("service-splitter", "orders", {"Splits": [{"Weight": 100, "Peer": "west"}]})],
    "split by a redirect": [
        ABROAD,
        ("service-splitter", "orders", {"Splits": [{"Weight": 50}, {"Weight": 50, "Service": "abroad"}]}),
    ],
    "route": [("service-router", "orders", {"Routes": [route("/a", Peer="west")]})],
    "mirror": [
        ("service-router", "orders", {"Routes": [route("/a", Mirrors=[{"Peer": "west", "Percent": 9}])]})
    ],
}


def site(*entries):
    east, west = joined()
    west.put("sameness-group", "shops", IncludeLocal=True, Members=[{"Peer": "east"}])
    east.sync(west)
    for kind, name, fields in entries:
        east.put(kind, name, **fields)
    return east


def permit(east, *permissions):
    east.put("service-intentions", Sources=[{"Name": "web", "Permissions": [*permissions]}])


def first_steps_abroad(east, features=SIDECAR_FEATURES, upstream="orders"):
    """The targets of the upstream's routes by which calls can get to instances in a peer."""
    snapshot = east.sidecar(features)
    routes = snapshot.upstreams[upstream].routes
    routed = {step.target for own in routes for step in (*own.splits, *own.mirrors)}
    abroad = {key for key, target in snapshot.targets.items() if target.peer and target.instances}
    return {key for key in routed if abroad & {key, *snapshot.targets[key].failover}}


def checked(east):
    return {key for check in east.sidecar().upstreams["orders"].peer_checks for key in check.targets}


@pytest.mark.parametrize("way", WAYS)
def test_default_deny_holds_on_each_way(way):
    east = site(*WAYS[way])
    assert first_steps_abroad(east)
    east.put("default-intention", "*", Action="deny")
    assert not first_steps_abroad(east)
    assert "the default of this cluster denies web" in east.trouble("orders")
    assert first_steps_abroad(east, upstream="orders@west")
    east.put("service-intentions", Sources=[{"Name": "web", "Action": "allow"}])
    assert first_steps_abroad(east)
    assert not checked(east)


def test_default_of_the_servers_flag_holds_too():
    state = site(*WAYS["fail-over"]).world.state
    for allows in True, False:
        home = ProxyCompiler(Settings(allows)).resources(state, KEY)[f"target/{HOME}"].target
        assert (WEST in home.failover) == allows


@pytest.mark.parametrize("way", WAYS)
def test_permissions_are_checked_on_each_way_or_the_way_is_left_out(way):
    east = site(*WAYS[way])
    permit(east, *BUT_ADMIN)
    assert checked(east) == first_steps_abroad(east)
    assert bool(checked(east)) == (way != "mirror")
    for features in XDS_FEATURES, SIDECAR_FEATURES - {PEER_CHECKS}:
        assert not first_steps_abroad(east, features)
        assert ("orders@west is left out" in "".join(east.sidecar(features).problems)) == (way != "mirror")


@pytest.mark.parametrize(
    "condition",
    [
        {"JWT": asks()},
        {"HTTP": {"Header": [{"Name": "x-forwarded-client-cert", "Contains": "web"}]}},
    ],
)
def test_permission_that_only_the_called_sidecar_can_check_leaves_the_way_out(condition):
    east = site(*WAYS["fail-over"], ("jwt-provider", PROVIDER["Name"], PROVIDER))
    permit(east, ALL | condition)
    assert not first_steps_abroad(east)
    assert not checked(east)


@pytest.mark.parametrize(
    "entries",
    [
        [("service-resolver", "orders", {"Redirect": {"Peer": "west"}})],
        [ABROAD, ("service-resolver", "orders", {"Redirect": {"Service": "abroad"}})],
        [
            ("service-resolver", "orders", {"Redirect": {"Peer": "west"}}),
            ("service-router", "orders", {"Routes": [route("/a", NumRetries=2)]}),
        ],
        [
            ("sameness-group", "shops", GROUP | {"IncludeLocal": False}),
            ("service-resolver", "orders", {"Redirect": {"SamenessGroup": "shops"}}),
        ],
    ],
)
def test_name_that_only_redirects_obeys_only_a_written_deny(entries):
    east = site(*entries, ("default-intention", "*", {"Action": "deny"}))
    assert first_steps_abroad(east)
    permit(east, *BUT_ADMIN)
    assert first_steps_abroad(east, XDS_FEATURES)
    assert not checked(east)
    east.put("service-intentions", Sources=[{"Name": "web", "Action": "deny"}])
    assert not first_steps_abroad(east)


def test_route_to_another_service_fails_over_by_the_decision_for_that_one():
    failover = {"*": {"Targets": [{"Service": "orders", "Peer": "west"}]}}
    east = site(
        ("service-router", "orders", {"Routes": [route("/a", Service="audit")]}),
        ("service-resolver", "audit", {"Failover": failover}),
        ("default-intention", "*", {"Action": "deny"}),
    )
    assert not first_steps_abroad(east)
    east.put("service-intentions", "audit", Sources=[{"Name": "web", "Action": "allow"}])
    assert first_steps_abroad(east) == {"audit.default.default.dc1"}


def test_deny_of_the_port_that_a_route_leads_to_holds():
    ports = [{"Name": "http"}, {"Name": "admin"}]
    east = site(
        *WAYS["fail-over"],
        ("service-defaults", "orders", {"Ports": ports}),
        ("service-router", "orders", {"Routes": [route("/a", Port="admin")]}),
    )
    assert east.sidecar().targets[f"{HOME}:admin"].failover
    permit(east, {"Action": "deny", "Port": "admin"}, {"Action": "allow", "Port": "*"})
    assert not east.sidecar().targets[f"{HOME}:admin"].failover


def test_peers_rewrite_cannot_change_the_path_that_is_checked():
    east, west = joined()
    west.put("service-router", Routes=[route("/admin", PrefixRewrite="/inner")])
    east.sync(west)
    east.put("service-splitter", Splits=[{"Weight": 100, "Peer": "west"}])
    assert any(own.prefix_rewrite for own in east.sidecar().upstreams["orders"].routes)
    permit(east, *BUT_ADMIN)
    assert not any(own.prefix_rewrite for own in east.sidecar().upstreams["orders"].routes)
    assert checked(east) == {WEST}


def test_check_reads_paths_as_the_service_does():
    east = site(*WAYS["fail-over"])
    permit(east, *BUT_ADMIN)
    east.sidecar()
    east.put("service-defaults", KeepSlashes=True)
    assert east.sidecar().upstreams["orders"].peer_checks[0].paths.keep_slashes
