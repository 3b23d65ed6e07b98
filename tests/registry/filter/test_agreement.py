"""A filter selects the same instances in the health API, in a resolver's subset and in a prepared query."""

from collections.abc import Iterator
from random import Random
from typing import Any
from urllib.parse import quote

import orjson
import pytest

from registry.api.openapi.derived import filter_selectors
from registry.config_entries.routing import Subset
from registry.filter.errors import InvalidFilter
from registry.filter.expression import compile_filter
from registry.filter.rows import HEALTH_ENTRY
from registry.mesh.endpoints import endpoints
from tests.support.control_plane.registry import Client, running_registry
from tests.support.plugins.tiers import first_seeds

INSTANCES = 8
# These are stored as they are sent, and HCL wraps a block in a list.
GATEWAYS = ({"Mode": "local"}, {"Mode": "remote"}, {"Mode": 7}, [{"mode": "local"}], "local")


def registration(chance: Random, number: int) -> dict[str, Any]:
    """A healthy endpoint of `web` on a node of its own."""

    def some(**fields: Any) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if chance.random() < 0.6}

    def word() -> str:
        return chance.choice(("a", "b"))

    def upstream(port: int) -> dict[str, Any]:
        socket = {"LocalBindSocketPath": f"/run/{port}.sock", "LocalBindSocketMode": "0600"}
        listener = chance.choice((socket, {"LocalBindPort": port, **some(LocalBindAddress="127.0.0.2")}))
        optional = some(Datacenter="dc1", MeshGateway=chance.choice(GATEWAYS[:3]))
        return {"DestinationName": f"{word()}{port}", **listener, **optional}

    proxy = {
        "DestinationServiceName": "web",
        "Upstreams": [upstream(9000 + at) for at in range(chance.randrange(3))],
        **some(DestinationServiceID=word(), LocalServicePort=8080, Mode="direct"),
        **some(MeshGateway=chance.choice(GATEWAYS), Config={"protocol": "http"}),
    }
    sidecar = {"Service": "web-sidecar-proxy", "Kind": "connect-proxy", "Proxy": proxy}
    service = {
        **(sidecar if number % 4 else {"Service": "web", "Connect": {"Native": True}}),
        "ID": f"web-{number}",
        "Port": 21000 + number % 3,
        **some(Tags=[word()], Meta={"key": word()}, Address=f"10.1.0.{number}", EnableTagOverride=True),
        **some(TaggedAddresses={"lan": {"Address": "10.2.0.1", "Port": 80 + number % 2}}),
        **some(Weights={"Passing": 3, "Warning": 2}, Locality={"Region": word(), "Zone": word()}),
    }
    probe = chance.choice(({"HTTP": "http://10.1.0.1/"}, {"TCP": "10.1.0.1:80"}))
    checks = [
        {
            "CheckID": f"check-{at}",
            "Name": word(),
            "Status": chance.choice(("passing", "warning")),
            **some(ServiceID=service["ID"], Notes=word(), Output=word(), ExposedPort=21500),
            **some(Definition={**probe, "Interval": chance.choice(("5s", "1m")), **some(Timeout="2s")}),
        }
        for at in range(chance.randrange(3))
    ]
    node = some(NodeMeta={"key": word()}, TaggedAddresses={"wan": "10.3.0.1"})
    return {
        "Node": f"vm{number}",
        "Address": f"10.0.0.{number}",
        **node,
        "Service": service,
        "Checks": checks,
    }


