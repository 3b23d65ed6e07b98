"""`/v1/config*`: config entries."""

from functools import partial
from typing import Annotated

from weft.answers import Json, Schema
from weft.kernel.timestamps import rfc3339_ms
from weft.pb.catalog.v1.command_pb2 import Command

from ...acl.access import Access
from ...catalog.apply import dry_run
from ...catalog.command import Builder
from ...catalog.cross_table.entries import delete_config_entry, set_config_entry
from ...catalog.cross_table.entry_rules import modify_index
from ...catalog.cross_table.entry_versions import encode_version
from ...catalog.rows import Indexes
from ...catalog.tables.changes import REVISIONS, WATCH_CHANGES
from ...catalog.tables.config_entries import (
    CONFIG_ENTRIES,
    ConfigEntry,
    read_config_entries,
    read_config_entry,
)
from ...catalog.tables.intentions import SERVICE_INTENTIONS, Intention
from ...changes.access.finding import Level, States, weakenings
from ...changes.flaws import refuse_new_flaws
from ...changes.plan import stored_entry
from ...config_entries.api_rules import parse_client_entry, to_client_json
from ...config_entries.entry import Entry
from ...config_entries.errors import UnreadableEntry
from ...config_entries.kinds import KINDS, class_for_kind, encode_entry
from ...config_entries.mesh_wide import Mesh
from ...config_entries.schema import to_document
from ...effects.repeats import has_written_last, reverts_another
from ...errors import Conflict, NotAccepted, Outdated
from ...filter import rows as filter_rows
from ...intentions.entry import IntentionsEntry, list_entries, read_entry
from ...intentions.precedence import precedence
from ...mesh import validation
from ...mesh.permissive import check_opening
from ...observe.traffic import compute_in_slices
from ...replica.attempts import rely_on
from .. import review
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, EntryUnreadable, NotFound
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.operation import INTERNAL, NOT_FOUND, WARNS, Rights, Status, Text
from ..http.parameters import NOTE, Parameter
from ..http.permission import IN_HANDLER, PER_ROW
from ..http.query import Query
from ..http.respond import Reply
from . import gateways, previews, warnings
from .config_permission import (
    MAY_WRITE,
    SEES_READABLE,
    may_access,
    may_access_any,
    require_access,
    require_write,
)
from .unapplied_limits import unapplied_limits

ROUTES = Routes("config")
EntryJson = Annotated[Json, Schema("ConfigEntry")]
KIND = Parameter("kind", "The kind of config entry.", Annotated[str, Schema("ConfigKind")], Query.text)
NAME = parameters.text("name", "The entry's name.")
KIND_AND_NAME = parameters.text("kind", "`KIND/NAME`.")
WRITES = (NOTE, warnings.GAPS, WARNS, review.reviewed)
_REFUSED = (review.ACCEPT, review.NOT_ACCEPTED)
_CAS = parameters.unsigned("cas", "Write only if this is the `ModifyIndex`. With 0, the entry must be new.")
_MAY_DELETE = Rights("`intention:write`, `service:write` or `mesh:write`, by the kind as for a write")
_EntryBody = Annotated[bytes, Schema("ConfigEntry")]  # `parse_client_entry` reads it

KIND_OR_BOTH = "Must provide either a kind or both kind and name"


@ROUTES.add(
    "PUT /v1/config",
    IN_HANDLER,
    Annotated[bool, "False if `cas` does not match."],
    MAY_WRITE,
    _CAS,
    *WRITES,
    *_REFUSED,
)
async def put(call: Call, body: _EntryBody) -> Reply:
    """Write a config entry."""
    entry, build = await _prepare_write(call, body)
    return call.json(*await _propose(call, build, (entry.kind, entry.name), entry))


@ROUTES.add("POST /v1/internal/ui/config-validate", IN_HANDLER, Json, MAY_WRITE, INTERNAL)
async def validate(call: Call, body: _EntryBody) -> Reply:
    """Validate a config entry.

    It checks the entry as a write would, also against the other entries, and stores nothing.
    """
    entry, build = await _prepare_write(call, body)
    _, states = await _dry_run(call, build, entry)
    header = await warnings.write_warnings(call, states, {(entry.kind, entry.name): entry})
    return call.json({"Kind": entry.kind, "Name": entry.name}, header)


async def _prepare_write(call: Call, body: bytes) -> tuple[Entry, Builder]:
    try:
        entry = parse_client_entry(
            body, lambda kind, name: require_access(call.caller, kind, name, Access.WRITE)
        )
    except UnreadableEntry as error:
        raise EntryUnreadable(str(error)).with_code(error.coded.code) from None
    require_write(call.caller, entry)
    validation.check_entry(entry, call.parts.datacenter)
    validation.check_trusted_headers(call.parts.log.view(), entry)
    stored = encode_entry(gateways.prepare_for_storage(call, entry))
    expected = _CAS.of(call.query)
    return entry, lambda stamp: set_config_entry(stamp, stored, expected)


