"""`/v1/snapshot` saves and restores the whole state. `/v1/operator/backup` tracks the last good backup."""

import asyncio
import io
from collections.abc import AsyncIterator
from typing import Annotated, TypedDict

from weft.answers import operator as answers
from weft.answers.marks import NEEDED, Media
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.warning_header import warning_header

from ...backup.archive import ARCHIVE_BYTES_MAX, META_VERSION, read_archive
from ...backup.rehearsal import Effects
from ...backup.restore import RestoreRequest
from ...backup.revived import Secret
from ...backup.snapshot_saver import create_archive, record_backup_time
from ...catalog.tables.last_backup import LAST_BACKUP
from ...catalog.tables.last_restore import LAST_RESTORE
from ...catalog.tables.losses import ANY, Loss
from ...cluster.errors import ArchiveInvalid
from ...effects.effect import Effect
from .. import review
from ..connect.external_ca import restore_warnings
from ..http import parameters
from ..http.declare import Routes
from ..http.disk_full_reads import backup_route
from ..http.errors import BadRequest, BodyTooLarge
from ..http.handling import Call
from ..http.operation import CONFLICT, WARNS, Binary, Text
from ..http.permission import (
    ACL_WRITE,
    OPERATOR_READ,
)
from ..http.respond import Reply
from ..http.route import Requires, with_meta

ARCHIVE_TYPE = "application/x-gzip"
LISTED_MAX = 10_000  # the length of each list in a restore's report (about 1 MB)

ROUTES = Routes("operator")
_REPLACE = parameters.boolean(
    "replace-cluster", "Let the archive of another cluster replace a cluster that is in use."
)
_REVIVE = parameters.boolean(
    "revive-secrets",
    "Bring back the tokens, credentials, join tokens and agents that were revoked after the snapshot.",
)
_REPORT = parameters.boolean("report", "Say what the restore did to access.")
_RESTORING = (_REPLACE, review.ACCEPT, _REVIVE, _REPORT, WARNS, CONFLICT, review.reviewed)
_Archive = Annotated[bytes, Media(ARCHIVE_TYPE), "The archive."]
_Restored = Annotated[Text | answers.Restored, "Empty, unless `report` is set."]


class VerifiedBackup(TypedDict):
    ClusterID: Annotated[str, NEEDED]
    Index: Annotated[int, NEEDED]


@ROUTES.add("GET /v1/snapshot", ACL_WRITE, _Archive, parameters.STALE, with_meta, backup_route)
async def save(call: Call) -> Reply:
    """Save a snapshot."""
    meta, packed = await create_archive(call.parts.log, call.parts.writer.now_ms())
    headers = {"X-Consul-Index": str(meta.index), "Cache-Control": "no-store"}
    return Reply(200, b"", ARCHIVE_TYPE, headers, file=packed)


@ROUTES.add("PUT /v1/snapshot", ACL_WRITE, _Restored, *_RESTORING, needs=Requires.UPLOAD)
async def restore(call: Call, body: Annotated[Binary, "The archive."]) -> Reply:
    """Restore a snapshot.

    Unless `accept` fits, it refuses to widen access or revive a secret, and with `effect` to revoke an
    instance or agent.
    """
    request = RestoreRequest(
        call.caller.accessor_id,
        replaces_cluster=_REPLACE.of(call.query),
        accepted=review.ACCEPT.of(call.query),
        revives_secrets=_REVIVE.of(call.query),
        may_end=not review.review_of(call).is_asked,
    )
    report = _REPORT.of(call.query)
    was_restored = bool(call.parts.log.view()[LAST_RESTORE])
    records = await _receive_records(call.upload)  # `body` is empty, because it is streamed
    shared = call.parts.server.secrets.current()
    before = call.parts.log.view()
    effects, copy = await call.parts.server.restorer.restore(records, shared, request)
    warnings = list(restore_warnings(before, call.parts.log.view()))
    if copy.problem:
        warnings.append(f"the server has no copy of the replaced state: {copy.problem}")
    headers = warning_header(warnings)
    access, revived, still_revoked, lost, _ = effects or Effects(Effect(), [], [], [], locks_out=False)
    if was_restored and not (access.gains or access.losses or access.ends):  # it may repeat that restore
        access = Effect(to_confirm=Loss(services=frozenset([ANY]), tokens=frozenset([ANY])))
    review.add_effect(call, access)
    if not report:
        return Reply(headers=headers)
    answer = answers.Restored(
        Known=effects is not None,
        Count=len(revived),
        Revived=_render_secrets(revived),
        StillRevoked=_render_secrets(still_revoked),
        Widened=list(map(str, access.gains[:LISTED_MAX])),
        Lost=_render_secrets(lost),
        ReplacedFile=copy.file,
        Server=call.parts.agent.node.name,
    )
    return call.json(answer, headers)


def _render_secrets(secrets: list[Secret]) -> list[answers.NamedSecret]:
    return [
        {"Kind": secret.kind, "Name": secret.name, "Description": secret.description}
        for secret in secrets[:LISTED_MAX]
    ]


@ROUTES.add("GET /v1/operator/backup", OPERATOR_READ, answers.LastBackup, with_meta)
async def last_backup(call: Call) -> Reply:
    """Read the time of the last good backup."""
    row = call.parts.log.view()[LAST_BACKUP]
    kind = "scheduled" if row.scheduled else "backup"
    time = rfc3339_ms(row.time_ms) if row.time_ms else None
    return call.json(answers.LastBackup(Time=time, Index=row.index, Kind=kind if time else "", Node=row.node))


@ROUTES.add("PUT /v1/operator/backup", ACL_WRITE, bool)
async def mark_backup_taken(call: Call, body: VerifiedBackup) -> Reply:
    """Record a verified backup."""
    index = body["Index"]
    cluster = call.parts.log.view().cluster
    if cluster is None or cluster.id != body["ClusterID"]:
        raise BadRequest("ClusterID: the backup belongs to another cluster")
    if not 0 < index <= call.parts.log.view().index:
        raise BadRequest("Index: must be between 1 and the cluster's current index")
    await record_backup_time(call.parts.log, call.parts.writer, index, scheduled=False)
    return call.json(True)


async def _receive_records(upload: AsyncIterator[bytes] | None) -> list[bytes]:
    """Returns the records of an uploaded archive. Raises BodyTooLarge, ArchiveInvalid."""
    file = io.BytesIO()
    if upload is not None:
        async for block in upload:
            size = file.tell() + len(block)
            if size > ARCHIVE_BYTES_MAX:
                raise BodyTooLarge(ARCHIVE_BYTES_MAX, size)
            file.write(block)
    file.seek(0)
    with await asyncio.to_thread(read_archive, file) as archive:
        if (version := archive.meta.version) != META_VERSION:
            raise ArchiveInvalid(f"meta.json has version {version}; this Weft reads {META_VERSION}")
        return await asyncio.to_thread(list, archive.records())
