"""What the application receives agrees with the model, whichever way the caller takes."""

from contextlib import AsyncExitStack

import pytest

from registry.mesh.compile import ProxyCompiler, Settings
from tests.guards.callers_and_apps import OPEN, PLACES, CallersAndApps
from tests.guards.draws import CHECK, MAY_OPEN, PERMISSIVE, upstream_to
from tests.guards.model import FORGED, FORGERIES, PLAINTEXT_CALLS, WAYS, Forgery, Model
from tests.support.control_plane.registry import running_registry
from tests.support.data_plane.ingress import definition
from tests.support.waiting import until
from tests.traffic.traffic_mesh import TrafficMesh

ADDRESS = "127.0.0.2"


async def start(site, mesh):
    http, admin, auth = await site.listen(mesh.stack)
    await mesh.start(definition("orders", http=http, admin=admin) | {"ID": "orders", "Address": ADDRESS})
    await mesh.start(definition("auth", auth) | {"ID": "auth"})
    for way in WAYS:
        upstreams = [upstream_to(it, way, site.ports[it, way]) for it in PLACES]
        await mesh.start(definition("web", 1, upstreams) | {"ID": f"web-{way}"})
    return dict(zip(PLACES, (http, admin), strict=True))


@pytest.mark.invariant("caller")
@pytest.mark.parametrize("protocol", ["", "tcp", "http"])
@pytest.mark.parametrize("admin", [{}, CHECK, {"Protocol": "tcp"}], ids=["plain", "authorizer", "tcp"])
async def test_caller_cannot_make_forged_headers_pass(tmp_path, protocol, admin):
    defaults = {"Protocol": protocol, "Ports": [{"Name": "admin", **admin}]}
    model, site = Model(OPEN | {("service-defaults", "orders"): defaults}), CallersAndApps()
    forgeries = [it for it in FORGERIES if it.call.caller == "web" and it.call.place in PLACES]
    async with running_registry() as client, AsyncExitStack() as stack:
        await start(site, mesh := TrafficMesh(client, tmp_path, stack))
        await mesh.write({"Kind": "service-defaults", "Name": "orders", **defaults})
        for it in forgeries:
            assert await site.receives(it) == model.receives(it), it
        unread = ProxyCompiler(Settings(True)).unread_ports(client.registry.log.view(), "dc1/n1/orders")
    unsafe = {it.call.place for it in forgeries if model.receives(it) == FORGED}
    assert set(unread) == unsafe


@pytest.mark.invariant("caller")
@pytest.mark.parametrize("protocol", ["", "tcp", "http"])
@pytest.mark.parametrize("admin", [{}, CHECK, {"Protocol": "tcp"}], ids=["plain", "authorizer", "tcp"])
async def test_plaintext_caller_gets_in_only_while_permissive_and_has_no_identity(tmp_path, protocol, admin):
    site = CallersAndApps()
    forgeries = [Forgery(it, "service") for it in PLAINTEXT_CALLS if it.place in PLACES]
    async with running_registry() as client, AsyncExitStack() as stack:
        ports = await start(site, mesh := TrafficMesh(client, tmp_path, stack))
        for mode, listeners in ({}, 1), (PERMISSIVE, 3), ({"MutualTLSMode": "strict"}, 1):
            defaults = {"Protocol": protocol, "Ports": [{"Name": "admin", **admin}], **mode}
            model = Model(OPEN | {("service-defaults", "orders"): defaults})
            await mesh.write(MAY_OPEN, {"Kind": "service-defaults", "Name": "orders", **defaults})
            await until(lambda count=listeners: len(mesh.engines["orders"].bound_listeners()) == count)
            for it in forgeries:
                assert await site.receives(it, (ports[it.call.place], ADDRESS)) == model.receives(it), it
