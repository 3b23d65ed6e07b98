"""`/v1/event/*`: user events. A node lists the events whose filters match it."""

import base64
import uuid
from typing import Annotated

from weft.answers import kv as answers
from weft.answers.marks import MAY_BE_EMPTY

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...catalog.tables.events import EVENTS, WATCH_EVENTS, Event, fire_event, matches_node
from ...catalog.tables.services import SERVICES
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call, ReadRequest, ReadResult
from ..http.operation import Binary, Sees
from ..http.permission import EVENT_WRITE, PER_ROW
from ..http.respond import Reply
from ..ids import generate_id

VERSION = 1
# The event that `consul exec` fires. Weft refuses it, since the command would otherwise silently exit 0.
REMOTE_EXEC = "_rexec"
_HALF = 2**64 - 1

ROUTES = Routes("kv")
EVERY_NODE = parameters.flag("every-node", "Also list the events for other nodes.")  # agents filter them
_NAME = parameters.text("name", "The event's name.")
_NODE = parameters.text("node", "Only for nodes that match this regular expression.")
_SERVICE = parameters.text("service", "Only for nodes with a service that matches this regular expression.")
_TAG = parameters.text("tag", "Only if a tag of that service matches this regular expression.")
_Events = Annotated[list[answers.Event], "The oldest first."]


@ROUTES.add("PUT /v1/event/fire/{name}", EVENT_WRITE, answers.Event, _NAME, _NODE, _SERVICE, _TAG)
async def fire(call: Call, body: Annotated[Binary, MAY_BE_EMPTY, "The payload."]) -> Reply:
    """Fire an event."""
    query = call.query
    if call.name == REMOTE_EXEC:
        raise BadRequest("remote execution is not supported: Weft's agents run no commands; use SSH")
    name = call.require_name("Missing name")
    row = Event(0, generate_id(call), name, body, _NODE.of(query), _SERVICE.of(query), _TAG.of(query))
    result = await call.parts.writer.propose(lambda stamp: fire_event(stamp, row))
    return call.json(_render_event(row, result.index))


@ROUTES.add("GET /v1/event/list", PER_ROW, _Events, Sees("events with `event:read`"), _NAME, EVERY_NODE)
def list_all(reading: ReadRequest) -> ReadResult:
    """List the recent events for this node.

    The index is a hash, so a blocking query returns when it differs.
    """
    state = reading.state
    agent = reading.parts.agent.node.name
    services = tuple(state[SERVICES].prefix((agent,)))
    name = _NAME.of(reading.query)
    is_for_all = EVERY_NODE.of(reading.query)
    rows = [
        row
        for row in reading.read_filter.filter(state[EVENTS].values(), may_read)
        if (not name or row.name == name) and (is_for_all or matches_node(row, agent, services))
    ]
    index = event_index(rows[-1].id) if rows else 1
    return ReadResult([_render_event(row, row.ltime) for row in rows], index, (WATCH_EVENTS,), exact=True)


def may_read(may: Authorizer, row: Event) -> bool:
    return may.allows("event", row.name, Access.READ)


def event_index(event_id: str) -> int:
    """Returns the event list's index: as in Consul, a hash of the last event's id, so it is not monotonic."""
    number = uuid.UUID(event_id).int
    return (number >> 64) ^ (number & _HALF) or 1


def _render_event(row: Event, ltime: int) -> answers.Event:
    return {
        "ID": row.id,
        "Name": row.name,
        "Payload": base64.b64encode(row.payload).decode() if row.payload else None,
        "NodeFilter": row.node_filter,
        "ServiceFilter": row.service_filter,
        "TagFilter": row.tag_filter,
        "Version": VERSION,
        "LTime": ltime,
    }
