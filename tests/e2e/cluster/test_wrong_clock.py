"""Three servers whose log a released version has moved ahead, and then a leader whose clock jumps."""

import json
import os
import sys
from contextlib import ExitStack, closing
from datetime import datetime
from pathlib import Path

import pytest

from tests.support.faults.clocks import DAY_S
from tests.support.other_programs.etcd import running_etcd
from tests.support.real_processes.released import ADD_MISSING, SECOND_RELEASE, released_source
from tests.support.real_processes.servers import Server, prepare
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from weft.kernel.clock import utc_now

BEGIN = """
import os, sys, time
real = time.time
time.time = lambda: real() + os.stat({clock!r}).st_mtime
sys.path[0] = {source!r}
from weft.cli import main
sys.exit(main())
"""


def clock_of(server: Server) -> Path:
    """The file's time says how far the server's clock is ahead."""
    return server.folder / f"{server.name}.clock"


def set_clock(server: Server, ahead_s: int) -> None:
    clock_of(server).touch()
    os.utime(clock_of(server), (ahead_s, ahead_s))


def start(server: Server, source: Path) -> None:
    begin = BEGIN.format(clock=str(clock_of(server)), source=str(source))
    server.weft = (sys.executable, "-c", ADD_MISSING + begin)
    server.start()


def signs(server: Server, service: str) -> bool:
    status, _, body = server.call("GET", f"/v1/agent/connect/ca/leaf/{service}")
    return status == 200 and datetime.fromisoformat(json.loads(body)["ValidAfter"]) <= utc_now()


@pytest.mark.invariant("clocks")
@pytest.mark.parametrize(
    "engine", ["raft", pytest.param("etcd", marks=[pytest.mark.peer("etcd"), pytest.mark.long])]
)
def test_cluster_recovers_from_wrong_clocks(tmp_path: Path, engine: str) -> None:
    with ExitStack() as stack:
        flags: tuple[str, ...] = ("--bootstrap-expect=3",)
        if engine == "etcd":
            flags = ("--consensus", stack.enter_context(running_etcd(tmp_path / "etcd")).url("weft"))
        cluster = stack.enter_context(closing(prepare(tmp_path)))
        released = released_source(tmp_path, SECOND_RELEASE)
        for server in [cluster.add(*flags) for _ in range(3)]:
            server.flags += tuple(f"--retry-join={it.address}" for it in cluster.servers if engine == "raft")
            set_clock(server, 0)
            start(server, released)
        cluster.when_ready()
        leader = cluster.leader()
        set_clock(leader, 200 * DAY_S)
        leader.ok("PUT", "/v1/connect/ca/configuration?rotate", {})
        eventually(lambda: len(leader.ok("GET", "/v1/connect/ca/roots")["Roots"]) == 2, "a new root")
        set_clock(leader, 0)
        assert not signs(leader, "web")
        for server in cluster.servers:
            server.stop()
        for server in cluster.servers:
            start(server, PROJECT)
        eventually(lambda: signs(cluster.leader(), "web"), "the CA signs")

        leader = cluster.leader()
        set_clock(leader, 4 * DAY_S)
        leader.ok("PUT", "/v1/kv/a", b"1")
        eventually(lambda: cluster.leader() is not leader, "another server leads")
        eventually(lambda: signs(leader, "orders"), "the CA signs")
        assert "this server's clock differs from the cluster's" in leader.said()
        assert sum(it.said().count("reset to the leader") for it in cluster.servers) == 1
