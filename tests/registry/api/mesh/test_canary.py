"""Canaries from the outside: they begin by PUT /v1/config, the leader moves them, operators have a word."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest

from registry.api.mesh.canary import ATTEMPTS
from registry.measurements.tally import Tally
from registry.processes.settings import AclSettings
from registry.replica.audit_context import AUDIT_TRAIL
from registry.replica.writer import Writer
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.canaries import (
    CANARY,
    RESOLVER,
    SPLITTER,
    V2,
    V2_ITSELF,
    bad,
    canary,
    ended,
    prepared,
    write,
)
from tests.support.control_plane.registry import Client, running_registry
from tests.support.control_plane.tallies import latencies
from tests.support.waiting import until
from weft.kernel import codes
from weft.kernel.aio import Tasks

pytestmark = pytest.mark.usefixtures("short_rounds")


async def weights(client: Client) -> dict[str, float] | None:
    status, _, body = await client.call("GET", "/v1/config/service-splitter/orders")
    if status == 404:
        return None
    return {split["ServiceSubset"]: split.get("Weight", 0) for split in json.loads(body)["Splits"]}


@asynccontextmanager
async def traffic(client: Client, make_tally: Callable[[], Tally]) -> AsyncIterator[None]:
    """Some thirty calls of v2 a second, as sidecars would tell them."""

    async def flow() -> None:
        while True:
            client.registry.aggregator.add_calls(iter([(V2, make_tally()), (V2_ITSELF, make_tally())]))
            await asyncio.sleep(0.1)

    tasks = Tasks()
    tasks.spawn(flow(), "traffic")
    try:
        yield
    finally:
        await tasks.close()


def good() -> Tally:
    return Tally(3, 0, latencies({0.0004: 3}), 0.001)


def slow() -> Tally:
    return Tally(3, 0, latencies({0.7: 3}), 2.0)


async def test_healthy_canary_is_promoted(client: Client) -> None:
    await prepared(client)
    async with traffic(client, good):
        await write(client, CANARY)
        status = await ended(client, "promoted")
    assert await weights(client) == {"v1": 0, "v2": 100}
    events = [(it["Event"], it.get("Weight", 0)) for it in status["History"]]
    assert events == [("start", 0), ("step", 10), ("step", 50), ("step", 100), ("promoted", 100)]
    assert "calls, 0.00% failed" in status["History"][2]["Reason"]
    assert (await client.get("/v1/config/service-splitter/orders"))["Meta"] == {"owner": "shop"}


async def test_failing_canary_is_rolled_back(client: Client) -> None:
    await prepared(client)
    async with traffic(client, bad):
        await write(client, CANARY, Interval="60s")
        status = await ended(client, "rolled-back")
    assert await weights(client) == {"v1": 100}
    assert "calls failed (100.00%), but the limit is 1 %" in status["History"][-1]["Reason"]


async def test_high_latency_canary_is_rolled_back_and_its_splitter_deleted(client: Client) -> None:
    await prepared(client, splitter=False)
    async with traffic(client, slow):
        await write(client, CANARY, Interval="60s", MaxP99="300ms")
        status = await ended(client, "rolled-back")
    assert await weights(client) is None
    assert "took longer than 300ms" in status["History"][-1]["Reason"]


async def test_canary_without_traffic_is_rolled_back(client: Client) -> None:
    await prepared(client)
    await write(client, CANARY, Patience="2s")
    status = await ended(client, "rolled-back")
    assert [it.get("Weight", 0) for it in status["History"]] == [0, 10, 0]
    assert "0 of 10 calls that are needed" in status["History"][-1]["Reason"]
    assert await weights(client) == {"v1": 100}


async def test_canary_waits_for_healthy_instance(client: Client) -> None:
    await write(client, RESOLVER)
    await write(client, CANARY)
    found = await canary(client)
    assert "v2 has no healthy instance" in found["Live"]["Next"]
    await client.register({"Name": "orders", "Port": 1, "Connect": {"SidecarService": {"Checks": []}}})

    async def moved() -> bool:
        return bool((await canary(client))["Status"].get("Step"))

    await until(moved, "the first step")


async def test_manual_splitter_edit_ends_canary(client: Client) -> None:
    await prepared(client)
    await write(client, CANARY, Interval="60s")
    await until(lambda: split_is(client, {"v1": 90, "v2": 10}), "the first step")
    edited = [{"Weight": 70, "ServiceSubset": "v1"}, {"Weight": 30, "ServiceSubset": "v2"}]
    await write(client, SPLITTER, Splits=edited)
    status = await ended(client, "ended")
    assert "by somebody else; it is left as it is" in status["History"][-1]["Reason"]
    assert await weights(client) == {"v1": 70, "v2": 30}
    found = await canary(client)
    assert (found["Weight"], found.get("LeastWeight"), found["Commands"]) == (30, None, [])
    beta = {"Match": {"HTTP": {"PathPrefix": "/beta"}}, "Destination": {"ServiceSubset": "v2"}}
    await write(client, TO_V2, Routes=[beta])
    found = await canary(client)
    assert (found["LeastWeight"], found["Weight"]) == (30, 100)


async def split_is(client: Client, wanted: dict[str, float]) -> bool:
    return await weights(client) == wanted


async def test_operator_can_pause_resume_promote_and_abort_canary(client: Client) -> None:
    await prepared(client)
    await write(client, CANARY, Interval="1h")
    await until(lambda: split_is(client, {"v1": 90, "v2": 10}), "the first step")
    await client.put("/v1/mesh/canary/pause/orders", {"Reason": "lunch"})
    found = await canary(client)
    assert (found["Status"]["Phase"], found["Live"]["Next"]) == ("paused", "paused")
    assert (found["Commands"], "Stuck" in found) == (["resume", "promote", "abort", "rollback"], False)
    assert found["Status"]["History"][-1]["Reason"] == "lunch"
    status, _, body = await client.call("PUT", "/v1/mesh/canary/pause/orders")
    assert (status, b"paused, not running" in body) == (409, True)
    await client.put("/v1/mesh/canary/resume/orders")
    await client.put("/v1/mesh/canary/abort/orders")
    assert await weights(client) == {"v1": 100}
    await write(client, CANARY, Interval="1h")
    await client.put("/v1/mesh/canary/promote/orders")
    assert await weights(client) == {"v1": 0, "v2": 100}
    assert (await canary(client))["Status"]["Phase"] == "promoted"
    assert (await client.call("PUT", "/v1/mesh/canary/abort/nobody"))[0] == 404


async def test_promotion_reverted_by_later_change_shows_as_ended(client: Client) -> None:
    await prepared(client)
    await write(client, CANARY, Interval="1h")
    await client.put("/v1/mesh/canary/promote/orders")
    await write(client, SPLITTER)
    found = await canary(client)
    assert (found["Status"]["Phase"], found["Weight"]) == ("ended", 0)
    await write(client, RESOLVER, DefaultSubset="v2")
    await client.call("DELETE", "/v1/config/service-splitter/orders")
    assert (await canary(client))["Status"]["Phase"] == "promoted"
    await write(
        client,
        {"Kind": "service-router", "Name": "orders", "Routes": [{"Destination": {"ServiceSubset": "v1"}}]},
    )
    assert (await canary(client))["Weight"] == 0


@pytest.mark.parametrize("action", ["promote", "pause", "rollback", "abort"])
async def test_command_with_an_index_leaves_a_later_canary_alone(client: Client, action: str) -> None:
    await prepared(client)
    await write(client, CANARY, Interval="1h")
    shown = await canary(client)
    await client.put("/v1/mesh/canary/abort/orders")
    await write(client, CANARY, Interval="1h")
    path = f"/v1/mesh/canary/{action}/orders"
    status, headers, _ = await client.call("PUT", f"{path}?cas={shown['ModifyIndex']}")
    assert (status, headers["X-Weft-Code"]) == (409, "changed")

    async def at_first_step() -> Any:
        row = await canary(client)
        return row["Status"].get("Step") and row

    shown = await until(at_first_step)
    assert shown["Status"]["Phase"] == "running"
    await client.put(f"{path}?cas={shown['ModifyIndex']}")


async def overtaken(
    client: Client, monkeypatch: pytest.MonkeyPatch, action: str, *rivals: Callable[[], Awaitable[object]]
) -> tuple[int, str]:
    """Sends an operator's command. Before each of its first proposals, one of the rivals writes."""
    propose, waiting = Writer.propose_stamped, list(rivals)

    async def propose_late(writer: Writer, command: Any) -> Any:
        if waiting and b"overtaken" in command.move_canary.body:
            await waiting.pop(0)()
        result = await propose(writer, command)
        if command.HasField("move_canary"):
            assert AUDIT_TRAIL.get().command is command, "the audit log names the command that took effect"
        return result

    monkeypatch.setattr(Writer, "propose_stamped", propose_late)
    status, _, text = await client.call("PUT", f"/v1/mesh/canary/{action}/orders", {"Reason": "overtaken"})
    assert not waiting
    return status, text.decode()


