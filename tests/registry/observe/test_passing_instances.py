"""The gauge behind the alert for a service without a passing instance."""

from tests.support.control_plane.registry import running_registry


async def test_leader_counts_passing_instances_of_each_service():
    native, critical = {"Name": "orders", "Port": 1, "Connect": {"Native": True}}, {"Check": {"TTL": "1h"}}
    async with running_registry() as client:
        for service in (
            native,
            native | critical | {"ID": "orders-2"},
            native | critical | {"Name": "stock"},
        ):
            await client.credential(service)
        gauges = (await client.get("/v1/agent/metrics"))["Gauges"]
    counts = {it["Labels"]["destination"]: it["Value"] for it in gauges if "passing_instances" in it["Name"]}
    assert counts == {"orders": 1, "stock": 0}
