"""Membership changes (thesis 4.1, 4.2)."""

import pytest

from registry.raft.config import Change, ChangeKind, Config
from registry.raft.errors import Busy, ChangeRefused, NotLeader
from registry.raft.limits import Limits
from registry.raft.messages import AppendReply
from registry.raft.ready import Role
from tests.support.control_plane.raft import Lone, RaftGroup, filled

ADD, PROMOTE, DEMOTE, REMOVE, DROP = ChangeKind


def change(cluster: RaftGroup, kind: ChangeKind, name: str) -> None:
    (leader,) = cluster.leaders()
    cluster[leader].node.propose_config(Change(kind, name))
    cluster.settle()


def test_a_cluster_grows_from_one_to_five_and_shrinks_again() -> None:
    cluster = RaftGroup("a")
    cluster.elect("a")
    for number, name in enumerate("bcde"):
        cluster.add(name)
        change(cluster, ADD, name)
        cluster.write(f"learned by {name}".encode())
        change(cluster, PROMOTE, name)
        assert cluster[name].node.config.voters == set("abcde"[: number + 2])
    cluster.write(b"five")
    assert all(member.data == cluster["a"].data for member in cluster.members.values())
    for name in "edcb":
        change(cluster, REMOVE, name)
    cluster.write(b"one")
    assert cluster["a"].node.status().commit == cluster["a"].node.status().last_index


def test_config_change_takes_effect_on_append() -> None:
    """Thesis 4.1: "A server always uses the latest configuration in its log, regardless of whether the entry
    is committed." """
    cluster = RaftGroup()
    leader = cluster.elect("a")
    leader.node.propose_config(Change(ADD, "d"))
    assert leader.node.config == Config.from_ids("abc", "d")
    status = leader.node.status()
    assert (status.config_index, status.config_committed) == (2, False)


def test_config_change_is_rejected_until_previous_one_commits() -> None:
    cluster = RaftGroup()
    leader = cluster.elect("a")
    index = leader.node.propose_config(Change(ADD, "d"))
    with pytest.raises(ChangeRefused, match="previous membership change"):
        leader.node.propose_config(Change(ADD, "e"))
    cluster.settle()
    assert leader.node.commit == index
    leader.node.propose_config(Change(ADD, "e"))


def test_config_change_is_rejected_until_leader_commits_entry_in_its_term() -> None:
    """The correction of July 2015: otherwise two leaders' changes need not overlap."""
    lone = Lone(filled([1, 1]))
    lone.lead()
    lone.sent()
    with pytest.raises(ChangeRefused, match="not committed an entry of its term"):
        lone.node.propose_config(Change(ADD, "d"))
    lone.step(AppendReply("b", "a", 2, 3, False, 0, 0, 0, 1))
    lone.node.propose_config(Change(ADD, "d"))


def test_a_learner_that_is_far_behind_is_not_promoted() -> None:
    """Thesis 4.2.1"""
    cluster = RaftGroup("abc", "d", limits=Limits(promote_lag_entries_max=2))
    leader = cluster.elect("a")
    cluster.cut_off("d")
    cluster.write(b"1", b"2", b"3")
    with pytest.raises(ChangeRefused, match="d is 3 entries behind"):
        leader.node.propose_config(Change(PROMOTE, "d"))
    cluster.heal()
    cluster.tick()
    change(cluster, PROMOTE, "d")
    assert leader.node.config.voters == set("abcd")


def test_learners_do_not_count_for_commit() -> None:
    cluster = RaftGroup("ab", "cde")
    leader = cluster.elect("a")
    cluster.cut_off("b")
    leader.node.propose([b"x"])
    cluster.settle()
    assert (leader.node.commit, leader.data) == (1, [])


def test_uncommitted_config_change_is_reverted_on_truncation() -> None:
    cluster = RaftGroup()
    old = cluster.elect("a")
    cluster.cut_off("a")
    old.node.propose_config(Change(REMOVE, "c"))
    cluster.settle()
    assert old.node.config.voters == set("ab")
    cluster.elect("b")
    cluster.write_at("b", b"x")
    cluster.heal()
    cluster.tick()
    assert old.node.config.voters == set("abc")
    assert old.data == [b"x"]


@pytest.mark.parametrize("kind", [REMOVE, DEMOTE])
def test_removed_leader_leads_until_removal_commits(kind: ChangeKind) -> None:
    """Thesis 4.2.2: it does not count itself, and steps down once the change is committed."""
    cluster = RaftGroup()
    leader = cluster.elect("a")
    cluster.cut_off("b")
    leader.node.propose_config(Change(kind, "a"))
    cluster.settle()
    assert (leader.node.role, leader.node.commit) == (Role.LEADER, 1)  # a and c: but a does not count
    cluster.heal()
    cluster.tick()
    assert leader.node.role is Role.FOLLOWER
    (new,) = cluster.leaders()
    assert new in "bc"
    cluster.write(b"goes on")


def test_leader_of_two_node_cluster_can_be_removed() -> None:
    cluster = RaftGroup("ab")
    cluster.elect("a")
    change(cluster, REMOVE, "a")
    assert cluster.leaders() == ["b"]
    cluster.write(b"alone")
    assert cluster["b"].data == [b"alone"]


def test_config_change_is_rejected_on_follower_and_during_transfer() -> None:
    cluster = RaftGroup()
    leader = cluster.elect("a")
    with pytest.raises(NotLeader):
        cluster["b"].node.propose_config(Change(ADD, "d"))
    leader.node.transfer("b")
    with pytest.raises(Busy):
        leader.node.propose_config(Change(ADD, "d"))


def test_config_at_returns_membership_at_each_index() -> None:
    cluster = RaftGroup()
    leader = cluster.elect("a")
    change(cluster, ADD, "d")
    change(cluster, PROMOTE, "d")
    assert [leader.node.config_at(index) for index in (1, 2, 3)] == [
        Config.from_ids("abc"),
        Config.from_ids("abc", "d"),
        Config.from_ids("abcd"),
    ]


def test_membership_survives_restart() -> None:
    cluster = RaftGroup()
    cluster.elect("a")
    change(cluster, ADD, "d")
    cluster["b"].restart()
    assert cluster["b"].node.config == Config.from_ids("abc", "d")
