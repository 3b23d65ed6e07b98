"""`weft explain` and its endpoint say why the source's sidecars prefer or avoid each instance."""

import json
import re

import pytest

from tests.registry.api.mesh.reporting import ReportingSidecars, Sidecar, told, trouble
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


async def served(mesh):
    asked = {"Source": "web", "Destination": "orders"}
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


async def test_follower_does_not_rank_instances_by_its_partial_reports(mesh):
    mesh.aggregator.leads = False
    assert verdicts(json.dumps((await served(mesh))["Steps"]))[:3] == ["takes requests"] * 3