@pytest.mark.parametrize(
    ("action", "phase", "split"),
    [
        ("abort", "aborted", None),
        ("rollback", "rolled-back", None),
        ("pause", "paused", {"v1": 90, "v2": 10}),
        ("promote", "promoted", {"v1": 0, "v2": 100}),
    ],
)
async def test_operator_command_succeeds_while_canary_advances_concurrently(
    client, monkeypatch, action, phase, split
):
    async def first_step() -> None:
        await prepared(client, splitter=False)
        await until(lambda: split_is(client, {"v1": 90, "v2": 10}), "the first step")

    await write(client, RESOLVER)
    await write(client, CANARY, Interval="1h")
    status, text = await overtaken(client, monkeypatch, action, first_step)
    assert status == 200, text
    assert (await canary(client))["Status"]["Phase"] == phase
    assert await weights(client) == split


async def test_promote_returns_409_after_concurrent_rollback(client, monkeypatch):
    await prepared(client)
    await write(client, CANARY, Interval="1h")
    status, text = await overtaken(client, monkeypatch, "promote", lambda: rollback(client))
    assert (status, "has ended: rolled-back" in text) == (409, True)
    assert await weights(client) == {"v1": 100}


async def test_operator_command_does_not_overwrite_concurrent_edit(client, monkeypatch):
    await prepared(client)
    await write(client, CANARY, Interval="1h")
    edit = partial(write, client, SPLITTER, Splits=[{"Weight": 100, "ServiceSubset": "v2"}])
    assert (await overtaken(client, monkeypatch, "promote", edit))[0] == 409
    assert await weights(client) == {"v2": 100}


