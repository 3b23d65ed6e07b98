"""The management token is replaced in the file that servers share, in a rolling restart."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.real_processes.servers import TOKEN, LoopbackServers, running_servers
from tests.support.waiting import eventually

NEW = "c2b0f6de-53f4-4d0c-8a3e-6a4c1f0d2b11"


def answers(cluster: LoopbackServers, token: str) -> set[int]:
    """Of all servers that run: 200, 403, and 500 while there is no leader."""
    return {server.call("GET", "/v1/acl/tokens", token=token)[0] for server in cluster.running}


def test_token_rotation_keeps_access_and_invalidates_old_token(tmp_path: Path) -> None:
    with running_servers(tmp_path, 3) as cluster:
        (tmp_path / "token").write_text(NEW + "\n")
        for server in [*cluster.followers(), cluster.leader()]:
            assert 403 not in answers(cluster, TOKEN)
            server.stop()
            server.start()
            eventually(lambda: answers(cluster, NEW) == {200}, "the new one works on all")
        eventually(lambda: answers(cluster, TOKEN) == {403}, f"the old one ends\n{cluster.said()}")
        assert 403 not in answers(cluster, NEW)
        assert TOKEN not in cluster.said()
        assert NEW not in cluster.said()


def test_lagging_server_never_rejects_committed_token(tmp_path: Path) -> None:
    with running_servers(tmp_path, 3) as cluster:
        leader, (first, second) = cluster.leader(), cluster.followers()
        for _ in range(20):
            secret = leader.ok("PUT", "/v1/acl/token", {})["SecretID"]
            assert first.call("GET", "/v1/acl/token/self", token=secret)[0] == 200
        for server in cluster.servers:
            server.kill()
        first.start()
        with ThreadPoolExecutor() as pool:
            early = pool.submit(first.call, "GET", "/v1/acl/token/self", token=secret)
            second.start()
            assert early.result()[0] in (200, 500)  # 500: the election took too long
