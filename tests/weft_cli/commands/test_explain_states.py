"""`weft explain` and its endpoint say why the source's sidecars prefer or avoid each instance."""

import json
import re

import pytest

from tests.registry.api.mesh.reporting import ReportingSidecars, Sidecar, by, told, trouble
from tests.support.control_plane.registry import running_registry
from tests.weft_cli.commands.explaining import explain

__all__ = ["explain"]


@pytest.fixture
async def mesh():
    async with running_registry() as client:
        mesh = ReportingSidecars(client)
        upstreams = {"Upstreams": [{"DestinationName": "orders", "LocalBindPort": 9200}]}
        for service_id in ("web", "job", *(f"orders-{it}" for it in range(1, 5))):
            name = service_id.split("-")[0]
            check = {"TTL": "1h", "Status": "critical" if service_id == "orders-4" else "passing"}
            sidecar = {"Check": check, "Proxy": upstreams if name == "web" else {}}
            await client.register(
                {"Name": name, "ID": service_id, "Port": 8080, "Connect": {"SidecarService": sidecar}}
            )
        for caller, states in (("web", {2: "busy", 3: "ejected", 4: "busy"}), ("job", {1: "ejected"})):
            instances = [trouble("orders", f"orders-{at}", state=it) for at, it in states.items()]
            Sidecar(client.registry.log, caller, mesh.aggregator).tells(told(instances=instances))
        yield mesh


async def served(mesh, **fields):
    asked = {"Source": "web", "Destination": "orders", **fields}
    return json.loads((await mesh.client.call("POST", "/v1/mesh/explain", asked))[2])


def verdicts(text):
    return re.findall(r'orders-\d at \S+ ([^"\n]+)', text)


async def test_each_instance_has_its_rank_and_the_reason(mesh, explain):
    text = await explain(mesh.client, "web", "orders")
    assert verdicts(text) == [
        "is preferred: no sidecar of the caller reports trouble",
        "is preferred: it queues or sheds calls, and serves others",
        "is avoided by 1 sidecar: it fails calls that other instances serve",
        "is excluded: check service:orders-4-sidecar-proxy is critical",
    ]
    assert "after 2 s or more, it gets calls again, and stays if they work" in text
    assert verdicts(json.dumps((await served(mesh))["Steps"])) == verdicts(text)


async def outcomes(mesh, explain, **headers):
    """The command and the endpoint must agree."""
    flags = [f"--header={name}={value}" for name, value in headers.items()]
    rows = json.loads(await explain(mesh.client, "web", "orders", "--format=json", *flags))["Outcomes"]
    assert rows == (await served(mesh, Headers=headers))["Outcomes"]
    return [(row["Kind"], row["Status"], row["Percent"]) for row in rows]


async def configure(mesh, kind, **fields):
    await mesh.client.put("/v1/config", {"Kind": f"service-{kind}", "Name": "orders", **fields})


async def test_request_fails_if_no_sidecar_reaches_its_application(mesh, explain):
    for number in 3, 2, 1:
        assert await outcomes(mesh, explain) == [("delivered", 0, 100)]
        sidecar = Sidecar(mesh.client.registry.log, f"orders-{number}", mesh.aggregator)
        await mesh.runs(1, (sidecar, told(by("job", failed=2, reasons={"app_unreachable": 2}))))
    assert await outcomes(mesh, explain) == [("failed", 503, 100)]
    assert "but 2 recent calls did not reach its application" in await explain(mesh.client, "web", "orders")


SECOND = {"Delay": {"Fixed": "1s"}}
ABORTS = {"Abort": {"HTTPStatus": 500}}
TIMED_OUT = [("failed", 504, 100)]
UNIFORM = {"Delay": {"Distribution": "uniform", "Max": "2s"}}


@pytest.mark.parametrize(
    ("route", "headers", "faults", "expected"),
    [
        ({"RequestTimeout": "900ms"}, {}, [SECOND], TIMED_OUT),
        ({"RequestTimeout": "900ms"}, {}, [SECOND | ABORTS], TIMED_OUT),
        ({"RequestTimeout": "1100ms"}, {}, [SECOND], [("delivered", 0, 100)]),
        ({"RequestTimeout": "1100ms"}, {}, [SECOND, SECOND], TIMED_OUT),
        ({"IdleTimeout": "500ms"}, {}, [SECOND], TIMED_OUT),
        ({"NumRetries": 1, "PerTryTimeout": "500ms"}, {}, [SECOND], TIMED_OUT),
        ({}, {"grpc-timeout": "500m"}, [SECOND], TIMED_OUT),
        (
            {"RequestTimeout": "1500ms"},
            {},
            [UNIFORM | {"Percent": 40}],
            [("failed", 504, 10), ("delivered", 0, 90)],
        ),
    ],
)
async def test_request_fails_if_its_delay_exceeds_a_timeout(mesh, explain, route, headers, faults, expected):
    await configure(mesh, "defaults", Protocol="http")
    await configure(mesh, "router", Routes=[{"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": route}])
    rules = [
        fault | {"Name": f"slow{at}", "EndsAt": "2999-01-01T00:00:00Z"} for at, fault in enumerate(faults)
    ]
    await configure(mesh, "faults", Faults=rules)
    assert await outcomes(mesh, explain, **headers) == expected


async def test_tcp_connection_gets_a_reset_and_no_status(mesh, explain):
    await mesh.intend("web", "orders", "deny")
    assert (await served(mesh))["Outcomes"][0]["Reason"].endswith("a client without HTTP gets a reset")
    await configure(mesh, "defaults", Protocol="tcp")
    assert await outcomes(mesh, explain) == [("refused", 0, 100)]
    assert "orders refuses it with a reset" in await explain(mesh.client, "web", "orders")


async def test_follower_does_not_rank_instances_by_its_partial_reports(mesh):
    mesh.aggregator.leads = False
    assert verdicts(json.dumps((await served(mesh))["Steps"]))[:3] == ["takes requests"] * 3
