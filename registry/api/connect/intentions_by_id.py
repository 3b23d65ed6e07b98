"""`POST /v1/connect/intentions` and `/v1/connect/intentions/:id`: old forms that tools still use."""

import uuid
from dataclasses import replace

from weft.answers.intentions import Created

from ...acl.access import Access
from ...acl.caller import Caller
from ...catalog.state import State
from ...catalog.tables.intentions import (
    INTENTIONS,
    Intention,
    read_intention,
)
from ...intentions import match as matching
from ...local_services.fields import Fields, decode_object, read_strict
from ...replica.attempts import rely_on
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.query import parse_uuid
from ..http.respond import Reply
from .intention_view import render_intention
from .intentions import NOT_FOUND, parse_service_name, read_body, remove, store


def get(reading: ReadRequest) -> ReadResult:
    read = matching.list_all(reading.state)
    row = _find(reading.state, reading.name)
    if row is None:
        return ReadResult(None, read.index, read.keys, missing=NOT_FOUND)
    _require_access(reading.caller, row, Access.READ)
    return read_result(read, render_intention(row))


async def create(call: Call) -> Reply:
    """Creates the intention in the body and returns its `{"ID"}`. It never replaces an existing one."""
    body = decode_object(call.body)
    source, destination = (_parse_name(Fields(body), side) for side in ("Source", "Destination"))
    if not source or not destination:
        raise BadRequest("SourceName and DestinationName must be set")
    call.caller.require_intention(destination, Access.WRITE)
    source, _, row = read_strict(body, "", _parse_intention)
    rely_on(INTENTIONS, destination, source)
    if read_intention(call.parts.log.view(), source, destination).rows:
        raise BadRequest(f"duplicate intention found: {source} => {destination}")
    fresh = replace(row, id=str(uuid.UUID(bytes=call.parts.entropy(16), version=4)))
    return call.json(Created(ID=fresh.id), await store(call, fresh))


async def update(call: Call) -> Reply:
    """Updates an intention. Its source and destination cannot change.

    Raises NotFound, BadRequest.
    """
    old = await _load_for_write(call)
    source, destination, row = call.parse_body(_parse_intention)
    if (source or old.source, destination or old.destination) != (old.source, old.destination):
        raise BadRequest("Cannot modify SourceName or DestinationName: delete and recreate the intention")
    updated = replace(row, source=old.source, destination=old.destination, id=old.id)
    return call.json(Created(ID=old.id), await store(call, updated))


async def delete(call: Call) -> Reply:
    """Deletes an intention by its id.

    Raises NotFound.
    """
    old = await _load_for_write(call)
    source = old.source
    destination = old.destination
    return call.json(True, await remove(call, source, destination))


async def _load_for_write(call: Call) -> Intention:
    row = _find(call.parts.log.view(), call.name)
    if row is None:
        raise NotFound(NOT_FOUND)
    _require_access(call.caller, row, Access.WRITE)
    rely_on(INTENTIONS, row.destination, row.source)
    return row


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


def _parse_intention(fields: Fields) -> tuple[str, str, Intention]:
    source, destination = (_parse_name(fields, side) for side in ("Source", "Destination"))
    row = read_body(fields, source, destination)
    return row.source, destination, row


def _parse_name(fields: Fields, side: str) -> str:
    name = fields.text(f"{side}Name")
    return parse_service_name("/".join((fields.text(f"{side}NS"), name))) if name else ""
