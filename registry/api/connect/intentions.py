"""`/v1/connect/intentions*`: who may call whom."""

import uuid
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import product

from weft.answers import intentions as answers
from weft.formats.regex import pattern_budget
from weft.protocol.peers import format_source, split_qualified, split_source
from weft.protocol.ports import is_port_name, with_port

from ...acl.access import Access
from ...catalog.apply import dry_run
from ...catalog.command import Builder
from ...catalog.state import State
from ...catalog.tables.intentions import (
    INTENTIONS,
    WILDCARD,
    Intention,
    delete_intention,
    read_intention,
    set_intention,
)
from ...changes.access.finding import States
from ...changes.flaws import refuse_new_flaws
from ...config_entries.checks import group_name
from ...config_entries.peer_name import PEER_NAME, PEER_NAME_HINT
from ...config_entries.service_intentions import (
    AUDIT,
    ServiceIntentions,
    encode_permissions,
    parse_permissions,
)
from ...intentions import match as matching
from ...intentions.port_denial import deny_ports
from ...local_services.fields import Fields
from ...mesh.access import access_watch_keys, guarded_ports, guards_between, peer_targets
from ...mesh.permissive import describe_opening, is_permissive
from ...observe.traffic import compute_in_slices
from ...replica.attempts import rely_on
from ..http import can_read
from ..http.cas import apply_cas
from ..http.errors import BadRequest, MissingParameter
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.query import Query
from ..http.respond import Reply
from ..http.tenancy import OURS, require_default
from . import warnings
from .intention_view import render_intention

NOT_FOUND = "Intention not found"
# Body fields that the parser ignores. Clients send them back from a read, but their values come from the
# query string or the registry.
_READ_ONLY = (
    "ID",
    "SourceName",
    "SourceType",
    "DestinationName",
    "Precedence",
    "CreatedAt",
    "UpdatedAt",
    "Hash",
    "CreateIndex",
    "ModifyIndex",
    "LegacyID",
    "DefaultAddr",  # clients older than Consul 1.9 send these two
    "DefaultPort",
)
_TENANCY = ("SourceNS", "SourcePartition", "DestinationNS", "DestinationPartition")


def list_all(reading: ReadRequest) -> ReadResult:
    read = matching.list_all(reading.state)
    rows = reading.read_filter.filter(read.rows, can_read.intention)
    return read_result(read, [row for row in map(render_intention, rows) if reading.matches(row)])


def get_exact(reading: ReadRequest) -> ReadResult:
    source, destination = parse_endpoints(reading.query)
    reading.caller.require_intention(destination, Access.READ)
    read = read_intention(reading.state, source, destination)
    if read.rows is None:
        return ReadResult(None, read.index, read.keys, missing=NOT_FOUND)
    return read_result(read, render_intention(read.rows))


async def put_exact(call: Call) -> Reply:
    """Creates or replaces one intention. The query string names the pair, the body the action."""
    source, destination = parse_endpoints(call.query)
    call.caller.require_intention(destination, Access.WRITE)
    ports, row = call.parse_body(
        lambda fields: (fields.texts("Ports"), read_body(fields, source, destination))
    )
    if ports:
        _check_denied_ports(row, ports)
        for key in product((destination, WILDCARD), (row.source, WILDCARD)):
            rely_on(INTENTIONS, *key)
        row = deny_ports(call.parts.log.view(), row, ports, call.parts.default_allow)
    entropy = call.parts.entropy(16)
    fresh = replace(row, id=str(uuid.UUID(bytes=entropy, version=4)))
    others = [f"the body names a peer or group, so the intention's source is {row.source}, not {source}"]
    return call.json(True, await store(call, fresh, others if row.source != source else ()))


def _check_denied_ports(row: Intention, ports: Sequence[str]) -> None:
    if row.action != "deny" or row.destination == WILDCARD:
        raise BadRequest('Ports needs the Action "deny", and one service as the destination')
    for port in ports:
        if not is_port_name(port):
            raise BadRequest(f"Ports: {port[:64]!r} is not the name of a port; to deny all, name none")


