"""A service that is registered with its agent brings its own checks, and takes none of others."""

import pytest

from tests.support.control_plane.acl_registry import guarded_registry

MINE = 'service "mine" { policy = "write" }'


@pytest.mark.parametrize("check_id", ["theirs", "of-node"])
async def test_service_cannot_take_over_foreign_check_id(check_id: str) -> None:
    async with guarded_registry() as it:
        theirs = {"Name": "theirs", "Check": {"CheckID": "theirs", "TTL": "60s", "Status": "critical"}}
        of_node = {"Name": "of-node", "TTL": "60s"}
        assert (await it.call("PUT", "/v1/agent/service/register", theirs))[0] == 200
        assert (await it.call("PUT", "/v1/agent/check/register", of_node))[0] == 200
        before = await it.told("GET", "/v1/health/node/n1")
        assert check_id in {row["CheckID"] for row in before}
        mine = {"Name": "mine", "Check": {"CheckID": check_id, "TTL": "60s", "Status": "passing"}}
        token = await it.secret(MINE)
        assert (await it.call("PUT", "/v1/agent/service/register", mine, token))[0] == 403
        assert await it.told("GET", "/v1/health/node/n1") == before
        mine["Check"]["CheckID"] = "new"
        assert (await it.call("PUT", "/v1/agent/service/register", mine, token))[0] == 200
