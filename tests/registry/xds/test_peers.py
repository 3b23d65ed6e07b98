"""What Envoy is told of instances behind mesh gateways, and how it finds dead connections."""

from ipaddress import ip_address

import pytest

from registry.xds.endpoints import CHECKED_MAX
from registry.xds.names import CLUSTER
from tests.registry.mesh.cluster_catalogs import HOME, WEST, ClusterCatalog, fall_sick
from tests.support.control_plane.proxy_world import add_instance
from tests.support.control_plane.xds_resources import cluster_of, dialled, endpoints_of, sites, xds
from weft.pb.vendor.envoy.v3.cluster_pb2 import Cluster
from weft.pb.vendor.envoy.v3.upstream_http_pb2 import HttpProtocolOptions


def identities(made, target):
    return {it.address.SerializeToString() for _, it in endpoints_of(made, target)}


def pings_s(cluster):
    (said,) = cluster.typed_extension_protocol_options.values()
    pings = HttpProtocolOptions.FromString(said.value).explicit_http_config.http2_protocol_options
    return pings.connection_keepalive.interval.seconds + pings.connection_keepalive.timeout.seconds


def test_each_peer_instance_is_separate_envoy_endpoint_via_local_gateway():
    east, west = sites("10.2.0.1")
    north = ClusterCatalog("north")
    north.export("orders")
    north.gateway("10.3.0.1")
    east.gateway("10.1.9.9")
    east.sync(north)
    east.put("service-intentions", Sources=[{"Name": "web", "Action": "allow"}])
    east.put("service-resolver", Failover={"*": {"Targets": [{"Peer": "west"}, {"Peer": "north"}]}})
    made = xds(east)
    abroad = [(at, it) for at, it in endpoints_of(made, HOME) if at]
    assert [at for at, _ in abroad] == [1, 1, 2, 2]
    assert len({it.hostname for _, it in abroad}) == 4 and len(identities(made, HOME)) == 6
    assert len({tuple(dialled(it)) for _, it in abroad}) == 1
    assert all(ip_address(it.address.socket_address.address).is_multicast for _, it in abroad)
    add_instance(west.world, "orders", 7)
    east.sync(west)
    assert xds(east).resources[CLUSTER] == made.resources[CLUSTER], "a new instance costs no connection"
    assert identities(made, HOME) < identities(xds(east), HOME)


def test_peer_endpoint_lists_healthy_gateways_and_is_replaced_when_gateway_drains():
    east, west = sites("10.2.0.1", "10.2.0.1", "10.2.0.2")
    before = xds(east)
    assert {frozenset(dialled(it)) for _, it in endpoints_of(before, WEST)} == {
        frozenset(("10.2.0.1", "10.2.0.2"))
    }
    west.gateway("10.2.0.1", "critical", name="gateway-0")
    east.sync(west)
    assert identities(before, WEST).isdisjoint(identities(xds(east), WEST))
    west.gateway("10.2.0.2", "critical", name="gateway-2")
    east.sync(west)
    assert {address for _, it in endpoints_of(xds(east), WEST) for address in dialled(it)} == {"10.2.0.1"}


def test_gateway_hostnames_use_strict_dns_and_still_drain():
    east, west = sites("west.invalid", "west.invalid")
    before = xds(east)
    assert cluster_of(before, WEST).type == Cluster.STRICT_DNS
    assert [dialled(it) for _, it in endpoints_of(before, WEST)] == [["west.invalid"]] * 2
    west.gateway("west.invalid", "critical", name="gateway-0")
    east.sync(west)
    assert cluster_of(xds(east), WEST) != cluster_of(before, WEST)


def test_dns_lookup_includes_ipv6_while_peering_is_down():
    east, west = sites("west.invalid")
    assert cluster_of(xds(east), WEST).dns_lookup_family == Cluster.V4_PREFERRED
    east.lose(west)
    assert cluster_of(xds(east), WEST).dns_lookup_family == Cluster.ALL


def test_ejection_time_is_short_with_peer_failover():
    east, _ = sites("10.2.0.1")
    assert cluster_of(xds(east), HOME).outlier_detection.base_ejection_time.seconds == 30
    east.put("service-intentions", Sources=[{"Name": "web", "Action": "allow"}])
    east.put("service-resolver", Failover={"*": {"Targets": [{"Peer": "west"}]}})
    assert cluster_of(xds(east), HOME).outlier_detection.base_ejection_time.seconds == 5


@pytest.mark.invariant("failover")
def test_only_stale_imports_get_health_checks_and_fallback_host():
    east, west = sites("10.2.0.1")
    east.put("service-intentions", Sources=[{"Name": "web", "Action": "allow"}])
    east.put("service-resolver", Failover={"*": {"Targets": [{"Peer": "west"}]}})
    any_name = east.sidecar().targets[WEST].sni
    assert any_name not in {it.hostname for _, it in endpoints_of(xds(east), HOME)}
    assert not cluster_of(xds(east), HOME).health_checks
    east.lose(west)
    found = endpoints_of(made := xds(east), HOME)
    assert {at for at, it in found if it.hostname == any_name} == {2}
    assert {at for at, it in found if it.health_check_config.disable_active_health_check} == {0}
    assert cluster_of(made, HOME).health_checks[0].HasField("tcp_health_check")
    for number in range(10, 40):
        add_instance(west.world, "orders", number)
    east.sync(west)
    east.lose(west)
    assert len([at for at, _ in endpoints_of(xds(east), HOME) if at == 1]) == CHECKED_MAX


@pytest.mark.parametrize(
    ("setting", "at_home", "abroad"), [({}, 30, 6), ({"KeepAliveTimeout": "90s"}, 90, 90)]
)
def test_envoy_ends_a_silent_connection_within_the_keep_alive_timeout(setting, at_home, abroad):
    east, _ = sites("10.2.0.1")
    east.put("service-defaults", "web", **setting)
    for target, seconds in ((HOME, at_home), (WEST, abroad)):
        cluster = cluster_of(xds(east), target)
        (deadline,) = cluster.upstream_bind_config.socket_options
        assert pings_s(cluster) == deadline.int_value / 1000 == seconds


def test_envoy_keepalive_pings_are_disabled_if_upstream_may_be_proxyless_grpc():
    east, west = sites("10.2.0.1")
    for site in (east, west):
        site.put("service-defaults", Protocol="grpc")
    east.sync(west)
    home, abroad = (cluster_of(xds(east), it) for it in (HOME, WEST))
    assert not pings_s(home) and home.upstream_bind_config.socket_options and pings_s(abroad)
    east.put("service-intentions", Sources=[{"Name": "web", "Action": "allow"}])
    east.put("service-resolver", Failover={"*": {"Targets": [{"Peer": "west"}]}})
    assert not pings_s(cluster_of(xds(east), HOME))
    fall_sick(east, 1, 2)
    assert pings_s(cluster_of(xds(east), HOME)), "all calls go abroad, and TCP ends at our gateway"
