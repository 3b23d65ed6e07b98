"""`/v1/connect/intentions*`: who may call whom."""

import uuid
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Annotated

from weft.answers import Schema
from weft.answers import intentions as answers
from weft.protocol.peers import split_qualified, split_source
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
from ...config_entries.errors import InvalidEntry
from ...config_entries.service_intentions import (
    AUDIT,
    ServiceIntentions,
)
from ...filter import rows as filter_rows
from ...intentions import match as matching
from ...intentions.port_denial import deny_ports
from ...mesh.access import access_watch_keys, guarded_ports, guards_between, redirect_targets
from ...mesh.permissive import describe_opening, is_permissive
from ...observe.traffic import compute_in_slices
from ...replica.attempts import rely_on
from .. import review
from ..http import can_read, parameters
from ..http.cas import apply_cas
from ..http.declare import Routes, first
from ..http.errors import BadRequest, MissingParameter
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.operation import NOT_FOUND, WARNS, Rights, Sees, Status, Text
from ..http.parameters import NOTE, Parameter
from ..http.permission import IN_HANDLER, PER_ROW
from ..http.query import Query
from ..http.respond import Reply
from . import previews, warnings
from .intention_requests import (
    DESTINATION,
    SOURCE,
    IntentionBody,
    parse_endpoints,
    parse_service_name,
    parse_source,
    to_intention,
)
from .intention_view import render_intention

ROUTES = Routes("intentions")
MISSING = "Intention not found"
MAY_READ = Rights("`intention:read` on the destination")
WRITES = (Rights("`intention:write` on the destination"), NOTE, warnings.GAPS, WARNS, review.reviewed)
CAS = parameters.unsigned(
    "cas", "Write only if this is the intention's `ModifyIndex`. With 0, there must be none."
)
CHANGED = Status(409, Annotated[Text, "`cas` does not match."])
_BY = Parameter(
    "by",
    "The end that `name` is.",
    Annotated[str, Schema("enum(source,destination)")],
    Query.text,
    is_needed=True,
)
_NAMES = Parameter("name", "A service. Repeat it for several.", list[str], Query.all, is_needed=True)
_SOURCE_TYPE = Parameter("source-type", "The only type.", Annotated[str, Schema("enum(consul)")], Query.text)
_GUARDS = parameters.flag("guards", "Add `Notes`, if the token may read the destination's intentions.")
_KEEP = parameters.flag(
    "keep-denies", "With `effect`: refuse to lift a deny or a permission, unless `accept` fits."
)
_ExactBody = Annotated[
    IntentionBody,
    "The query names the two services. The body's names are ignored, but its `SourcePeer` or "
    "`SourceSamenessGroup` applies to the source.",
]
_ExactConflict = Annotated[
    Text,
    "`cas` does not match, or `keep-denies` refuses. Or with `Ports`, no single intention can leave the "
    "other ports as they are.",
]


def _require_write(call: Call) -> None:
    _, destination = parse_endpoints(call.query)
    call.caller.require_intention(destination, Access.WRITE)


@ROUTES.add(
    "PUT /v1/connect/intentions/exact",
    IN_HANDLER,
    bool,
    SOURCE,
    DESTINATION,
    CAS,
    *WRITES,
    _KEEP,
    review.ACCEPT,
    review.SHOWN,
    Status(409, _ExactConflict),
    first(_require_write),
)
async def put_exact(call: Call, body: _ExactBody) -> Reply:
    """Create or replace an intention."""
    source, destination = parse_endpoints(call.query)
    row = to_intention(body, source, destination)
    if ports := body["Ports"]:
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


@ROUTES.add(
    "GET /v1/connect/intentions/exact",
    IN_HANDLER,
    answers.Intention,
    MAY_READ,
    SOURCE,
    DESTINATION,
    NOT_FOUND,
)
def get_exact(reading: ReadRequest) -> ReadResult:
    """Read an intention."""
    source, destination = parse_endpoints(reading.query)
    reading.caller.require_intention(destination, Access.READ)
    read = read_intention(reading.state, source, destination)
    if read.rows is None:
        return ReadResult(None, read.index, read.keys, missing=MISSING)
    return read_result(read, render_intention(read.rows))


