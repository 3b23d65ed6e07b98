"""Snapshots to followers that are too far behind (§7), in chunks."""

from registry.raft.config import Config
from registry.raft.limits import Limits
from registry.raft.memory import MemoryStorage
from registry.raft.messages import (
    Append,
    AppendReply,
    HeartbeatReply,
    InstallSnapshot,
    SnapshotMeta,
    SnapshotReply,
)
from tests.support.control_plane.raft import Lone, RaftGroup, filled

LIMITS = Limits(chunk_bytes_max=4)
META = SnapshotMeta(5, 2, Config.from_ids("abc"))


def chunk(
    offset: int, data: bytes, done: bool = False, meta: SnapshotMeta = META, from_: str = "b"
) -> InstallSnapshot:
    return InstallSnapshot(from_, "a", 2, meta, offset, data, done, 1)


def compacted() -> Lone:
    """A leader in term 2 with a snapshot of index 5 and the entries 6 (its no-op) on; b is at 0."""
    storage = filled([1] * 5)
    storage.compact(SnapshotMeta(5, 1, Config.from_ids("abc")), b"0123456789")
    lone = Lone(storage, limits=LIMITS)
    lone.lead()
    lone.sent()
    lone.step(AppendReply("c", "a", 2, 6, False, 0, 0, 0, 1))
    return lone


def chunks(
    lone: Lone, *messages: AppendReply | SnapshotReply | HeartbeatReply
) -> list[tuple[int, bytes, bool]]:
    found = lone.step(*messages)
    return [(m.offset, m.chunk, m.done) for m in found if isinstance(m, InstallSnapshot) and m.to == "b"]


def lost() -> AppendReply:
    return AppendReply("b", "a", 2, 5, True, 0, 0, 0, 1)


def wants(offset: int, index: int = 5) -> SnapshotReply:
    return SnapshotReply("b", "a", 2, index, offset, 1)


# The leader's side


def test_follower_behind_compacted_log_receives_snapshot_in_chunks() -> None:
    lone = compacted()
    assert chunks(lone, lost()) == [(0, b"0123", False)]
    assert lone.node.snapshots_in_use() == {5}
    assert chunks(lone, wants(4)) == [(4, b"4567", False)]
    assert chunks(lone, wants(8)) == [(8, b"89", True)]
    found = lone.step(AppendReply("b", "a", 2, 5, False, 0, 0, 5, 1))
    assert [(m.prev_index, len(m.entries)) for m in found if isinstance(m, Append)] == [(5, 1)]
    assert lone.node.snapshots_in_use() == set()


def test_a_chunk_without_an_answer_is_sent_again_after_an_election_timeout() -> None:
    lone = compacted()
    chunks(lone, lost())
    for _ in range(9):
        lone.node.tick()
        assert chunks(lone, HeartbeatReply("b", "a", 2, 0, 1)) == []
    lone.node.tick()
    assert chunks(lone) == [(0, b"0123", False)]


def test_leader_resumes_snapshot_at_offset_follower_requests() -> None:
    lone = compacted()
    chunks(lone, lost())
    assert chunks(lone, wants(8)) == [(8, b"89", True)]
    assert chunks(lone, wants(0)) == [(0, b"0123", False)]
    assert chunks(lone, wants(4, index=3)) == []  # of another snapshot


def test_transfer_restarts_with_newer_snapshot_after_compaction() -> None:
    lone = compacted()
    chunks(lone, lost())
    lone.member.storage.compact(SnapshotMeta(6, 2, Config.from_ids("abc")), b"abcdef")
    assert chunks(lone, wants(4)) == [(0, b"abcd", False)]
    assert chunks(lone, wants(4, index=6)) == [(4, b"ef", True)]


def test_an_empty_snapshot_is_one_chunk() -> None:
    lone = compacted()
    lone.member.storage.compact(SnapshotMeta(6, 2, Config.from_ids("abc")), b"")
    assert chunks(lone, lost()) == [(0, b"", True)]


# The follower's side


def test_snapshot_chunk_is_persisted_before_it_is_acknowledged() -> None:
    lone = Lone(filled([1]))
    lone.node.step(chunk(0, b"0123"))
    plan = lone.node.ready()
    assert plan and [c.offset for c in plan.chunks] == [0]
    assert SnapshotReply("a", "b", 2, 5, 4, 1) in plan.messages
    assert plan.install is None