@ROUTES.add(
    "DELETE /v1/config/{kind}/{name}",
    IN_HANDLER,
    Annotated[Json | bool, "`{}`, or with `cas` whether it matched."],
    _MAY_DELETE,
    KIND,
    NAME,
    _CAS,
    *WRITES,
    *_REFUSED,
    review.SHOWN,
)
@ROUTES.add(
    "DELETE /v1/config/{kind}",
    IN_HANDLER,
    Json | bool,
    _MAY_DELETE,
    KIND_AND_NAME,
    _CAS,
    NOTE,
    INTERNAL,
    review.reviewed,
)
async def delete(call: Call) -> Reply:
    """Delete a config entry."""
    # The path with one parameter keeps its operationId for older generated clients.
    kind, name = parse_kind_name(call.name)
    if not kind or not name:
        raise NotFound(KIND_OR_BOTH)
    require_access(call.caller, kind, name, Access.WRITE)
    expected = _CAS.of(call.query)
    done, header = await _propose(
        call, lambda stamp: delete_config_entry(stamp, kind, name, expected), (kind, name)
    )
    return call.json({} if expected is None else done, header)


async def _dry_run(call: Call, build: Builder, entry: Entry | None) -> tuple[Command, States]:
    """Validates the command in a dry run. The state machine checks again, in case of a concurrent write."""
    command = call.parts.writer.build_command(build)
    before = call.parts.log.view()
    after = dry_run(before, command)
    rely_on(CONFIG_ENTRIES, Mesh.KIND, Mesh.ONLY_NAME)  # which may consent to an opening
    check_opening(before, after, entry)
    if entry:
        await compute_in_slices(validation.check_routes(before, after, entry))
        old = stored_entry(before, (entry.kind, entry.name))
        may_read = partial(can_read.mesh_service, call.caller.may)
        await compute_in_slices(refuse_new_flaws(before, after, old, entry, may_read))
    return command, States(before, after)


async def _propose(
    call: Call, build: Builder, key: tuple[str, str], entry: Entry | None = None
) -> tuple[bool, dict[str, str]]:
    """Validates and commits the command. Returns whether the compare-and-set held, and the warnings."""
    try:
        command, states = await _dry_run(call, build, entry)
        if entry is None:
            await previews.require_shown(call, states, [key])
        if review.review_of(call).is_asked:
            await _propose_reviewed(call, command, states, key)
        else:
            await call.parts.writer.propose_stamped(command)
    except NotAccepted:
        raise
    except Conflict:
        return False, {}
    header = await warnings.write_warnings(call, states, {key: entry})
    await review.note_repeat(call, [key])
    return True, header


async def _propose_reviewed(call: Call, command: Command, states: States, key: tuple[str, str]) -> None:
    """Refuses to lift what the writer has not seen, also if that is stored while this runs."""
    version = encode_version(states.after, key)
    writer = call.caller.accessor_id
    is_conditional = _CAS.is_in(call.query)
    other_way = f"Begin with the stored entry (weft config read {' '.join(key)})"
    findings = await review.compare_entries(call, states, [key])
    if not is_conditional and reverts_another(states.before, key, writer, version):
        lifted = [finding for finding in findings if finding.opposite and finding.level is not Level.STRICTER]
    elif is_conditional or has_written_last(states.before, key, writer, version):
        lifted = [finding for finding in findings if finding.lifts not in (None, key)]
    else:
        lifted = weakenings(findings)
    unapplied = await unapplied_limits(call, states, [key])
    await review.refuse_entries(call, states, [key], [*lifted, *unapplied], other_way if lifted else "")
    if is_conditional:
        await call.parts.writer.propose_stamped(command)
        return
    write = getattr(command, str(command.WhichOneof("body")))
    write.compare = True
    write.expected_index = modify_index(states.before, *key)
    try:
        await call.parts.writer.propose_stamped(command)
    except Conflict as error:
        if modify_index(call.parts.log.view(), *key) != write.expected_index:
            raise Outdated(str(error)) from None
        raise


@ROUTES.add(
    "GET /v1/config/{kind}",
    PER_ROW,
    list[EntryJson],
    SEES_READABLE,
    KIND,
    Status(404, Annotated[Text, "The kind is missing."]),
    filters=filter_rows.CONFIG_ENTRY,
)
def list_kind(reading: ReadRequest) -> ReadResult:
    """List the config entries of a kind."""
    kind, _ = parse_kind_name(reading.name)
    return _list_entries(reading, kind) if kind else ReadResult(None, 1, (), missing=KIND_OR_BOTH)


@ROUTES.add(
    "GET /v1/config/{kind}/{name}",
    PER_ROW,
    EntryJson,
    Rights("`intention:read`, `service:read` or `mesh:read`, by the kind as for a write"),
    KIND,
    NAME,
    NOT_FOUND,
)
def get(reading: ReadRequest) -> ReadResult:
    """Read a config entry.

    Any `service:write` also reads `proxy-defaults`. A `filter` has no effect here.
    """
    kind, name = parse_kind_name(reading.name)
    return _get_entry(reading, kind, name) if kind and name else list_kind(reading)


