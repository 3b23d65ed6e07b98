"""Planted bugs of the membership. Each takes one rule away, and its theme is the operation that needs it."""

from contextlib import ExitStack
from dataclasses import replace
from typing import Any
from unittest import mock

from registry.raft.config import Change, ChangeKind
from registry.raft.node import Node
from registry.raft.progress import Progress
from registry.raft.server import Server as Core
from registry.replica import member_rules, reconcile
from registry.replica.link import Peer
from registry.replica.log_hashes import LogHashes
from registry.replica.reconcile import Reconciler
from registry.replica.roster import Roster
from registry.replica.transport import Transport

from ..mutants import Patch, mutant


@mutant("a server that stops cleanly gives up a spare vote", "add_all_then_stop_the_old")
def stops_with_its_vote() -> Patch:
    return mock.patch.object(Reconciler, "give_up_vote", mock.AsyncMock())


@mutant("a silent voter loses a spare vote", "add_all_then_kill_the_old")
def keeps_silent_voters() -> Patch:
    due_changes = member_rules._due_changes

    def never_demotes(cluster: member_rules.Cluster) -> Any:
        return (change for change in due_changes(cluster) if change.kind is not ChangeKind.DEMOTE)

    return mock.patch.object(member_rules, "_due_changes", never_demotes)


@mutant("a silent voter gives its vote to a learner that is ready", "replace_without_waiting")
def promotes_beside_dead_voters() -> Patch:
    may_demote = member_rules._may_demote
    return mock.patch.object(
        member_rules, "_may_demote", lambda cluster, server, *_: may_demote(cluster, server)
    )


@mutant("a vote is given up only if an odd number remains", "stop_the_whole_cluster")
def shrinks_at_each_stop() -> Patch:
    stack = ExitStack()
    for module in member_rules, reconcile:
        stack.enter_context(mock.patch.object(module, "has_spare_voter", lambda voters, settings: True))
    return stack


@mutant("a learner waits for ServerStabilizationTime", "add_all_then_stop_the_old")
def promotes_at_once() -> Patch:
    return mock.patch.object(member_rules, "_stabilization_s", lambda cluster: 0.0)


@mutant("a server that autopilot has dropped may return", "be_away_for_long")
def drops_for_good() -> Patch:
    def removes(kind: ChangeKind, *args: Any, **fields: Any) -> Change:
        return Change(ChangeKind.REMOVE if kind is ChangeKind.DROP else kind, *args, **fields)

    return mock.patch.object(member_rules, "Change", removes)


@mutant("an operator's removal is final", "replace_as_the_manual_says")
def lets_removed_servers_return() -> Patch:
    remove = member_rules._remove

    def drops(cluster: member_rules.Cluster, server_id: str) -> Change | None:
        change = remove(cluster, server_id)
        return replace(change, kind=ChangeKind.DROP) if change and cluster.get(server_id) else None

    return mock.patch.object(member_rules, "_remove", drops)


@mutant("a change needs a live majority of the new voters", "remove_the_wrong_server")
def removes_any_server() -> Patch:
    return mock.patch.object(member_rules, "_require_live_majority", lambda cluster, leaving: None)


@mutant("a removal waits for the other voters to answer", "remove_the_wrong_server")
def skips_the_roll_call() -> Patch:
    return mock.patch.object(Roster, "has_passed_roll_call", lambda self, change, cluster: True)


@mutant("a join carries the node's name", "rebuild_quickly")
def joins_without_a_name() -> Patch:
    admit = member_rules._admit
    return mock.patch.object(
        member_rules, "_admit", lambda cluster, join: admit(cluster, replace(join, name=""))
    )


@mutant("a server without a leader looks for the others", "move")
def dials_only_old_addresses() -> Patch:
    return mock.patch.object(Transport, "locate", lambda self, servers: None)


@mutant("the newer of two twins stops", "start_a_clone")
def overlooks_its_twin() -> Patch:
    return mock.patch.object(Transport, "check_for_twin", mock.AsyncMock())


@mutant("a server is connected from one address only", "start_a_clone")
def prefers_the_last_caller() -> Patch:
    def accepts(self: Transport, peer: Peer) -> None:
        self._callers[peer.id] = peer
        self._update_links()

    return mock.patch.object(Transport, "on_peer_connected", accepts)


@mutant("the leader notices that a follower has lost entries", "restore_one")
def trusts_old_acknowledgements() -> Patch:
    rejected = Progress.on_append_rejected

    def trusting(self: Progress, index: int, hint: int, sent_in: int, round_: int) -> None:
        rejected(self, index, max(hint, self.match), sent_in, round_)

    return mock.patch.object(Progress, "on_append_rejected", trusting)


@mutant("an older copy elects no server that lacks committed entries", "restore_one_beside_lagging_servers")
def votes_from_an_older_copy() -> Patch:
    return mock.patch.object(Core, "may_lead", lambda self, index, term: self.log.is_up_to_date(index, term))


@mutant("servers compare their logs", "restore_a_majority")
def never_compares_logs() -> Patch:
    return mock.patch.object(LogHashes, "differs", lambda self, question, answer: False)


@mutant("a server that may not campaign forgets a silent leader", "be_away_for_long")
def believes_in_a_silent_leader() -> Patch:
    tick = Node.tick

    def believing(self: Node, count: int = 1) -> None:
        leader = self.leader
        tick(self, count)
        if not self._server.may_campaign:
            self._server.leader = leader

    return mock.patch.object(Node, "tick", believing)
