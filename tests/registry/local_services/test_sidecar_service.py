"""Connect.SidecarService expands as in Consul."""

import asyncio

import pytest

from registry.local_services.errors import InvalidDefinition
from registry.local_services.service_definition import NodeRef, parse_service
from registry.local_services.sidecar_service import expand_sidecar
from tests.support.control_plane.registry import Client
from weft.kernel.limits import SIDECAR_PORTS
from weft_instance.supervisor.instance import Instance

HOME = NodeRef("n1", "dc1")


def spec(body: bytes):  # type: ignore[no-untyped-def]
    return parse_service(body, HOME)


def test_sidecar_defaults_are_inherited_from_parent_service() -> None:
    parent = spec(
        b'{"Name":"web","ID":"w1","Port":8080,"Tags":["a"],"Meta":{"k":"v"},"Connect":{"SidecarService":{}}}'
    )
    row = expand_sidecar(parent, 21000, "127.0.0.1").service
    assert (row.id, row.name, row.kind, row.port) == (
        "w1-sidecar-proxy",
        "web-sidecar-proxy",
        "connect-proxy",
        21000,
    )
    assert (row.tags, row.meta) == (("a",), {"k": "v"})
    assert row.proxy is not None
    assert (row.proxy.destination_service, row.proxy.destination_service_id) == ("web", "w1")
    assert (row.proxy.local_address, row.proxy.local_port) == ("127.0.0.1", 8080)


def test_sidecar_gets_tcp_and_alias_checks_by_default() -> None:
    parent = spec(b'{"Name":"web","Port":8080,"Connect":{"SidecarService":{}}}')
    listening, aliasing = expand_sidecar(parent, 21000, "127.0.0.1").checks
    assert (listening.id, listening.name) == ("service:web-sidecar-proxy:1", "Connect Sidecar Listening")
    assert listening.definition.tcp == "127.0.0.1:21000"
    assert (aliasing.id, aliasing.name) == ("service:web-sidecar-proxy:2", "Connect Sidecar Aliasing web")
    assert aliasing.definition.alias_service == "web"


@pytest.mark.parametrize(
    ("sidecar", "node", "asked"),
    [
        ("{}", "10.0.0.7", "10.0.0.7:21000"),
        ("{}", "fd00::7", "[fd00::7]:21000"),
        ('{"Address": "10.1.1.1"}', "10.0.0.7", "10.1.1.1:21000"),
        ('{"Proxy": {"Config": {"bind_address": "10.2.2.2", "bind_port": 80}}}', "10.0.0.7", "10.2.2.2:80"),
        ('{"Proxy": {"Config": {"bind_address": "0.0.0.0"}}}', "10.0.0.7", "127.0.0.1:21000"),
        ("{}", "vm7.example", "127.0.0.1:21000"),
    ],
)
def test_default_tcp_check_targets_sidecar_bind_address(sidecar: str, node: str, asked: str) -> None:
    parent = spec(b'{"Name":"web","Port":8080,"Connect":{"SidecarService":%s}}' % sidecar.encode())
    listening, _ = expand_sidecar(parent, 21000, node).checks
    assert listening.definition.tcp == asked


def test_remotely_registered_sidecar_check_targets_node_address() -> None:
    parent = spec(b'{"Name":"web","Port":8080,"Connect":{"SidecarService":{}}}')
    listening, _ = expand_sidecar(parent, 21000, "vm7.example", is_from_here=False).checks
    assert listening.definition.tcp == "vm7.example:21000"


def test_explicit_sidecar_checks_and_proxy_settings_are_kept() -> None:
    parent = spec(
        b'{"Name":"web","SocketPath":"/run/web.sock","Connect":{"SidecarService":{"Checks":[],"Proxy":'
        b'{"Upstreams":[{"DestinationName":"orders","LocalBindPort":9191}]}}}}'
    )
    found = expand_sidecar(parent, 21000, "127.0.0.1")
    assert found.checks == ()
    assert found.service.proxy is not None
    assert found.service.proxy.local_socket_path == "/run/web.sock"
    assert [row.destination_name for row in found.service.proxy.upstreams] == ["orders"]


