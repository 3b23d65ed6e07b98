"""The same thing asks the same permission on every way to it."""

from typing import Any

import pytest

from tests.support.control_plane.acl_registry import Guarded, guarded_registry

WEB = 'service "web" { policy = "write" }'


@pytest.fixture
async def it() -> Any:
    async with guarded_registry() as found:
        yield found


def router(**destination: object) -> dict[str, Any]:
    return {"Kind": "service-router", "Routes": [{"Destination": destination}]}


def splitter(service: str) -> dict[str, Any]:
    splits = [{"Weight": 50}, {"Weight": 50, "Service": service}]
    return {"Kind": "service-splitter", "Splits": splits}


def resolver(**fields: object) -> dict[str, Any]:
    return {"Kind": "service-resolver", **fields}


@pytest.mark.parametrize(
    "entry",
    [
        router(Service="db"),
        router(Mirrors=[{"Service": "db", "Percent": 1}]),
        splitter("db"),
        resolver(Redirect={"Service": "db"}),
        resolver(Failover={"*": {"Service": "db"}}),
        resolver(Failover={"*": {"Targets": [{"Service": "web"}, {"Service": "db"}]}}),
    ],
)
async def test_routing_to_other_service_requires_service_read(it: Guarded, entry: dict[str, Any]) -> None:
    for name in ("web", "db"):
        await it.told("PUT", "/v1/config", {"Kind": "service-defaults", "Name": name, "Protocol": "http"})
    token = await it.secret(WEB)
    status, text = await it.call("PUT", "/v1/config", entry | {"Name": "web"}, token)
    assert (status, "'service:read' on \"db\"" in text) == (403, True), text
    token = await it.secret(WEB + 'service "db" { policy = "read" }')
    assert await it.call("PUT", "/v1/config", entry | {"Name": "web"}, token) == (200, "true")


async def test_routing_among_own_subsets_needs_only_service_write(it: Guarded) -> None:
    entry = resolver(
        Name="web", Subsets={"v2": {}}, Failover={"v2": {"Service": "web"}, "*": {"ServiceSubset": "v2"}}
    )
    assert await it.call("PUT", "/v1/config", entry, await it.secret(WEB)) == (200, "true")


@pytest.mark.parametrize("policy", [True, False])
async def test_get_tree_in_txn_needs_the_same_permission_as_a_recursive_get(policy: bool) -> None:
    async with guarded_registry(key_list_policy=policy) as it:
        await it.told("PUT", "/v1/kv/app/a", "1")
        ops = [{"KV": {"Verb": "get-tree", "Key": "app/"}}]
        write = {"KV": {"Verb": "set", "Key": "own", "Value": ""}}
        rules = 'key "own" { policy = "write" } key_prefix "app/" { policy = "%s" }'
        for word, status in (("read", 403 if policy else 200), ("list", 200)):
            token = await it.secret(rules % word)
            assert (await it.call("GET", "/v1/kv/app/?recurse", None, token))[0] == status
            assert (await it.call("PUT", "/v1/txn", ops, token))[0] == status
            assert (await it.call("PUT", "/v1/txn", [*ops, write], token))[0] == status


async def test_acl_error_for_prepared_query_id_does_not_reveal_query_name(it: Guarded) -> None:
    made = await it.told("POST", "/v1/query", {"Name": "payroll", "Service": {"Service": "db"}})
    path, token = f"/v1/query/{made['ID']}", await it.secret(WEB)
    for method, body in (("GET", None), ("PUT", {"Service": {"Service": "db"}}), ("DELETE", None)):
        status, text = await it.call(method, path, body, token)
        assert (status, "payroll" in text) == (403, False), text


async def test_wildcard_export_lists_only_readable_services(it: Guarded) -> None:
    for name in ("web", "db"):
        assert (await it.call("PUT", "/v1/agent/service/register", {"Name": name}))[0] == 200
    every = {"Name": "*", "Consumers": [{"Peer": "east"}]}
    await it.told("PUT", "/v1/config", {"Kind": "exported-services", "Name": "default", "Services": [every]})
    for rules, names in (("", ["web"]), ('service "db" { policy = "read" }', ["db", "web"])):
        token = await it.secret(WEB + rules + 'mesh = "read"')
        found = await it.told("GET", "/v1/exported-services", None, token)
        assert [row["Service"] for row in found] == names


async def test_acl_error_for_session_id_does_not_reveal_node_name(it: Guarded) -> None:
    made = await it.told("PUT", "/v1/session/create")
    for verb in ("renew", "destroy"):
        status, text = await it.call("PUT", f"/v1/session/{verb}/{made['ID']}", None, await it.secret(WEB))
        assert (status, "session:write" in text, "n1" in text) == (403, True, False), text
