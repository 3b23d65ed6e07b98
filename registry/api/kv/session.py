"""`/v1/session/*`: sessions, which hold locks on keys."""

from functools import partial

from weft.answers import Json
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
from ...local_services.errors import Undecodable
from ...local_services.fields import Fields, decode_object, read_strict
from ..acl.context import generate_id
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.respond import Reply
from ..http.tenancy import require_default_tenancy

LOCK_DELAY_DEFAULT_S = 15.0
SECONDS_BELOW = 1000  # a numeric LockDelay below this value is in seconds, otherwise in nanoseconds
MISSING = "Missing session"


async def create(call: Call) -> Reply:
    body = decode_object(call.body) if call.body.strip() else {}
    node = call.parts.agent.node.name
    row = read_strict(body, "", lambda fields: _parse_request(fields, generate_id(call), node))
    call.caller.require("session", row.node, Access.WRITE)
    await call.parts.writer.propose(lambda stamp: create_session(stamp, row))
    return call.json({"ID": row.id})


def _parse_request(fields: Fields, session_id: str, node: str) -> Session:
    require_default_tenancy(fields)
    for echoed in ("ID", "CreateIndex", "ModifyIndex"):
        fields.raw(echoed)  # the registry sets these fields
    named = [name for name in ("Checks", "NodeChecks") if fields.has(name)]
    checks = tuple(dict.fromkeys(check_id for name in named for check_id in fields.texts(name)))
    return Session(
        session_id,
        fields.text("Node") or node,
        fields.text("Name"),
        round(min(_lock_delay_s(fields) * 1000, LOCK_DELAY_MS_MAX)),  # Consul also caps it silently
        fields.text("Behavior") or RELEASE,
        _parse_ttl(fields.text("TTL")),
        checks if named else (NODE_ALIVE_ID,),
        fields.children("ServiceChecks", _parse_service_check),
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


def _parse_service_check(fields: Fields) -> str:
    require_default_tenancy(fields)
    return fields.text("ID")


def _lock_delay_s(fields: Fields) -> float:
    raw = fields.raw("LockDelay")
    if raw is None or raw == "":
        return LOCK_DELAY_DEFAULT_S
    if isinstance(raw, float) or (isinstance(raw, int) and not isinstance(raw, bool)):
        return raw if raw < SECONDS_BELOW else raw / 10**9
    if not isinstance(raw, str):
        raise Undecodable("LockDelay must be a duration such as 15s")
    return Fields({"LockDelay": raw}).duration_s("LockDelay")


async def destroy(call: Call) -> Reply:
    """Destroys a session. Returns `true` even for an unknown session."""
    session_id = call.require_name(MISSING)
    row = call.parts.log.view()[SESSIONS].get((session_id,))
    if row is None:
        return call.json(True)
    call.caller.require_hiding_name("session", row.node, Access.WRITE)
    await call.parts.writer.propose(lambda stamp: end_session(stamp, session_id))
    return call.json(True)


async def renew(call: Call) -> Reply:
    """Restarts a session's TTL. Only the leader tracks that time."""
    session_id = call.require_name(MISSING)
    stored = call.parts.log.view()[SESSIONS].get((session_id,))
    if stored is not None:
        call.caller.require_hiding_name("session", stored.node, Access.WRITE)
    row = await call.parts.server.session_timers.renew(session_id) if stored else None
    if row is None:
        raise NotFound(f"Session id '{session_id[:64]}' not found")
    return call.json([render_session(row)])


def info(reading: ReadRequest) -> ReadResult:
    session_id = reading.name
    if not session_id:
        raise BadRequest(MISSING)
    read = read_session(reading.state, session_id)
    rows = [read.rows] if read.rows else []
    return read_result(read, list(map(render_session, reading.read_filter.filter(rows, may_read))))


def list_for_node(reading: ReadRequest) -> ReadResult:
    state = reading.state
    name = reading.require_name("Missing node name")
    read = case_insensitive.lookup_node(state, name, partial(read_node_sessions, state))
    return read_result(read, list(map(render_session, reading.read_filter.filter(read.rows, may_read))))


def list_all(reading: ReadRequest) -> ReadResult:
    read = read_sessions(reading.state)
    return read_result(read, list(map(render_session, reading.read_filter.filter(read.rows, may_read))))


def may_read(may: Authorizer, row: Session) -> bool:
    return may.allows("session", row.node, Access.READ)


def render_session(row: Session) -> Json:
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