@pytest.mark.parametrize(
    "sidecar",
    [
        b'{"ID":"x"}',
        b'{"Connect":{"SidecarService":{}}}',
        b'{"Kind":"connect-proxy","Port":1}',
        b'{"Proxy":{"DestinationServiceName":"other"}}',
        b'{"Proxy":{"DestinationServiceID":"other"}}',
        b'{"Proxy":{"Mode":"opaque"}}',
        b'{"Proxy":{"Upstreams":[{"LocalBindPort":1}]}}',
        b'{"Proxy":{"Upstreams":[{"DestinationName":"a"}]}}',
        b'{"Proxy":{"Upstreams":[{"DestinationName":"a","LocalBindPort":1,"LocalBindAddress":"0.0.0.0"}]}}',
        b'{"Proxy":{"Upstreams":[{"DestinationName":"a","LocalBindPort":1,"DestinationPeer":"p.q"}]}}',
        b'{"Proxy":{"Upstreams":[{"DestinationName":"a","LocalBindPort":1},{"DestinationName":"b","LocalBindPort":1}]}}',
    ],
)
def test_invalid_sidecar_definition_is_rejected(sidecar: bytes) -> None:
    with pytest.raises(InvalidDefinition):
        expand_sidecar(
            spec(b'{"Name":"web","Port":8080,"Connect":{"SidecarService":' + sidecar + b"}}"), 21000, ""
        )


async def test_assigned_ports_are_unique_and_stable(client: Client) -> None:
    async def port(name: str) -> int:
        await client.register({"Name": name, "Connect": {"SidecarService": {}}})
        found: int = (await client.get("/v1/agent/services"))[f"{name}-sidecar-proxy"]["Port"]
        return found

    first, second = await port("a"), await port("b")
    assert first in SIDECAR_PORTS
    assert second in SIDECAR_PORTS
    assert first != second
    assert await port("a") == first


async def test_concurrent_registrations_get_distinct_sidecar_ports(client: Client) -> None:
    names = [f"s{n}" for n in range(12)]
    registering = (client.register({"Name": name, "Connect": {"SidecarService": {}}}) for name in names)
    await asyncio.gather(*registering)
    found = await client.get("/v1/agent/services")
    assert len({found[f"{name}-sidecar-proxy"]["Port"] for name in names}) == len(names)


async def test_deregistering_service_removes_its_sidecar(client: Client) -> None:
    await client.register({"Name": "web", "Connect": {"SidecarService": {}}})
    assert len(await client.get("/v1/health/connect/web")) == 1
    await client.put("/v1/agent/service/deregister/web")
    assert await client.get("/v1/agent/services") == {}
    assert await client.get("/v1/agent/checks") == {}


@pytest.mark.parametrize("is_supervised", [True, False])
async def test_supervisors_sidecar_has_the_tags_only_in_the_mesh(client: Client, is_supervised) -> None:
    definition = Instance("shop", "shop", 9001, tags=("public",), meta=(("k", "v"),)).definition()
    if not is_supervised:
        definition["Connect"] = {"SidecarService": {}}
    await client.put("/v1/agent/service/register", definition)
    by_name = [] if is_supervised else ["public"]
    assert (await client.get("/v1/catalog/services"))["shop-sidecar-proxy"] == by_name
    assert len(await client.get("/v1/catalog/service/shop-sidecar-proxy?tag=public")) == len(by_name)
    (entry,) = await client.get("/v1/health/service/shop-sidecar-proxy")
    assert (entry["Service"]["Tags"], bool(entry["Service"]["Meta"])) == (by_name, not is_supervised)
    (in_mesh,) = await client.get("/v1/health/connect/shop?tag=public")
    assert in_mesh["Service"]["Meta"] == {"k": "v"}
    assert entry["Service"]["ModifyIndex"] == in_mesh["Service"]["ModifyIndex"]
    assert min(check["CreateIndex"] for check in entry["Checks"]) > 0