@ROUTES.add(
    "DELETE /v1/connect/intentions/exact",
    IN_HANDLER,
    Annotated[bool, "True, also if there was none."],
    SOURCE,
    DESTINATION,
    CAS,
    *WRITES,
    review.ACCEPT,
    review.SHOWN,
    CHANGED,
    first(_require_write),
)
async def delete_exact(call: Call) -> Reply:
    """Delete an intention."""
    source, destination = parse_endpoints(call.query)
    return call.json(True, await remove(call, source, destination))


async def store(call: Call, row: Intention, first: Sequence[str] = ()) -> dict[str, str]:
    entry = ServiceIntentions(kind=ServiceIntentions.KIND, name=row.destination, sources=(row.as_source,))
    return await _write(
        call, lambda stamp: set_intention(stamp, row), row.source, row.destination, entry, first
    )


async def remove(call: Call, source: str, destination: str) -> dict[str, str]:
    """Deletes an intention, and returns the response headers with any warnings."""
    return await _write(call, lambda stamp: delete_intention(stamp, source, destination), source, destination)


async def _write(
    call: Call,
    build: Builder,
    source: str,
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
        try:
            await compute_in_slices(refuse_new_flaws(before, after, old, entry, may_read))
        except InvalidEntry as flaw:  # the request has one intention, and no list of them
            raise BadRequest(str(flaw).replace("Sources[0].", "")) from None
    key = ServiceIntentions.KIND, destination
    states = States(before, after)
    if review.SHOWN.is_in(call.query):
        apply_cas(call, "intention", INTENTIONS, destination, source)  # no consent would mend a stale edit
        review.require_shown(call, await previews.of_intention(call, states, [key]))
    keeps_all = _KEEP.of(call.query)
    if keeps_all or (source == WILDCARD and review.review_of(call).is_asked):  # `*` outranks `NAME => *`
        for deciding in product((destination, WILDCARD), (source, WILDCARD)):
            rely_on(INTENTIONS, *deciding)
        named = (None,) if keeps_all else (None, key)
        findings = await review.compare_entries(call, states, [key])
        lifted = [finding for finding in findings if finding.lifts not in named]
        await review.refuse_entries(call, states, [key], lifted)
    apply_cas(call, "intention", INTENTIONS, destination, source)
    await call.parts.writer.propose_stamped(command)
    header = await warnings.write_warnings(call, states, {key: entry}, first)
    await review.note_repeat(call, [key], source)
    return header


@ROUTES.add(
    "GET /v1/connect/intentions",
    PER_ROW,
    list[answers.Intention],
    Sees("those with `intention:read` on the destination, or on a local source"),
    is_cached=True,
    filters=filter_rows.INTENTION,
)
def list_all(reading: ReadRequest) -> ReadResult:
    """List intentions."""
    read = matching.list_all(reading.state)
    rows = reading.read_filter.filter(read.rows, can_read.intention)
    return read_result(read, [row for row in map(render_intention, rows) if reading.matches(row)])


@ROUTES.add(
    "GET /v1/connect/intentions/check",
    IN_HANDLER,
    answers.IntentionCheck,
    Rights("`service:read` on the destination"),
    SOURCE,
    DESTINATION,
    _SOURCE_TYPE,
    _GUARDS,
)
def check(reading: ReadRequest) -> ReadResult:
    """Check whether intentions allow a call."""
    source, destination = parse_endpoints(reading.query)
    reading.caller.require("service", destination, Access.READ)
    if split_source(source)[2]:
        raise BadRequest(f"Invalid source {source[:100]!r}: is a sameness group; check one of its members")
    if _SOURCE_TYPE.of(reading.query) not in ("", "consul"):
        raise BadRequest('Invalid source-type: use "consul"')
    allow = reading.parts.default_allow
    read = matching.check(reading.state, source, destination, default_allow=allow)
    shown: answers.IntentionCheck = {"Allowed": read.rows.allowed}
    if not (_GUARDS.of(reading.query) and reading.caller.may.allows_intention(destination, Access.READ)):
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
        for target in redirect_targets(state, destination):
            yield f"a redirect leads to {target}, where the default does not deny {source}"


@ROUTES.add(
    "GET /v1/connect/intentions/match",
    IN_HANDLER,
    Annotated[dict[str, list[answers.Intention]], "By name, highest precedence first."],
    Rights("`intention:read` on each name"),
    Sees("a peer's source with `intention:read` on the destination"),
    _BY,
    _NAMES,
)
def match(reading: ReadRequest) -> ReadResult:
    """List the intentions that match a service."""
    by = _BY.of(reading.query)
    names = _NAMES.of(reading.query)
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
