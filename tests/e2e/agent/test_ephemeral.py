"""An ephemeral agent beside a released server."""

from tests.e2e.agent.test_rejoin import ended, standing, until
from tests.support.forking import WEFT
from tests.support.real_processes.agents import joining_agent
from tests.support.real_processes.released import FOURTH_RELEASE, released_weft
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually


def test_agent_warns_of_a_released_server_and_becomes_ephemeral_at_its_upgrade(tmp_path):
    with running_servers(tmp_path, 1, released_weft(tmp_path, FOURTH_RELEASE)) as cluster:
        (server,), agent = cluster.servers, joining_agent(cluster, "vm-1", "--ephemeral")
        with ended(agent):
            agent.start()
            assert not until(agent, "joined")["Ephemeral"]
            eventually(lambda: "once all servers are upgraded" in agent.said(), "the agent warns")
            server.stop()
            server.weft = WEFT
            server.start()
            eventually(lambda: standing(agent)["Ephemeral"], "the agent hears of the upgrade")
            eventually(lambda: server.ok("GET", "/v1/operator/agents")[0]["Ephemeral"], "the log has it")
