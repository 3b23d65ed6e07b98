"""Raft's messages as protobuf, and back. Only the transport knows these types. Sans-IO.

Sender and receiver come from the authenticated connection, never from a message.
"""

from collections.abc import Iterable

from weft.pb.raft.v1 import raft_pb2 as pb

from ..raft import messages as raft
from ..raft.config import Config, Member
from .errors import PeerRefused


def to_pb(message: raft.Message) -> pb.Message:
    out = pb.Message(term=message.term)
    match message:
        case raft.Append():
            into = out.append  # Fill the submessage in place, because CopyFrom would copy all entries again.
            into.prev_index = message.prev_index
            into.prev_term = message.prev_term
            into.commit = message.commit
            into.round = message.round
            add = into.entries.add
            for entry in message.entries:
                add(term=entry.term, kind=entry.kind, data=entry.data)
            into.SetInParent()
        case raft.AppendReply():
            out.append_reply.CopyFrom(
                pb.AppendReply(
                    index=message.index,
                    rejected=message.rejected,
                    hint_index=message.hint_index,
                    hint_term=message.hint_term,
                    commit=message.commit,
                    round=message.round,
                )
            )
        case raft.Heartbeat():
            out.heartbeat.CopyFrom(
                pb.Heartbeat(round=message.round, commit=message.commit, commit_term=message.commit_term)
            )
        case raft.Commit():
            out.commit.CopyFrom(pb.Commit(index=message.index, entry_term=message.entry_term))
        case raft.HeartbeatReply():
            out.heartbeat_reply.CopyFrom(
                pb.HeartbeatReply(commit=message.commit, round=message.round, disk_delay=message.disk_delay)
            )
        case raft.InstallSnapshot():
            out.install_snapshot.CopyFrom(
                pb.InstallSnapshot(
                    meta=meta_to_pb(message.meta),
                    offset=message.offset,
                    chunk=message.chunk,
                    done=message.done,
                    round=message.round,
                )
            )
        case raft.SnapshotReply():
            out.snapshot_reply.CopyFrom(
                pb.SnapshotReply(index=message.index, offset=message.offset, round=message.round)
            )
        case _:
            _election_to_pb(message, out)
    return out


def _election_to_pb(
    message: raft.PreVote | raft.PreVoteReply | raft.Vote | raft.VoteReply | raft.TimeoutNow, out: pb.Message
) -> None:
    match message:
        case raft.PreVote():
            out.pre_vote.CopyFrom(pb.PreVote(last_index=message.last_index, last_term=message.last_term))
        case raft.PreVoteReply():
            out.pre_vote_reply.CopyFrom(pb.VoteReply(granted=message.granted))
        case raft.Vote():
            out.vote.CopyFrom(
                pb.Vote(last_index=message.last_index, last_term=message.last_term, transfer=message.transfer)
            )
        case raft.VoteReply():
            out.vote_reply.CopyFrom(pb.VoteReply(granted=message.granted))
        case raft.TimeoutNow():
            out.timeout_now.CopyFrom(pb.TimeoutNow())


def from_pb(message: pb.Message, from_: str, to: str) -> raft.Message:
    """Decodes a Raft message. Raises PeerRefused if this version does not know its kind."""
    ends = (from_, to, message.term)
    kind = message.WhichOneof("body")
    match kind:
        case "append":
            append = message.append
            numbered = enumerate(append.entries, append.prev_index + 1)
            entries = tuple(
                raft.Entry(entry.term, index, _parse_entry_kind(entry.kind), entry.data)
                for index, entry in numbered
            )
            return raft.Append(
                *ends, append.prev_index, append.prev_term, entries, append.commit, append.round
            )
        case "append_reply":
            reply = message.append_reply
            hint = (reply.hint_index, reply.hint_term)
            return raft.AppendReply(*ends, reply.index, reply.rejected, *hint, reply.commit, reply.round)
        case "heartbeat":
            beat = message.heartbeat
            return raft.Heartbeat(*ends, beat.round, beat.commit, beat.commit_term)
        case "commit":
            return raft.Commit(*ends, message.commit.index, message.commit.entry_term)
        case "heartbeat_reply":
            echo = message.heartbeat_reply
            return raft.HeartbeatReply(*ends, echo.commit, echo.round, echo.disk_delay)
        case "install_snapshot":
            part = message.install_snapshot
            meta = meta_from_pb(part.meta)
            return raft.InstallSnapshot(*ends, meta, part.offset, part.chunk, part.done, part.round)
        case "snapshot_reply":
            wanted = message.snapshot_reply
            return raft.SnapshotReply(*ends, wanted.index, wanted.offset, wanted.round)
    return _election_from_pb(message, kind or "none", ends)


def _election_from_pb(message: pb.Message, kind: str, ends: tuple[str, str, int]) -> raft.Message:
    match kind:
        case "pre_vote":
            return raft.PreVote(*ends, message.pre_vote.last_index, message.pre_vote.last_term)
        case "pre_vote_reply":
            return raft.PreVoteReply(*ends, message.pre_vote_reply.granted)
        case "vote":
            vote = message.vote
            return raft.Vote(*ends, vote.last_index, vote.last_term, vote.transfer)
        case "vote_reply":
            return raft.VoteReply(*ends, message.vote_reply.granted)
        case "timeout_now":
            return raft.TimeoutNow(*ends)
    raise PeerRefused(f"unknown Raft message type ({kind}); run the same version on every server")


_KINDS = {int(kind): kind for kind in raft.EntryKind}


def _parse_entry_kind(number: int) -> raft.EntryKind:
    kind = _KINDS.get(number)
    if kind is None:
        raise PeerRefused(f"unknown log entry type ({number}); run the same version everywhere")
    return kind


def members_to_pb(members: Iterable[Member]) -> list[pb.Member]:
    return [pb.Member(id=member.id, address=member.address, voter=member.voter) for member in members]


def _members_from_pb(members: Iterable[pb.Member]) -> tuple[Member, ...]:
    return tuple(Member(member.id, member.address, member.voter) for member in members)


def meta_to_pb(meta: raft.SnapshotMeta) -> pb.SnapshotMeta:
    return pb.SnapshotMeta(
        index=meta.index,
        term=meta.term,
        members=members_to_pb(meta.config.members),
        dropped=members_to_pb(meta.config.dropped),
        log_hash=pb.LogHash(origin=meta.log_hash[0], value=meta.log_hash[1]) if meta.log_hash else None,
    )


def meta_from_pb(meta: pb.SnapshotMeta) -> raft.SnapshotMeta:
    config = Config(_members_from_pb(meta.members), _members_from_pb(meta.dropped))
    log_hash = (meta.log_hash.origin, meta.log_hash.value) if meta.HasField("log_hash") else None
    return raft.SnapshotMeta(meta.index, meta.term, config, log_hash)
