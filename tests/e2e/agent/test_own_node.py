"""Sessions, tags and events at a new agent whose server is the last release."""

from tests.support.real_processes.agents import joining_agent
from tests.support.real_processes.released import SECOND_RELEASE, released_weft
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually


def test_agent_sessions_tags_and_events_work_with_previous_release_server(tmp_path):
    with running_servers(tmp_path, 1, released_weft(tmp_path, SECOND_RELEASE)) as cluster:
        (server,), agent = cluster.servers, joining_agent(cluster, "vm1")
        agent.start()
        try:
            eventually(lambda: server.ok("GET", "/v1/health/node/vm1"), "the agent's lease")
            agent.ok("PUT", "/v1/agent/check/register", {"Name": "mine", "TTL": "5m", "Status": "passing"})
            made = agent.ok("PUT", "/v1/session/create", {"Checks": ["serfHealth", "mine"]})
            assert [it["ID"] for it in agent.ok("GET", "/v1/session/node/vm1")] == [made["ID"]]
            for tag in ("replica", "primary"):
                service = {"Name": "pg", "EnableTagOverride": True, "Tags": [tag]}
                agent.ok("PUT", "/v1/agent/service/register", service)
                assert agent.ok("GET", "/v1/catalog/service/pg")[0]["ServiceTags"] == [tag]
            assert agent.ok("GET", "/v1/catalog/nodes?near=%5Fagent")[0]["Node"] == "vm1"
            for event in ("all", f"theirs?node={server.name}"):
                server.ok("PUT", f"/v1/event/fire/{event}")
            assert [it["Name"] for it in agent.ok("GET", "/v1/event/list")] == ["all"]
        finally:
            agent.kill()