@pytest.mark.parametrize("has_splitter", [True, False])
@pytest.mark.parametrize("action", ["pause", "resume"])
async def test_manual_splitter_edit_is_still_detected_after_pause_or_resume(
    client, monkeypatch, action, has_splitter
):
    await write(client, RESOLVER)
    if has_splitter:
        await write(client, SPLITTER)
    await write(client, CANARY, Interval="1h")
    if action == "resume":
        await client.put("/v1/mesh/canary/pause/orders")
    edit = partial(write, client, SPLITTER, Splits=[{"Weight": 100, "ServiceSubset": "v2"}])
    assert (await overtaken(client, monkeypatch, action, edit))[0] == 409
    assert b"somebody else" in (await client.call("PUT", "/v1/mesh/canary/promote/orders"))[2]
    await ended(client, "ended")
    assert b"somebody else" in (await client.call("PUT", "/v1/mesh/canary/abort/orders"))[2]
    assert (await rollback(client))[0] == 409
    assert await weights(client) == {"v2": 100}


async def test_a_pause_leaves_the_splitter_and_its_history_alone(client):
    await prepared(client)
    await write(client, CANARY, Interval="1h")
    await until(lambda: split_is(client, {"v1": 90, "v2": 10}), "the first step")
    paths = "/v1/config/service-splitter/orders", "/v1/mesh/changes?kind=service-splitter&name=orders"
    before = [await client.get(it) for it in paths]
    await client.put("/v1/mesh/canary/pause/orders")
    await client.put("/v1/mesh/canary/resume/orders")
    assert [await client.get(it) for it in paths] == before


async def test_canary_command_returns_409_after_repeated_concurrent_edits(client, monkeypatch):
    await write(client, RESOLVER)
    await write(client, CANARY)
    edits = [partial(write, client, CANARY, MinRequests=20 + it) for it in range(ATTEMPTS)]
    status, text = await overtaken(client, monkeypatch, "abort", *edits)
    assert (status, "try again" in text) == (409, True)


async def rollback(client: Client, **body: Any) -> tuple[int, str]:
    status, _, text = await client.call("PUT", "/v1/mesh/canary/rollback/orders", body)
    return status, text.decode()


