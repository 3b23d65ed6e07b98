"""Records the last good backup, so that every machine can report its age. Only a client that may take backups
can write the record."""

from dataclasses import dataclass

from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..table import Single


@dataclass(frozen=True, slots=True)
class LastBackup:
    """The last backup: the server `node` took it at log index `index`. `time_ms` is 0 if there is none."""

    time_ms: int = 0
    index: int = 0
    scheduled: bool = False
    node: str = ""


LAST_BACKUP = Single(Layout("last_backup", LastBackup), place=65, default=LastBackup())


def record_backup(stamp: Stamp, index: int, node: str, *, scheduled: bool) -> Command:
    command = new_command(stamp)
    command.note_backup.CopyFrom(command_pb2.NoteBackup(index=index, scheduled=scheduled, node=node))
    return command


@handles("note_backup")
def _apply_note_backup(draft: Draft, command: command_pb2.NoteBackup) -> str:
    draft.put_single(LAST_BACKUP, LastBackup(draft.now_ms, command.index, command.scheduled, command.node))
    return ""
