"""Agents that join real servers, and what the servers know of their life when either is killed or hangs."""

import json
import signal
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.forking import STARTED, WEFT
from tests.support.processes import Child
from tests.support.real_processes.agents import Agent, joining_agent
from tests.support.real_processes.servers import LoopbackServers, running_servers
from tests.support.waiting import eventually


@contextmanager
def joined(cluster: LoopbackServers, *names: str) -> Iterator[list[Agent]]:
    """Agents that the servers hear; what runs at the end is killed."""
    agents = [joining_agent(cluster, name) for name in names]
    try:
        for agent in agents:
            agent.start()
        for name in names:
            until_status(cluster, name, "passing")
        yield agents
    finally:
        for agent in agents:
            if agent.running:
                agent.kill()


def life(cluster: LoopbackServers, node: str) -> tuple[str, int]:
    """Status of the node's serfHealth, and the index at which that was last written."""
    rows = cluster.leader().ok("GET", f"/v1/health/node/{node}")
    found = [row for row in rows if row["CheckID"] == "serfHealth"]
    return (found[0]["Status"], found[0]["ModifyIndex"]) if found else ("", 0)


def until_status(cluster: LoopbackServers, node: str, wanted: str) -> None:
    eventually(lambda: life(cluster, node)[0] == wanted, f"{node} is {wanted}\n{cluster.said()}")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackServers]:
    """One server, which every test leaves running."""
    with running_servers(tmp_path_factory.mktemp("cluster"), 1) as found:
        yield found


def test_agent_keeps_node_name_when_hostname_differs(
    cluster: LoopbackServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    with joined(cluster, "container-1") as (agent,):
        eventually((agent.data / "node-name").exists, "the name is kept")
        agent.kill()
        monkeypatch.setattr(agent, "command", lambda: [*WEFT, "agent", "--data-dir", str(agent.data)])
        agent.start()
        assert agent.told["node"] == "container-1"


def test_agent_joins_with_token_alone_and_rejoins_after_restart(cluster: LoopbackServers) -> None:
    with joined(cluster, "vm-1") as (agent,):
        assert agent.ok("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80}) is None
        eventually(lambda: cluster.running[0].knows("web"), f"web in the catalog\n{agent.said()}")
        kept = agent.data / "membership.json"
        assert stat.S_IMODE(kept.stat().st_mode) == 0o600
        for secret in (json.loads(kept.read_bytes())["acl_secret"], "weft-join."):
            assert secret not in agent.said()
        agent.kill()
        until_status(cluster, "vm-1", "critical")
        health = cluster.running[0].ok("GET", "/v1/health/service/web?passing")
        assert health == []
        agent.start()  # the join token was used already
        until_status(cluster, "vm-1", "passing")


def test_hung_agent_is_critical_until_resumed(cluster: LoopbackServers) -> None:
    with joined(cluster, "vm-2") as (agent,):
        agent.signal(signal.SIGSTOP)
        try:
            until_status(cluster, "vm-2", "critical")
        finally:
            agent.signal(signal.SIGCONT)
        until_status(cluster, "vm-2", "passing")


def test_second_agent_exits_when_join_token_is_already_used(cluster: LoopbackServers, tmp_path: Path) -> None:
    text = cluster.running[0].ok("PUT", "/v1/join-token", {"NodePrefix": "vm-3"})["Token"]
    first, second = (joining_agent(cluster, name, text=text) for name in ("vm-3a", "vm-3b"))
    try:
        first.start()
        second.launch()
        assert second.process is not None
        assert second.process.wait(60) == 2
        assert "used already" in second.said().splitlines()[-1]
    finally:
        first.kill()
        second.process = None


def test_invalid_definition_does_not_consume_join_token(cluster: LoopbackServers, tmp_path: Path) -> None:
    text = cluster.running[0].ok("PUT", "/v1/join-token", {"Node": "vm-5"})["Token"]
    agent = joining_agent(cluster, "vm-5", "--config-dir", str(tmp_path / "missing"), text=text)
    agent.launch()
    assert agent.process is not None
    assert agent.process.wait(20) == 2
    assert "missing: failed to list" in agent.said().splitlines()[-1]
    agent = joining_agent(cluster, "vm-5", text=text)
    agent.start()
    until_status(cluster, "vm-5", "passing")
    agent.kill()


def test_signal_stops_agent_waiting_to_join(cluster: LoopbackServers) -> None:
    text = cluster.running[0].ok("PUT", "/v1/join-token", {"Node": "vm-4"})["Token"]
    agent = joining_agent(cluster, "vm-4", text=text)
    agent.flags = ("--server", "127.0.0.1:1", *agent.flags[2:])
    agent.weft = STARTED
    agent.process = Child([*agent.command(), *agent.flags], agent.log)
    eventually(lambda: "failed to join the cluster" in agent.said(), "it waits")
    agent.stop()


@pytest.mark.parametrize(
    "how", [pytest.param(signal.SIGKILL, marks=pytest.mark.long), signal.SIGSTOP], ids=["dies", "hangs"]
)
@pytest.mark.parametrize(
    "leads", [pytest.param(False, marks=pytest.mark.long), True], ids=["follower", "leader"]
)
def test_the_loss_of_a_server_makes_no_node_critical(
    tmp_path: Path, how: signal.Signals, leads: bool
) -> None:
    """Each server holds some leases. That the leader still judges, an agent shows which dies after it."""
    names = [f"vm-{number}" for number in range(6)]
    with running_servers(tmp_path, 3) as cluster, joined(cluster, *names) as agents:
        before = {name: life(cluster, name) for name in names}
        victim = cluster.leader() if leads else cluster.followers()[0]
        victim.signal(how)
        hung, victim.process = victim.process, None
        try:
            cluster.leader()
            agents[0].kill()
            until_status(cluster, names[0], "critical")
            assert {name: life(cluster, name) for name in names[1:]} == {
                name: before[name] for name in names[1:]
            }
        finally:
            victim.process = hung
            victim.kill()
