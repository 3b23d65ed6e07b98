"""Where a proxy stands is told by its own application, and by no other service whose id it claims."""

import pytest

from registry.catalog.cross_table.registrations import register
from registry.catalog.tables.nodes import NODES
from registry.mesh.compile import ProxyCompiler, Settings
from tests.support.control_plane.catalog import MemoryCatalog, proxy, service, stamp
from tests.support.control_plane.proxy_world import KEY
from tests.support.control_plane.proxy_world import world as world


def zone(world: MemoryCatalog, compiler: ProxyCompiler, key: str = KEY) -> str:
    return compiler.resources(world.state, key)["proxy"].proxy.locality.zone


def test_proxy_claiming_foreign_instance_does_not_get_its_locality(world: MemoryCatalog) -> None:
    world.register(
        service("db-1", "db", locality_json=b'{"Region":"eu","Zone":"secret"}'), proxy("db-1", "thief")
    )
    compiler = ProxyCompiler(Settings(default_allow=False))
    assert zone(world, compiler, "dc1/n1/db-1-sidecar-proxy") == ""


@pytest.mark.invariant("caches")
def test_application_locality_change_reaches_proxy(world: MemoryCatalog) -> None:
    """Though nothing of the proxy has changed."""
    compiler = ProxyCompiler(Settings(default_allow=False))
    assert zone(world, compiler) == ""
    moved = service("web-1", "web", locality_json=b'{"Region":"eu","Zone":"b"}')
    world.do(register(stamp(), world.state[NODES].get(("n1",)), [moved]))
    assert zone(world, compiler) == "b"
