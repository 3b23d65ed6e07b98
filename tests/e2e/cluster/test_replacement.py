"""What operators do to servers, on real processes and under load. tests/simulation/servers has more cases."""

import json
import shutil
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.forking import WEFT
from tests.support.other_programs.etcd import running_etcd
from tests.support.processes import Child, free_port
from tests.support.real_processes.released import PREVIOUS_RELEASE, released_weft
from tests.support.real_processes.servers import TOKEN, LoopbackServers, Server, prepare, running_servers
from tests.support.waiting import eventually

pytestmark = pytest.mark.long
INTENTION = "/v1/connect/intentions/exact?source=web&destination=orders"


def status_of(server: Server, method: str, path: str, body: object = None) -> int:
    with suppress(OSError, KeyError):
        return server.call(method, path, body)[0]
    return 0


def write(server: Server, path: str = "/v1/kv/step", body: object = 1) -> None:
    eventually(lambda: status_of(server, "PUT", path, body) == 200, f"{server.name} writes")


@contextmanager
def under_load(cluster: LoopbackServers) -> Iterator[None]:
    """Four clients write through all servers. At the end, each running server has all that was answered."""
    written: set[str] = set()
    done = threading.Event()

    def client(name: int) -> None:
        for number in range(1_000_000):
            if done.wait(0.03):
                return
            running = cluster.running or cluster.servers
            key = f"load/{name}/{number}"
            if status_of(running[number % len(running)], "PUT", f"/v1/kv/{key}", 1) == 200:
                written.add(key)

    with ThreadPoolExecutor(4) as pool:
        clients = [pool.submit(client, name) for name in range(4)]
        try:
            eventually(lambda: len(written) > 300, "the load has begun")
            yield
        finally:
            done.set()
    for it in clients:
        it.result()
    for server in cluster.running:
        write(server)
        assert written <= set(server.ok("GET", "/v1/kv/load/?keys&consistent"))


def members(cluster: LoopbackServers) -> dict[str, bool]:
    """By address, whether the member votes. Empty while there is no leader."""
    status, _, body = cluster.running[-1].call("GET", "/v1/operator/raft/configuration")
    return {it["Address"]: it["Voter"] for it in json.loads(body)["Servers"]} if status == 200 else {}


def until_all_vote(cluster: LoopbackServers) -> None:
    eventually(lambda: all(members(cluster).get(it.address) for it in cluster.running), "all vote", 90)


def joining(cluster: LoopbackServers, weft: tuple[str, ...] = WEFT) -> Server:
    server = cluster.add(*(f"--retry-join={it.address}" for it in cluster.running))
    server.weft = weft
    server.start()
    return server


def last_line(server: Server) -> str:
    assert server.process.wait(60) != 0
    server.process = None
    return server.said().splitlines()[-1]


def copy_of(server: Server, cluster: LoopbackServers, *flags: str) -> Server:
    """A server on a copy of the data directory, with the same name and other ports."""
    folder = cluster.folder / "copy"
    save_disk(server, folder / server.name)
    ports = tuple(f"--{kind}-port={free_port()}" for kind in ("http", "https", "grpc", "agent"))
    return replace(server, folder=folder, flags=server.flags + ports + flags, port=free_port(), process=None)


def save_disk(server: Server, to: Path) -> None:
    server.signal(signal.SIGSTOP)
    shutil.copytree(server.data, to)
    server.signal(signal.SIGCONT)


def restore_disk(server: Server, saved: Path) -> None:
    server.kill()
    shutil.rmtree(server.data)
    saved.rename(server.data)


@pytest.mark.parametrize("end", [Server.stop, Server.kill])
@pytest.mark.parametrize("release", ["", PREVIOUS_RELEASE], ids=["today", "released"])
@pytest.mark.parametrize("at_once", [False, True], ids=["one by one", "all join first"])
def test_all_servers_are_replaced_quickly(tmp_path, release, end, at_once):
    with running_servers(tmp_path, 3, released_weft(tmp_path, release) if release else WEFT) as cluster:
        olds = [*cluster.followers(), cluster.leader()]
        with under_load(cluster):
            for number, old in enumerate(olds):
                while len(cluster.servers) < (6 if at_once else 4 + number):
                    joining(cluster)
                until_all_vote(cluster)
                end(old)
                time.sleep(3 if at_once else 0)
                write(cluster.running[-1])