async def promoted(client: Client, *, splitter: bool = True) -> None:
    await prepared(client, splitter=splitter)
    await write(client, CANARY, Interval="1h")
    await client.put("/v1/mesh/canary/promote/orders")


async def test_rollback_after_promotion_requires_healthy_old_version(client: Client) -> None:
    await promoted(client)
    await client.put("/v1/agent/service/maintenance/orders?enable=true")
    status, text = await rollback(client)
    assert (status, "has no healthy instance" in text) == (409, True)
    assert (await canary(client))["Commands"] == ["rollback"]
    _, headers, _ = await client.call("PUT", "/v1/mesh/canary/rollback/orders")
    coded = codes.from_headers(headers)
    assert (coded.code, coded.facts["option"]) == ("needs_override", "Force")
    assert [(await rollback(client, Force=it))[0] for it in (True, False)] == [200, 200]
    assert await weights(client) == {"v1": 100}
    assert (await canary(client))["Status"]["Phase"] == "rolled-back"


async def test_rollback_works_after_default_subset_change(client: Client) -> None:
    await promoted(client, splitter=False)
    await write(client, RESOLVER, DefaultSubset="v2")
    assert (await rollback(client))[0] == 200
    assert await weights(client) == {"v1": 100, "v2": 0}


async def test_canary_rollback_does_not_overwrite_manual_splitter_edit(client: Client) -> None:
    await promoted(client)
    await write(client, SPLITTER, Splits=[{"Weight": 100, "ServiceSubset": "v2"}])
    assert (await rollback(client))[0] == 409
    assert await weights(client) == {"v2": 100}
    assert (await canary(client))["Commands"] == []


TO_V2 = {"Kind": "service-router", "Name": "orders", "Routes": [{"Destination": {"ServiceSubset": "v2"}}]}


@pytest.mark.parametrize("action", ["rollback", "abort"])
@pytest.mark.parametrize(
    ("edit", "status"),
    [
        (SPLITTER | {"Splits": [{"Weight": 100, "ServiceSubset": "v2"}]}, 409),
        (RESOLVER | {"DefaultSubset": "v2"}, 409),
        (TO_V2, 409),
        (SPLITTER | {"Splits": [{"Weight": 100, "ServiceSubset": "v1"}]}, 200),
    ],
)
async def test_repeated_rollback_fails_if_later_change_sends_calls_to_new_version(
    client: Client, action: str, edit: dict[str, Any], status: int
) -> None:
    await prepared(client, splitter=False)
    await write(client, CANARY, Interval="1h")
    await client.put(f"/v1/mesh/canary/{action}/orders")
    await write(client, edit)
    found, text = await rollback(client)
    assert (found, "v2 gets 100 % of the calls" in text) == (status, status == 409)


async def test_repeated_rollback_accepts_route_that_is_older_than_canary(client: Client) -> None:
    await prepared(client)
    await write(client, TO_V2)
    await write(client, CANARY, Interval="1h")
    assert [(await rollback(client))[0] for _ in range(2)] == [200, 200]


async def test_canary_with_unknown_subset_is_rejected_with_hint(client: Client) -> None:
    status, _, body = await client.call("PUT", "/v1/config", CANARY)
    assert status == 400
    assert b"ServiceSubset: the service-resolver of 'orders' has no subset 'v2': write it first" in body


async def test_canary_reads_and_commands_enforce_acls() -> None:
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        rules = 'service "orders" { policy = "read" }'
        await make(client, management, "/v1/acl/policy", {"Name": "reader", "Rules": rules})
        token = (await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "reader"}]}))[
            "SecretID"
        ]
        for name in ("orders", "stock"):
            for entry in (RESOLVER, CANARY):
                body = entry | {"Name": name}
                await client.call("PUT", "/v1/config", body, X_Consul_Token=management)
        _, headers, body = await client.call("GET", "/v1/mesh/canaries", X_Consul_Token=token)  # type: ignore[assignment]
        assert [row["Name"] for row in json.loads(body)] == ["orders"]  # type: ignore[arg-type]
        assert headers["X-Consul-Results-Filtered-By-ACLs"] == "true"
        for path in ("/v1/mesh/canary/abort/orders", "/v1/mesh/canary/promote/orders"):
            status, _, _ = await client.call("PUT", path, X_Consul_Token=token)
            assert status == 403
