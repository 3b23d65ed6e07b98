"""Three servers over real TCP and TLS: they elect, replicate, forward, and lose a minority without a loss."""

import asyncio
import errno
import shutil
import threading
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from registry.catalog import upgrade_gate
from registry.catalog.cross_table.registrations import deregister_node, register
from registry.catalog.tables.cluster_version import COMMAND_VERSION, PREVIOUS_VERSION
from registry.catalog.tables.intentions import INTENTIONS, WATCH_INTENTIONS, set_intention
from registry.catalog.tables.kv import set_kv
from registry.errors import (
    DiskFull,
    NotFound,
    NotReady,
    OutcomeUnknown,
    RetryLater,
    ServerTooOld,
    UnknownCommand,
)
from registry.raft.config import Member
from registry.raft.errors import ChangeRefused
from registry.replica import limits, listener
from registry.replica.member_rules import Join
from registry.replica.replica import Replica
from tests.support.control_plane import catalog
from tests.support.control_plane.catalog import intention, stamp
from tests.support.control_plane.cluster import InProcess, peer_tls, running_cluster
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.kernel.errors import DataDirProblem
from weft.pb.catalog.v1.command_pb2 import Command


def _write(name: str) -> Any:
    return set_intention(stamp(), intention(name, "db"))


def _names(replica: Replica) -> set[str]:
    return {row.source for row in replica.view()[INTENTIONS].values()}


async def _fill(server: Replica, count: int, name: str = "fill") -> None:
    for start in range(0, count, 50):
        numbers = range(start, min(start + 50, count))
        await asyncio.gather(*(server.propose(_write(f"{name}-{number}")) for number in numbers))


async def _followers(cluster: InProcess) -> list[Replica]:
    leader = await cluster.leader()
    return [it for it in cluster.servers if it is not leader]


@pytest.mark.parametrize("count", [3, 5])
async def test_write_to_any_server_is_visible_locally_and_replicates_to_all(count: int) -> None:
    async with running_cluster(count) as cluster:
        await cluster.leader()
        for number, server in enumerate(cluster.servers):
            result = await server.propose(_write(f"s{number}"))
            assert server.view().index >= result.index
            assert f"s{number}" in _names(server)
        with pytest.raises(NotFound):
            await cluster.servers[-1].propose(deregister_node(stamp(), "nope"))
        for server in cluster.servers:
            for consistent in (False, True):
                await server.read_index(consistent=consistent)
                assert len(_names(server)) == count
        assert len({server.status().leader for server in cluster.servers}) == 1
        assert len({server.cluster_id for server in cluster.servers}) == 1


@pytest.mark.system
async def test_acknowledged_writes_survive_leader_crash(tmp_path: Path) -> None:
    async with running_cluster(3, tmp_path) as cluster:
        leader = await cluster.leader()
        answered: set[str] = set()
        ending = asyncio.Event()

        async def write(server: Replica, writer: int) -> None:
            number = 0
            while not ending.is_set():
                name = f"w{writer}-{number}"
                await server.propose(_write(name))
                answered.add(name)
                number += 1

        others = [it for it in cluster.servers if it is not leader]
        writers = [asyncio.ensure_future(write(others[it % 2], it)) for it in range(4)]
        await until(lambda: len(answered) > 50, "writes are answered")
        await cluster.kill(leader)
        before = len(answered)
        await cluster.leader(among=others)
        await until(lambda: len(answered) > before + 50, "writes are answered again")
        ending.set()
        await asyncio.gather(*writers)
        for server in others:
            await server.read_index(consistent=True)
            assert answered <= _names(server)
        again = await cluster.start(cluster.servers.index(leader), leader.address)
        await again.read_index()
        assert answered <= _names(again)


@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
async def test_restarted_server_recovers_last_write_without_leader(tmp_path: Path, is_killed: bool) -> None:
    async with running_cluster(3, tmp_path) as cluster:
        leader = await cluster.leader()
        follower = next(it for it in cluster.servers if it is not leader)
        index = (await follower.propose(_write("last"))).index
        if is_killed:
            await until(lambda: follower._driver.entries.hard_state().commit == index, "the index is stored")
        await (cluster.kill(follower) if is_killed else follower.close())
        for server in cluster.servers:
            await server.close()
        again = await cluster.start(cluster.servers.index(follower), follower.address)
        assert (_names(again), again.status().leader) == ({"last"}, "")


