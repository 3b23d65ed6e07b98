"""Only an agent's own verdict counts as its absence, whatever a check's output says."""

import pytest

from registry.catalog.tables.checks import CHECKS
from registry.mesh.absence import is_due_to_absence
from tests.support.control_plane.registry import running_registry

AWAY = "TTL expired while the agent was away"


async def register(client, query="", **fields):
    check = {"Name": "app", "Status": "critical", **fields}
    body = {"Node": "vm1", "Address": "192.0.2.1", "Check": check}
    await client.put(f"/v1/catalog/register{query}", body)
    return client.registry.log.view()[CHECKS].get(("vm1", "app"))


async def test_applications_report_does_not_pass_for_the_agents_absence():
    service = {"Name": "web", "Check": {"TTL": "1h"}}
    async with running_registry() as client:
        await client.register(service)
        await client.put("/v1/agent/check/update/service:web", {"Status": "critical", "Output": AWAY})
        await client.register(service)
        (stored,) = (row for row in client.registry.log.view()[CHECKS].values() if row.service_id == "web")
        assert not is_due_to_absence(stored)
        for path in "/v1/agent/checks", "/v1/health/checks/web":
            answer = await client.get(path)
            (row,) = answer.values() if isinstance(answer, dict) else answer
            assert (row["Output"], row["Code"]) == (AWAY, "other")


@pytest.mark.parametrize(
    ("query", "fields", "is_away"),
    [
        pytest.param("?codes=agent_away", {"Type": "http", "Output": "no news"}, True, id="verdict"),
        pytest.param("?codes=other", {"Type": "ttl", "Output": AWAY}, False, id="application"),
        pytest.param("", {"Type": "ttl", "Output": AWAY}, True, id="older agent's verdict"),
        pytest.param("", {"Type": "http", "Output": AWAY}, False, id="older agent's probe"),
        pytest.param("", {"Output": AWAY}, False, id="external monitor"),
        pytest.param("", {"Type": "ttl", "Output": "down", "Code": "agent_away"}, False, id="stale field"),
    ],
)
async def test_catalog_takes_the_code_from_an_agent_and_the_words_from_an_older_one(query, fields, is_away):
    async with running_registry() as client:
        assert is_due_to_absence(await register(client, query, **fields)) is is_away


async def test_codes_must_match_the_checks_in_number():
    async with running_registry() as client:
        with pytest.raises(AssertionError, match="one entry for each check"):
            await register(client, "?codes=other,other")
