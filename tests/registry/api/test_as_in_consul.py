"""Answers that were compared with those of a real Consul, and on which clients rely."""

import asyncio
import gzip
import io
import tarfile

import pytest
from yarl import URL

from registry.api.redirects import redirect
from registry.catalog.acl_rules import WATCH_ACL
from registry.catalog.tables.kv import read_key, read_keys_under, set_kv
from registry.catalog.tables.prepared_queries import PreparedQuery, find_query, set_query
from tests.registry.api.parking import parked
from tests.support.control_plane.acl_registry import MANAGEMENT, guarded_registry
from tests.support.control_plane.catalog import MemoryCatalog, stamp
from tests.support.waiting import until

NODE_ID = "aaaaaaaa-0000-0000-0000-000000000001"


@pytest.mark.parametrize("absent", ["application/?recurse&", "application/?keys&", "shop,dev/data?recurse&"])
async def test_watch_of_missing_key_wakes_when_key_in_same_directory_changes(client, absent):
    await client.put("/v1/kv/config/shop/greeting", b"one")
    path = f"/v1/kv/config/{absent}"
    index = await client.index(path)
    watch = await parked(client, f"{path}index={index}")
    await client.put("/v1/kv/config/shop/greeting", b"two")
    status, headers, _ = await watch
    assert (status, int(headers["X-Consul-Index"]) > index) == (404, True)


@pytest.mark.parametrize("read", [read_key, read_keys_under])
def test_unrelated_write_advances_missing_key_index_without_waking_watch(read):
    world = MemoryCatalog.set_up()
    world.do(set_kv(stamp(), "config/shop/greeting"))
    keys = set(read(world.state, "config/application/").keys)
    assert not keys & world.do(set_kv(stamp(), "locks/leader", b"far"))
    assert read(world.state, "config/application/").index == world.state.index


async def test_acquire_or_release_without_session_leaves_key_unchanged(client):
    await client.put("/v1/kv/x", b"old")
    for query in ("acquire=", "release=", "acquire"):
        status, _, body = await client.call("PUT", f"/v1/kv/x?{query}", b"new")
        assert (status, body) == (500, b"missing session")
    for verb in ("lock", "unlock"):
        status, _, body = await client.call("PUT", "/v1/txn", [{"KV": {"Verb": verb, "Key": "x"}}])
        assert (status, b"missing session" in body) == (409, True)
    assert (await client.call("GET", "/v1/kv/x?raw"))[2] == b"old"


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "kv/x", {}),
        ("DELETE", "kv/x", None),
        ("PUT", "config", {"Kind": "service-defaults", "Name": "web"}),
        ("DELETE", "config/service-defaults/web", None),
        ("PUT", "operator/autopilot/configuration", {"MaxTrailingLogs": 9, "LastContactThreshold": "1s"}),
        ("PUT", "connect/ca/configuration", {"Provider": "consul", "Config": {"LeafCertTTL": "24h"}}),
    ],
)
async def test_empty_cas_is_rejected(client, method, path, body):
    assert (await client.call(method, f"/v1/{path}?cas=", body))[0] in (400, 500)
    assert (await client.call(method, f"/v1/{path}", body))[0] == 200


@pytest.mark.parametrize(
    ("asked", "location"),
    [
        ("/v1/kv?keys", "/v1/kv/?keys"),
        ("/v1/health/service", "/v1/health/service/"),
        ("//v1/kv?recurse", "/v1/kv/?recurse"),
        ("//v1/status/leader", "/v1/status/leader"),
        ("/v1//kv/a%20b/?x=%26", "/v1/kv/a%20b/?x=%26"),
        ("/v1/x/../status/./leader", "/v1/status/leader"),
        ("/v1/kv/a//b", None),
        ("/v1/query", None),
        ("//example.test/v1/kv/a", None),
    ],
)
def test_non_canonical_url_path_redirects_to_canonical_path(asked, location):
    path, _, query = asked.partition("?")
    reply = redirect(URL.build(path=path, query_string=query, encoded=True))
    assert (reply and reply.headers["Location"]) == location


async def test_kv_read_with_double_slash_falls_back_to_single_slash_key(client):
    await client.put("/v1/kv/config/shop/a", b"clean")
    assert await client.get("/v1/kv/config//shop/?keys") == ["config/shop/a"]
    await client.put("/v1/kv/config//shop/a", b"own")
    assert await client.get("/v1/kv/config//shop/?keys") == ["config//shop/a"]


async def test_health_state_unknown_returns_empty_list(client):
    assert await client.get("/v1/health/state/unknown") == []


