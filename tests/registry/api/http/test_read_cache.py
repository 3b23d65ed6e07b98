"""Kept answers: the same bytes for the same question and rights, and never after something has moved."""

import asyncio
import json
from typing import Any

import pytest
from multidict import MultiDict

from registry.acl.authorizer import ALLOW_ALL, DENY_ALL
from registry.api.http import read_cache
from registry.api.http.handling import ReadResult
from registry.api.http.query import Query
from registry.api.http.read_cache import Key, ReadCache, cache_key
from registry.api.routes import ROUTES
from registry.catalog.health import read_service_nodes
from registry.catalog.state import State
from registry.processes.settings import AclSettings
from tests.support.control_plane.catalog import MemoryCatalog, service
from tests.support.control_plane.registry import Client, running_registry

PATH = "/v1/health/service/:service"


def key(*pairs: tuple[str, str], name: str = "web", may: Any = ALLOW_ALL) -> Key:
    return cache_key(PATH, name, Query(MultiDict(pairs)), may)


def found(state: State, body: object = None) -> ReadResult:
    read = read_service_nodes(state, "web")
    return ReadResult(body or [len(read.rows)], read.index, read.keys)


def test_response_is_cached_until_its_data_changes() -> None:
    world, kept = MemoryCatalog.set_up(), ReadCache()
    world.register(service("web-1", "web"))
    kept.put(key(), found(world.state), left_out=True, pretty=False)
    world.register(service("db-1", "db"))
    again = kept.get(key(), world.state)
    assert again
    assert (again.answer.body.plain, again.left_out) == (b"[1]", True)
    world.register(service("web-2", "web"))
    assert kept.get(key(), world.state) is None
    assert len(kept.entries) == 0


@pytest.mark.invariant("caches")
def test_cache_key_includes_everything_that_affects_response() -> None:
    different = [
        key(),
        key(name="db"),
        key(("passing", "")),
        key(("passing", "1")),
        key(("tag", "a")),
        key(("tag", "a"), ("tag", "b")),
        key(("tag", "b"), ("tag", "a")),
        key(("pretty", "")),
        key(("filter", "Service.Port == 1")),
        key(may=DENY_ALL),
    ]
    assert len(set(different)) == len(different)
    about_waiting = [("index", "7"), ("wait", "1s"), ("stale", ""), ("token", "x"), ("consistent", "")]
    assert all(key(pair) == key() for pair in about_waiting)


def test_cache_entries_and_bytes_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_cache, "ENTRIES_MAX", 3)
    monkeypatch.setattr(read_cache, "BYTES_MAX", 1000)
    monkeypatch.setattr(read_cache, "ENTRY_BYTES_MAX", 600)
    state, kept = MemoryCatalog.set_up().state, ReadCache()
    for number in range(10):
        kept.put(key(name=str(number)), found(state), left_out=False, pretty=False)
        kept.get(key(name="0"), state)
    assert len(kept.entries) == 3
    assert kept.get(key(name="0"), state), "who is asked for stays"
    kept.put(key(name="large"), found(state, "x" * 700), left_out=False, pretty=False)
    assert kept.get(key(name="large"), state) is None
    for number in range(4):
        kept.put(key(name=f"half-{number}"), found(state, "x" * 500), left_out=False, pretty=False)
        assert kept.entries.size_bytes <= 1000
    assert len(kept.entries) == 1


def test_only_catalog_reads_are_cached() -> None:
    kept = {route.path for route in ROUTES if route.is_cached}
    assert PATH in kept
    assert all(
        path.startswith(("/v1/catalog/", "/v1/health/", "/v1/internal/ui/"))
        for path in kept - {"/v1/connect/intentions"}
    )
    assert all(route.method == "GET" for route in ROUTES if route.is_cached)


@pytest.mark.invariant("caches")
async def test_cached_response_is_not_shared_with_weaker_token() -> None:
    async with running_registry(acl=AclSettings()) as client:
        _, _, body = await client.call("PUT", "/v1/acl/bootstrap")
        management = json.loads(body)["SecretID"]
        as_manager = {"X_Consul_Token": management}
        await client.call("PUT", "/v1/agent/service/register", {"Name": "web"}, **as_manager)
        rules = 'service "web" { policy = "read" } node_prefix "" { policy = "read" }'
        policy = json.loads(
            (await client.call("PUT", "/v1/acl/policy", {"Name": "p", "Rules": rules}, **as_manager))[2]
        )["ID"]
        made = await client.call("PUT", "/v1/acl/token", {"Policies": [{"ID": policy}]}, **as_manager)
        secret = json.loads(made[2])["SecretID"]

        async def count(token: str) -> int:
            headers = {"X_Consul_Token": token} if token else {}
            status, _, body = await client.call("GET", "/v1/health/service/web", **headers)
            assert status == 200
            return len(json.loads(body))

        for _ in range(2):
            assert [await count(management), await count(secret), await count("")] == [1, 1, 0]
        await client.call("PUT", f"/v1/acl/policy/{policy}", {"Name": "p", "Rules": ""}, **as_manager)
        assert [await count(management), await count(secret), await count("")] == [1, 0, 0]
        path = "/v1/catalog/services"
        for _ in range(2):
            _, headers, _ = await client.call("GET", path, X_Consul_Token=secret)
            assert headers["X-Consul-Results-Filtered-By-ACLs"] == "true"
            _, headers, _ = await client.call("GET", path, X_Consul_Token=management)
            assert "X-Consul-Results-Filtered-By-ACLs" not in headers


async def test_response_formats_are_cached_separately_and_invalidated(client: Client) -> None:
    await client.register({"Name": "web", "Tags": [f"{it:0200}" for it in range(12)]})
    path = "/v1/health/service/web"
    for _ in range(2):
        plain = (await client.call("GET", path, Accept_Encoding="identity"))[2]
        pretty = (await client.call("GET", path + "?pretty", Accept_Encoding="identity"))[2]
        async with client.http.get(client.url(path), headers={"Accept-Encoding": "gzip"}) as answer:
            assert answer.headers["Content-Encoding"] == "gzip"
            assert await answer.read() == plain
        assert json.loads(pretty) == json.loads(plain)
        assert pretty != plain
    await client.register({"Name": "web", "Tags": ["new"]})
    (row,) = await client.get(path)
    assert row["Service"]["Tags"] == ["new"]


async def test_identical_blocking_queries_all_wake(client: Client) -> None:
    index = await client.index("/v1/health/service/web")
    parked = [
        asyncio.create_task(client.get(f"/v1/health/service/web?index={index}&wait={wait}s"))
        for wait in (20, 20, 19)
    ]
    await client.register({"Name": "web"})
    assert [len(await one) for one in parked] == [1, 1, 1]
