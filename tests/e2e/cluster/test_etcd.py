"""`weft dev` and `weft server` with their log in a real etcd."""

import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.forking import WEFT
from tests.support.other_programs.etcd import EtcdCluster, running_etcd
from tests.support.real_processes.dev import running_dev
from tests.support.real_processes.servers import LoopbackServers, Server, prepare
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer("etcd")]
REFUSED_TIMEOUT_S = 30


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    with running_etcd(tmp_path_factory.mktemp("etcd")) as cluster:
        yield cluster


def test_weft_dev_recovers_state_from_etcd(etcd: EtcdCluster, tmp_path: Path) -> None:
    flags, data = ("--consensus", etcd.url("weft/dev")), tmp_path / "data"
    with running_dev(*flags, data_dir=data) as dev:
        first = dev.register({"Name": "web", "Port": 8080})
        dev.intention("a", "web", "deny")
        roots = dev.ok("GET", "/v1/connect/ca/roots")["ActiveRootID"]
    assert not list((data / "log").iterdir())
    with running_dev(*flags, data_dir=data) as dev:
        assert [row["Service"]["ID"] for row in dev.ok("GET", "/v1/health/service/web")] == ["web"]
        assert [row["SourceName"] for row in dev.ok("GET", "/v1/connect/intentions")] == ["a"]
        assert dev.ok("GET", "/v1/connect/ca/roots")["ActiveRootID"] == roots
        assert dev.register({"Name": "web", "Port": 8081})["Secret"] != first["Secret"]


@pytest.mark.peer("etcdctl")
def test_weft_dev_starts_while_etcd_is_out_of_space(tmp_path: Path) -> None:
    with running_etcd(tmp_path / "etcd") as etcd:
        flags, data = ("--consensus", etcd.url("weft/dev")), tmp_path / "data"
        with running_dev(*flags, data_dir=data) as dev:
            dev.register({"Name": "web", "Port": 8080})
        _restart(etcd, quota=1)
        definition = tmp_path / "file.json"
        definition.write_text('{"service": {"name": "of-a-file", "port": 81}}')
        flags += ("--config-file", str(definition))
        with running_dev(*flags, data_dir=data) as dev:
            assert [row["Service"]["ID"] for row in dev.ok("GET", "/v1/health/service/web")] == ["web"]
            status, said = dev.call("PUT", "/v1/agent/service/register", {"Name": "db", "Port": 80})
            assert status == 500 and b"NOSPACE" in said
            _restart(etcd, quota=2**30)
            etcd.ctl("alarm", "disarm")
            eventually(
                lambda: dev.call("PUT", "/v1/agent/service/register", {"Name": "db", "Port": 80})[0] == 200,
                "writes are taken again",
            )
            eventually(lambda: dev.passing("of-a-file"), "definition files are loaded")


@pytest.mark.peer("etcdctl")
def test_server_starts_while_etcd_is_out_of_space(tmp_path: Path) -> None:
    row = {"Name": "web", "Port": 8080}
    with running_etcd(tmp_path / "etcd") as etcd:
        cluster = prepare(tmp_path)
        try:
            server = cluster.add("--consensus", etcd.url("weft/one"))
            server.start()
            eventually(lambda: server.call("PUT", "/v1/agent/service/register", row)[0] == 200, "it writes")
            server.stop()
            _restart(etcd, quota=1)
            server.start()
            assert server.knows("web")
            status, _, said = server.call("PUT", "/v1/agent/service/register", row)
            assert status == 500 and b"NOSPACE" in said
            _restart(etcd, quota=2**30)
            etcd.ctl("alarm", "disarm")
            eventually(lambda: server.call("PUT", "/v1/agent/service/register", row)[0] == 200, "it writes")
        finally:
            cluster.close()


