"""What the application receives agrees with the model, whichever way the caller takes."""

from contextlib import AsyncExitStack

import pytest

from registry.mesh.compile import ProxyCompiler, Settings
from registry.mesh.unread_ports import unread_ports
from tests.guards.callers_and_apps import OPEN, PLACES, CallersAndApps
from tests.guards.draws import CHECK, upstream_to
from tests.guards.model import FORGED, FORGERIES, WAYS, Model
from tests.support.ingress import definition
from tests.support.registry import running_registry
from tests.traffic.traffic_mesh import TrafficMesh


async def start(site, mesh):
    http, admin, auth = await site.listen(mesh.stack)
    await mesh.start(definition("orders", http=http, admin=admin) | {"ID": "orders"})
    await mesh.start(definition("auth", auth) | {"ID": "auth"})
    for way in WAYS:
        upstreams = [upstream_to(it, way, site.ports[it, way]) for it in PLACES]
        await mesh.start(definition("web", 1, upstreams) | {"ID": f"web-{way}"})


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
        compiled = ProxyCompiler(Settings(True)).inbound(client.registry.log.view(), "dc1/n1/orders")
    unsafe = {it.call.place for it in forgeries if model.receives(it) == FORGED}
    assert set(unread_ports(*compiled, cleans_tunnels=True)) == unsafe