def test_last_chunk_installs_snapshot_and_triggers_append_reply() -> None:
    lone = Lone(filled([1]))
    (answer,) = lone.step(chunk(0, b"0123"))
    assert isinstance(answer, SnapshotReply)
    lone.node.step(chunk(4, b"45", done=True))
    plan = lone.node.ready()
    assert plan and plan.install == META and plan.must_sync and plan.entries == ()
    (answer,) = lone.member.carry_out(plan)
    assert answer == AppendReply("a", "b", 2, 5, False, 0, 0, 5, 1)
    assert lone.member.storage._encoded == b"012345"
    status = lone.node.status()
    assert (status.commit, status.last_index, status.durable_index) == (5, 5, 5)


def test_out_of_order_chunk_is_answered_with_expected_offset() -> None:
    lone = Lone(filled([1]))
    assert lone.step(chunk(4, b"45")) == [SnapshotReply("a", "b", 2, 5, 0, 1)]
    lone.step(chunk(0, b"0123"))
    assert lone.step(chunk(0, b"0123")) == [SnapshotReply("a", "b", 2, 5, 4, 1)]
    assert lone.step(chunk(8, b"89")) == [SnapshotReply("a", "b", 2, 5, 4, 1)]


def test_snapshot_from_another_sender_restarts_at_offset_zero() -> None:
    """Its bytes might differ: another version of Weft may have written them."""
    lone = Lone(filled([1]))
    lone.step(chunk(0, b"0123"))
    lone.node.step(chunk(0, b"abc", from_="c"))
    plan = lone.node.ready()
    assert plan
    lone.member.carry_out(plan)
    assert lone.step(chunk(3, b"d", done=True, from_="c"))
    assert lone.member.storage._encoded == b"abcd"


def test_snapshot_below_commit_index_is_skipped() -> None:
    lone = Lone(filled([1, 1, 2, 2, 2, 2]))
    lone.step(Append("b", "a", 2, 6, 2, (), 6, 1))
    assert lone.step(chunk(0, b"x")) == [AppendReply("a", "b", 2, 6, False, 0, 0, 6, 1)]


def test_snapshot_matching_log_commits_prefix_and_keeps_later_entries() -> None:
    """§7: "If existing log entry has same index and term as snapshot's last included entry, retain log
    entries following it"."""
    lone = Lone(filled([1, 1, 2, 2, 2, 2]))
    assert lone.step(chunk(0, b"x")) == [AppendReply("a", "b", 2, 5, False, 0, 0, 5, 1)]
    assert len(lone.member.log()) == 6
    assert len(lone.member.applied) == 5


def test_snapshot_replaces_conflicting_log_and_membership() -> None:
    lone = Lone(filled([1] * 8))
    meta = SnapshotMeta(5, 2, Config.from_ids("abx"))
    lone.step(chunk(0, b"x", done=True, meta=meta))
    assert lone.member.log() == []
    assert lone.node.config == Config.from_ids("abx")


def test_second_snapshot_is_ignored_during_install() -> None:
    lone = Lone(filled([1]))
    lone.node.step(chunk(0, b"x", done=True))
    plan = lone.node.ready()
    assert plan
    newer = SnapshotMeta(9, 2, Config.from_ids("abc"))
    lone.node.step(chunk(0, b"y", meta=newer))
    lone.node.tick(30)  # nor an election
    assert lone.node.ready() is None
    lone.member.carry_out(plan)
    assert lone.step(chunk(0, b"y", meta=newer)) == [SnapshotReply("a", "b", 2, 9, 1, 1)]


def test_new_server_catches_up_by_snapshot_after_compaction() -> None:
    cluster = RaftGroup("a", "d", limits=LIMITS)
    cluster.members["d"].storage = MemoryStorage()
    cluster["d"].start()
    cluster.elect("a")
    cluster.write(*(b"%d" % number for number in range(20)))
    cluster["a"].storage.compact(SnapshotMeta(15, 1, cluster["a"].node.config), b"0123456789")
    cluster.cut_off("d")
    cluster["d"].storage = MemoryStorage()
    cluster["d"].start()
    cluster["a"].restart()
    cluster.heal()
    cluster.tick(5)
    assert cluster["d"].storage._encoded == b"0123456789"
    assert cluster["d"].node.status().last_index == cluster["a"].node.status().last_index
