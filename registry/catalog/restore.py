"""The command that replaces the whole state with a snapshot. The snapshot comes through the log in parts."""

import hashlib
import struct
from collections.abc import Generator, Iterable

from weft.kernel.steps import Steps
from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ..errors import Conflict, InvalidCommand, LogCorrupt
from .command import Stamp, handles, new_command
from .cross_table.current_certificates import keep_certificates
from .cross_table.lasting_revocations import keep_revocations
from .cross_table.peerings import reconcile_after_restore
from .cross_table.restorer import keep_restorer
from .cross_table.revoked_secrets import keep_secrets_revoked
from .cross_table.running import keep_running
from .draft import Draft
from .rules import refuse_unless
from .rules_digest import digest_of_rules
from .snapshot import decode_steps
from .state import State
from .tables.cluster_secrets import SERVER_ROOTS
from .tables.cluster_version import CLUSTER_VERSION, version_of
from .tables.last_backup import LAST_BACKUP
from .tables.last_restore import record_restore
from .tables.losses import OF_THIS_LOG
from .tables.restore_parts import RESTORE_PARTS, RestorePart
from .tree import Tree

RESTORE_ID_BYTES = 16
_LENGTH = struct.Struct(">I")


def restore_part(
    stamp: Stamp,
    restore_id: bytes,
    part: int,
    records: Iterable[bytes],
    digest: bytes = b"",
    terms: command_pb2.RestoreTerms | None = None,
) -> Command:
    """Builds the command for one piece of a snapshot. The last piece has the digest and replaces the state.

    It fails with Conflict if another restore has begun or the access rules have changed, and with
    InvalidCommand if the pieces form no valid snapshot.
    """
    command = new_command(stamp)
    command.restore.CopyFrom(
        command_pb2.Restore(id=restore_id, part=part, records=list(records), digest=digest, terms=terms)
    )
    return command


@handles("restore")
def apply_restore(draft: Draft, command: command_pb2.Restore) -> Steps[str]:
    """Raft's membership is not in the state, so a restore does not change it."""
    if before := (yield from take_part(draft, command)):
        checked = command.terms.rules_digest
        if checked and checked != (yield from digest_of_rules(before)):
            raise Conflict("nothing was restored: the access rules have changed meanwhile; restore again")
        yield from _carry_over(draft, before, command.id.hex(), command.terms)
    return ""


def rehearse_restore(draft: Draft, saved: State, terms: command_pb2.RestoreTerms) -> Generator[None]:
    """Changes the draft as a restore of the decoded snapshot `saved` would. Raises InvalidCommand."""
    before = draft.state
    draft.replace_state(_rebase_state(draft, saved))
    yield from _carry_over(draft, before, "", terms)


def _carry_over(
    draft: Draft, before: State, restore_id: str, terms: command_pb2.RestoreTerms
) -> Generator[None]:
    record_restore(draft, before, restore_id)
    yield from reconcile_after_restore(draft, before, restore_id)
    yield from keep_running(draft, before)
    if before.cluster == draft.state.cluster:
        if not terms.revives_secrets:
            yield from keep_secrets_revoked(draft, before)
        if terms.keeps_certificates:
            yield from keep_certificates(draft, before)
        keep_restorer(draft, before, terms.accessor_id)
    yield from keep_revocations(draft, before)


def take_part(draft: Draft, command: command_pb2.Restore) -> Steps[State | None]:
    """Stores one piece of a snapshot. After the last piece, decodes the snapshot, replaces the state, and
    returns the state before. Decoding yields every millisecond."""
    refuse_unless(len(command.id) == RESTORE_ID_BYTES, f"id: must have {RESTORE_ID_BYTES} bytes")
    earlier = () if command.part == 0 else tuple(draft.state[RESTORE_PARTS].values())
    if len(earlier) != command.part or any(row.id != command.id for row in earlier):
        raise Conflict("another restore has begun meanwhile; restore again if it is still wanted")
    parts = (*earlier, RestorePart(command.id, command.part, tuple(command.records)))
    if not command.digest:
        if not earlier:
            draft.delete(RESTORE_PARTS, *draft.state[RESTORE_PARTS].values())
        if command.records:
            draft.put(RESTORE_PARTS, parts[-1])
        return None
    digest = hashlib.sha256()
    for row in parts:
        _hash_records(digest, row.records)
        yield
    refuse_unless(digest.digest() == command.digest, "digest: is not that of the parts")
    records = (record for row in parts for record in row.records)
    try:
        restored = yield from decode_steps(records, version_of(draft.state))
    except LogCorrupt as error:
        raise InvalidCommand(str(error)) from None
    before = draft.state
    draft.replace_state(_rebase_state(draft, restored))
    return before


def digest_of(records: Iterable[bytes]) -> bytes:
    digest = hashlib.sha256()
    _hash_records(digest, records)
    return digest.digest()


def _hash_records(digest: hashlib._Hash, records: Iterable[bytes]) -> None:
    for record in records:
        digest.update(_LENGTH.pack(len(record)))
        digest.update(record)


def _rebase_state(draft: Draft, restored: State) -> State:
    """Returns the restored state at the current log index, with advanced watch indexes and CA roots epoch."""
    here = draft.state.cluster
    if restored.cluster is None or (here and restored.cluster.datacenter != here.datacenter):
        theirs = restored.cluster.datacenter if restored.cluster else "no cluster"
        raise InvalidCommand(
            f"the snapshot is from {theirs}, but this cluster is in {here.datacenter if here else 'none'}; "
            "give one of this datacenter"
        )
    slots = restored.slots | {RESTORE_PARTS: Tree(), CLUSTER_VERSION: draft.state[CLUSTER_VERSION]}
    slots |= dict.fromkeys(OF_THIS_LOG, Tree())
    slots[SERVER_ROOTS] = draft.state[SERVER_ROOTS]  # they belong to these servers, like the membership
    # Keep the current record of the last backup, because a restore deletes no backup.
    if restored.cluster == here and draft.state[LAST_BACKUP].time_ms:
        slots[LAST_BACKUP] = draft.state[LAST_BACKUP]
    return restored.replace(
        index=draft.index,
        time_ms=draft.now_ms,
        floor=draft.index,
        roots_epoch=max(restored.roots_epoch, draft.state.roots_epoch) + 1,
        slots=slots,
        moved=Tree(),
        tombstones=Tree(),
        answers=draft.state.answers,  # clients may still retry commands from before the restore
    )
