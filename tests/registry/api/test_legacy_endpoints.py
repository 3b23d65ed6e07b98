"""Intentions by id, gateways, exports, usage and keyring."""

import json

from tests.support.control_plane.registry import Client

PAIR = {"SourceName": "web", "DestinationName": "db", "Action": "deny"}
PATH = "/v1/connect/intentions"


async def test_intention_crud_by_id(client: Client) -> None:
    status, _, body = await client.call("POST", PATH, PAIR)
    assert status == 200
    made = json.loads(body)["ID"]
    shown = await client.get(f"{PATH}/{made}")
    assert (shown["SourceName"], shown["DestinationName"], shown["Action"]) == ("web", "db", "deny")
    assert json.loads(await client.put(f"{PATH}/{made}", {**shown, "Action": "allow"})) == {"ID": made}
    exact = await client.get(f"{PATH}/exact?source=web&destination=db")
    assert (exact["ID"], exact["Action"]) == (made, "allow")
    assert (await client.call("DELETE", f"{PATH}/{made}"))[::2] == (200, b"true")
    for method in ("GET", "DELETE"):
        assert (await client.call(method, f"{PATH}/{made}"))[::2] == (404, b"Intention not found")


async def test_legacy_intention_api_rejects_duplicates_and_renames(client: Client) -> None:
    made = json.loads((await client.call("POST", PATH, PAIR))[2])["ID"]
    status, _, body = await client.call("POST", PATH, PAIR)
    assert (status, body) == (400, b"duplicate intention found: web => db")
    assert (await client.call("POST", PATH, {"SourceName": "web", "Action": "deny"}))[0] == 400
    other = await client.call("PUT", f"{PATH}/{made}", {"SourceName": "other", "Action": "deny"})
    assert other[0] == 400
    assert (await client.get(f"{PATH}/{made}"))["SourceName"] == "web"


async def test_node_services_endpoint_returns_list(client: Client) -> None:
    await client.register({"Name": "web", "ID": "web-1"})
    found = await client.get("/v1/catalog/node-services/n1")
    assert found["Node"]["Node"] == "n1"
    assert "web-1" in [row["ID"] for row in found["Services"]]
    assert await client.get("/v1/catalog/node-services/x") is None


async def test_gateway_endpoints_are_empty_without_gateways(client: Client) -> None:
    for path in ("/v1/health/ingress/web", "/v1/catalog/gateway-services/edge"):
        status, headers, body = await client.call("GET", path)
        assert (status, body) == (200, b"[]")
        assert int(headers["X-Consul-Index"]) >= 1


async def test_exported_services_lists_consumers(client: Client) -> None:
    assert await client.get("/v1/exported-services") == []
    for name in ("api", "web"):
        await client.register({"Name": name})
    services = [
        {"Name": "*", "Consumers": [{"Peer": "east"}]},
        {"Name": "web", "Consumers": [{"Peer": "west"}]},
    ]
    await client.put("/v1/config", {"Kind": "exported-services", "Name": "default", "Services": services})
    assert await client.get("/v1/exported-services") == [
        {"Service": "api", "Consumers": {"Peers": ["east"], "Partitions": []}},
        {"Service": "web", "Consumers": {"Peers": ["east", "west"], "Partitions": []}},
    ]
    assert (await client.get("/v1/imported-services"))["ImportedServices"] == []


async def test_usage_counts_nodes_and_instances(client: Client) -> None:
    await client.register({"Name": "web", "ID": "web-1", "Connect": {"SidecarService": {}}})
    found = (await client.get("/v1/operator/usage"))["Usage"]["dc1"]
    assert (found["Nodes"], found["BillableServiceInstances"]) == (1, 1)
    assert found["ConnectServiceInstances"]["connect-proxy"] == 1


async def test_keyring_endpoint_explains_there_is_no_gossip(client: Client) -> None:
    for method in ("GET", "POST", "PUT", "DELETE"):
        status, _, body = await client.call(method, "/v1/operator/keyring")
        assert (status, b"no gossip keyring" in body) == (400, True)
