"""Servers whose disks are full still serve backups, and their agents turn to other servers."""

import json
import resource
from pathlib import Path
from typing import Any

import pytest

from tests.support.real_processes.agents import connected, make_agent, when_known
from tests.support.real_processes.servers import TOKEN, Server, running_servers
from tests.support.waiting import eventually
from weft_cli.program import run

Capture = pytest.CaptureFixture[str]
MANAGEMENT = {"Policies": [{"Name": "global-management"}]}
VALUE = b"v" * 200_000


def fill(server: Server) -> None:
    """No file of the process grows any more: neither its log nor its audit log."""
    resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, (1, resource.RLIM_INFINITY))


def weft(server: Server, *words: object, token: str = TOKEN) -> int:
    return run([*map(str, words), "--http-addr", server.told["http"], "--token", token])


def keys_in(file: Path, capsys: Capture) -> int:
    capsys.readouterr()
    assert run(["snapshot", "inspect", str(file), "--format", "json"]) == 0
    rows: dict[str, Any] = json.loads(capsys.readouterr().out)["Rows"]
    return rows.get("kv", 0)


def test_single_server_with_full_disk_serves_snapshot_to_any_management_token(
    tmp_path: Path, capsys: Capture
) -> None:
    with running_servers(tmp_path, 1) as cluster:
        (server,) = cluster.servers
        token = server.ok("PUT", "/v1/acl/token", MANAGEMENT)["SecretID"]
        server.ok("PUT", "/v1/kv/a", VALUE)
        fill(server)
        assert server.call("PUT", "/v1/kv/b", VALUE)[0] == 500
        assert weft(server, "snapshot", "save", tmp_path / "a.snap", token=token) == 0
        assert not capsys.readouterr().err
        assert weft(server, "backup", tmp_path / "backup", token=token) == 0
        assert "failed to record its time" in capsys.readouterr().err
        assert keys_in(tmp_path / "backup" / "backup.snap", capsys) == 1


def test_server_with_full_disk_serves_newest_snapshot_in_cluster(tmp_path: Path, capsys: Capture) -> None:
    with running_servers(tmp_path, 3) as cluster:
        leader, (behind, other) = cluster.leader(), cluster.followers()
        revoked = leader.ok("PUT", "/v1/acl/token", MANAGEMENT)
        eventually(lambda: behind.call("GET", "/v1/snapshot", token=revoked["SecretID"])[0] == 200, "known")
        fill(behind)
        leader.ok("PUT", "/v1/kv/a", VALUE)
        leader.ok("DELETE", f"/v1/acl/token/{revoked['AccessorID']}")
        eventually(lambda: behind.call("GET", "/v1/kv/a")[0] == 500, "the disk is full")
        assert weft(behind, "backup", tmp_path / "first") == 0
        assert "no leader has confirmed" not in capsys.readouterr().err
        assert keys_in(tmp_path / "first" / "backup.snap", capsys) == 1
        assert behind.call("GET", "/v1/snapshot", token=revoked["SecretID"])[0] == 403

        leader.ok("PUT", "/v1/kv/b", VALUE)
        fill(other)
        fill(leader)
        leader.call("PUT", "/v1/kv/c", VALUE)
        assert weft(behind, "backup", tmp_path / "second") == 0
        assert "no leader has confirmed" in capsys.readouterr().err
        assert keys_in(tmp_path / "second" / "backup.snap", capsys) == 2
        assert behind.call("GET", "/v1/snapshot", token=revoked["SecretID"])[0] != 200


@pytest.mark.parametrize("audit", ["refuse", "continue"])
def test_agent_fails_over_from_server_with_full_disk(tmp_path: Path, audit: str, monkeypatch) -> None:
    monkeypatch.setenv("WEFT_AUDIT_ON_FAILURE", audit)
    with running_servers(tmp_path, 3) as cluster:
        agent = make_agent(cluster, "a1")
        agent.start()
        try:
            when_known(cluster, agent.name)
            (full,) = eventually(lambda: len(it := connected(cluster, agent)) == 1 and it, "one link")
            fill(full)
            eventually(lambda: b"free up space" in full.call("PUT", "/v1/kv/a", VALUE)[2], "the disk is full")
            other = next(it for it in cluster.servers if it is not full)
            eventually(lambda: other.call("PUT", "/v1/kv/a", b"")[0] == 200, "another server takes writes")
            assert agent.ok("PUT", "/v1/kv/b?cas=0", b"once") is True
        finally:
            agent.kill()
