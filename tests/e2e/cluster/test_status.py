"""`weft status`, and the refusal of a write that is too new, on real servers."""

import json
from contextlib import closing

import pytest

from tests.support.other_programs.etcd import running_etcd
from tests.support.real_processes.agents import running_agents
from tests.support.real_processes.dev import running_dev
from tests.support.real_processes.released import released_weft
from tests.support.real_processes.servers import TOKEN, prepare, running_servers
from tests.support.waiting import eventually
from weft_cli.program import run

pytestmark = pytest.mark.long


@pytest.fixture
def status(capsys):
    def status(address, token=TOKEN):
        capsys.readouterr()
        code = run(["status", "--http-addr", address, "--token", token, "--format", "json"])
        return json.loads(capsys.readouterr().out) | {"code": code}

    return status


def test_weft_dev_needs_no_attention(status):
    with running_dev() as dev:
        shown = status(dev.http, token="")
    assert (shown["code"], shown["FailureTolerance"], shown["Findings"]) == (0, 0, [])


def test_status_follows_the_loss_of_servers_through_an_agent(tmp_path, status):
    with running_servers(tmp_path, 3) as cluster, running_agents(cluster, 1) as (agent,):
        address = agent.told["http"]
        eventually(lambda: status(address)["FailureTolerance"] == 1, "one server may fail")
        first, second = cluster.followers()
        first.kill()
        eventually(lambda: status(address)["FailureTolerance"] == 0, "no server may fail")
        assert status(address)["code"] == 1
        second.kill()
        eventually(lambda: status(address)["Leader"] == "", "there is no leader")
        shown = status(address)
        assert (shown["code"], shown["Node"], shown["FailureTolerance"]) == (1, agent.name, None)
        assert any("lost its majority: of 3 servers" in row["Text"] for row in shown["Findings"])


@pytest.mark.peer("etcd")
def test_status_with_the_log_in_etcd(tmp_path, status):
    with running_etcd(tmp_path / "etcd") as etcd, closing(prepare(tmp_path)) as cluster:
        first, second = (cluster.add("--consensus", etcd.url("weft/status")) for _ in range(2))
        first.start()
        second.start()
        cluster.when_ready()
        address = first.told["http"]
        eventually(lambda: status(address)["FailureTolerance"] == 1, "one server may fail")
        second.stop()
        eventually(lambda: status(address)["FailureTolerance"] == 0, "no server may fail")
        assert [row["Alive"] for row in status(address)["Servers"]] == [True, False]
        eventually(lambda: status(address)["code"] == 1, "the stopped server is a problem")


def test_status_of_a_server_of_the_previous_release(tmp_path, status):
    with running_servers(tmp_path, 1, released_weft(tmp_path)) as cluster:
        shown = status(cluster.servers[0].told["http"])
    assert (shown["Datacenter"], shown["FailureTolerance"]) == ("dc1", 0)
    assert [(row["Name"], row["Leader"], row["Healthy"]) for row in shown["Servers"]] == [("s1", True, True)]
    assert shown["code"] == 0, shown["Findings"]
