"""A job takes no calls: discovery leaves it out, and the lists of operators keep it."""

import pytest

from registry.mesh.endpoints import endpoints
from tests.support.control_plane.registry import running_registry
from weft_instance.supervisor.instance import Instance


@pytest.fixture
async def client():
    """An instance and a job of a supervisor, and a row without a port from a client of Consul."""
    async with running_registry() as client:
        for instance in (Instance("orders", "served", 9001), Instance("orders", "job")):
            sidecar = {"SidecarService": {"Checks": [{"TTL": "1h", "Status": "passing"}]}}
            await client.register(instance.definition() | {"Connect": sidecar})
            await client.put(f"/v1/agent/check/pass/{instance.check_id}")
        await client.register({"Name": "orders", "ID": "other", "Check": {"TTL": "1h", "Status": "passing"}})
        yield client


def ids(rows):
    return sorted(row.get("ServiceID") or row["Service"]["ID"] for row in rows)


@pytest.mark.parametrize(
    "path", ["/v1/health/service/orders?passing", "/v1/agent/health/service/name/orders"]
)
async def test_discovery_leaves_out_only_the_job(client, path):
    assert ids(await client.get(path)) == ["other", "served"]


async def test_prepared_query_leaves_out_only_the_job(client):
    await client.call("POST", "/v1/query", {"Name": "q", "Service": {"Service": "orders"}})
    assert ids((await client.get("/v1/query/q/execute"))["Nodes"]) == ["other", "served"]


@pytest.mark.parametrize("path", ["/v1/health/service/orders", "/v1/catalog/service/orders"])
async def test_full_lists_keep_the_job(client, path):
    assert ids(await client.get(path)) == ["job", "other", "served"]


async def test_sidecar_of_a_job_is_listed_but_gets_no_calls(client):
    for path in ("/v1/health/connect/orders", "/v1/catalog/connect/orders"):
        assert ids(await client.get(path)) == ["job-sidecar-proxy", "served-sidecar-proxy"]
    assert ids(await client.get("/v1/health/connect/orders?passing")) == ["served-sidecar-proxy"]
    assert [it.service_id for it in endpoints(client.registry.log.view(), "orders").endpoints] == ["served"]
