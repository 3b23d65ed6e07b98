"""`/v1/session/*`: sessions, which hold locks on keys."""

from functools import partial
from itertools import chain
from typing import Annotated, NotRequired, TypedDict

from weft.answers import Duration, Schema
from weft.answers import kv as answers
from weft.answers.intentions import Created
from weft.answers.marks import MAY_BE_EMPTY, Default, ReadBy, Reading
from weft.formats.json_body import Undecodable
from weft.formats.reader import read, seconds
from weft.kernel.durations import InvalidDuration, parse_duration_ns

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...catalog import case_insensitive
from ...catalog.tables.checks import NODE_ALIVE_ID
from ...catalog.tables.sessions import (
    LOCK_DELAY_MS_MAX,
    RELEASE,
    SESSION_TTL_MS_MAX,
    SESSION_TTL_MS_MIN,
    SESSIONS,
    Session,
    create_session,
    end_session,
    read_node_sessions,
    read_session,
    read_sessions,
)
from ...errors import SessionRefused
from ..catalog.common_parameters import NODE
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import NotFound
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.operation import NOT_FOUND, Rights, Sees
from ..http.permission import IN_HANDLER, PER_ROW
from ..http.respond import Reply
from ..http.route import session_renewal
from ..http.tenancy import Tenancy, Tenant, refuse_other
from ..ids import generate_id

LOCK_DELAY_DEFAULT_S = 15.0
SECONDS_BELOW = 1000  # a numeric LockDelay below this value is in seconds, otherwise in nanoseconds
MISSING = "Missing session"

ROUTES = Routes("kv")
_SESSION = parameters.text("session", "The session's `ID`.")
_MAY_WRITE = Rights("`session:write` on its node")
_SEES = Sees("sessions with `session:read` on their node")
_Gone = Annotated[bool, "True, also if there was none."]
_One = Annotated[list[answers.Session], "A list of one."]


def _read_lock_delay(raw: object, path: str) -> float:
    if isinstance(raw, int | float) and not isinstance(raw, bool):
        return raw if raw < SECONDS_BELOW else raw / 10**9
    if not isinstance(raw, str):
        raise Undecodable("LockDelay must be a duration such as 15s")
    return seconds(read(Duration, raw, path), LOCK_DELAY_DEFAULT_S)


class CheckReferenceBody(TypedDict):
    ID: str
    Namespace: Annotated[str, ReadBy(refuse_other)]
    Partition: NotRequired[Tenant]


_NodeChecks = Annotated[
    list[str] | None,
    "It is destroyed when one of these is critical. The default is `serfHealth`; an empty list means none.",
]


@Reading(ignores=("ID", "CreateIndex", "ModifyIndex"))
class SessionRequest(Tenancy):
    Name: str
    Node: Annotated[str, "The default is the node that is asked."]
    TTL: Annotated[str, "From 10s to 24h. Without one, only its checks invalidate the session."]
    LockDelay: Annotated[
        float,
        Schema("duration"),
        ReadBy(_read_lock_delay),
        Default(LOCK_DELAY_DEFAULT_S),
        "How long its keys stay locked after it is destroyed, 15s by default.",
    ]
    Behavior: Annotated[str, "What happens to its keys at the end, `release` or `delete`."]
    NodeChecks: _NodeChecks
    Checks: _NodeChecks
    ServiceChecks: list[CheckReferenceBody]


@ROUTES.add("PUT /v1/session/create", IN_HANDLER, Created, _MAY_WRITE)
async def create(call: Call, body: Annotated[SessionRequest, MAY_BE_EMPTY]) -> Reply:
    """Create a session."""
    row = to_session(body, generate_id(call), call.parts.agent.node.name)
    call.caller.require("session", row.node, Access.WRITE)
    await call.parts.writer.propose(lambda stamp: create_session(stamp, row))
    return call.json(Created(ID=row.id))