async def test_null_meta_value_or_tag_becomes_empty_string(client):
    await client.register({"Name": "web", "Meta": {"a": None}, "Tags": [None]})
    found = await client.get("/v1/agent/service/web")
    assert (found["Meta"], found["Tags"]) == ({"a": ""}, [""])


async def test_node_is_found_by_id_or_unique_id_prefix(client):
    for name, node_id in (("e1", NODE_ID), ("e2", "aaaaaaab" + NODE_ID[8:])):
        await client.put("/v1/catalog/register", {"Node": name, "ID": node_id, "Address": "10.0.0.1"})
    for path in (f"node/{NODE_ID}", "node/AAAAAAAA", f"node-services/{NODE_ID}"):
        assert (await client.get(f"/v1/catalog/{path}"))["Node"]["Node"] == "e1"
    assert await client.get("/v1/catalog/node/aaaa") is None


async def test_prepared_query_names_are_case_insensitive(client):
    await client.register({"Name": "web"})
    template = {"Name": "Geo-", "Template": {"Type": "name_prefix_match"}}
    for query, service in (({"Name": "Front"}, "WEB"), (template, "${name.suffix}")):
        assert (await client.call("POST", "/v1/query", query | {"Service": {"Service": service}}))[0] == 200
    for name in ("fRONT", "geo-web"):
        assert len((await client.get(f"/v1/query/{name}/execute"))["Nodes"]) == 1
    status, _, body = await client.call("POST", "/v1/query", {"Name": "front", "Service": {"Service": "x"}})
    assert (status, b"aliases an existing query name" in body) == (500, True)


def test_stored_queries_differing_only_in_case_stay_distinct():
    world = MemoryCatalog.set_up()
    for number, name in enumerate(("q", "Q")):
        row = PreparedQuery(f"{NODE_ID[:-1]}{number}", name, definition=b'{"Service": {"Service": "web"}}')
        world.do(set_query(stamp(), row))
    assert [find_query(world.state, name).query.name for name in "qQ"] == ["q", "Q"]


async def test_intention_with_legacy_fields_is_accepted(client):
    body = {"SourceNS": "*", "SourceName": "*", "DestinationName": "db", "Action": "deny"}
    body |= {"DefaultAddr": "", "DefaultPort": 0}
    assert (await client.call("POST", "/v1/connect/intentions", body))[0] == 200
    await client.put("/v1/connect/intentions/exact?source=web&destination=db", body)


async def test_snapshot_tar_has_no_padding_after_end_blocks(client):
    raw = gzip.decompress((await client.call("GET", "/v1/snapshot"))[2])
    with tarfile.open(fileobj=io.BytesIO(raw)) as tar:
        last = tar.getmembers()[-1]
    assert len(raw) == last.offset_data + last.size + -last.size % 512 + 1024


async def _parked_on_acls(client, path):
    """The server waits on this key itself, so the number of watched keys does not tell."""
    waiting = client.registry.log._machine.watchers._waiting
    before = len(waiting.get(WATCH_ACL, ()))
    task = asyncio.ensure_future(client.call("GET", path))
    await until(lambda: len(waiting.get(WATCH_ACL, ())) > before or task.done())
    assert not task.done()
    return task


@pytest.mark.parametrize("path", ["policies", "policy/name/late"])
async def test_acl_reads_support_blocking_queries(path):
    async with guarded_registry() as it:
        index = await it.client.index(f"/v1/acl/policies?token={MANAGEMENT}")
        watch = await _parked_on_acls(it.client, f"/v1/acl/{path}?index={index}&token={MANAGEMENT}")
        await it.told("PUT", "/v1/acl/token", {})
        await it.told("PUT", "/v1/acl/policy", {"Name": "late"})
        status, headers, body = await watch
        assert (status, b'"late"' in body) == (200, True)
        assert int(headers["X-Consul-Index"]) > index


@pytest.mark.invariant("rights")
async def test_blocking_token_list_rechecks_permissions():
    async with guarded_registry() as it:
        secret = await it.secret('acl = "write"')
        path = f"/v1/acl/tokens?token={secret}"
        watch = await _parked_on_acls(it.client, f"{path}&index={await it.client.index(path)}")
        policy = await it.told("GET", "/v1/acl/policy/name/policy-0")
        await it.told("PUT", f"/v1/acl/policy/{policy['ID']}", {"Rules": 'acl = "read"'})
        status, _, body = await watch
        assert (status, secret.encode() in body) == (200, False)