async def test_leader_transfers_leadership_on_shutdown(virtual_clock) -> None:
    async with running_cluster(3, election_ticks=500) as cluster:
        await cluster.leader()
        followers = await _followers(cluster)
        with virtual_clock.within(5):  # an election without it would take ten seconds at least
            await (await cluster.leader()).close()
            await cluster.leader(among=followers)
        await followers[0].propose(_write("after"))
        assert _names(followers[0]) == {"after"}


async def test_leader_that_cannot_accept_its_peers_hands_over(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_cluster(3) as cluster:
        leader = await cluster.leader()
        loop = asyncio.get_running_loop()
        accept = loop.sock_accept

        async def without_descriptors(bound):
            if bound is leader._transport._listener._socket:
                raise OSError(errno.EMFILE, "Too many open files")
            return await accept(bound)

        monkeypatch.setattr(loop, "sock_accept", without_descriptors)
        await cluster.servers[1].identify(leader.address)  # ends the accept that is under way
        await until(lambda: not leader.status().is_leader, "it has handed over")
        assert await cluster.leader() is not leader


async def test_leadership_is_transferred_on_demand_from_any_server() -> None:
    async with running_cluster(3) as cluster:
        leader, followers = await cluster.leader(), await _followers(cluster)
        assert await followers[0].membership.transfer(followers[1].server_id) == followers[1].server_id
        await until(lambda: followers[1].status().is_leader, "the successor leads")
        for server in cluster.servers:  # as when the first answer was lost
            assert await server.membership.transfer(followers[1].server_id) == followers[1].server_id
        await leader.propose(_write("after"))


@pytest.mark.invariant("consistency")
async def test_partitioned_leader_serves_no_reads_or_writes() -> None:
    async with running_cluster(3) as cluster:
        leader, others = await cluster.leader(), await _followers(cluster)
        await leader.propose(_write("before"))
        heal = cluster.isolate(leader)
        reads = [asyncio.ensure_future(leader.read_index(consistent=it)) for it in (True, False)]
        write = asyncio.ensure_future(leader.propose(_write("during")))
        await cluster.leader(among=others)
        await others[0].propose(_write("elsewhere"))
        # A lease read that was answered was answered before another could lead.
        assert not reads[0].done() and not write.done()
        reads.append(asyncio.ensure_future(leader.read_index()))
        await until(lambda: not leader.status().is_leader, "it steps down")
        heal()
        assert (await asyncio.wait_for(write, 20)).index > 0
        await asyncio.gather(*reads)
        assert {"before", "during", "elsewhere"} <= _names(leader)


async def test_write_forwarded_to_hung_leader_completes_under_new_leader() -> None:
    """Its connection stays up, as that of a stopped process does."""
    async with running_cluster(3) as cluster:
        leader = await cluster.leader()
        follower, _ = await _followers(cluster)
        held: list[object] = []
        leader.handle_call = lambda call, reply: held.append(call)  # type: ignore[method-assign]
        write = asyncio.ensure_future(follower.propose(_write("held")))
        await until(lambda: held, "the write is with the leader")
        heal = cluster.isolate(leader)
        result = await asyncio.wait_for(write, limits.PROPOSE_TIMEOUT_S)
        assert follower.view().index >= result.index
        assert "held" in _names(follower)
        heal()


async def test_a_retry_with_the_same_request_id_is_applied_once_across_leaders() -> None:
    async with running_cluster(3) as cluster:
        leader, others = await cluster.leader(), await _followers(cluster)
        command = _write("once")
        first = await leader.propose(command)
        await cluster.kill(leader)
        await cluster.leader(among=others)
        assert [(await it.propose(command)).index for it in others] == [first.index] * 2


@pytest.mark.system
async def test_adding_and_removing_server_under_load_fails_no_write(
    tmp_path: Path,
) -> None:
    async with running_cluster(3, tmp_path, snapshot_after_bytes=10_000) as cluster:
        leader = await cluster.leader()
        await _fill(leader, 400)
        leader._driver.entries.compact(leader._driver.entries.snapshot())
        ending = asyncio.Event()
        gone, *staying = [it for it in cluster.servers if it is not leader] + [leader]

        async def write(writer: int) -> int:
            number = 0
            while not ending.is_set():
                await staying[writer % 2].propose(_write(f"w{writer}-{number}"))
                number += 1
            return number

        writers = [asyncio.ensure_future(write(it)) for it in range(4)]
        new = await cluster.start()
        assert not new.initialised
        await new.join(staying[0].address)
        await until(
            lambda: any(it.id == new.server_id and it.voter for it in leader.membership.members()),
            "the new server votes",
        )
        await new.membership.remove(gone.server_id)
        ending.set()
        assert all(await asyncio.gather(*writers))
        await new.read_index()
        await leader.read_index()
        assert _names(new) == _names(leader)
        assert gone.server_id not in {it.id for it in new.membership.members()}
        again = await cluster.restart(3)
        await again.read_index()
        assert _names(again) == _names(leader)


async def test_server_removal_succeeds_when_first_response_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_cluster(3) as cluster:
        asking, gone = await _followers(cluster)

        async def lose_answer(server_id, call):
            answer = await Replica.call(asking, server_id, call)
            if call.HasField("change") and answer.outcome == answer.APPLIED:
                monkeypatch.undo()
                raise OutcomeUnknown("the connection ended")
            return answer

        monkeypatch.setattr(asking, "call", lose_answer)
        await asking.membership.remove(gone.server_id)
        assert gone.server_id not in {it.id for it in asking.membership.members()}


async def test_a_follower_that_was_away_for_long_catches_up_by_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "ENTRIES_KEPT", 0)
    async with running_cluster(3, tmp_path, snapshot_after_bytes=20_000) as cluster:
        leader, others = await cluster.leader(), await _followers(cluster)
        await _fill(leader, 20, "early")
        waiting = asyncio.ensure_future(others[0].wait([WATCH_INTENTIONS], 10**9, 60.0))
        heal = cluster.isolate(others[0])
        await _fill(leader, 600)
        await until(lambda: leader._driver.entries.first_index() > 100, "the log is compacted")
        assert others[0].view().index < 100
        heal()
        await until(lambda: len(_names(others[0])) == 620, "it has caught up")
        assert others[0]._driver.entries.snapshot().index > 100
        waiting.cancel()
        assert any("snapshot-" in it.name for it in _log_of(cluster, others[0]).iterdir())
        await cluster.restart(cluster.servers.index(others[0]))
        again = next(it for it in cluster.servers if it.server_id == others[0].server_id)
        await again.read_index()
        assert len(_names(again)) == 620


