"""What a token is shown of services and nodes that it may not read: nothing, by whatever way it asks.

The token here may write web, read orders, and read the node n1. There are payments too, and the node vault.
"""

import base64
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import pytest
from dns.message import from_wire, make_query
from google.protobuf.json_format import ParseDict

from registry.api.mesh import explain
from registry.api.mesh.tap import redact_request
from registry.catalog.tables.experiments import WATCH_EXPERIMENTS
from registry.measurements.tally import Edge, Tally
from registry.processes.settings import AclSettings
from sidecar.policy.compile import compile_snapshot
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.peering import join
from tests.support.control_plane.registry import Client, running_registry
from weft.pb.mesh.v1 import mesh_pb2

RULES = """
service "web" { policy = "write" }
service "web-sidecar-proxy" { policy = "write" }
service "orders" { policy = "read" }
service "orders-sidecar-proxy" { policy = "read" }
service "payments-sidecar-proxy" { policy = "read" }
node "n1" { policy = "read" }
"""
FILTERED = "X-Consul-Results-Filtered-By-ACLs"


@dataclass
class Person:
    """Somebody with a token."""

    client: Client
    secret: str

    async def call(self, method: str, path: str, body: object = None) -> tuple[int, dict[str, str], str]:
        status, headers, answer = await self.client.call(method, path, body, X_Consul_Token=self.secret)
        return status, headers, answer.decode()

    async def get(self, path: str) -> Any:
        status, _, answer = await self.call("GET", path)
        assert status == 200, answer
        assert "payments" not in answer.replace("payments-sidecar-proxy", "")
        assert "vault" not in answer
        return json.loads(answer)


def sidecar(*upstreams: str) -> dict[str, Any]:
    calls = [{"DestinationName": it, "LocalBindPort": 9100 + at} for at, it in enumerate(upstreams)]
    return {"SidecarService": {"Checks": [], "Proxy": {"Upstreams": calls}}}


@pytest.fixture
async def admin() -> AsyncIterator[Person]:
    """Everything that there is, to who may see it all."""
    async with running_registry(acl=AclSettings(default_allow=False)) as client:
        person = Person(client, await bootstrap(client))
        for name, port, upstreams in (
            ("web", 81, ("orders", "payments")),
            ("orders", 82, ()),
            ("payments", 83, ("web",)),
        ):
            definition = {"Name": name, "Port": port, "Connect": sidecar(*upstreams)}
            assert (await person.call("PUT", "/v1/agent/service/register", definition))[0] == 200
        for row in (
            {"Service": "orders", "ID": "orders", "Port": 82, "Tags": ["hidden-tag"]},
            {
                "Service": "orders-sidecar-proxy",
                "Port": 21000,
                "Kind": "connect-proxy",
                "Proxy": {"DestinationServiceName": "orders", "DestinationServiceID": "orders"},
            },
        ):
            vault = {"Node": "vault", "Address": "10.9.9.9", "NodeMeta": {"rack": "r7"}, "Service": row}
            assert (await person.call("PUT", "/v1/catalog/register", vault))[0] == 200
        yield person


@pytest.fixture
async def person(admin: Person) -> Person:
    policy = {"Name": "narrow", "Rules": RULES}
    await make(admin.client, admin.secret, "/v1/acl/policy", policy)
    token = await make(admin.client, admin.secret, "/v1/acl/token", {"Policies": [{"Name": "narrow"}]})
    return Person(admin.client, token["SecretID"])


def measured(client: Client) -> None:
    """Calls between the services, one of them by a route that leads to another one."""
    counted = {
        Edge(False, source, destination, "", f"{target}.default.default.dc1"): Tally(100, 50)
        for source, destination, target in (
            ("web", "orders", "orders"),
            ("web", "orders", "payments"),
            ("web", "payments", "payments"),
            ("payments", "web", "web"),
        )
    }
    inbound = {Edge(True, "web", it, reporter=it): Tally(100, 50) for it in ("orders", "payments")}
    client.registry.aggregator.add_calls(iter((counted | inbound).items()))