def test_server_returns_after_a_long_reboot_unless_it_is_removed(tmp_path):
    (definitions := tmp_path / "definitions").mkdir()
    (definitions / "web.json").write_text('{"service": {"name": "web", "port": 81}}')
    with running_servers(tmp_path, 5) as cluster, under_load(cluster):
        away, removed = cluster.followers()[:2]
        away.stop()
        away.flags += ("--config-dir", str(definitions))
        away.start()
        eventually(lambda: cluster.leader().knows("web"), "the file is loaded")
        away.signal(signal.SIGSTOP)
        removed.kill()
        witness = next(it for it in cluster.running if it is not away)
        eventually(lambda: len(witness.ok("GET", "/v1/catalog/nodes?stale")) == 3, "both are dropped", 90)
        witness.ok("DELETE", f"/v1/operator/raft/peer?address={removed.address}")
        away.signal(signal.SIGCONT)
        removed.start()
        assert "was removed from its cluster" in last_line(removed)
        until_all_vote(cluster)
        eventually(lambda: witness.knows("web"), "its services are back")
        away.kill()
        eventually(lambda: away.address not in members(cluster), "it is dropped again", 90)
        away.start()
        until_all_vote(cluster)


def test_removal_of_the_wrong_server_is_refused(tmp_path):
    with running_servers(tmp_path, 3) as cluster:
        leader, (dead, wrong) = cluster.leader(), cluster.followers()

        def remove(server: Server) -> str:
            flags = ("--address", server.address, "--http-addr", leader.told["http"], "--token", TOKEN)
            child = Child([*WEFT, "operator", "raft", "remove-peer", *flags], tmp_path / "removal")
            assert child.wait(60) == 1
            return child.said()

        with under_load(cluster):
            dead.kill()
            assert f"first start or remove {dead.name}" in remove(wrong)
        wrong.kill()
        eventually(lambda: not leader.ok("GET", "/v1/status/leader"), "the leader steps down")
        assert "weft operator raft recover" in remove(wrong)


def test_all_servers_start_at_new_addresses(tmp_path):
    with running_servers(tmp_path, 3) as cluster, under_load(cluster):
        for server in cluster.servers:
            server.kill()
            server.port = free_port()
        for server in cluster.servers:
            server.flags += tuple(f"--retry-join={it.address}" for it in cluster.servers)
            server.start()
        until_all_vote(cluster)


def test_clone_exits_and_the_original_goes_on(tmp_path):
    with running_servers(tmp_path, 3) as cluster, under_load(cluster):
        for original in cluster.leader(), cluster.followers()[0]:
            clone = copy_of(original, cluster)
            clone.launch()
            assert f"already runs at {original.address}" in last_line(clone)
            original.ok("PUT", "/v1/kv/step", 1)


@pytest.mark.peer("etcd")
def test_with_etcd_a_clone_exits_and_a_moved_server_goes_on(tmp_path):
    with running_etcd(tmp_path / "etcd") as etcd, closing(prepare(tmp_path)) as cluster:
        for _ in range(2):
            cluster.add("--consensus", etcd.url("weft/clone")).start()
        cluster.when_ready()
        original = cluster.leader()
        with under_load(cluster):
            clone = copy_of(original, cluster)
            clone.launch()
            assert f"already runs at {original.address}" in last_line(clone)
            (clone.data / "SERVER").unlink()  # a new server of the same name
            clone.launch()
            assert "another server already has this name" in last_line(clone)
            original.kill()
            original.port = free_port()
            original.start()
            eventually(lambda: original.address in original.ok("GET", "/v1/status/peers"), "it has moved")


def test_follower_on_an_older_disk_catches_up(tmp_path):
    with running_servers(tmp_path, 3) as cluster:
        follower = cluster.followers()[0]
        save_disk(follower, tmp_path / "saved")
        with under_load(cluster):
            pass
        restore_disk(follower, tmp_path / "saved")
        follower.start()
        eventually(lambda: status_of(follower, "GET", "/v1/kv/step?stale") == 200, "it has the last write")


@pytest.mark.parametrize("is_away", [True, False])
def test_majority_on_older_disks_never_contradicts_the_third_server(tmp_path, is_away):
    with running_servers(tmp_path, 3) as cluster:
        write(cluster.leader(), INTENTION, {"Action": "allow"})
        third, *back = cluster.servers
        for server in back:
            save_disk(server, tmp_path / f"saved-{server.name}")
        with under_load(cluster):
            write(third, INTENTION, {"Action": "deny"})
        if is_away:
            third.signal(signal.SIGSTOP)
        for server in back:
            restore_disk(server, tmp_path / f"saved-{server.name}")
        for server in back:
            server.start()
        write(back[0], "/v1/kv/later")
        if is_away:
            third.signal(signal.SIGCONT)
            assert "log differs from the majority's" in last_line(third)
            third.launch()
            assert "log differs from the majority's" in last_line(third)
        actions = {it.ok("GET", f"{INTENTION}&consistent")["Action"] for it in cluster.running}
        assert actions == {"allow" if is_away else "deny"}