def _log_of(cluster: InProcess, server: Replica) -> Path:
    assert cluster.base
    return cluster.base / f"server-{cluster.servers.index(server)}" / "log"


@pytest.mark.invariant("durability")
async def test_leader_with_full_disk_steps_down_and_writes_continue(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_cluster(3) as cluster:
        leader, others = await cluster.leader(), await _followers(cluster)

        def full(_entries: object, _state: object) -> int:
            raise DiskFull("the disk with the data directory is full; free up space, then retry")

        monkeypatch.setattr(leader._store.wal, "append", full)
        with pytest.raises((DiskFull, OutcomeUnknown)):
            await leader.propose(_write("one"))
        await cluster.leader(among=others)
        await others[0].propose(_write("two"))
        with pytest.raises(DiskFull, match="free up space"):
            await leader.propose(_write("three"))
        monkeypatch.undo()
        await until(lambda: "two" in _names(leader), "it follows again")
        await leader.propose(_write("four"))


@pytest.mark.invariant("durability")
async def test_ready_batches_complete_in_order_when_disk_is_full(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """One with nothing to write may come between the write that failed and what is done about it."""
    async with running_cluster(3) as cluster:
        leader, others = await cluster.leader(), await _followers(cluster)
        driver = leader._driver
        written = driver._on_written

        def full(_entries: object, _state: object) -> int:
            raise DiskFull("the disk with the data directory is full; free up space, then retry")

        def written_and_more(*arguments: Any) -> None:
            written(*arguments)
            driver.tick(10)  # heartbeats

        monkeypatch.setattr(driver, "_on_written", written_and_more)
        monkeypatch.setattr(leader._store.wal, "append", full)
        with pytest.raises((DiskFull, OutcomeUnknown)):
            await leader.propose(_write("one"))
        await cluster.leader(among=others)
        monkeypatch.undo()
        await others[0].propose(_write("two"))
        await until(lambda: "two" in _names(leader), "it follows again")


@pytest.mark.invariant("durability")
async def test_a_failed_sync_stops_that_server_only() -> None:
    async with running_cluster(3) as cluster:
        leader, others = await cluster.leader(), await _followers(cluster)

        def broken(_entries: object, _state: object) -> int:
            raise OSError(errno.EIO, "Input/output error")

        leader._store.wal.append = broken  # type: ignore[assignment, method-assign]
        with pytest.raises((OutcomeUnknown, NotReady)):
            await leader.propose(_write("one"))
        assert isinstance(await leader.wait_failed(), OSError)
        await cluster.leader(among=others)
        await others[0].propose(_write("two"))


@pytest.mark.invariant("versions")
async def test_an_unknown_command_halts_every_server_that_meets_it() -> None:
    async with running_cluster(3) as cluster:
        leader = await cluster.leader()
        leader._driver.node.propose([Command(version=99).SerializeToString()])
        unknown_at = leader._driver.node.status().last_index
        leader._driver.schedule_poll()
        # The last server meets the command only if a leader announces the commit before it halts.
        halts = [asyncio.ensure_future(it.wait_failed()) for it in cluster.servers]
        await until(lambda: sum(it.done() for it in halts) >= 2, "a majority has halted")
        for server, halt in zip(cluster.servers, halts, strict=True):
            assert halt.cancel() or isinstance(halt.result(), UnknownCommand)
            assert server.view().index < unknown_at


@pytest.mark.invariant("consistency")
async def test_server_with_wiped_disk_rejoins_under_new_id(tmp_path: Path) -> None:
    async with running_cluster(3, tmp_path) as cluster:
        leader, others = await cluster.leader(), await _followers(cluster)
        await _fill(leader, 30)
        lost, number = others[0], cluster.servers.index(others[0])
        await lost.close()
        shutil.rmtree(_log_of(cluster, lost))
        with pytest.raises(DataDirProblem, match=r"log of server .* is missing.*move the whole directory"):
            await cluster.start(number, lost.address)
        shutil.rmtree(tmp_path / f"server-{number}")
        new = await cluster.start(number, lost.address)
        assert new.server_id != lost.server_id
        await new.join(others[1].address)
        await until(lambda: len(_names(new)) == 30, "it has caught up")
        await until(
            lambda: (
                {it.id for it in leader.membership.members() if it.voter}
                == {it.server_id for it in cluster.servers}
            ),
            "it votes in place of the lost one",
        )


async def test_a_leaders_appends_and_heartbeats_do_not_wait_for_its_disk(tmp_path: Path) -> None:
    """Thesis 10.2.1: followers have the entry while the leader's own sync is under way; no answer yet."""
    async with running_cluster(3, tmp_path) as cluster:
        leader, others = await cluster.leader(), await _followers(cluster)
        allowed, wal = threading.Event(), leader._store.wal
        append = wal.append

        def slow(entries: Any, hard_state: Any) -> int:
            assert allowed.wait(20)
            return append(entries, hard_state)

        wal.append = slow  # type: ignore[method-assign]
        wal.start_append = lambda *_: False  # type: ignore[method-assign]
        before = leader._driver.entries.last_index()
        write = asyncio.ensure_future(leader.propose(_write("one")))
        await until(
            lambda: all(it._driver.entries.last_index() > before for it in others), "the others have it"
        )
        term = leader.status().term
        await asyncio.sleep(2 * limits.TICK_S * limits.ELECTION_TICKS)  # longer than any election timeout
        assert leader.status().is_leader and leader.status().term == term
        assert not write.done() and leader._driver.entries.last_index() == before
        allowed.set()
        await write


async def test_moved_server_updates_its_membership_address(tmp_path: Path) -> None:
    async with running_cluster(3, tmp_path) as cluster:
        leader, others = await cluster.leader(), await _followers(cluster)
        number = cluster.servers.index(others[0])
        await others[0].close()
        moved = await cluster.start(number)
        assert moved.address != others[0].address
        await until(
            lambda: moved.address in {it.address for it in leader.membership.members()}, "it is known"
        )
        await moved.propose(_write("from-there"))


async def test_bootstrapping_twice_is_refused() -> None:
    async with running_cluster(1) as cluster:
        [server] = cluster.servers
        await cluster.leader()
        with pytest.raises(ChangeRefused, match="belongs to a cluster already"):
            await server.bootstrap([Member(server.server_id, server.address)])
        assert (await server.propose(_write("one"))).index == 2


async def test_unbootstrapped_server_rejects_writes() -> None:
    cluster = InProcess(peer_tls(), None, {})
    server = await cluster.start()
    try:
        with pytest.raises(NotReady, match="belongs to no cluster yet"):
            await server.propose(_write("one"))
        assert (await server.identify(server.address)).cluster_id == ""
    finally:
        await server.close()


async def test_longest_event_loop_stall_is_recorded(virtual_clock) -> None:
    async with running_cluster(1) as cluster:
        virtual_clock.advance(0.1)
        await until(lambda: cluster.servers[0].longest_stall_s > 0.05, "the stall was noticed")


async def _register(cluster: InProcess, server: Replica, name: str, version: int) -> None:
    row = replace(catalog.server(server.server_id, version), node=name)
    command = register(stamp(), catalog.node(name), [row])
    command.version = PREVIOUS_VERSION
    await (await cluster.leader()).propose(command)


def _last_version(server: Replica) -> int:
    return Command.FromString(next(server.newest_commands())).version


@pytest.fixture
def intentions_are_new(monkeypatch):
    terms = upgrade_gate.previous_terms() - {("Command", "set_intention")}
    monkeypatch.setattr(upgrade_gate, "previous_terms", lambda: terms)


@pytest.mark.invariant("versions")
@pytest.mark.parametrize("via", ["leader", "follower"])
async def test_version_rises_only_after_the_last_server_has_registered_it(intentions_are_new, via) -> None:
    async with running_cluster(2) as cluster:
        leader = await cluster.leader()
        [follower] = await _followers(cluster)
        server = leader if via == "leader" else follower
        await _register(cluster, follower, "old", PREVIOUS_VERSION)
        await server.propose(set_kv(stamp(), "key"))
        assert _last_version(leader) == PREVIOUS_VERSION
        with pytest.raises(ServerTooOld, match="but old may still run"):
            await server.propose(_write("new"))
        await _register(cluster, follower, "old", COMMAND_VERSION)
        await server.read_index()
        await server.propose(_write("new"))
        assert _last_version(leader) == COMMAND_VERSION


@pytest.mark.invariant("versions")
async def test_handshake_shows_a_rollback_before_the_catalog_does(monkeypatch) -> None:
    monkeypatch.setattr(listener, "COMMAND_VERSION", PREVIOUS_VERSION)
    async with running_cluster(2) as cluster:
        leader = await cluster.leader()
        [follower] = await _followers(cluster)
        await _register(cluster, follower, "back", COMMAND_VERSION)
        await leader.propose(_write("a"))
        assert _last_version(leader) == PREVIOUS_VERSION


@pytest.mark.invariant("versions")
async def test_leader_lowers_the_version_of_a_follower_that_knows_less() -> None:
    async with running_cluster(2) as cluster:
        leader = await cluster.leader()
        [follower] = await _followers(cluster)
        leader.peer_version = lambda _: PREVIOUS_VERSION
        await follower.propose(_write("a"))
        assert _last_version(leader) == PREVIOUS_VERSION


async def test_unreachable_learner_blocks_no_write_of_an_upgraded_cluster(intentions_are_new) -> None:
    async with running_cluster(1) as cluster:
        leader = await cluster.leader()
        await leader.propose(set_kv(stamp(), "key"))
        await leader.membership.request(Join("behind-a-firewall", f"127.0.0.1:{free_port()}"))
        await leader.propose(_write("new"))
        assert _names(leader) == {"new"}


@pytest.mark.invariant("versions")
async def test_link_to_a_server_that_is_too_old_carries_nothing(monkeypatch) -> None:
    monkeypatch.setattr(listener, "COMMAND_VERSION", PREVIOUS_VERSION - 1)
    async with running_cluster(1) as cluster:
        leader = await cluster.leader()
        old = await cluster.start()
        assert (await leader.identify(old.address)).is_too_old
        await old.join(leader.address)
        await until(lambda: leader.peer_version(old.server_id), "the handshake is done")
        await asyncio.sleep(5)
        assert not old.initialised


async def test_leaders_reason_to_retry_reaches_the_follower(monkeypatch) -> None:
    async with running_cluster(2) as cluster:
        [follower] = await _followers(cluster)
        await follower.propose(_write("first"))
        monkeypatch.setattr(limits, "PENDING_COMMANDS_MAX", 0)
        monkeypatch.setattr(limits, "PROPOSE_TIMEOUT_S", 0)
        with pytest.raises(RetryLater, match="too many writes"):
            await follower.propose(_write("second"))
