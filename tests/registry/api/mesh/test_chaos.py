"""`/v1/mesh/chaos/*` and what the leader does: experiments begin, are looked at, and end."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from registry.audit.settings import AuditSettings
from registry.catalog.tables.experiments import EXPERIMENTS
from registry.measurements.gauges import STALL_S, build_sample
from registry.measurements.reporter import Report
from registry.measurements.tally import INSTANCE, Part, Tally
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.experiments import ABORT, INBOUND, body, one, start
from tests.support.control_plane.registry import Client, running_registry
from tests.support.waiting import until

OWNER = 'service "orders" { policy = "write" }'


async def test_experiment_can_be_started_listed_and_stopped(client: Client) -> None:
    made = await start(client, Duration="10m", StopIf=["error-rate > 5%"])
    assert made["Fault"] == ABORT | {"Name": "exp1", "EndsAt": made["EndsAt"]}
    found = await one(client)
    assert (found["Status"], found["StopIf"], found["Owner"]) == ("running", ["error-rate>5%"], "")
    (observed,) = found["Observed"]
    assert (observed["Value"], observed["Requests"]) == (None, 0)
    assert observed["Told"] == "orders: 0 calls in 10 s are too few to judge"
    status, _, answer = await client.call("DELETE", "/v1/mesh/chaos/experiment/exp1")
    assert (status, json.loads(answer)) == (200, {"Stopped": ["exp1"], "Denied": []})
    found = await one(client)
    assert (found["Status"], found["Reason"], found["Observed"]) == ("ended", "stopped", [])
    status, _, answer = await client.call("DELETE", "/v1/mesh/chaos/experiment/exp1")
    assert (status, json.loads(answer)) == (200, {"Stopped": [], "Denied": []})
    status, _, answer = await client.call("DELETE", "/v1/mesh/chaos/experiment/exp2")
    assert (status, answer) == (404, b"no experiment 'exp2'; see: weft chaos list --all")


async def test_start_warns_of_a_name_that_nothing_has(client: Client) -> None:
    await client.register({"Name": "orders", "Port": 80})
    warning = "no service Orders is registered; did you mean orders?"
    for service, expected in ("orders", []), ("Orders", [warning]):
        request = body(f"exp{len(expected)}", Service=service)
        status, headers, _ = await client.call("PUT", "/v1/mesh/chaos/experiment", request)
        assert (status, json.loads(headers.get("X-Weft-Warnings", "[]"))) == (200, expected)


async def warnings_for_callers(client: Client, *callers: str, **headers: str) -> list[str]:
    request = body(Fault=ABORT | {"Match": {"Sources": callers}})
    status, answered, _ = await client.call("PUT", "/v1/mesh/chaos/experiment?numbered", request, **headers)
    assert status == 200
    return json.loads(answered.get("X-Weft-Warnings", "[]"))


async def test_caller_that_is_no_service_is_named_at_the_start_and_in_the_list(client: Client) -> None:
    for name in "orders", "catalog":
        await client.register({"Name": name, "Port": 80, "Connect": {"SidecarService": {}}})
    warning = "no service katalog is registered; did you mean catalog?"
    assert await warnings_for_callers(client, "katalog") == [warning]
    assert (await one(client))["Effect"].endswith(f": {warning}")
    assert await warnings_for_callers(client, "catalog", "web@east") == []
    assert await warnings_for_callers(client, "catalog-sidecar-proxy") == [
        "catalog-sidecar-proxy is a sidecar, which goes by the name of its service"
    ]


async def test_experiment_with_an_unread_warning_starts_only_once_that_is_accepted(client: Client) -> None:
    path = "/v1/mesh/chaos/experiment?shown=none"
    status, headers, _ = await client.call("PUT", path, body())
    assert (status, await client.get("/v1/mesh/chaos/experiments")) == (409, [])
    accepted = f"{path}&accept={json.loads(headers['X-Weft-Facts'])['accept']}"
    assert (await client.call("PUT", accepted, body(Service="users")))[0] == 409
    assert (await client.call("PUT", accepted, body()))[0] == 200


async def test_warning_does_not_tell_whether_a_hidden_caller_exists() -> None:
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        for name in "orders", "catalog":
            await client.call("PUT", "/v1/agent/service/register", {"Name": name}, X_Consul_Token=management)
        await make(client, management, "/v1/acl/policy", {"Name": "mine", "Rules": OWNER})
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "mine"}]})
        assert await warnings_for_callers(client, "catalog", "katalog", X_Consul_Token=token["SecretID"]) == [
            f"no service {name} is registered that this token may read" for name in ("catalog", "katalog")
        ]


async def test_numbered_experiment_replaces_no_other(client: Client) -> None:
    async def numbered(**fields) -> str:
        return json.loads(await client.put("/v1/mesh/chaos/experiment?numbered", body(**fields)))["Name"]

    assert await numbered() == "exp1"
    await client.call("DELETE", "/v1/mesh/chaos/experiments")
    assert [await numbered(), await numbered(), await numbered(Duration="1m")] == [
        "exp1-2",
        "exp1-2",
        "exp1-3",
    ]
    assert (await one(client))["Status"] == "ended"


async def test_duration_defaults_to_five_minutes(client: Client) -> None:
    await start(client)
    row = client.registry.log.view()[EXPERIMENTS].get(("exp1",))
    assert row is not None
    assert abs(row.ends_ms - row.started_ms - 300_000) < 1000


async def test_invalid_experiment_error_gives_field(client: Client) -> None:
    for fields, says in (
        ({"Duration": "25h"}, b"Duration: must be from 0s to 24h"),
        ({"Duration": "0s"}, b"Duration: must be more than 0s"),
        ({"Duration": 0}, b"Duration: must be more than 0s"),
        ({"StopIf": ["error-rate"]}, b"StopIf[0]: 'error-rate': write error-rate>5%"),
        ({"Fault": {}}, b"Fault: give Abort, Delay, BytesPerSecond or Reset"),
        ({"Fault": None}, b"Fault: is required"),
        ({"Fault": {**ABORT, "EndsAt": "2999-01-01T00:00:00Z"}}, b"Fault: Name and EndsAt are set"),
        ({"Fault": {"Abort": {"HTTPStatus": 99}}}, b"Fault.Abort.HTTPStatus: must be from 200 to 599"),
        ({"Service": ""}, b"Service"),
        ({"Nonsense": 1}, b'invalid config key "Nonsense"'),
    ):
        status, _, answer = await client.call("PUT", "/v1/mesh/chaos/experiment", body(**fields))
        assert (status, says in answer) == (400, True), (fields, answer)
    await start(client)
    status, _, answer = await client.call("PUT", "/v1/mesh/chaos/experiment", body(Duration="1m"))
    assert (status, b"runs already" in answer) == (409, True)


async def test_bulk_delete_stops_all_experiments(client: Client) -> None:
    for name in ("exp1", "exp2", "exp3"):
        await start(client, name=name)
    status, _, answer = await client.call("DELETE", "/v1/mesh/chaos/experiments")
    assert (status, json.loads(answer)) == (200, {"Stopped": ["exp1", "exp2", "exp3"], "Denied": []})
    status, _, answer = await client.call("DELETE", "/v1/mesh/chaos/experiments")
    assert json.loads(answer) == {"Stopped": [], "Denied": []}


async def test_experiments_require_service_write() -> None:
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        rules = 'service "orders" { policy = "write" } service "audit" { policy = "read" }'
        await make(client, management, "/v1/acl/policy", {"Name": "mine", "Rules": rules})
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": "mine"}]})
        mine, admin = {"X_Consul_Token": token["SecretID"]}, {"X_Consul_Token": management}

        async def put(name: str, service: str, headers: dict[str, str]) -> int:
            what = body(name, Service=service)
            return (await client.call("PUT", "/v1/mesh/chaos/experiment", what, **headers))[0]

        assert await put("a", "audit", mine) == 403
        for name, service in (("a", "audit"), ("o", "orders"), ("u", "users")):
            assert await put(name, service, admin) == 200
        listed = json.loads((await client.call("GET", "/v1/mesh/chaos/experiments", **mine))[2])
        assert [it["Name"] for it in listed] == ["a", "o"], "those that may be read"
        assert (await client.call("DELETE", "/v1/mesh/chaos/experiment/a", **mine))[0] == 403
        _, headers, answer = await client.call("DELETE", "/v1/mesh/chaos/experiments", **mine)
        assert json.loads(answer) == {"Stopped": ["o"], "Denied": ["a"]}
        assert headers["X-Consul-Results-Filtered-By-ACLs"] == "true"


async def test_right_is_judged_on_the_service_that_was_read_and_before_the_fault() -> None:
    async with running_registry(acl=AclSettings()) as client:
        management = await bootstrap(client)
        token = await make(
            client, management, "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "orders"}]}
        )
        for fields, expected in (
            ({"Service": "users", "service": "orders"}, 400),
            ({"Service": "orders", "service": "users"}, 400),
            ({"Service": None, "service": "users"}, 403),
            ({"Service": "users", "Fault": {"Nonsense": 1}}, 403),
            ({"Service": None, "service": "orders"}, 200),
        ):
            status, _, answer = await client.call(
                "PUT", "/v1/mesh/chaos/experiment", body(**fields), X_Consul_Token=token["SecretID"]
            )
            assert status == expected, (fields, answer)


@asynccontextmanager
async def audited(path: Path) -> AsyncIterator[Client]:
    async with running_registry(audit=AuditSettings(path)) as client:
        yield client


async def test_leader_ends_expired_experiment_and_audits_it(tmp_path: Path, virtual_clock) -> None:
    path = tmp_path / "audit.log"
    async with audited(path) as client:
        with virtual_clock.within(0.3):  # on a busy machine, it would expire before its commit
            await start(client, Duration="300ms")
        row = client.registry.log.view()[EXPERIMENTS]
        await until(lambda: not client.registry.log.view()[EXPERIMENTS].get(("exp1",)).runs)  # type: ignore[union-attr]
        assert len(row)
        assert (await one(client))["Reason"] == "its time was over"
        await start(client)
        await client.call("DELETE", "/v1/mesh/chaos/experiments")
    lines = [json.loads(line) for line in path.read_bytes().splitlines()]
    told = [(it["operation"], it["outcome"]) for it in lines if "chaos" in it["operation"]]
    assert told == [
        ("PUT /v1/mesh/chaos/experiment", "done"),
        ("chaos end", "done"),
        ("PUT /v1/mesh/chaos/experiment", "done"),
        ("DELETE /v1/mesh/chaos/experiments", "done"),
    ]
    end = next(it for it in lines if it["operation"] == "chaos end")
    assert (end["resource"], end["reason"], end["detail"]) == (
        "exp1", "its time was over", {"service": "orders"},
    )  # fmt: skip


async def test_stop_condition_counts_real_errors_but_not_injected_ones(client: Client) -> None:
    await start(client, StopIf=["error-rate>5%"])
    await start(client, name="exp2", StopIf=["web p99>1s"])

    def measured(tally: Tally) -> None:
        client.registry.aggregator.add_calls(iter([(INBOUND, tally)]))

    measured(Tally(100, 50, injected=50))
    found = await one(client)
    assert found["Observed"][0]["Told"] == "error-rate of orders is 0% (limit: error-rate>5%)"
    measured(Tally(100, 60, injected=50))
    await until(lambda: not client.registry.log.view()[EXPERIMENTS].get(("exp1",)).runs)  # type: ignore[union-attr]
    found = await one(client)
    assert found["Reason"].startswith("error-rate of orders is 10%"), found
    assert (await one(client, "exp2"))["Status"] == "running"


@pytest.mark.invariant("measurement")
async def test_stop_condition_counts_hung_calls(client: Client, monkeypatch) -> None:
    aggregator, hung = client.registry.aggregator, Tally()
    hung.waiting = 30
    await start(client, Fault={"Delay": {"Fixed": "100ms"}}, StopIf=["error-rate>100%"])
    await start(client, name="exp2", Fault={"Delay": {"Fixed": "9s"}}, StopIf=["error-rate>100%", "p50>1m"])
    told = Report([(INBOUND, hung)], [(Part(INSTANCE, "orders", INBOUND.reporter), hung)])
    now = aggregator.now()
    for second, error_rate in ((0, None), (STALL_S + 1, 1.0)):
        monkeypatch.setattr(aggregator, "_now", partial(float, now + second))
        aggregator.on_sidecar_report(told, build_sample(1, 10, told.calls, told.parts))
        assert (await one(client))["Observed"][0]["Value"] == error_rate
    delayed = [it["Value"] for it in (await one(client, "exp2"))["Observed"]]
    assert delayed == [0.0, pytest.approx(STALL_S, rel=0.1)]
