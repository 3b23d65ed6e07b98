"""Servers that come and go while clients write at a steady rate: no write may fail."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.e2e.cluster.server_process import FREQUENT_SNAPSHOTS
from tests.e2e.cluster.writers import Writers, stored, writing
from tests.support.real_processes.servers import Server, founders
from tests.support.waiting import eventually


@dataclass
class Phases:
    """How fast was written, and how slow the slowest write was, while this and that was done."""

    writers: Writers

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        first, began = len(self.writers.waits_s), time.monotonic()
        yield
        took_s, waits_s = time.monotonic() - began, sorted(self.writers.waits_s[first:])
        p99_s = waits_s[len(waits_s) * 99 // 100] if waits_s else 0.0
        print(
            f"{name}: {len(waits_s)} writes in {took_s:.1f} s, {len(waits_s) / took_s:.0f}/s, "
            f"p99 {p99_s * 1e3:.0f} ms, slowest {max(waits_s, default=0.0) * 1e3:.0f} ms"
        )


async def test_adding_and_removing_servers_fails_no_write(
    tmp_path: Path,
) -> None:
    with founders(tmp_path, 3, FREQUENT_SNAPSHOTS).started(at_once=True) as cluster:
        leader = await asyncio.to_thread(cluster.leader)
        gone = next(server for server in cluster.servers if server is not leader)
        staying = [server for server in cluster.servers if server is not gone]
        async with writing(staying) as writers:
            phases = Phases(writers)
            with phases.phase("before"):
                await asyncio.to_thread(_until_written, writers, 2_000)
            with phases.phase("join"):
                joined = cluster.add(*cluster.joins)
                joined.weft = FREQUENT_SNAPSHOTS
                await asyncio.to_thread(joined.start)
                await asyncio.to_thread(_until_voter, leader, joined)
            with phases.phase("removal"):
                path = f"/v1/operator/raft/peer?address={gone.address}"
                await asyncio.to_thread(leader.ok, "DELETE", path)
                await asyncio.to_thread(_until_written, writers, len(writers.written) + 1_000)
        print(f"{len(writers.written)} writes, failed {len(writers.failed)}")
        assert writers.failed == []
        assert "snapshot installed" in joined.said()
        for server in (*staying, joined):
            assert await asyncio.to_thread(stored, server) == writers.written
        assert "was removed from its cluster" in await asyncio.to_thread(_last_words, gone)
        for server in (*staying, joined):
            await asyncio.to_thread(server.stop)


def _until_written(writers: Writers, count: int) -> None:
    eventually(lambda: len(writers.written) >= count or writers.failed, f"{count} writes are answered")


def _until_voter(leader: Server, joined: Server) -> None:
    def votes() -> bool:
        assert joined.is_alive, joined.said()
        rows = leader.ok("GET", "/v1/operator/raft/configuration?stale")["Servers"]
        return any(row["Address"] == joined.address and row["Voter"] for row in rows)

    eventually(votes, "the new server is a voter")
    joined.until_consistent()


def _last_words(server: Server) -> str:
    eventually(lambda: not server.is_alive, "the removed server ends")
    assert server.exit_code() != 0
    return server.said()
