"""MaxInboundRequests, from a config entry to the snapshot of a proxy."""

import pytest

from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.named_ports import NamedPort
from registry.catalog.schema import COMMAND_VERSION
from registry.config_entries.fields import OVERLOAD_FIELDS_LEVEL
from registry.config_entries.kinds import encode_entry, entry_from_json
from tests.registry.mesh.clusters import Site
from tests.support.catalog import service, stamp

PORTS = NamedPort("http", 8080), NamedPort("admin", 8081), NamedPort("grpc", 8082)


def site_with_ports() -> Site:
    site = Site("east")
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


@pytest.mark.parametrize(
    "said", [{"MaxInboundRequests": 1}, {"Ports": [{"Name": "http", "MaxInboundRequests": 1}]}]
)
def test_trap_37_the_setting_needs_its_feature_level(said):
    entry = entry_from_json({"Kind": "service-defaults", "Name": "web", **said})
    assert set_config_entry(stamp(), encode_entry(entry)).version == OVERLOAD_FIELDS_LEVEL <= COMMAND_VERSION
