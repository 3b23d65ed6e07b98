"""What it takes to change the catalog: the same by transactions, the catalog's routes and the agent's."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from registry.catalog.tables.checks import CHECKS
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded, guarded_registry

MINE = """
service "mine" { policy = "write" }
service "also-mine" { policy = "write" }
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
"""
DENIED = 403


@pytest.fixture
async def it() -> AsyncIterator[Guarded]:
    """A node with a service of somebody else, which has a check."""
    async with guarded_registry() as found:
        body = {
            "Node": "far",
            "Address": "10.9.9.9",
            "Service": {"Service": "theirs", "ID": "t1"},
            "Checks": [
                {"CheckID": "theirs", "Name": "theirs", "Status": "passing", "ServiceID": "t1"},
                {"CheckID": "of-node", "Name": "of-node", "Status": "passing"},
            ],
        }
        await found.told("PUT", "/v1/catalog/register", body)
        yield found


def service(verb: str, service_id: str, name: str, **more: object) -> dict[str, Any]:
    row = {"ID": service_id, "Service": name, **more}
    return {"Service": {"Verb": verb, "Node": "far", "Service": row}}


def check(verb: str, check_id: str, service_id: str = "", **more: object) -> dict[str, Any]:
    row = {
        "Node": "far",
        "CheckID": check_id,
        "Name": check_id,
        "Status": "critical",
        "ServiceID": service_id,
    }
    return {"Check": {"Verb": verb, "Check": row | more}}


NEW, THEIRS = service("set", "m1", "mine"), check("set", "theirs", "t1")


@pytest.mark.parametrize(
    "ops",
    [
        [service("get", "t1", "mine"), THEIRS],
        [THEIRS, service("get", "t1", "mine")],
        [service("get", "t1", "mine"), check("set", "new", "t1")],
        [service("set", "t1", "mine")],
        [service("cas", "t1", "mine", ModifyIndex=1), THEIRS],
        [service("delete", "t1", "mine")],
        [service("delete-cas", "t1", "mine", ModifyIndex=1), THEIRS],
        [check("delete", "theirs", "m1")],
        [check("delete-cas", "theirs", "m1", ModifyIndex=1)],
        [NEW, check("set", "theirs", "m1")],
        [NEW, check("set", "of-node", "m1")],
        [NEW, check("cas", "theirs", "m1", ModifyIndex=1)],
        [NEW, check("set", "new")],
        [check("set", "new", "m1"), NEW],
        [NEW, service("delete", "m1", "mine"), check("set", "new", "m1")],
        [{"Node": {"Verb": "set", "Node": {"Node": "far", "Address": "10.1.1.1"}}}],
        [{"Node": {"Verb": "delete", "Node": {"Node": "far"}}}],
    ],
)
async def test_txn_acls_are_checked_against_existing_rows(it: Guarded, ops: list[dict[str, Any]]) -> None:
    before = await _rows(it)
    status, text = await it.call("PUT", "/v1/txn", ops, await it.secret(MINE))
    assert status == DENIED, text
    assert await _rows(it) == before


async def test_txn_acl_check_sees_effects_of_earlier_operations_in_same_txn(it: Guarded) -> None:
    ops = [
        NEW,
        check("set", "new", "m1"),
        service("set", "m2", "also-mine"),
        check("set", "new", "m2"),
        service("set", "m1", "also-mine"),
        check("set", "other", "m1"),
        check("delete", "new"),
        service("delete", "m2", ""),
    ]
    token = await it.secret(MINE)
    status, text = await it.call("PUT", "/v1/txn", ops, token)
    assert status == 200, text
    assert set(await _rows(it)) >= {"also-mine", "other"}


async def _rows(it: Guarded) -> dict[str, Any]:
    """Services and checks of the node by name."""
    services = await it.told("GET", "/v1/catalog/node-services/far")
    checks = await it.told("GET", "/v1/health/node/far")
    return {row["Service"]: row for row in services["Services"]} | {row["CheckID"]: row for row in checks}


@pytest.mark.parametrize(
    "rows",
    [
        {"Service": {"Service": "mine", "ID": "t1"}},
        {"Service": {"Service": "mine"}, "Check": {"CheckID": "theirs", "ServiceID": "mine"}},
        {"Service": {"Service": "mine"}, "Checks": [{"CheckID": "of-node", "ServiceID": "mine"}]},
        {"Service": {"Service": "mine"}, "Checks": [{"CheckID": "new", "ServiceID": "t1"}]},
        {"Check": {"CheckID": "new", "ServiceID": "t1", "ServiceName": "mine"}},
        {"Check": {"CheckID": "new"}},
    ],
)
async def test_catalog_register_acls_are_checked_against_existing_rows(
    it: Guarded, rows: dict[str, Any]
) -> None:
    body = {"Node": "far", "SkipNodeUpdate": True, **rows}
    before = await _rows(it)
    assert (await it.call("PUT", "/v1/catalog/register", body, await it.secret(MINE)))[0] == DENIED
    assert await _rows(it) == before


@pytest.mark.parametrize(
    "gone", [{"CheckID": "theirs"}, {"CheckID": "theirs", "ServiceID": "m1"}, {"ServiceID": "t1"}, {}]
)
async def test_catalog_deregister_acls_are_checked_against_existing_rows(
    it: Guarded, gone: dict[str, str]
) -> None:
    token = await it.secret(MINE)
    assert (await it.call("PUT", "/v1/txn", [NEW], token))[0] == 200
    before = await _rows(it)
    assert (await it.call("PUT", "/v1/catalog/deregister", {"Node": "far", **gone}, token))[0] == DENIED
    assert await _rows(it) == before


@pytest.mark.parametrize("is_here", [True, False])
async def test_every_write_api_flags_checks_registered_by_remote_clients(it: Guarded, is_here: bool) -> None:
    """One from elsewhere may look at its own addresses alone."""
    http = {"HTTP": "http://127.0.0.1:1/", "Interval": "10s"}
    row = {"Node": "far", "Name": "http", "Type": "http", "ServiceID": "t1", "Definition": http}
    headers = {"X_Consul_Token": MANAGEMENT} | ({} if is_here else {"X_Forwarded_For": "10.0.0.9"})
    bodies = {
        "/v1/catalog/register": {"Node": "far", "SkipNodeUpdate": True, "Check": row | {"CheckID": "a"}},
        "/v1/txn": [{"Check": {"Verb": "set", "Check": row | {"CheckID": "b"}}}],
    }
    for path, body in bodies.items():
        status, _, text = await it.client.call("PUT", path, body, **headers)
        assert status == 200, text
    checks = it.client.registry.log.view()[CHECKS]
    for check_id in ("a", "b"):
        found = checks.get(("far", check_id))
        assert found is not None
        assert found.from_elsewhere is not is_here