def comparisons_of(value: Any, path: str = "") -> Iterator[tuple[str, str]]:
    """Yields the selector of each part of an answer, with comparisons on what it holds."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from comparisons_of(inner, f'{path}["{key}"]' if path else key)
    elif isinstance(value, list):
        yield path, f"{path} is empty"
        for it in value:
            yield from [(path, f'"{it}" in {path}')] if isinstance(it, str) else comparisons_of(it, path)
    else:
        yield path, f'{path} == "{value}"'


def is_valid(expression: str) -> bool:
    try:
        compile_filter(expression, HEALTH_ENTRY)
    except InvalidFilter:
        return False
    return True


def expressions(chance: Random, entries: list[Any]) -> list[str]:
    """One comparison for each selector that has a value or could have one, and some combinations."""
    found = [pair for entry in entries for pair in comparisons_of(entry)]
    chance.shuffle(found)
    terms = [it for it in dict(found).values() if is_valid(it)]
    others = (f"{it} is empty" for it in filter_selectors(HEALTH_ENTRY) if "*" not in it)
    terms += filter(is_valid, others)
    terms += [f"Service.Proxy.MeshGateway.Mode {it}" for it in ("== local", "matches `^l`", "contains mo")]
    forms = ("{} and {}", "{} or {}", "not ({} and {})")
    return terms + [chance.choice(forms).format(*chance.sample(terms, 2)) for _ in range(20)]


def ids(entries: Any) -> set[str]:
    return {it["Service"]["ID"] for it in entries}


async def in_api(client: Client, expression: str) -> set[str]:
    return ids(await client.get(f"/v1/health/connect/web?filter={quote(expression)}"))


def in_subset(client: Client, expression: str) -> set[str]:
    selected = endpoints(client.registry.log.view(), "web", Subset(filter=expression)).endpoints
    return {it.instance_key.rpartition("/")[2] for it in selected}


async def run_query(client: Client, **selection: Any) -> list[Any]:
    body = {"Service": {"Service": "web", "Connect": True, **selection}}
    _, _, created = await client.call("POST", "/v1/query", body)
    return (await client.get(f"/v1/query/{orjson.loads(created)['ID']}/execute"))["Nodes"]


@pytest.mark.parametrize("seed", first_seeds(1, of=20))
async def test_filter_selects_same_instances_in_api_subset_and_prepared_query(seed: int) -> None:
    chance = Random(seed)
    async with running_registry() as client:
        for number in range(1, INSTANCES + 1):
            await client.put("/v1/catalog/register", registration(chance, number))
        entries, sizes = await run_query(client), set()
        for expression in expressions(chance, entries):
            selected = await in_api(client, expression)
            assert in_subset(client, expression) == selected, expression
            assert ids(filter(compile_filter(expression, HEALTH_ENTRY), entries)) == selected, expression
            sizes.add(len(selected))
        assert {0, 1, 2, INSTANCES} <= sizes

        # A prepared query has these fields in place of an expression.
        for selection, expression in (
            ({"Tags": ["a"]}, "a in Service.Tags"),
            ({"Tags": ["!a"]}, "a not in Service.Tags"),
            ({"ServiceMeta": {"key": "a"}}, "Service.Meta.key == a"),
            ({"NodeMeta": {"key": "b"}}, "Node.Meta.key == b"),
            ({"OnlyPassing": True}, "not Checks.Status == warning"),
        ):
            selected = ids(await run_query(client, **selection))
            assert selected == await in_api(client, expression) == in_subset(client, expression), expression


async def test_service_datacenter_selects_although_health_entries_do_not_show_it() -> None:
    async with running_registry() as client:
        await client.put("/v1/catalog/register", registration(Random(0), 1))
        for name, selected in ("dc1", {"web-1"}), ("dc2", set()):
            expression = f"Service.Datacenter == {name}"
            assert await in_api(client, expression) == in_subset(client, expression) == selected


def test_selectors_of_subsets_are_those_of_released_servers() -> None:
    """Servers validate a subset when they apply the log, so they must all accept the same selectors. Mark a
    new field `NOT_SELECTABLE`, or add it here: the upgrade gate holds it back from older servers."""
    indexes = "CreateIndex ModifyIndex"
    released = {
        "Node": f"ID Node Address Datacenter PeerName TaggedAddresses.* Meta.* {indexes}",
        "Checks": "Node CheckID Name Status Notes Output ServiceID ServiceName Type Interval Timeout "
        f"PeerName ExposedPort ServiceTags {indexes}",
        "Service": "Kind ID Service Address SocketPath Datacenter PeerName Port EnableTagOverride Tags "
        "Meta.* TaggedAddresses.*.Address TaggedAddresses.*.Port Weights.Passing Weights.Warning "
        f"Connect.Native Locality.Region Locality.Zone {indexes}",
        "Service.Proxy": "DestinationServiceName DestinationServiceID LocalServiceAddress "
        "LocalServiceSocketPath Mode LocalServicePort MeshGateway.Mode",
        "Service.Proxy.Upstreams": "DestinationType DestinationName DestinationNamespace DestinationPeer "
        "Datacenter LocalBindAddress LocalBindSocketPath LocalBindSocketMode LocalBindPort MeshGateway.Mode",
    }
    expected = {f"{path}.{name}" for path, names in released.items() for name in names.split()}
    assert set(filter_selectors(HEALTH_ENTRY)) == expected