async def delete_exact(call: Call) -> Reply:
    """Deletes an intention by source and destination. A missing intention is not an error, as in Consul."""
    source, destination = parse_endpoints(call.query)
    call.caller.require_intention(destination, Access.WRITE)
    return call.json(True, await remove(call, source, destination))


async def store(call: Call, row: Intention, first: Sequence[str] = ()) -> dict[str, str]:
    apply_cas(call, "intention", INTENTIONS, row.destination, row.source)
    entry = ServiceIntentions(kind=ServiceIntentions.KIND, name=row.destination, sources=(row.as_source,))
    return await _write(call, lambda stamp: set_intention(stamp, row), row.destination, entry, first)


async def remove(call: Call, source: str, destination: str) -> dict[str, str]:
    """Deletes an intention, and returns the response headers with any warnings."""
    apply_cas(call, "intention", INTENTIONS, destination, source)
    return await _write(call, lambda stamp: delete_intention(stamp, source, destination), destination)


async def _write(
    call: Call,
    build: Builder,
    destination: str,
    entry: ServiceIntentions | None = None,
    first: Sequence[str] = (),
) -> dict[str, str]:
    command = call.parts.writer.build_command(build)
    before = call.parts.log.view()
    after = dry_run(before, command)
    if entry:
        stored = before[INTENTIONS].get((destination, entry.sources[0].key))
        old = replace(entry, sources=(stored.as_source,)) if stored else None
        may_read = partial(can_read.mesh_service, call.caller.may)
        await compute_in_slices(refuse_new_flaws(before, after, old, entry, may_read))
    await call.parts.writer.propose_stamped(command)
    key = ServiceIntentions.KIND, destination
    return await warnings.write_warnings(call, States(before, after), {key: entry}, first)


def check(reading: ReadRequest) -> ReadResult:
    """Checks whether intentions allow a call. `?guards` adds `Notes` on other settings that decide on it."""
    source, destination = parse_endpoints(reading.query)
    reading.caller.require("service", destination, Access.READ)
    if split_source(source)[2]:
        raise BadRequest(f"Invalid source {source[:100]!r}: is a sameness group; check one of its members")
    if reading.query.text("source-type") not in ("", "consul"):
        raise BadRequest('Invalid source-type: use "consul"')
    allow = reading.parts.default_allow
    read = matching.check(reading.state, source, destination, default_allow=allow)
    shown: answers.IntentionCheck = {"Allowed": read.rows.allowed}
    if not (reading.query.flag("guards") and reading.caller.may.allows_intention(destination, Access.READ)):
        return read_result(read, shown)
    if notes := list(_guard_notes(reading.state, source, destination, read.rows, allow)):
        shown["Notes"] = notes
    return read_result(reading.state.read(None, *read.keys, *access_watch_keys(destination)), shown)


def _guard_notes(
    state: State, source: str, destination: str, decision: matching.Decision, allow: bool
) -> Iterator[str]:
    if is_permissive(state, destination):
        yield describe_opening(destination)
    if decision.allowed:
        general = guards_between(state, source, destination, "", allow)
        for port in sorted(guarded_ports(state, destination)):
            for guard in guards_between(state, source, destination, port, allow):
                if not port or guard not in general:
                    yield f"calls to {with_port(destination, port)} are still subject to {guard}"
        if not decision.intention and matching.default_action(state, destination, allow) == AUDIT:
            yield "only audit mode lets these calls pass"
    elif not (decision.intention or split_qualified(source)[1]):
        for target in peer_targets(state, destination):
            yield f"routes or fail-over lead to {target}, where the default does not deny {source}"


