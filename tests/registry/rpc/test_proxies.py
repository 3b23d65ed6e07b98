"""Who subscribes, and what became of what they were sent: told by `/v1/mesh/proxies`."""

import json
from pathlib import Path
from typing import Any

import grpc
import pytest

from registry.observe.aggregator import RECONNECT_S
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.mesh_streams import ORDERS, WEB, Sidecar, code_of, proxy_hello
from tests.support.control_plane.registry import Client, running_registry
from tests.support.waiting import until
from weft.pb.server.v1.server_pb2 import ProxiesRequest
from weft.pb.server.v1.server_pb2_grpc import ServersStub


async def proxies(client: Client, query: str = "") -> Any:
    found = await client.get(f"/v1/mesh/proxies{query}")
    assert found["Silent"] == []
    return found["Proxies"]


async def state(client: Client) -> tuple[str, str]:
    (row,) = await proxies(client, "?service=web")
    return row["State"], row["Refused"]


async def gauges(client: Client) -> tuple[float, float]:
    found = {it["Name"]: it["Value"] for it in (await client.get("/v1/agent/metrics"))["Gauges"]}
    return found["weft.mesh.proxies"], found["weft.mesh.proxies.refused"]


async def test_sidecar_is_listed_as_connected_from_hello_until_disconnect(client: Client) -> None:
    assert await proxies(client) == []
    credential = await client.credential(WEB)
    assert await state(client) == ("absent", "")
    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        delta = await sidecar.delta(ack=False)
        assert await state(client) == ("waiting", "")
        await sidecar.ack(delta.nonce)

        async def synced() -> bool:
            return await state(client) == ("synced", "")

        await until(synced, "the answer is taken in")
        (row,) = await proxies(client, "?service=web")
        assert (row["Instance"], row["Service"], row["Server"]) == ("dc1/n1/web", "web", "n1")
        assert row["Index"] == row["SentIndex"] == delta.index
        assert await gauges(client) == (1, 0)

    async def gone() -> bool:
        return await state(client) == ("absent", "")

    await until(gone, "it has gone")


async def test_nack_is_shown_until_later_delta_is_acked(client: Client) -> None:
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        first = await sidecar.delta()
        await client.register(ORDERS)
        second = await sidecar.delta(ack=False)
        await sidecar.ack(second.nonce, "resource 'proxy' has port 70000")

        async def refused() -> bool:
            return await state(client) == ("refused", "resource 'proxy' has port 70000")

        await until(refused, "the refusal is told")
        (row,) = await proxies(client, "?state=refused")
        assert (row["Index"], row["SentIndex"]) == (first.index, second.index)
        assert await proxies(client, "?state=synced") == []
        assert [row["State"] for row in await proxies(client, "?service=orders")] == ["absent"]
        assert await gauges(client) == (1, 1)
        intention = "/v1/connect/intentions/exact?source=orders&destination=web"
        await client.put(intention, {"Action": "deny"})
        await sidecar.delta()

        async def mended() -> bool:
            return await state(client) == ("synced", "")

        await until(mended, "what came after was taken")
        assert await gauges(client) == (1, 0)


async def test_nack_clears_when_rejected_change_is_reverted(client: Client) -> None:
    """No delta follows: the sidecar holds what it should."""
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        sidecar = await Sidecar(channel, credential.metadata()).hello()
        await sidecar.delta()
        await client.register(ORDERS)
        await sidecar.ack((await sidecar.delta(ack=False)).nonce, "not this")

        async def refused() -> bool:
            return await state(client) == ("refused", "not this")

        await until(refused, "the refusal is told")
        await client.put("/v1/agent/service/deregister/orders")

        async def over() -> bool:
            return await state(client) == ("synced", "")

        await until(over, "it is over")


async def test_a_token_sees_the_sidecars_of_services_that_it_may_read() -> None:
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        rules = 'service "web" { policy = "read" } node "n1" { policy = "read" }'
        await make(client, management, "/v1/acl/policy", {"Name": "some", "Rules": rules})
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "some"}]})
        subscribed = client.registry.proxies.track_subscription
        with subscribed("dc1/n1/web", "web", "1"), subscribed("dc1/n1/orders", "orders", "1"):
            secret = token["SecretID"]
            _, headers, body = await client.call("GET", "/v1/mesh/proxies", X_Consul_Token=secret)
        assert [row["Service"] for row in json.loads(body)["Proxies"]] == ["web"]
        assert headers["X-Consul-Results-Filtered-By-ACLs"] == "true"


@pytest.mark.parametrize("metadata", [(), (("weft-server", "guess"),)])
async def test_proxies_rpc_rejects_non_servers(client: Client, metadata: Any) -> None:
    async with client.channel() as channel:
        stub: Any = ServersStub(channel)
        refused = stub.Proxies(ProxiesRequest(), metadata=metadata)
        assert await code_of(refused) is grpc.StatusCode.UNAUTHENTICATED
        proof = client.registry.aggregator._proof.metadata()
        answer = await stub.Proxies(ProxiesRequest(), metadata=(proof,))
        assert list(answer.proxies) == []


@pytest.mark.parametrize(("protocol", "unread"), [("", []), ("tcp", ["orders"]), ("http", [])])
async def test_unread_ports_depend_on_protocol(client: Client, protocol: str, unread: list[str]) -> None:
    credential = await client.credential(ORDERS)
    await client.put("/v1/config", {"Kind": "service-defaults", "Name": "orders", "Protocol": protocol})
    async with client.channel() as channel:
        sidecar = Sidecar(channel, credential.metadata())
        await sidecar.call.write(proxy_hello())
        await sidecar.delta()
        assert [it["UnreadPorts"] for it in await proxies(client, "?unread")] == [unread]


async def test_absent_proxy_may_be_returning_only_just_after_a_restart(tmp_path: Path) -> None:
    async def is_returning(client: Client) -> bool:
        return "Returning" in await client.get("/v1/mesh/proxies")

    async with running_registry(data_dir=tmp_path) as client:
        await client.credential(WEB)
        assert not await is_returning(client)
    async with running_registry(data_dir=tmp_path) as client:
        assert await is_returning(client)
        client.registry.aggregator._reconnected_s -= RECONNECT_S
        assert not await is_returning(client)
