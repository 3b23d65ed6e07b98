"""What a server refuses to start with, or to go on with: one clear line each, and nothing changed."""

import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from ca import operator_key
from registry.replica.frames import encode_frame
from tests.support.control_plane.cluster import DATACENTER, peer_tls
from tests.support.real_processes.servers import LoopbackServers, Server, running_servers
from tests.support.waiting import eventually
from weft.kernel.files import write_private
from weft.protocol.peers import server_name

EXACT = "/v1/connect/intentions/exact?source={}&destination=kept"
MATCH = "/v1/connect/intentions/match?by=destination&name=kept&consistent"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackServers]:
    """Three servers that hold a write. Every test leaves all of them running."""
    with running_servers(tmp_path_factory.mktemp("cluster"), 3) as cluster:
        write(cluster.servers[0], "first")
        yield cluster
        for server in cluster.servers:
            server.stop()


def write(server: Server, name: str) -> None:
    server.ok("PUT", EXACT.format(name), {"Action": "allow"})


def names(server: Server) -> set[str]:
    return {row["SourceName"] for row in server.ok("GET", MATCH)["kept"]}


def back(server: Server) -> None:
    server.start()
    server.until_consistent()


def complaint(server: Server) -> str:
    """The one line of a server that must not start; its log lines are JSON and do not count."""
    before = len(server.log.read_bytes())
    server.spawn()
    assert server.exit_code() not in (0, -signal.SIGKILL)
    said = server.log.read_bytes()[before:].decode()
    # gRPC prints the end of its own cancelled calls; a traceback of ours names a file of ours.
    assert not re.search(r'File ".*/(weft|weft_\w+|registry|ca)/[^"]*[.]py"', said), said
    lines = [line for line in said.splitlines() if line.startswith("weft: ")]
    assert len(lines) == 1, said
    return lines[0]


def last_segment(server: Server) -> Path:
    return max((server.data / "log").glob("log-*"))


def written_bytes(segment: Path) -> int:
    """Without the zeros that are reserved behind."""
    return len(segment.read_bytes().rstrip(b"\0"))


@pytest.mark.parametrize("kept", [5, -20], ids=["within the head", "within the record"])
def test_torn_log_tail_is_truncated_and_server_catches_up(cluster: LoopbackServers, kept: int) -> None:
    server = cluster.followers()[0]
    server.kill()
    segment = last_segment(server)
    whole, torn = (
        written_bytes(segment),
        encode_frame(1_000_000, [b"of a write that a crash cut off" * 10])[:kept],
    )
    with segment.open("r+b") as file:
        file.truncate(whole)  # what was reserved behind is lost as well
        file.seek(whole)
        file.write(torn)
    write(cluster.leader(), f"while-torn{kept}")
    back(server)
    assert {"first", f"while-torn{kept}"} <= names(server)
    assert torn not in segment.read_bytes()
    eventually(lambda: written_bytes(segment) > whole, "what it has caught up with is on its disk")


def test_mid_log_corruption_error_gives_file_offset_and_fix(cluster: LoopbackServers) -> None:
    server = cluster.followers()[0]
    for number in range(5):
        write(server, f"before-damage-{number}")
    server.kill()
    segment = last_segment(server)
    sound = segment.read_bytes()
    at = written_bytes(segment) // 2
    segment.write_bytes(sound[:at] + bytes([sound[at] ^ 0xFF]) + sound[at + 1 :])
    damaged = segment.read_bytes()
    line = complaint(server)
    assert str(server.data) in line
    found = re.search(rf"log file {segment.name} is damaged at offset (\d+)", line)
    assert found, line
    assert 0 < int(found[1]) <= at
    assert "nothing was changed; move the data directory aside" in line
    assert segment.read_bytes() == damaged
    segment.write_bytes(sound)
    back(server)
    assert "before-damage-4" in names(server)


def test_a_wrong_operator_key_is_refused(cluster: LoopbackServers, tmp_path: Path) -> None:
    server = cluster.followers()[0]
    server.stop()
    wrong = tmp_path / "wrong.key"
    operator_key.generate_file(wrong)
    flags = server.flags
    at = flags.index("--ca-key-file") + 1
    server.flags = (*flags[:at], str(wrong), *flags[at + 1 :])
    try:
        line = complaint(server)
    finally:
        server.flags = flags
    assert "operator key: the CA's key is encrypted" in line
    assert wrong.read_text().strip() not in line
    back(server)


def test_a_server_of_another_cluster_is_refused(cluster: LoopbackServers) -> None:
    """It has begun a cluster of its own; certificates and keys fit."""
    joins = cluster.joins
    stranger = cluster.add("--bootstrap-expect", "1")
    stranger.start()
    try:
        stranger.until_consistent()
        stranger.stop()
        stranger.flags += joins
        line = complaint(stranger)
        assert re.search(r"to cluster \S+, but this data directory belongs to \S+: check --retry-join", line)
        assert len(cluster.leader().ok("GET", "/v1/status/peers")) == 3
    finally:
        if stranger.running:
            stranger.kill()
        cluster.servers.remove(stranger)


def test_a_peer_with_a_foreign_certificate_is_refused(cluster: LoopbackServers, tmp_path: Path) -> None:
    server = cluster.followers()[0]
    server.stop()
    foreign = peer_tls()(server_name(DATACENTER), "127.0.0.1", "localhost")
    flags = server.flags
    for name, content in (("ca", foreign.roots_pem), ("cert", foreign.chain_pem), ("key", foreign.key_pem)):
        write_private(tmp_path / name, content)
        server.flags += (f"--tls-{name}", str(tmp_path / name))
    before = len(server.log.read_bytes())
    server.spawn()
    try:
        eventually(
            lambda: "CERTIFICATE_VERIFY_FAILED" in server.log.read_bytes()[before:].decode(),
            "it says that the others' certificates are foreign",
        )
        write(cluster.leader(asked=[it for it in cluster.servers if it is not server]), "without-it")
    finally:
        server.kill()
        server.flags = flags
    back(server)
    assert "without-it" in names(server)


@pytest.mark.invariant("durability")
def test_a_full_disk_makes_a_server_step_down_and_refuse_writes(cluster: LoopbackServers) -> None:
    """RLIMIT_FSIZE stands for the disk: a write that would make a file larger fails with EFBIG."""
    leader = cluster.leader()
    others = [server for server in cluster.servers if server is not leader]
    assert leader.process
    full = written_bytes(last_segment(leader)) + 2_000
    limit = ["prlimit", "--pid", str(leader.process.pid)]
    subprocess.run([*limit, f"--fsize={full}:unlimited"], check=True)
    number = 0

    def replaced() -> bool:
        nonlocal number
        number += 1
        write(others[0], f"full-{number}")
        return cluster.leader(asked=others) is not leader

    eventually(replaced, "another server leads")
    assert leader.is_alive
    status, _, body = leader.call("PUT", EXACT.format("refused"), {"Action": "allow"})
    assert status == 500
    assert b"full" in body
    subprocess.run([*limit, "--fsize=unlimited:unlimited"], check=True)
    leader.until_consistent()
    write(leader, "space-again")
    assert {"space-again", "full-1"} <= names(leader)
    assert "refused" not in names(leader)
