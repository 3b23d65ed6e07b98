"""Queued, handed-back and shed calls, from the sidecars' reports to the API."""

import pytest

from registry.measurements.reporter import grace_s
from tests.registry.api.mesh.reporting import ReportingSidecars, by, follower_of, pick, to, told


@pytest.fixture
def mesh(client):
    return ReportingSidecars(client)


@pytest.fixture(params=["leader", "follower"])
async def sidecars(request, mesh):
    """Those of web, db-1 and db-2."""
    server = follower_of(mesh)[0] if request.param == "follower" else None
    instances = ("web", ""), ("db", "db-1"), ("db", "db-2")
    return [await mesh.sidecar(*it, server=server) for it in instances]


async def instances(mesh, *keys):
    return {it["ID"]: pick(it, *keys) for it in (await mesh.get("service/db"))["Instances"]}


async def test_a_hand_back_is_no_request_error_or_retry(mesh, sidecars):
    reports = told(to("db", ok=10, handed_back=7)), told(by("web", handed_back=7)), told(by("web", ok=10))
    await mesh.runs(2, *zip(sidecars, reports, strict=True))
    keys = "State", "Requests", "Errors", "Retries", "HandedBack"
    assert pick(await mesh.edge(), *keys) == ("ok", 20, 0, 0, 14)
    assert await instances(mesh, *keys) == {"db-1": ("ok", 0, 0, 0, 14), "db-2": ("ok", 20, 0, 0, 0)}
    await mesh.runs(70, period_s=10)
    assert pick(await mesh.edge("window=2m"), *keys) == ("ok", 20, 0, 0, 14)


async def test_a_shed_call_is_an_error_and_no_refusal(mesh, sidecars):
    web, db, _ = sidecars
    calls = {"ok": 6, "failed": 4, "reasons": {"overloaded": 4}}
    await mesh.runs(1, (web, told(to("db", **calls))), (db, told(by("web", **calls))))
    keys = "State", "Errors", "Refused", "Shed", "Why"
    expected = "failing", 4, 0, 4, "4 of 10 calls failed (4 overloaded)"
    assert pick(await mesh.edge(), *keys) == (await instances(mesh, *keys))["db-1"] == expected


@pytest.mark.parametrize("named", ["db", "store"])
async def test_queues_add_up_over_instances_but_not_over_time(mesh, sidecars, named):
    web, first, second = sidecars
    calls = web, told(to(named, arrives_at="db", ok=1))
    await mesh.runs(25, calls, (first, told(by("web", ok=1, queued=3))), (second, told(by("web", queued=2))))
    assert pick(await mesh.edge(), "State", "Queued", "Waiting", "Open") == ("ok", 5, 0, 0)
    assert await instances(mesh, "State", "Queued") == {"db-1": ("ok", 3), "db-2": ("ok", 2)}
    assert (await mesh.edge("window=2m"))["Queued"] == 5
    await mesh.runs(1, calls, (first, told(by("web", ok=1))))
    assert (await mesh.edge())["Queued"] == 2
    await mesh.runs(6, calls)
    assert (await mesh.edge())["Queued"] == 0, "a silent sidecar's queue expires"


async def test_a_denied_caller_cannot_invent_hand_backs(mesh):
    web, _ = await mesh.sidecar("web"), await mesh.sidecar("db")
    await mesh.intend("web", "db", "deny")
    await mesh.runs(grace_s(mesh.client.registry.log.view()) + 1)
    await mesh.runs(1, (web, told(to("db", denied=1, handed_back=9, queued=9))))
    assert pick(await mesh.edge(), "Requests", "Queued", "HandedBack") == (1, 0, 0)
