"""The servers of any release can be stopped, and start as today's. Only the previous one runs beside them."""

import asyncio

import pytest

from registry.agent.join.files import MembershipFiles
from registry.agent.join.joining import Joiner
from registry.catalog.tables.cluster_version import COMMAND_VERSION
from registry.identity.join_text import JoinText
from tests.e2e.agent.test_rejoin import ended, until
from tests.e2e.agent.test_too_old import weft
from tests.e2e.cluster.upgrading import (
    Sidecar,
    assert_replicas_are_equal,
    start_all,
    three_servers,
    versions_of_servers,
)
from tests.support.forking import WEFT
from tests.support.processes import Processes, free_port, listens
from tests.support.real_processes.agents import joining_agent, when_known
from tests.support.real_processes.released import EACH_RELEASE, RELEASES, released_weft
from tests.support.real_processes.sample_cluster_data import lost, may_read, store, stored, when_set_up
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import HANG_S, eventually
from weft.protocol.releases import PREVIOUS_RELEASE

pytestmark = [pytest.mark.invariant("versions")]
each_engine = pytest.mark.parametrize(
    "engine", ["raft", pytest.param("etcd", marks=pytest.mark.peer("etcd"))]
)
REMEDY = f"upgrade it to {PREVIOUS_RELEASE} first"


def upgrade_all_at_once(cluster):
    for server in cluster.servers:
        server.stop()
    start_all(cluster, WEFT)
    eventually(lambda: versions_of_servers(cluster.leader()) == [COMMAND_VERSION] * 3, "all are new")


def has_key(server, key):
    return server.call("GET", f"/v1/kv/{key}?stale")[0] == 200


@each_engine
@pytest.mark.parametrize("release", EACH_RELEASE)
def test_stopped_servers_of_a_release_start_as_todays_with_all_data(tmp_path, release, engine):
    with three_servers(tmp_path, engine, released_weft(tmp_path, release)) as cluster:
        first = cluster.servers[0]
        when_set_up(first)
        secrets = store(first)
        first.ok("PUT", "/v1/connect/ca/configuration?rotate", {})
        before = stored(first)
        upgrade_all_at_once(cluster)
        for server in cluster.servers:
            assert lost(before, server, release) == []
            assert may_read(server, secrets["token"])
        first.ok("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "new", "MaxInboundRequests": 8})
        text = JoinText.parse(secrets["join"])
        joiner = Joiner(
            (first.told["https"],), text, "newcomer", "dc1", MembershipFiles(tmp_path), lambda: 0.5
        )
        assert asyncio.run(joiner.join())
        assert_replicas_are_equal(cluster)


@pytest.mark.parametrize("release", EACH_RELEASE)
def test_stopped_agent_and_sidecar_of_a_release_start_as_todays_with_their_state(tmp_path, release):
    old = released_weft(tmp_path, release)
    with running_servers(tmp_path, 1, old) as cluster, Processes(tmp_path) as processes:
        (server,) = cluster.servers
        agent = joining_agent(cluster, "vm-1")
        agent.weft = old
        with ended(agent):
            agent.start()
            when_known(cluster, agent.name)
            web = Sidecar(processes, tmp_path, "web", free_port(), {"orders": free_port()})
            web.register(agent)
            web.start(old)
            eventually((tmp_path / "web.state/svid.pem").exists, "the sidecar saves its state")
            processes.stop()
            agent.stop()
            server.stop()

            web.start(WEFT)  # without a server, it is ready only by its state
            assert listens(web.upstreams["orders"])
            start_all(cluster, WEFT)
            agent.weft = WEFT
            agent.start()
            until(agent, "joined")
            assert agent.services() == {"web", "web-sidecar-proxy"}
            proxies = "/v1/mesh/proxies?state=synced"
            eventually(lambda: server.ok("GET", proxies)["Proxies"], "the old credential is accepted")


@each_engine
def test_server_exits_beside_servers_that_are_too_old_and_can_go_back(tmp_path, engine):
    old = released_weft(tmp_path, RELEASES[-2])
    with three_servers(tmp_path, engine, old) as cluster:
        cluster.leader().ok("PUT", "/v1/kv/before", b"1")
        hasty = cluster.followers()[0]
        hasty.stop()
        hasty.weft = WEFT
        hasty.launch()
        assert hasty.process.wait(HANG_S) != 0
        hasty.process = None
        (error,) = (line for line in hasty.said().splitlines() if line.startswith("weft: "))
        assert error.endswith(REMEDY)

        cluster.leader().ok("PUT", "/v1/kv/meanwhile", b"1")
        hasty.weft = old
        hasty.start()
        cluster.when_ready()
        eventually(lambda: has_key(hasty, "before") and has_key(hasty, "meanwhile"), "it has caught up")
        assert len(set(versions_of_servers(hasty))) == 1


@pytest.mark.parametrize("arrival", ["joins", "returns"])
def test_server_that_is_too_old_is_refused_by_todays_servers(tmp_path, arrival):
    old = released_weft(tmp_path, RELEASES[-2])
    with three_servers(tmp_path, "raft", old if arrival == "returns" else WEFT) as cluster:
        if arrival == "returns":
            for server in cluster.servers:
                server.stop()
            *upgraded, straggler = cluster.servers
            for server in upgraded:
                server.weft = WEFT
                server.start()
        else:
            upgraded = list(cluster.servers)
            straggler = cluster.add(*(f"--retry-join={server.address}" for server in upgraded))
        cluster.leader().ok("PUT", "/v1/kv/before", b"1")
        straggler.weft = old
        straggler.launch()
        eventually(lambda: any(REMEDY in server.said() for server in upgraded), "a server names the remedy")
        upgraded[0].ok("PUT", "/v1/kv/after", b"1")
        assert [server.process.exit_code for server in upgraded] == [None] * len(upgraded)
        assert len(upgraded[0].ok("GET", "/v1/status/peers")) == 3
        if arrival == "returns":
            eventually(lambda: "too old" in weft(upgraded[0], "doctor")[1], "doctor names the cause")
            assert "open its ports" not in weft(upgraded[0], "doctor")[1]
        straggler.kill()
        assert not any(b"before" in file.read_bytes() for file in (straggler.data / "log").iterdir())
