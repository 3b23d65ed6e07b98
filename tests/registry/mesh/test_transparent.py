"""Transparent mode: what a registration may say, and which upstreams its sidecar gets."""

import orjson
import pytest

from registry.catalog.cross_table.registrations import deregister_services, register
from registry.catalog.old_logs import Since
from registry.catalog.tables.intentions import set_intention
from registry.catalog.tables.services import Upstream
from registry.catalog.tables.transparent_proxies import TRANSPARENT_PROXIES, WATCH_ADDRESSES
from registry.catalog.tables.virtual_addresses import enable_reuse_delay, virtual_address
from registry.errors import InvalidCommand
from registry.local_services.errors import InvalidDefinition
from registry.local_services.service_definition import NodeRef, parse_service
from registry.mesh import transparent
from tests.registry.mesh.cluster_catalogs import ClusterCatalog, joined
from tests.support.control_plane.catalog import MemoryCatalog, intention, node, proxy, stamp
from weft.protocol.features import SIDECAR_FEATURES


def web(*upstreams, **settings):
    rest = orjson.dumps({"TransparentProxy": settings})
    return proxy("web-1", "web", mode="transparent", upstreams=upstreams, rest_json=rest)


def intend(site, source, destination, allow=True):
    site.world.do(set_intention(stamp(), intention(source, destination, allow)))


@pytest.fixture
def site():
    made = ClusterCatalog("east")
    made.world.do(enable_reuse_delay(stamp()))
    made.world.register(web())
    return made


def test_transparent_upstreams_are_inferred_from_catalog_and_intentions(site):
    assert set(site.sidecar().upstreams) == {"web", "orders", "audit"}
    site.world.register(proxy("new-1", "new"))
    assert "new" in site.sidecar().upstreams
    intend(site, "*", "*", allow=False)
    assert not site.sidecar().upstreams
    intend(site, "web", "orders")
    (orders,) = site.sidecar().upstreams.values()
    assert orders.original_destinations == (virtual_address(site.world.state, "orders"),)
    assert not orders.has_listener and str(site.sidecar().transparent) == "127.0.0.1:15001"


def test_virtual_port_setting_restricts_virtual_ip_to_that_port(site):
    (address,) = site.sidecar().upstreams["orders"].original_destinations
    site.put("service-defaults", "orders", VirtualPort=80)
    assert site.sidecar().upstreams["orders"].original_destinations == (f"{address}:80",)


def test_redirecting_service_is_inferred_as_upstream_when_its_target_is_allowed(site):
    intend(site, "*", "*", allow=False)
    site.put("proxy-defaults", "global", Config={"protocol": "http"})
    reads = [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]
    site.put("service-intentions", "orders", Sources=[{"Name": "web", "Permissions": reads}])
    site.put("service-resolver", "shop.local", Redirect={"Service": "audit"})
    assert set(site.sidecar().upstreams) == {"orders"}
    site.put("service-resolver", "shop.local", Redirect={"Service": "orders"})
    assert set(site.sidecar().upstreams) == {"orders", "shop.local"}


def test_imported_service_has_its_own_virtual_address():
    east, _ = joined()
    east.world.do(enable_reuse_delay(stamp()))
    east.world.register(web())
    found = east.sidecar().upstreams["orders@west"]
    assert found.original_destinations == (virtual_address(east.world.state, "orders@west"),)


def test_freed_virtual_address_maps_to_no_upstream(site):
    site.world.register(web(Upstream("old")), proxy("old-1", "old"))
    (address,) = site.sidecar().upstreams["old"].original_destinations
    site.world.do(deregister_services(stamp(), "n1", ["old-1-sidecar-proxy"]))
    site.world.register(proxy("payroll-1", "payroll"))
    assert all(address not in it.original_destinations for it in site.sidecar().upstreams.values())


def test_explicit_upstreams_are_kept_when_inferred_upstream_limit_is_reached(site, monkeypatch):
    monkeypatch.setattr(transparent, "INFERRED_TARGETS_MAX", 1)
    intend(site, "web", "orders")
    site.world.register(web(Upstream("a"), Upstream("b"), Addresses={"10.0.0.7:5432": "db"}))
    assert set(site.sidecar().upstreams) == {"a", "b", "db", "orders"}
    assert site.sidecar().upstreams["db"].original_destinations == ("10.0.0.7:5432",)


def test_proxy_that_cannot_be_transparent_gets_only_upstreams_with_a_listener(site):
    site.world.register(web(Upstream("orders", 9191), Upstream("audit")))
    assert site.sidecar().transparent
    direct = site.sidecar(SIDECAR_FEATURES - {"transparent"})
    assert (list(direct.upstreams), direct.transparent) == (["orders"], None)


def test_egress_proxy_is_disabled_when_transparent_port_conflicts(site):
    site.put("egress", "global", BindPort=15001)
    assert site.sidecar().egress is None
    site.world.register(web(outbound_listener_port=15002))
    assert site.sidecar().egress


def test_older_command_version_still_rejects_transparent_mode():
    world, command = MemoryCatalog.set_up(), register(stamp(), node(), [web()])
    world.do(enable_reuse_delay(stamp()))
    command.version = Since.TRANSPARENT_PROXIES - 1
    with pytest.raises(InvalidCommand, match="did not support it"):
        world.do(command)
    assert WATCH_ADDRESSES not in world.register(proxy("a-1", "a"))
    world.register(web())
    assert world.state[TRANSPARENT_PROXIES]
    world.register(proxy("web-1", "web"))
    assert not world.state[TRANSPARENT_PROXIES]


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"OutboundListenerPort": "x"}, "must be an integer"),
        ({"OutboundListenerPort": 21000}, "is in use"),
        ({"DialedDirectly": True}, "not supported"),
        ({"Addresses": ["10.0.0.7:80"]}, "must be an object"),
        ({"Addresses": {"127.0.0.1:15001": "db"}}, "loopback"),
        ({"Addresses": {"10.0.0.7:80": "a b"}}, "letters, digits"),
    ],
)
def test_invalid_transparent_proxy_settings_are_rejected(settings, problem):
    with pytest.raises(InvalidCommand, match=problem):
        MemoryCatalog.set_up().register(web(**settings))


def test_upstream_without_local_bind_port_requires_transparent_mode():
    def parse(mode):
        said = {"Mode": mode, "Upstreams": [{"DestinationName": "a"}, {"DestinationName": "b"}]}
        body = orjson.dumps({"Name": "web", "Connect": {"SidecarService": {"Proxy": said}}})
        return parse_service(body, NodeRef("n1", "dc1")).sidecar.service

    assert parse("transparent").is_transparent
    with pytest.raises(InvalidDefinition, match="set either LocalBindPort"):
        parse("direct")
