"""Agents and servers of a release that is too old, beside the previous release and today's."""

import subprocess

from tests.e2e.agent.test_rejoin import ended, until
from tests.support.forking import WEFT
from tests.support.real_processes.agents import joining_agent
from tests.support.real_processes.released import RELEASES, released_weft
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.waiting import eventually

REFUSAL = "agent old runs Weft 0.5.0.dev0, too old to run beside"


def weft(process, *words, token=TOKEN):
    command = [*WEFT, *words, "--http-addr", process.told["http"], "--token", token]
    done = subprocess.run(command, capture_output=True, text=True)
    return done.returncode, done.stdout + done.stderr


def statuses(server):
    return {row["Name"]: row["Status"] for row in server.ok("GET", "/v1/agent/members")}


def test_too_old_agent_is_listed_and_refused_until_its_upgrade(tmp_path):
    with running_servers(tmp_path, 1, released_weft(tmp_path, RELEASES[-1])) as cluster:
        (server,) = cluster.servers
        old = joining_agent(cluster, "old")
        old.weft = released_weft(tmp_path, RELEASES[-2])
        new = joining_agent(cluster, "new")
        with ended(old), ended(new):
            new.start()
            until(new, "joined")
            assert weft(new, "config", "check-upgrade")[0] == 0
            assert "too old" not in new.said()
            old.start()
            until(old, "joined")
            old.ok("PUT", "/v1/agent/service/register", {"Name": "web"})
            eventually(lambda: server.knows("web"), "the service is registered")
            code, said = weft(server, "config", "check-upgrade")
            assert code == 1 and said.startswith(REFUSAL)

            server.stop()
            server.weft = WEFT
            server.start()
            eventually(lambda: REFUSAL in old.said(), "the agent logs the refusal", 30)
            eventually(lambda: statuses(server) == {"s1": 1, "new": 1, "old": 4}, "only it has failed", 30)
            assert server.said().count(REFUSAL) == 1
            assert server.knows("web")
            assert REFUSAL in weft(server, "doctor")[1]

            old.stop()
            old.weft = released_weft(tmp_path, RELEASES[-1])
            old.start()
            eventually(lambda: server.ok("GET", "/v1/health/service/web?passing"), "its service is back")
            eventually(lambda: weft(server, "config", "check-upgrade")[0] == 0, "nothing is too old")


def test_too_old_server_is_named_by_an_agent_and_by_check_upgrade(tmp_path):
    with running_servers(tmp_path, 1, released_weft(tmp_path, RELEASES[-2])) as cluster:
        agent = joining_agent(cluster, "new")
        with ended(agent):
            agent.start()
            eventually(lambda: "runs a Weft older than" in agent.said(), "the agent names the server")
            code, said = weft(agent, "config", "check-upgrade")
            assert code == 1 and said.startswith("server s1 runs Weft 0.5.0.dev0, too old")
