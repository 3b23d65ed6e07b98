"""Reads with `?peer=`, between two clusters with equal datacenter, node and service names."""

import asyncio
import json

import pytest

from registry.api.catalog.imports import AGE_HEADER
from registry.catalog.tables.peer_health import health_of
from registry.measurements.tally import Edge, Tally
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.control_plane.peering import export, imported, imports, join, peered
from tests.support.control_plane.registry import running_registry
from tests.support.waiting import until
from weft_cli.views.graph import tree_lines

HEALTH = "/v1/health/service/orders?peer=west"
INTENTIONS = "/v1/connect/intentions"
READS = (
    *("catalog/services", "catalog/service/orders", "catalog/connect/orders", "catalog/nodes"),
    *("catalog/node/n1", "catalog/node-services/n1", "health/service/orders", "health/connect/orders"),
    *("health/checks/orders", "health/node/n1", "health/state/any"),
)


def definition(name, port=80, upstreams=(), **more):
    sidecar = {"Checks": [], "Proxy": {"Upstreams": list(upstreams)}}
    check = {"TTL": "1h", "Status": "passing"}
    return {"Name": name, "Port": port, "Check": check, "Connect": {"SidecarService": sidecar}, **more}


async def share(east, west):
    await west.register(definition("orders", 2, Tags=["v1"]))
    await west.register(definition("hidden"))
    await export(west, "east", "orders")
    await imported(east, "west", "orders")


@pytest.fixture
async def pair():
    async with peered() as (east, west):
        await east.register(definition("orders", 1))
        await share(east, west)
        yield east, west


@pytest.mark.invariant("peer-names")
async def test_reads_never_mix_local_and_imported_data(pair):
    east, _ = pair
    for path in READS:
        assert "west" not in json.dumps(await east.get(f"/v1/{path}"))
        theirs = json.dumps(await east.get(f"/v1/{path}?peer=west"))
        assert '"PeerName": "west"' in theirs or path == "catalog/services"
        assert "hidden" not in theirs and '"consul"' not in theirs
        assert not await east.get(f"/v1/{path}?peer=north")
    assert await east.get("/v1/catalog/services?peer=west") == {
        "orders": ["v1"],
        "orders-sidecar-proxy": ["v1"],
    }
    for peer, port, virtual in (("", 1, "240.0.0.1"), ("default", 1, "240.0.0.1"), ("west", 2, "240.0.0.2")):
        (entry,) = await east.get(f"/v1/health/service/orders?peer={peer}")
        (sidecar,) = await east.get(f"/v1/catalog/connect/orders?peer={peer}")
        assert entry["Service"]["Port"] == port
        assert sidecar["ServiceTaggedAddresses"]["consul-virtual"]["Address"] == virtual


async def test_standard_query_parameters_work_with_peer(pair):
    east, _ = pair
    for path, count in {
        "health/service/ORDERS?tag=v1&passing&near=_agent": 1,
        "health/service/orders?tag=v2": 0,
        "health/service/orders?filter=Node.PeerName==west": 1,
        "health/service/orders-sidecar-proxy?": 1,
        "health/node/N1?filter=ServiceName==orders": 1,
        "health/state/critical?": 0,
        "catalog/services?filter=ServicePort==2": 1,
        "catalog/nodes?node-meta=a:b": 0,
    }.items():
        assert len(await east.get(f"/v1/{path}&peer=west")) == count, path
    for path in ("kv/a?peer=west", "agent/services?peer=west", "catalog/nodes?peer=a/b"):
        assert (await east.call("GET", f"/v1/{path}"))[0] == 400


async def test_peer_blocking_query_wakes_only_when_imported_service_changes(pair):
    east, west = pair
    index, listed = await east.index(HEALTH), await east.index("/v1/imported-services")
    await east.put("/v1/agent/check/fail/service:orders")
    await export(west, "east", "orders", "hidden")
    assert len((await east.get(f"/v1/imported-services?index={listed}"))["ImportedServices"]) == 2
    assert await east.index(HEALTH) == index
    assert await east.get("/v1/health/state/critical?peer=west") == []
    found, _ = await asyncio.gather(
        east.get(f"{HEALTH}&passing&index={index}"), west.put("/v1/agent/check/fail/service:orders")
    )
    assert found == []
    assert len(await east.get("/v1/health/state/critical?peer=west")) == 1
    index = await east.index(HEALTH)
    found, _ = await asyncio.gather(east.get(f"{HEALTH}&index={index}"), export(west, "east", "hidden"))
    assert found == []
    await east.call("DELETE", "/v1/peering/west")
    await until(lambda: not imports(east, "west"))
    assert await east.get("/v1/catalog/nodes?peer=west") == []


@pytest.mark.system
async def test_imports_survive_disconnect_and_report_their_age(client):
    async with running_registry() as west:
        await join(client, west)
        await share(client, west)
        _, headers, before = await client.call("GET", HEALTH)
        assert headers[AGE_HEADER] == "0"
    await until(lambda: not health_of(client.registry.log.view(), "west").is_live)
    _, headers, after = await client.call("GET", HEALTH)
    assert after == before and int(headers[AGE_HEADER]) > 0


