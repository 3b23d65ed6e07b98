"""MaxInboundRequests, from a config entry to the proxies that obey it and to those that cannot."""

import pytest

from registry.catalog.named_ports import NamedPort
from registry.changes.ignored import ignored_settings
from registry.config_entries.kinds import entry_from_json
from registry.xds.names import CLUSTER
from tests.registry.mesh.cluster_catalogs import ClusterCatalog, Gateway
from tests.support.control_plane.catalog import service
from tests.support.control_plane.xds_resources import xds
from weft.protocol.data_planes import Plane
from weft.protocol.features import SHEDDING, SIDECAR_FEATURES, XDS_FEATURES
from weft.proxy_rules.targets import EJECTION_OFF

PORTS = NamedPort("http", 8080), NamedPort("admin", 8081), NamedPort("grpc", 8082)
LIMITS = [{"MaxInboundRequests": 4}, {"Ports": [{"Name": "admin", "MaxInboundRequests": 4}]}]
TCP = "has no effect on TCP; use MaxInboundConnections"


def site_with_ports() -> ClusterCatalog:
    site = ClusterCatalog("east")
    site.world.register(service("web-1", "web", port=8080, ports=PORTS))
    return site


def test_each_port_knows_the_number_of_the_service_and_its_own():
    site = site_with_ports()

    def numbers():
        ports = [site.sidecar().inbound.for_port(it.name) for it in PORTS]
        return [(it.requests_max, it.port_requests_max) for it in ports]

    assert numbers() == [(0, 0)] * 3
    own = [{"Name": "http", "MaxInboundRequests": 3}, {"Name": "admin", "MaxInboundRequests": 2}]
    site.put("service-defaults", "web", MaxInboundRequests=8, Ports=own)
    assert numbers() == [(8, 3), (8, 2), (8, 0)]


def ignored(site, name="web", **fields):
    site.put("service-defaults", name, **fields)
    entry = entry_from_json({"Kind": "service-defaults", "Name": name, **fields})
    return dict(ignored_settings(site.world.state, entry, lambda _: True))


@pytest.mark.parametrize("said", LIMITS)
def test_sidecar_limits_requests_once_its_entry_says_so(said):
    site = site_with_ports()
    assert not site.sidecar().inbound.limits_requests
    site.put("service-defaults", "web", **said)
    assert not site.sidecar().problems and site.sidecar().inbound.limits_requests


@pytest.mark.parametrize("plane", Plane)
@pytest.mark.parametrize("said", LIMITS)
def test_envoy_and_grpc_report_the_setting_and_get_no_circuit_breaker(plane, said):
    site = site_with_ports()
    before = xds(site, plane)
    site.put("service-defaults", "web", **said)
    after = xds(site, plane)
    (gap,) = set(after.gaps) - set(before.gaps)
    assert str(gap).endswith("ignores MaxInboundRequests")
    assert after.resources[CLUSTER] == before.resources[CLUSTER]
    assert not site.sidecar(XDS_FEATURES).problems, "an upgrade of the agent would not help"


@pytest.mark.parametrize("features", [XDS_FEATURES, SIDECAR_FEATURES - {SHEDDING}])
def test_caller_that_would_eject_for_shed_calls_ejects_only_if_its_entry_says_so(features):
    site = ClusterCatalog("east")

    def failures(features):
        targets = site.sidecar(features).targets.values()
        return {it.ejection.consecutive_failures for it in targets if it.service == "orders" and not it.peer}

    assert failures(features) == {5}
    site.put("service-defaults", MaxInboundRequests=4)
    assert (failures(features), failures(SIDECAR_FEATURES)) == ({EJECTION_OFF}, {5})
    site.put(
        "service-defaults", "web", UpstreamConfig={"Defaults": {"PassiveHealthCheck": {"MaxFailures": 9}}}
    )
    assert failures(features) == {9}


@pytest.mark.invariant("settings")
def test_write_warns_of_a_request_limit_that_no_port_uses():
    site = ClusterCatalog("east")
    assert ignored(site, MaxInboundRequests=4) == {}
    assert ignored(site, MaxInboundRequests=4, Protocol="tcp") == {"MaxInboundRequests": TCP}
    site = site_with_ports()
    assert ignored(site, MaxInboundRequests=4, Protocol="tcp") == {}, "the other ports may speak HTTP"
    ports = [{"Name": it.name, "MaxInboundRequests": 1} for it in PORTS]
    assert ignored(site, Protocol="tcp", Ports=ports) == {"Ports[0].MaxInboundRequests": TCP}
    assert ignored(site, MaxInboundRequests=4, Ports=ports) == {
        "MaxInboundRequests": "has no effect: every port has a number of its own"
    }


@pytest.mark.invariant("settings")
def test_egress_gateway_gets_no_request_limit_and_the_write_warns():
    site = ClusterCatalog("east")
    site.world.register(service("out", kind="terminating-gateway"), service("db", port=8080, ports=PORTS))
    site.put("terminating-gateway", "out", Services=[{"Name": "db"}])
    assert ignored(site, "db", **LIMITS[0], **LIMITS[1]) == {
        "MaxInboundRequests": "has no effect behind an egress gateway",
        "Ports[0].MaxInboundRequests": "has no effect behind an egress gateway",
    }
    assert ignored(site, "out", **LIMITS[0]) == {"MaxInboundRequests": "has no effect at an egress gateway"}
    linked = Gateway(site, "out").role().services.values()
    assert {it.inbound.limits_requests for it in linked} == {False}