def match(reading: ReadRequest) -> ReadResult:
    by = reading.query.text("by")
    names = reading.query.all("name")
    if not by:
        raise MissingParameter("by")
    if not names:
        raise MissingParameter("name")
    matchers = {"source": matching.match_source, "destination": matching.match_destination}
    if by not in matchers:
        raise BadRequest("'by' parameter must be one of 'source' or 'destination'")
    reads = {}
    shown = {}
    for name in names:
        key = parse_source(name) if by == "source" else parse_service_name(name)
        reads[name] = matchers[by](reading.state, key)
        rows = list(reads[name].rows)
        if by == "source" and split_qualified(key)[1]:
            rows = list(reading.read_filter.filter(rows, can_read.intention))
        else:
            reading.caller.require_intention(key, Access.READ)
        shown[name] = list(map(render_intention, rows))
    index = max(read.index for read in reads.values())
    return ReadResult(shown, index, tuple({key for read in reads.values() for key in read.keys}))


def parse_endpoints(query: Query) -> tuple[str, str]:
    for name in ("source", "destination"):
        if not query.text(name):
            raise MissingParameter(name)
    source = parse_source(query.text("source"))
    destination = parse_service_name(query.text("destination"))
    if peer := split_qualified(destination)[1]:
        raise BadRequest(
            f"Invalid destination {destination[:100]!r}: manage its intentions in peer {peer[:64]!r}"
        )
    return source, destination


def parse_source(text: str) -> str:
    """Like `parse_service_name`, but also for `web@east`, `web@group:shops` and Consul's `peer:east/web`."""
    if text.startswith("peer:"):
        peer, _, name = text.removeprefix("peer:").partition("/")
        return _parse_remote_source(text, name, peer)
    return _parse_remote_source(text, *split_source(text)) if "@" in text else parse_service_name(text)


def _parse_remote_source(text: str, name: str, peer: str, group: str = "") -> str:
    if group:
        group_name(group, "SourceSamenessGroup")
    elif peer == "group:":
        raise BadRequest(f"{text[:100]!r} lacks a sameness group name: use SERVICE@group:GROUP")
    elif not PEER_NAME.fullmatch(peer):
        raise BadRequest(f"Invalid peer in {text[:100]!r}: {PEER_NAME_HINT}")
    return format_source(parse_service_name(name), peer, group)


def parse_service_name(text: str) -> str:
    """Returns the name in `name`, `default/name`, `default/default/name` or `*/*`. Raises BadRequest."""
    *tenancy, name = text.split("/")
    ours = ("default", "", "*") if name == "*" else ("default", "")
    if not name or len(tenancy) > 2 or any(part not in ours for part in tenancy):
        raise BadRequest(f"Invalid service {text[:100]!r}: must be <name> or default/<name>")
    return name


def read_body(fields: Fields, source: str, destination: str) -> Intention:
    for name in _READ_ONLY:
        fields.raw(name)
    for name in _TENANCY:
        require_default(fields, name, (*OURS, WILDCARD))
    # The peer or group becomes part of the source. Otherwise the intention would allow the local service of
    # the same name.
    peer = fields.text("SourcePeer")
    group = fields.text("SourceSamenessGroup")
    if peer and group:
        raise BadRequest("SourceSamenessGroup must be omitted if SourcePeer is specified")
    if peer or group:
        name, *named = split_source(source)
        if any(named) and named != [peer, group]:
            field = "SourcePeer" if peer else "SourceSamenessGroup"
            raise BadRequest(
                f"{field} {(peer or group)[:64]!r} contradicts the source {source[:100]!r}: "
                "specify one peer or group"
            )
        source = _parse_remote_source(format_source(name, peer, group), name, peer, group)
    with pattern_budget():
        permissions = parse_permissions(fields.raw("Permissions") or [])
    action = fields.text("Action")
    if permissions and action:
        raise BadRequest("Action must be omitted if Permissions are specified")
    if not permissions and action not in ("allow", "deny"):
        raise BadRequest('Action must be set to "allow" or "deny"')
    return Intention(
        source,
        destination,
        action == "allow",
        description=fields.text("Description"),
        meta=fields.text_mapping("Meta"),
        permissions_json=encode_permissions(permissions),
    )