async def test_acl_rules_for_local_names_do_not_cover_imported_services(client):
    async with guarded_registry() as east:
        await join(east.client, client, acl_token=MANAGEMENT)
        await share(east.client, client)
        services, nodes = 'service_prefix "" { policy = "read" }\n', 'node_prefix "" { policy = "read" }'
        for rules, readable in {
            'service_prefix "orders" { policy = "read" }\nnode "n1" { policy = "read" }': (),
            services: ("catalog/services",),
            nodes: ("catalog/nodes",),
            services + nodes: READS,
            'service "web" { policy = "write" }': READS,
        }.items():
            token = await east.secret(rules)
            for path in READS:
                found = await east.told("GET", f"/v1/{path}?peer=west", token=token)
                assert bool(found) == (path in readable), (rules, path)
        assert AGE_HEADER not in (await east.client.call("GET", HEALTH))[1]


async def test_registering_mesh_gateway_requires_mesh_write():
    async with guarded_registry() as registry:
        rules, body = (
            'service "web" { policy = "write" }\n',
            {"Name": "web", "Kind": "mesh-gateway", "Port": 1},
        )
        for more, status in (("", 403), ('mesh = "write"', 200)):
            token = await registry.secret(rules + more)
            assert (await registry.call("PUT", "/v1/agent/service/register", body, token))[0] == status


async def test_a_prepared_query_fails_over_to_a_peer(pair):
    east, _ = pair
    wish = {"Service": "orders", "Failover": {"Targets": [{"Peer": "west"}]}}
    await east.call("POST", "/v1/query", {"Name": "q", "Service": wish})
    assert "PeerName" not in await east.get("/v1/query/q/execute")
    await east.put("/v1/agent/check/fail/service:orders")
    found = await east.get("/v1/query/q/execute")
    assert (found["PeerName"], found["Failovers"], found["Nodes"][0]["Service"]["Port"]) == ("west", 1, 2)


async def test_topology_and_graph_show_peer_name_of_imported_upstream(pair):
    east, _ = pair
    upstream = {"DestinationName": "orders", "DestinationPeer": "west", "LocalBindPort": 9000}
    await east.register(definition("web", upstreams=[upstream]))
    (called,) = (await east.get("/v1/internal/ui/service-topology/web?kind="))["Upstreams"]
    assert (called["Name"], called["PeerName"], called["Tags"]) == ("orders", "west", ["v1"])
    assert (await east.get("/v1/internal/ui/service-topology/orders?kind="))["Downstreams"] == []
    target = "orders.default.default.external.west"
    east.registry.aggregator.add_calls(
        (Edge(False, "web", it, "", target), Tally(5)) for it in ("orders", "orders@west")
    )
    drawn = [it.text for it in tree_lines(await east.get("/v1/mesh/graph"))]
    assert drawn == ["web  ×1", "├─▶ orders  ×1", "│   ∙ orders@west  100%", "└─▶ orders@west  ×1"]


async def test_all_spellings_of_peer_source_refer_to_same_intention(pair):
    east, west = pair
    exact, allow = f"{INTENTIONS}/exact?destination=orders&source=", {"Action": "allow"}
    uri = f"spiffe://{east.registry.log.view().cluster.trust_domain}/ns/default/dc/dc1/svc/web"

    async def is_authorized():
        said = await west.call(
            "POST", "/v1/agent/connect/authorize", {"Target": "orders", "ClientCertURI": uri}
        )
        return json.loads(said[2])["Authorized"]

    assert not await is_authorized()
    await west.put(exact + "web@east", allow)
    await west.put(exact + "peer:east/web", allow)
    _, headers, _ = await west.call("PUT", exact + "web", allow | {"SourcePeer": "east"})
    assert "web@east, not web" in headers["X-Weft-Warnings"]
    (row,) = await west.get(INTENTIONS)
    await west.put(f"{INTENTIONS}/{row['ID']}", row)
    assert (await west.call("POST", INTENTIONS, row))[0] == 400
    entry = await west.get("/v1/config/service-intentions/orders")
    await west.put("/v1/config", entry)
    assert [(it["Name"], it["Peer"]) for it in entry["Sources"]] == [("web", "east")]
    assert await is_authorized()
    await export(west, "east", "hidden")
    assert not await is_authorized()
    for source, more in (
        ("web@", {}),
        ("web@*", {}),
        ("web@a", {"SourcePeer": "b"}),
    ):
        assert (await west.call("PUT", exact + source, allow | more))[0] == 400
    assert (await east.call("GET", f"{INTENTIONS}/check?source=web&destination=orders@west"))[0] == 400
    await west.call("DELETE", exact + "web@east")
    assert await west.get(INTENTIONS) == []
