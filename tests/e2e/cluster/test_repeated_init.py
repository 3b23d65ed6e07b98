"""The first server loses its disk, and starts again with `--init` and a copy of servers.join."""

import json
import shutil

import pytest

from tests.support.processes import free_port
from tests.support.real_processes.servers import LoopbackServers, Server
from tests.support.waiting import eventually


def add(cluster, *flags):
    ports = [f"--{kind}-port={free_port()}" for kind in ("http", "https", "grpc", "agent")]
    name = f"s{len(cluster.servers) + 1}"
    cluster.servers.append(Server(name, cluster.folder, (*ports, "--dns-port=-1", *flags), port=free_port()))
    cluster.servers[-1].start()
    return cluster.servers[-1]


def call(server, method, path, body=None):
    status, _, answer = server.call(method, path, body, (server.folder / "token").read_text().strip())
    return answer if status == 200 else None


def voters(server):
    found = json.loads(call(server, "GET", "/v1/operator/raft/configuration") or '{"Servers": []}')
    return {it["ID"] for it in found["Servers"] if it["Voter"]}


def until_whole(cluster):
    ids = {it.server_id for it in cluster.servers}
    eventually(lambda: voters(cluster.servers[0]) == ids, "all three vote")
    assert call(cluster.servers[0], "GET", "/v1/kv/mine?raw") == b"1"


@pytest.fixture
def cluster(tmp_path):
    """The copy of servers.join is from the first day, so it names only the first server."""
    cluster = LoopbackServers(tmp_path)
    try:
        first = add(cluster, "--init")
        eventually((first.data / "keys/agents.join").exists, "the keys")
        shutil.copy(first.data / "keys/servers.join", tmp_path)
        shutil.copy(first.data / "keys/management.token", tmp_path / "token")
        join_file = f"--join-file={tmp_path / 'servers.join'}"
        assert call(first, "PUT", "/v1/kv/mine", b"1")
        add(cluster, join_file)
        add(cluster, join_file)
        until_whole(cluster)
        first.kill()
        shutil.rmtree(first.data)
        first.flags += (join_file,)
        yield cluster
    finally:
        cluster.close()


def test_wiped_server_with_init_rejoins_old_cluster(cluster):
    cluster.servers[0].start()
    until_whole(cluster)


@pytest.mark.long
def test_server_that_bootstrapped_second_cluster_exits_when_peers_return(cluster):
    first, *others = cluster.servers
    for server in others:
        server.kill()
    first.start()
    eventually(lambda: voters(first) == {first.server_id}, "it founds")
    for server in others:
        server.start()
    eventually(lambda: first.process.exit_code, "it stops")
    assert not first.launch().exists(), "it does not listen again"
    assert first.said().count("weft: this server has founded a second cluster") == 2
    first.data.rename(first.folder / "aside")
    first.start()
    until_whole(cluster)