async def test_sidecar_config_view_is_filtered_by_acls(admin: Person, person: Person) -> None:
    whole = await whole_of(admin, "/v1/mesh/proxy/web")
    assert {"upstream/payments", "target/payments.default.default.dc1"} <= names(whole)
    assert len(endpoints(whole, "orders")) == 2
    assert not whole["FilteredByACLs"]

    found = await person.get("/v1/mesh/proxy/web")
    assert "upstream/orders" in names(found)
    assert [it["instance_key"] for it in endpoints(found, "orders")] == ["dc1/n1/orders-sidecar-proxy"]
    assert [it["Node"] for rows in found["Standings"].values() for it in rows] == ["n1"]
    assert found["FilteredByACLs"]
    resources = {it["name"]: ParseDict(it, mesh_pb2.Resource()) for it in found["Resources"]}
    assert set(compile_snapshot(resources, found["Index"]).upstreams) == {"orders"}, "weft explain reads it"


async def test_gateway_config_view_is_filtered_by_acls(admin: Person) -> None:
    async def put(path: str, body: object) -> None:
        assert (await admin.call("PUT", path, body))[0] == 200

    async def person_with(name: str, rules: str) -> Person:
        await make(admin.client, admin.secret, "/v1/acl/policy", {"Name": name, "Rules": rules})
        token = await make(admin.client, admin.secret, "/v1/acl/token", {"Policies": [{"Name": name}]})
        return Person(admin.client, token["SecretID"])

    linked = ("bank", "payments-abroad")
    for name in linked:
        await put(
            "/v1/catalog/register",
            {"Node": "vault", "Address": "10.9.9.9", "Service": {"Service": name, "Port": 1}},
        )
    await put(
        "/v1/config",
        {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": it} for it in linked]},
    )
    for kind, name, port in (("terminating-gateway", "out", 8445), ("mesh-gateway", "border", 8443)):
        await put("/v1/agent/service/register", {"Kind": kind, "Name": name, "Port": port})
    async with running_registry() as east:
        await join(east, admin.client, acl_token=admin.secret)
    exported = [{"Name": it, "Consumers": [{"Peer": "east"}]} for it in ("orders", "payments")]
    await put("/v1/config", {"Kind": "exported-services", "Name": "default", "Services": exported})

    bank = RULES + 'service "bank" { policy = "write" }'
    assert (await (await person_with("bank", bank)).call("GET", "/v1/mesh/proxy/bank"))[0] == 403
    person = await person_with(
        "all", bank + ' service "out" { policy = "write" } service "border" { policy = "write" }'
    )
    for name in ("out", "bank", "border"):
        assert "10.9.9.9" in json.dumps(await whole_of(admin, f"/v1/mesh/proxy/{name}"))
        found = await person.get(f"/v1/mesh/proxy/{name}")
        assert found["FilteredByACLs"]
        assert "10.9.9.9" not in json.dumps(found)
    assert "payments" not in json.dumps(await whole_of(admin, "/v1/mesh/proxy/bank"))


async def test_upstream_view_lists_all_targets_but_only_readable_endpoints(
    admin: Person, person: Person
) -> None:
    """As its discovery chain is; instances go by their own service."""
    for entry in (
        {"Kind": "service-defaults", "Name": "orders", "Protocol": "http"},
        {"Kind": "service-defaults", "Name": "hidden", "Protocol": "http"},
        {
            "Kind": "service-resolver",
            "Name": "orders",
            "Failover": {"*": {"Service": "hidden"}},
        },
    ):
        assert (await admin.call("PUT", "/v1/config", entry))[0] == 200
    definition = {"Name": "hidden", "Port": 84, "Connect": sidecar()}
    assert (await admin.call("PUT", "/v1/agent/service/register", definition))[0] == 200
    assert len(endpoints(await whole_of(admin, "/v1/mesh/proxy/web"), "hidden")) == 1
    found = await person.get("/v1/mesh/proxy/web")
    resources = {it["name"]: ParseDict(it, mesh_pb2.Resource()) for it in found["Resources"]}
    targets = compile_snapshot(resources, found["Index"]).targets
    assert {name.partition(".")[0] for name in targets} == {"orders", "hidden"}
    assert [len(endpoints(found, service)) for service in ("orders", "hidden")] == [1, 0]


async def whole_of(admin: Person, path: str) -> Any:
    return json.loads((await admin.call("GET", path))[2])


def names(view: Any) -> set[str]:
    return {it["name"] for it in view["Resources"]}


def endpoints(view: Any, service: str) -> list[Any]:
    name = f"endpoints/{service}.default.default.dc1"
    (found,) = (it["endpoints"].get("endpoints", ()) for it in view["Resources"] if it["name"] == name)
    return list(found)


async def test_operator_read_does_not_allow_viewing_proxy_config(admin: Person) -> None:
    policy = {"Name": "operator", "Rules": 'operator = "read"'}
    await make(admin.client, admin.secret, "/v1/acl/policy", policy)
    token = await make(admin.client, admin.secret, "/v1/acl/token", {"Policies": [{"Name": "operator"}]})
    person = Person(admin.client, token["SecretID"])
    assert (await person.call("GET", "/v1/mesh/proxy/web"))[0] == 403


async def test_proxy_list_requires_service_and_node_read(admin: Person, person: Person) -> None:
    with (
        admin.client.registry.proxies.track_subscription("dc1/n1/web", "web", "1"),
        admin.client.registry.proxies.track_subscription("dc1/vault/orders", "orders", "1"),
    ):
        found = await person.get("/v1/mesh/proxies")
        assert {row["Instance"] for row in found["Proxies"]} == {"dc1/n1/web", "dc1/n1/orders"}
        _, headers, _ = await person.call("GET", "/v1/mesh/proxies?service=web")
        assert headers[FILTERED] == "true", "a filter changes nothing about what is said of hidden rows"


async def test_graph_counts_only_readable_instances(admin: Person, person: Person) -> None:
    measured(admin.client)
    found = await person.get("/v1/mesh/graph")
    assert [(edge["Source"], edge["Destination"]) for edge in found["Edges"]] == [
        ("(hidden callers)", "web"),
        ("web", "(hidden upstreams)"),
        ("web", "orders"),
    ]
    targets = [[target["Target"] for target in edge["Targets"]] for edge in found["Edges"]]
    assert targets == [[], [], ["orders.default.default.dc1"]]
    assert {it["Name"]: it["Instances"] for it in found["Services"]} == {"orders": 1, "web": 1}
    _, headers, _ = await person.call("GET", "/v1/mesh/graph?service=orders")
    assert headers[FILTERED] == "true"


async def test_topology_counts_only_readable_instances(admin: Person, person: Person) -> None:
    whole = await whole_of(admin, "/v1/internal/ui/service-topology/web?kind=")
    assert {it["Name"]: it["InstanceCount"] for it in whole["Upstreams"]} == {"orders": 2, "payments": 1}
    found = await person.get("/v1/internal/ui/service-topology/web?kind=")
    (orders,) = found["Upstreams"]
    assert (orders["Name"], orders["InstanceCount"], orders["Nodes"], orders["Tags"]) == (
        "orders",
        1,
        ["n1"],
        [],
    )
    assert (found["Downstreams"], found["FilteredByACLs"]) == ([], True)


@pytest.mark.parametrize("query", ["node-meta=rack:r7", "filter=NodeMeta.rack==r7", "filter=Node==vault"])
async def test_filter_expression_cannot_reveal_nodes_hidden_by_acls(
    admin: Person, person: Person, query: str
) -> None:
    assert set(await whole_of(admin, f"/v1/catalog/services?{query}")) == {"orders", "orders-sidecar-proxy"}
    assert await person.get(f"/v1/catalog/services?{query}") == {}
    for path in ("nodes", "service/orders"):
        kept = query.replace("Node==", "Node==").replace(
            "NodeMeta", "Meta" if path == "nodes" else "NodeMeta"
        )
        assert await person.get(f"/v1/catalog/{path}?{kept}") == []


async def test_near_sort_does_not_reveal_hidden_node_position(admin: Person, person: Person) -> None:
    allowed = 'node "a" { policy = "read" } node "b" { policy = "read" }'
    await make(admin.client, admin.secret, "/v1/acl/policy", {"Name": "nodes", "Rules": allowed})
    token = await make(admin.client, admin.secret, "/v1/acl/token", {"Policies": [{"Name": "nodes"}]})
    walker = Person(admin.client, token["SecretID"])
    for node, x in (("a", 0.9), ("b", 0.1), ("vault", 0.0)):
        if node != "vault":
            row = {"Node": node, "Address": "10.0.0.1"}
            assert (await admin.call("PUT", "/v1/catalog/register", row))[0] == 200
        coordinate = {"Vec": [x] + [0] * 7, "Error": 1, "Adjustment": 0, "Height": 0.001}
        assert (await admin.call("PUT", "/v1/coordinate/update", {"Node": node, "Coord": coordinate}))[
            0
        ] == 200
    sorted_rows = await whole_of(admin, "/v1/catalog/nodes?near=vault")
    assert [row["Node"] for row in sorted_rows] == ["vault", "b", "a", "n1"]
    for near in ("vault", "nobody"):
        assert [row["Node"] for row in await walker.get(f"/v1/catalog/nodes?near={near}")] == ["a", "b"]
    assert [row["Node"] for row in await walker.get("/v1/catalog/nodes?near=b")] == ["b", "a"]


@pytest.mark.parametrize("path", ["/v1/health/connect", "/v1/catalog/connect"])
async def test_connect_endpoints_require_read_on_destination_service(person: Person, path: str) -> None:
    """Consul's rule: the name of a proxy is not what protects its service."""
    status, headers, answer = await person.call("GET", f"{path}/payments")
    assert (status, json.loads(answer)) == (200, [])
    assert FILTERED not in headers, "as where there is none"
    assert len(await person.get(f"{path}/orders")) == 1


async def experiment(person: Person, name: str, service: str, *stop_if: str) -> tuple[int, str]:
    what = {"Name": name, "Service": service, "StopIf": stop_if, "Fault": {"Abort": {"HTTPStatus": 503}}}
    status, _, answer = await person.call("PUT", "/v1/mesh/chaos/experiment", what)
    return status, answer


async def test_experiment_stop_condition_requires_read_on_its_service(admin: Person, person: Person) -> None:
    status, answer = await experiment(person, "mine", "web", "payments error-rate>1%")
    assert (status, "service:read" in answer) == (403, True)
    assert (await experiment(person, "mine", "web", "orders error-rate>99%"))[0] == 200
    assert (await experiment(admin, "theirs", "web", "payments error-rate>99%", "p99>1h"))[0] == 200
    found = {it["Name"]: it for it in await person.get("/v1/mesh/chaos/experiments")}
    assert found["theirs"]["StopIf"] == ["p99>1h0m0s"]
    assert [it["Service"] for it in found["theirs"]["Observed"]] == ["web"]


async def test_experiment_stop_reason_omits_metrics_of_services_hidden_by_acls(
    admin: Person, person: Person
) -> None:
    assert (await experiment(admin, "e", "web", "payments error-rate>1%"))[0] == 200
    log = admin.client.registry.log
    index = log.view().index
    measured(admin.client)
    await log.wait((WATCH_EXPERIMENTS,), index, 15)
    (row,) = await whole_of(admin, "/v1/mesh/chaos/experiments")
    assert row["Reason"] == "error-rate of payments is 50% (limit: payments error-rate>1%)"
    (row,) = await person.get("/v1/mesh/chaos/experiments")
    assert row["Reason"] == "a condition on another service was met"


async def test_experiment_hidden_by_acls_is_indistinguishable_from_missing(
    admin: Person, person: Person
) -> None:
    """But for the name that was asked for."""
    assert (await experiment(admin, "hidden", "payments"))[0] == 200
    there = await person.call("DELETE", "/v1/mesh/chaos/experiment/hidden")
    absent = await person.call("DELETE", "/v1/mesh/chaos/experiment/absent")
    assert (there[0], there[2].replace("hidden", "absent")) == (absent[0], absent[2])
    _, _, answer = await person.call("DELETE", "/v1/mesh/chaos/experiments")
    assert json.loads(answer) == {"Stopped": [], "Denied": []}


async def test_acl_error_for_lookup_by_id_does_not_reveal_service_name(admin: Person, person: Person) -> None:
    definition = {"Name": "payments", "ID": "p1", "Check": {"TTL": "1h", "CheckID": "c1"}}
    assert (await admin.call("PUT", "/v1/agent/service/register", definition))[0] == 200
    intention = "/v1/connect/intentions/exact?source=web&destination=payments"
    assert (await admin.call("PUT", intention, {"Action": "allow"}))[0] == 200
    (row,) = await whole_of(admin, "/v1/connect/intentions")
    for method, path, body in (
        ("GET", "/v1/agent/service/p1", None),
        ("GET", "/v1/agent/health/service/id/p1", None),
        ("PUT", "/v1/agent/service/deregister/p1", None),
        ("PUT", "/v1/agent/service/register", {"Name": "web", "ID": "p1"}),
        ("PUT", "/v1/agent/service/maintenance/p1?enable=true", None),
        ("PUT", "/v1/agent/check/pass/c1", None),
        ("PUT", "/v1/agent/check/deregister/c1", None),
        ("PUT", "/v1/agent/check/register", {"Name": "c2", "ServiceID": "p1", "TTL": "1h"}),
        ("GET", f"/v1/connect/intentions/{row['ID']}", None),
        ("DELETE", f"/v1/connect/intentions/{row['ID']}", None),
    ):
        status, _, answer = await person.call(method, path, body)
        assert (status, "payments" in answer) == (403, False), (path, answer)


REQUEST = {
    "direction": "inbound",
    "source": "payments",
    "destination": "web",
    "peer": "10.9.9.9",
    "path": "/x",
    "sidecar": "dc1/n1/web",
}


async def test_tap_hides_unreadable_services_and_nodes(person: Person) -> None:
    authenticator = person.client.registry.authenticator
    assert authenticator is not None
    may = authenticator.caller(person.client.registry.log.view(), person.secret).may

    def shown(**fields: str) -> dict[str, str]:
        return dict(json.loads(redact_request(json.dumps(REQUEST | fields).encode(), may)))

    assert shown() == REQUEST | {"source": "<hidden>", "peer": "<hidden>"}
    assert shown(reason="denied", grpc_message="payments => web denies")["grpc_message"] == "<hidden>"
    seen = {"source": "orders", "instance": "dc1/n1/web"}
    assert shown(**seen) == REQUEST | seen
    assert shown(**seen, sidecar="dc1/vault/web")["sidecar"] == "<hidden>"
    outbound = {"source": "web", "destination": "orders", "target": "payments.default.default.dc1"}
    assert shown(**outbound, instance="dc1/n1/p")["target"] == "<hidden>"
    assert "payments" not in json.dumps(shown(**outbound, instance="dc1/n1/payments"))
    status, _, answer = await person.call("GET", "/v1/mesh/tap/web?source=payments&seconds=0.1")
    assert (status, "service:read" in answer) == (403, True), "a filter would tell who calls"


async def test_dns_hides_connect_endpoints_of_unreadable_service(admin: Person, person: Person) -> None:
    asked = {name: make_query(f"{name}.connect.consul.", "SRV") for name in ("orders", "payments")}

    async def answers(who: Person, name: str) -> int:
        wire = base64.urlsafe_b64encode(asked[name].to_wire()).decode().rstrip("=")
        _, _, found = await who.client.call("GET", f"/v1/internal/dns?dns={wire}", X_Consul_Token=who.secret)
        return len(from_wire(found).answer)

    assert [await answers(admin, name) for name in asked] == [1, 1]
    assert [await answers(person, name) for name in asked] == [1, 0]


async def test_explain_omits_data_hidden_by_acls(admin: Person, person: Person) -> None:
    asked = {"Source": "web", "Destination": "orders"}
    assert "10.9.9.9" in (await admin.call("POST", "/v1/mesh/explain", asked))[2]
    status, _, text = await person.call("POST", "/v1/mesh/explain", asked)
    assert status == 200 and not any(it in text for it in ("10.9.9.9", "vault", "payments"))
    assert "the decision of orders is not known: Permission denied" in text
    assert (await person.call("POST", "/v1/mesh/explain", asked | {"Source": "orders"}))[0] == 403


@pytest.mark.parametrize("limit", ["PROXIES_MAX", "CONFIG_BYTES_MAX"])
async def test_explain_limits_apply_even_to_management_token(admin, monkeypatch, limit) -> None:
    monkeypatch.setattr(explain, limit, 1)
    status, _, text = await admin.call("POST", "/v1/mesh/explain", {"Source": "web", "Destination": "orders"})
    assert status == 400 and "run `weft explain`" in text