def to_session(body: SessionRequest, session_id: str, own_node: str) -> Session:
    named = [checks for checks in (body["Checks"], body["NodeChecks"]) if checks is not None]
    return Session(
        session_id,
        body["Node"] or own_node,
        body["Name"],
        round(min(body["LockDelay"] * 1000, LOCK_DELAY_MS_MAX)),  # Consul also caps it silently
        body["Behavior"] or RELEASE,
        _parse_ttl(body["TTL"]),
        tuple(dict.fromkeys(chain.from_iterable(named))) if named else (NODE_ALIVE_ID,),
        tuple(check["ID"] for check in body["ServiceChecks"]),
    )


def _parse_ttl(text: str) -> str:
    """Returns the session's TTL, or "" for none. Raises SessionRefused if the TTL is out of range. The error
    has Consul's HTTP status and message, because Patroni checks both."""
    try:
        ns = parse_duration_ns(text or "0")
    except InvalidDuration:
        return text  # the catalog reports the error
    if ns and not SESSION_TTL_MS_MIN <= ns / 10**6 <= SESSION_TTL_MS_MAX:
        raise SessionRefused(f"Invalid Session TTL '{ns}', must be between [10s=24h0m0s]")
    return text if ns else ""


@ROUTES.add("PUT /v1/session/destroy/{session}", IN_HANDLER, _Gone, _MAY_WRITE, _SESSION)
async def destroy(call: Call) -> Reply:
    """Destroy a session."""
    session_id = call.require_name(MISSING)
    row = call.parts.log.view()[SESSIONS].get((session_id,))
    if row is None:
        return call.json(True)
    call.caller.require_hiding_name("session", row.node, Access.WRITE)
    await call.parts.writer.propose(lambda stamp: end_session(stamp, session_id))
    return call.json(True)


@ROUTES.add(
    "PUT /v1/session/renew/{session}", IN_HANDLER, _One, _MAY_WRITE, _SESSION, NOT_FOUND, session_renewal
)
async def renew(call: Call) -> Reply:
    """Restart a session's TTL."""
    session_id = call.require_name(MISSING)
    stored = call.parts.log.view()[SESSIONS].get((session_id,))
    if stored is not None:
        call.caller.require_hiding_name("session", stored.node, Access.WRITE)
    row = await call.parts.server.session_timers.renew(session_id) if stored else None
    if row is None:
        raise NotFound(f"Session id '{session_id[:64]}' not found")
    return call.json([render_session(row)])


@ROUTES.add("GET /v1/session/info/{session}", PER_ROW, list[answers.Session], _SEES, _SESSION)
def info(reading: ReadRequest) -> ReadResult:
    """Read a session.

    The list is empty for an unknown session.
    """
    read = read_session(reading.state, reading.require_name(MISSING))
    rows = [read.rows] if read.rows else []
    return read_result(read, list(map(render_session, reading.read_filter.filter(rows, may_read))))


@ROUTES.add("GET /v1/session/node/{node}", PER_ROW, list[answers.Session], _SEES, NODE)
def list_for_node(reading: ReadRequest) -> ReadResult:
    """List a node's sessions."""
    state = reading.state
    name = reading.require_name("Missing node name")
    read = case_insensitive.lookup_node(state, name, partial(read_node_sessions, state))
    return read_result(read, list(map(render_session, reading.read_filter.filter(read.rows, may_read))))


@ROUTES.add("GET /v1/session/list", PER_ROW, list[answers.Session], _SEES)
def list_all(reading: ReadRequest) -> ReadResult:
    """List sessions."""
    read = read_sessions(reading.state)
    return read_result(read, list(map(render_session, reading.read_filter.filter(read.rows, may_read))))


def may_read(may: Authorizer, row: Session) -> bool:
    return may.allows("session", row.node, Access.READ)


def render_session(row: Session) -> answers.Session:
    return {
        "ID": row.id,
        "Name": row.name,
        "Node": row.node,
        "LockDelay": row.lock_delay_ms * 10**6,
        "Behavior": row.behavior,
        "TTL": row.ttl,
        "NodeChecks": list(row.node_checks),
        "ServiceChecks": [{"ID": check, "Namespace": ""} for check in row.service_checks] or None,
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