def test_members_are_listed_and_a_failed_node_can_be_removed(etcd: EtcdCluster, tmp_path: Path) -> None:
    with closing(prepare(tmp_path)) as cluster:
        first, second = (cluster.add("--consensus", etcd.url("weft/members")) for _ in range(2))
        first.start()
        second.start()
        cluster.when_ready()

        def statuses() -> dict[str, int]:
            return {it["Name"]: it["Status"] for it in first.ok("GET", "/v1/agent/members")}

        assert statuses() == {first.name: 1, second.name: 1}
        check = {"CheckID": "serfHealth", "Name": "alive", "Status": "critical"}
        first.ok("PUT", "/v1/catalog/register", {"Node": "gone", "Address": "127.0.0.9", "Check": check})
        first.ok("PUT", "/v1/agent/force-leave/gone")
        assert first.ok("GET", "/v1/catalog/node/gone") is None
        removal = f"/v1/operator/raft/peer?address={second.address}"
        assert b"stop s2 first" in first.call("DELETE", removal)[2]
        second.stop()
        eventually(lambda: statuses() == {first.name: 1, second.name: 4}, "the server shows as failed")
        first.ok("DELETE", removal)
        assert statuses() == {first.name: 1}


def _restart(etcd: EtcdCluster, quota: int) -> None:
    etcd.kill()
    etcd.options = ("--quota-backend-bytes", str(quota))
    etcd.restart()


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        (("--consensus", "etcd://127.0.0.1:1/weft"), "requires --data-dir"),
        (("--consensus", "raft://x", "--data-dir", "{data}"), "--consensus: must be etcd://"),
        (("--consensus", "etcd://u:pw@127.0.0.1:1", "--data-dir", "{data}"), "password-file"),
    ],
)
def test_invalid_flags_fail_startup_with_one_line_error(
    tmp_path: Path, flags: tuple[str, ...], says: str
) -> None:
    command = [*WEFT, "dev", "--http-port", "0", "--grpc-port", "0"]
    command += [flag.format(data=tmp_path / "data") for flag in flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=REFUSED_TIMEOUT_S, check=False)
    (line,) = done.stderr.strip().splitlines()
    assert done.returncode == 2 and line.startswith("weft: ") and says in line


def test_etcd_mode_rejects_data_dir_with_raft_log(etcd: EtcdCluster, tmp_path: Path) -> None:
    data = tmp_path / "data"
    with running_dev(data_dir=data):
        pass
    command = [*WEFT, "dev", "--consensus", etcd.url("weft/other"), "--data-dir", str(data)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=REFUSED_TIMEOUT_S, check=False)
    assert done.returncode == 1 and "contains a Raft log" in done.stderr


@pytest.fixture
def servers(etcd: EtcdCluster, tmp_path: Path) -> Iterator[LoopbackServers]:
    cluster = prepare(tmp_path)
    try:
        for _ in range(3):
            cluster.add("--consensus", etcd.url(f"weft/{tmp_path.name}")).start()
        yield cluster
    finally:
        cluster.close()


def test_etcd_backed_cluster_survives_leader_crash(servers: LoopbackServers) -> None:
    servers.when_ready()
    leader = servers.leader()
    for number, server in enumerate(servers.servers):
        server.ok("PUT", "/v1/agent/service/register", {"Name": f"s{number}", "Port": 80})
        for other in servers.servers:
            assert other.ok("GET", f"/v1/catalog/service/s{number}?consistent")
    assert len(leader.ok("GET", "/v1/status/peers")) == 3
    _no_raft_here(leader)
    leader.kill()
    new = servers.leader()
    assert new is not leader
    for server in servers.running:
        server.ok("PUT", "/v1/agent/service/register", {"Name": f"after-{server.name}", "Port": 80})
        assert {"s0", "s1", "s2"} <= set(server.ok("GET", "/v1/catalog/services"))
    leader.start()
    eventually(lambda: leader.knows(f"after-{new.name}"), "the old leader is back and knows all")
    leader.stop()


def _no_raft_here(server: Server) -> None:
    for method, path in (
        ("GET", "/v1/operator/raft/configuration"),
        ("POST", "/v1/operator/raft/transfer-leader"),
        ("DELETE", "/v1/operator/raft/peer?id=x"),
    ):
        status, _, said = server.call(method, path)
        assert status >= 400 and b"own tools" in said, f"{path}: {status} {said!r}"
