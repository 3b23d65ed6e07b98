"""`POST /v1/connect/intentions` and `/v1/connect/intentions/:id`: old forms that tools still use."""

import uuid
from dataclasses import replace

from weft.answers import intentions as answers
from weft.answers.marks import Reading

from ...acl.access import Access
from ...acl.caller import Caller
from ...catalog.state import State
from ...catalog.tables.intentions import (
    INTENTIONS,
    Intention,
    read_intention,
)
from ...intentions import match as matching
from ...replica.attempts import rely_on
from ..http import parameters
from ..http.declare import Routes, first
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.operation import NOT_FOUND
from ..http.permission import IN_HANDLER
from ..http.query import parse_uuid
from ..http.respond import Reply
from . import intention_requests
from .intention_requests import READ_ONLY, parse_service_name, to_intention
from .intention_view import render_intention
from .intentions import CAS, CHANGED, MAY_READ, MISSING, WRITES, remove, store

ROUTES = Routes("intentions")
_ID = parameters.text("id", "The intention's `ID`.")
_EDITS = (_ID, CAS, *WRITES, NOT_FOUND, CHANGED)


@Reading(ignores=READ_ONLY, lacks=("Ports",))
class IntentionBody(intention_requests.IntentionBody):
    pass


def _load_for_write(call: Call) -> Intention:
    row = _find(call.parts.log.view(), call.name)
    if row is None:
        raise NotFound(MISSING)
    _require_access(call.caller, row, Access.WRITE)
    rely_on(INTENTIONS, row.destination, row.source)
    return row


@ROUTES.add("POST /v1/connect/intentions", IN_HANDLER, answers.Created, *WRITES)
async def create(call: Call, body: IntentionBody) -> Reply:
    """Create an intention with an id.

    It never replaces an intention.
    """
    source, destination = _endpoints(body)
    if not source or not destination:
        raise BadRequest("SourceName and DestinationName must be set")
    call.caller.require_intention(destination, Access.WRITE)
    row = to_intention(body, source, destination)
    rely_on(INTENTIONS, destination, row.source)
    if read_intention(call.parts.log.view(), row.source, destination).rows:
        raise BadRequest(f"duplicate intention found: {row.source} => {destination}")
    fresh = replace(row, id=str(uuid.UUID(bytes=call.parts.entropy(16), version=4)))
    return call.json(answers.Created(ID=fresh.id), await store(call, fresh))


@ROUTES.add("GET /v1/connect/intentions/{id}", IN_HANDLER, answers.Intention, MAY_READ, _ID, NOT_FOUND)
def get(reading: ReadRequest) -> ReadResult:
    """Read an intention by id."""
    read = matching.list_all(reading.state)
    row = _find(reading.state, reading.name)
    if row is None:
        return ReadResult(None, read.index, read.keys, missing=MISSING)
    _require_access(reading.caller, row, Access.READ)
    return read_result(read, render_intention(row))


@ROUTES.add("PUT /v1/connect/intentions/{id}", IN_HANDLER, answers.Created, *_EDITS, first(_load_for_write))
async def update(call: Call, body: IntentionBody) -> Reply:
    """Update an intention by id.

    Its source and destination cannot change.
    """
    old = _load_for_write(call)
    row = to_intention(body, *_endpoints(body))
    if (row.source or old.source, row.destination or old.destination) != (old.source, old.destination):
        raise BadRequest("Cannot modify SourceName or DestinationName: delete and recreate the intention")
    updated = replace(row, source=old.source, destination=old.destination, id=old.id)
    return call.json(answers.Created(ID=old.id), await store(call, updated))


@ROUTES.add("DELETE /v1/connect/intentions/{id}", IN_HANDLER, bool, *_EDITS)
async def delete(call: Call) -> Reply:
    """Delete an intention by id."""
    old = _load_for_write(call)
    source = old.source
    destination = old.destination
    return call.json(True, await remove(call, source, destination))


def _require_access(caller: Caller, row: Intention, access: Access) -> None:
    """Raises PermissionDenied unless the caller has `access` to the intention. The error names the
    destination service only if the caller may read that service's intentions."""
    if caller.may.allows_intention(row.destination, Access.READ):
        caller.require_intention(row.destination, access)
    else:
        raise caller.denied_error(f"intention:{access.word}")


def _find(state: State, intention_id: str) -> Intention | None:
    """Returns the intention with this id, or None. Raises BadRequest if the id is not a UUID."""
    intention_id = parse_uuid(intention_id, "intention")
    return next((row for row in state[INTENTIONS].values() if row.id == intention_id), None)


def _endpoints(body: IntentionBody) -> tuple[str, str]:
    source = _parse_name(body["SourceNS"], body["SourceName"])
    return source, _parse_name(body["DestinationNS"], body["DestinationName"])


def _parse_name(namespace: str, name: str) -> str:
    return parse_service_name(f"{namespace}/{name}") if name else ""
