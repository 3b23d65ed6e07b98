"""The TTL checks of an agent whose server is slow to tell what a token may do."""

from pathlib import Path

import pytest

from registry.processes.settings import AclSettings
from tests.registry.agent.sync.relayed_agent import api_of, site
from tests.support.waiting import until


@pytest.mark.parametrize("is_allowed", [True, False])
async def test_ttl_check_does_not_expire_while_heartbeat_token_is_being_resolved(
    tmp_path: Path, is_allowed: bool
) -> None:
    async with site(tmp_path, acl=AclSettings()) as it:
        by = {"X_Consul_Token": it.management}
        for name in ("vault/1", "timer"):
            check = {"Name": name, "TTL": "1h", "Status": "passing"}
            assert (await it.agent.call("PUT", "/v1/agent/check/register", check, **by))[0] == 200
        runner, local = api_of(it.process)._parts.runner, it.process.agent
        runner.sync()
        it.used.answers.clear()
        beat = it.begun(it.agent.call("PUT", "/v1/agent/check/pass/vault/1", **by if is_allowed else {}))
        await until(lambda: runner._running["vault/1"].reports_under_way)
        for running in map(runner._running.get, ("vault/1", "timer")):  # both TTLs end now
            running.task.cancel()
            running.silent_s = 3600
            running.task = it.begun(runner._run_ttl_check(running))
        await until(lambda: local.check("timer").status == "critical")
        assert local.check("vault/1").status == "passing"
        it.used.answers.set()
        assert (await beat)[0] == (200 if is_allowed else 403)
        await until(lambda: local.check("vault/1").status == ("passing" if is_allowed else "critical"))
