"""An instance counts as healthy only while its sidecar is, on every page."""

from tests.support.control_plane.registry import running_registry


async def add(client, number, sidecar):
    sidecars = {"SidecarService": {"Checks": [{"TTL": "1h", "Status": sidecar}]}} if sidecar else None
    await client.register({"Name": "orders", "ID": f"orders-{number}", "Port": number, "Connect": sidecars})


async def headline(client):
    (row,) = (await client.get("/v1/mesh/graph"))["Services"]
    return row["State"], row["Healthy"], row["Instances"]


async def test_instance_with_a_dead_sidecar_is_not_healthy():
    async with running_registry() as client:
        await add(client, 1, "critical")
        assert await headline(client) == ("down", 0, 1)
        (instance,) = (await client.get("/v1/mesh/service/orders"))["Instances"]
        node = await client.get(f"/v1/internal/ui/node/{instance['Node']}")
        assert instance["Status"] == node["ServiceStatuses"]["orders-1"] == "critical"
        await add(client, 2, "passing")
        assert await headline(client) == ("degraded", 1, 2)


async def test_instance_outside_the_mesh_does_not_keep_its_service_up():
    async with running_registry() as client:
        await add(client, 1, "critical")
        await add(client, 2, None)
        assert (await headline(client))[0] == "down"


async def test_picture_shows_a_service_without_calls_only_if_it_is_sick():
    async with running_registry() as client:
        for number, status, drawn in (1, "passing", []), (2, "critical", ["orders"]):
            await add(client, number, status)
            assert [box["Name"] for box in (await client.get("/v1/mesh/picture"))["Boxes"]] == drawn
