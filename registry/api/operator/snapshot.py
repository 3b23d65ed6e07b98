"""`/v1/snapshot` saves and restores the whole state. `/v1/operator/backup` tracks the last good backup."""

import asyncio
import tempfile
from collections.abc import AsyncIterator
from typing import IO

from weft.answers import operator as answers
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.warning_header import warning_header

from ...backup.archive import ARCHIVE_BYTES_MAX, META_VERSION, SPOOL_BYTES, read_archive
from ...backup.rehearsal import Effects
from ...backup.restore import RestoreRequest
from ...backup.revived import Secret
from ...backup.snapshot_saver import create_archive, record_backup_time
from ...catalog.tables.last_backup import LAST_BACKUP
from ...cluster.errors import ArchiveInvalid
from ...local_services.fields import Fields
from ..connect.external_ca import restore_warnings
from ..http.disk_full_reads import backup_route
from ..http.errors import BadRequest, BodyTooLarge
from ..http.handling import Call
from ..http.permission import ACL_WRITE, OPERATOR_READ
from ..http.respond import Reply
from ..http.route import Requires, Route, get_route, with_meta, write

ARCHIVE_TYPE = "application/x-gzip"
LISTED_MAX = 10_000  # the length of each list in a restore's report (about 1 MB)


async def save(call: Call) -> Reply:
    """Returns a snapshot archive. With `?stale`, this server uses its own state."""
    index, packed = await create_archive(call.parts.log, call.parts.writer.now_ms())
    headers = {"X-Consul-Index": str(index), "Cache-Control": "no-store"}
    return Reply(200, b"", ARCHIVE_TYPE, headers, file=packed)


async def restore(call: Call) -> Reply:
    """Replaces the cluster's state with a snapshot archive, and responds when that is done.

    With `?report`, the answer says what that did to access.
    """
    request = RestoreRequest(
        call.caller.accessor_id,
        replaces_cluster=call.query.boolean("replace-cluster"),
        accepts_widening=call.query.boolean("accept-widening"),
        revives_secrets=call.query.boolean("revive-secrets"),
    )
    report = call.query.boolean("report")
    with tempfile.SpooledTemporaryFile(SPOOL_BYTES) as body:
        await _receive_upload(call.upload, body)
        archive = await asyncio.to_thread(read_archive, body)
    with archive:
        if (version := archive.meta.version) != META_VERSION:
            raise ArchiveInvalid(f"meta.json has version {version}; this Weft reads {META_VERSION}")
        restorer = call.parts.server.restorer
        shared = call.parts.server.secrets.current()
        before = call.parts.log.view()
        effects, copy = await restorer.restore(archive.records(), shared, request)
    warnings = list(restore_warnings(before, call.parts.log.view()))
    if copy.problem:
        warnings.append(f"the server has no copy of the replaced state: {copy.problem}")
    headers = warning_header(warnings)
    if not report:
        return Reply(headers=headers)
    widenings, revived, still_revoked, lost, _ = effects or Effects([], [], [], [], locks_out=False)
    answer = answers.Restored(
        Known=effects is not None,
        Count=len(revived),
        Revived=_render_secrets(revived),
        StillRevoked=_render_secrets(still_revoked),
        Widened=widenings[:LISTED_MAX],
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


async def last_backup(call: Call) -> Reply:
    row = call.parts.log.view()[LAST_BACKUP]
    kind = "scheduled" if row.scheduled else "backup"
    time = rfc3339_ms(row.time_ms) if row.time_ms else None
    return call.json(answers.LastBackup(Time=time, Index=row.index, Kind=kind if time else "", Node=row.node))


async def mark_backup_taken(call: Call) -> Reply:
    cluster_id, index = call.parse_body(_parse_backup)
    cluster = call.parts.log.view().cluster
    if cluster is None or cluster.id != cluster_id:
        raise BadRequest("ClusterID: the backup belongs to another cluster")
    if not 0 < index <= call.parts.log.view().index:
        raise BadRequest("Index: must be between 1 and the cluster's current index")
    await record_backup_time(call.parts.log, call.parts.writer, index, scheduled=False)
    return call.json(True)


def _parse_backup(fields: Fields) -> tuple[str, int]:
    return fields.text("ClusterID"), fields.integer("Index")


async def _receive_upload(upload: AsyncIterator[bytes] | None, into: IO[bytes]) -> None:
    size = 0
    if upload is not None:
        async for block in upload:
            size += len(block)
            if size > ARCHIVE_BYTES_MAX:
                raise BodyTooLarge(ARCHIVE_BYTES_MAX, size)
            await asyncio.to_thread(into.write, block)
    into.seek(0)


ROUTES = (
    backup_route(with_meta(get_route("/v1/snapshot", save, ACL_WRITE))),
    Route("PUT", "/v1/snapshot", restore, Requires.UPLOAD, ACL_WRITE),
    with_meta(get_route("/v1/operator/backup", last_backup, OPERATOR_READ)),
    write("PUT", "/v1/operator/backup", mark_backup_taken, ACL_WRITE),
)
