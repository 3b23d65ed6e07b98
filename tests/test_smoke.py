"""Real processes, started as a user starts them, carry a gRPC call over mTLS and refuse a denied one."""

import grpc
import pytest

from tests.e2e.pairs import becomes, weft
from tests.support.forking import STARTED
from tests.support.processes import free_port
from tests.support.protocols.grpc_matrix import connect
from tests.support.real_processes.dev_mesh import HOST, DevMesh


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    mesh = DevMesh(tmp_path_factory.mktemp("smoke"), weft=STARTED)
    try:
        orders = mesh.add("orders", sidecar=False)
        web = mesh.add("web", upstreams=["orders"], app_port=free_port(), sidecar=False)
        for it in (orders, web):
            mesh.start_sidecar(it, weft=STARTED)
        mesh.wait(orders, web)
        yield mesh, web, orders
    finally:
        assert mesh.close() == []


async def test_a_call_passes_only_while_an_intention_allows_it(shop):
    mesh, web, orders = shop
    async with connect(web.to("orders")) as client:
        await becomes(client, grpc.StatusCode.PERMISSION_DENIED)
        await weft(mesh, "intention", "create", "web", "orders")
        await becomes(client, grpc.StatusCode.OK)
        assert await client.name() == orders.id
        await weft(mesh, "intention", "create", "--deny", "--replace", "web", "orders")
        await becomes(client, grpc.StatusCode.PERMISSION_DENIED)


async def test_a_sidecar_refuses_a_caller_without_mtls(shop):
    _, _, orders = shop
    async with grpc.aio.insecure_channel(f"{HOST}:{orders.public_port}") as channel:
        with pytest.raises(grpc.aio.AioRpcError) as refusal:
            await channel.unary_unary("/matrix.v1.Matrix/Name")(b"")
    assert refusal.value.code() is grpc.StatusCode.UNAVAILABLE