@ROUTES.add("GET /v1/internal/ui/config-names", PER_ROW, list[Json], SEES_READABLE, INTERNAL, is_cached=True)
def list_names(reading: ReadRequest) -> ReadResult:
    """List the names of config entries, and of the deleted ones that the history has."""
    by_kind = {kind: _list_entries(reading, kind) for kind in sorted(KINDS)}
    rights = reading.caller.may
    stored = {(kind, row["Name"]) for kind, listing in by_kind.items() for row in listing.body}
    deleted = {revision.key for revision in reading.state[REVISIONS].values()} - stored
    shown = [
        {
            "Kind": kind,
            "OnlyName": KINDS[kind].ONLY_NAME,
            "MayCreate": may_access_any(rights, kind),
            "Entries": [
                {"Name": row["Name"], "MayWrite": may_access(rights, kind, row["Name"], Access.WRITE)}
                for row in listing.body
            ],
            "Deleted": sorted(
                name for of, name in deleted if of == kind and may_access(rights, kind, name, Access.READ)
            ),
        }
        for kind, listing in by_kind.items()
    ]
    keys = (key for listing in by_kind.values() for key in listing.keys)
    return read_result(reading.state.read(None, WATCH_CHANGES, *keys), shown)


def _get_entry(reading: ReadRequest, kind: str, name: str) -> ReadResult:
    require_access(reading.caller, kind, name, Access.READ)
    if kind == SERVICE_INTENTIONS:
        seen = read_entry(reading.state, name)
        shown = _render_intentions(seen.rows) if seen.rows else None
        return read_result(seen, shown) if shown else _not_found(seen.index, seen.keys, kind, name)
    read = read_config_entry(reading.state, kind, name)
    row = read.rows
    read = gateways.add_status_watches(reading.state, kind, read, [row.entry] if row else [])
    if row:
        return read_result(read, _render_with_status(reading, row))
    return _not_found(read.index, read.keys, kind, name)


def _not_found(index: int, keys: tuple[tuple[str, ...], ...], kind: str, name: str) -> ReadResult:
    return ReadResult(None, index, keys, missing=f'Config entry not found for "{kind}" / "{name}"')


def _list_entries(reading: ReadRequest, kind: str) -> ReadResult:
    if kind == SERVICE_INTENTIONS:
        seen = list_entries(reading.state)
        all_seen = reading.read_filter.filter(
            seen.rows, lambda may, row: may_access(may, kind, row.entry.name, Access.READ)
        )
        return read_result(seen, [row for row in map(_render_intentions, all_seen) if reading.matches(row)])
    read = read_config_entries(reading.state, kind)
    read = gateways.add_status_watches(reading.state, kind, read, (row.entry for row in read.rows))
    rows = reading.read_filter.filter(
        read.rows, lambda may, row: may_access(may, kind, row.entry.name, Access.READ)
    )
    shown = (_render_with_status(reading, row) for row in rows)
    return read_result(read, [row for row in shown if reading.matches(row)])


def _render_with_status(reading: ReadRequest, row: ConfigEntry) -> Json:
    status = gateways.extra_fields(reading.state, row.entry, reading.parts.clock.wall())
    return _render_entry(row.entry, row.indexes) | status


def _render_entry(entry: Entry, indexes: Indexes) -> Json:
    document = to_client_json(to_document(entry))
    return {**document, "CreateIndex": indexes.create, "ModifyIndex": indexes.modify}


def _render_intentions(seen: IntentionsEntry) -> Json:
    """Renders a service-intentions entry as JSON, with its sources by descending precedence.

    As in Consul, sources of equal precedence keep the order in which they were written.
    """
    rows = sorted(seen.rows, key=lambda row: (-precedence(row), row.position))
    return _render_entry(seen.entry, seen.indexes) | {"Sources": [_render_source(row) for row in rows]}


def _render_source(row: Intention) -> Json:
    """Renders an intention as a source of a service-intentions entry.

    A source that was written as part of an entry shows no id and no times, because Terraform would plan to
    remove them.
    """
    shown = {**to_document(row.as_source), "Precedence": precedence(row), "Type": "consul"}
    times = {"LegacyCreateTime": rfc3339_ms(row.created_ms), "LegacyUpdateTime": rfc3339_ms(row.updated_ms)}
    return shown if row.position else {**shown, "LegacyID": row.id, **times}


def parse_kind_name(path: str) -> tuple[str, str]:
    """Splits `kind` or `kind/name`. Raises BadRequest for an unknown kind."""
    kind, _, name = path.partition("/")
    if kind:
        try:
            class_for_kind(kind)
        except UnreadableEntry as error:
            raise BadRequest(str(error)).with_code(error.coded.code) from None
    return kind, name
