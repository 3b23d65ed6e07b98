"""Whoever closes a permissive service learns of its plaintext callers of the last month."""

import json
from unittest.mock import patch

import pytest

from registry.catalog.tables import seen_calls as table
from registry.catalog.tables.seen_calls import SEEN_CALLS, SEEN_PLAINTEXT
from registry.observe import seen_calls
from sidecar.telemetry.stats import Direction
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.changes import entry
from weft.protocol.warning_header import WARNINGS

JOB = "(plaintext 10.0.0.5)"
STRICT = entry("defaults", MutualTLSMode="strict")
PERMISSIVE = entry("defaults", MutualTLSMode="permissive")


@pytest.fixture
async def shop(shop):
    await shop.apply({"Kind": "mesh", "Name": "mesh", "AllowEnablingPermissiveMutualTLS": True}, PERMISSIVE)
    return shop


async def call(shop, *callers, to="orders"):
    def report():
        for caller in callers:
            shop.report(f"{to}-1", Direction.INBOUND, caller, {200: 1})

    await shop.run(1, report)


def texts(findings):
    return " ".join(finding["Text"] for finding in findings)


async def test_plan_names_a_caller_once_whether_or_not_the_leader_has_its_figures(shop):
    await call(shop, JOB)
    await shop.run(20)
    assert texts((await shop.plan(STRICT))["Warnings"]).count(JOB) == 1
    shop.elect()
    plan = await shop.plan(STRICT)
    assert not plan["Traffic"]
    assert f"{JOB} → orders would be denied; its last call was on 20" in texts(plan["Warnings"])
    assert JOB not in texts((await shop.plan(PERMISSIVE | {"Protocol": "http"}))["Warnings"])


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "/v1/config", STRICT),
        ("DELETE", "/v1/config/service-defaults/orders", None),
        ("PUT", "/v1/mesh/apply", {"Entries": [STRICT]}),
    ],
    ids=["write", "delete", "apply"],
)
async def test_write_that_closes_a_service_names_its_callers(shop, method, path, body):
    await call(shop, JOB)
    shop.elect()
    status, headers, _ = await shop.client.call(method, path, body, X_Consul_Token=MANAGEMENT)
    assert status == 200
    assert (
        f"cuts off plaintext callers of the last 32 days: {JOB} → orders" in json.loads(headers[WARNINGS])[-1]
    )


async def test_doctor_names_the_callers_of_open_services_as_far_as_the_token_may_read(shop):
    await call(shop, JOB)
    assert f"{JOB} → orders" in texts(await shop.get("ignored"))
    owner = await shop.secret('service "orders" { policy = "write" }')
    shop.elect()
    for findings in await shop.get("ignored", owner), (await shop.plan(STRICT, token=owner))["Warnings"]:
        assert "(hidden callers) → orders" in texts(findings)
        assert JOB not in texts(findings)
    await shop.apply(STRICT)
    assert JOB not in texts(await shop.get("ignored"))


async def test_only_a_permissive_service_has_plaintext_callers_and_they_teach_no_intention(shop):
    await call(shop, JOB)
    await call(shop, JOB, to="stock")
    assert [row.destination for row in shop.state[SEEN_PLAINTEXT].values()] == ["orders"]
    assert not len(shop.state[SEEN_CALLS])


@pytest.mark.parametrize("limit", ["PLAINTEXT_CALLERS_MAX", "PLAINTEXT_PAIRS_MAX"])
async def test_callers_beyond_a_limit_share_a_name_and_cause_no_further_writes(shop, monkeypatch, limit):
    monkeypatch.setattr(table, limit, 1)
    await call(shop, JOB, "(plaintext 10.0.0.6)", "(plaintext 10.0.0.7)")
    assert {row.source for row in shop.state[SEEN_PLAINTEXT].values()} == {JOB, "(plaintext)"}
    with patch.object(seen_calls, "record_calls") as record:
        await call(shop, JOB, "(plaintext 10.0.0.8)")
    assert not record.called


async def test_later_call_renews_the_memory(shop, monkeypatch):
    await call(shop, JOB)
    monkeypatch.setattr(seen_calls, "REFRESH_MS", 0)
    with patch.object(seen_calls, "record_calls", wraps=seen_calls.record_calls) as record:
        await call(shop, JOB)
    assert record.called
