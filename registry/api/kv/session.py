"""`/v1/session/*`: sessions, which hold locks on keys."""

from functools import partial

from weft.kernel.durations import InvalidDuration, parse_duration_ns

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...catalog import any_case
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
from ...local_services.fields import Fields, decode_object, read_whole
from ..acl.context import fresh_id
from ..http.errors import BadRequest, NotFound
from ..http.handling import Answer, Call, ReadRequest, answer
from ..http.respond import Reply
from ..http.views import Json

LOCK_DELAY_DEFAULT_S = 15.0
SECONDS_BELOW = 1000  # a numeric LockDelay below this value is in seconds, otherwise in nanoseconds
MISSING = "Missing session"


async def create(call: Call) -> Reply:
    body = decode_object(call.body) if call.body.strip() else {}
    node = call.parts.agent.node.name
    row = read_whole(body, "", lambda fields: _parse_request(fields, fresh_id(call), node))
    call.caller.require("session", row.node, Access.WRITE)
    await call.parts.writer.propose(lambda stamp: create_session(stamp, row))
    return call.json({"ID": row.id})


def _parse_request(fields: Fields, session_id: str, node: str) -> Session:
    for echoed in ("ID", "CreateIndex", "ModifyIndex", "Namespace", "Partition"):
        fields.raw(echoed)  # the registry sets these fields
    named = [name for name in ("Checks", "NodeChecks") if fields.has(name)]
    checks = tuple(dict.fromkeys(each for name in named for each in fields.texts(name)))
    return Session(
        session_id,
        fields.text("Node") or node,
        fields.text("Name"),
        round(min(_lock_delay_s(fields) * 1000, LOCK_DELAY_MS_MAX)),  # Consul also caps it silently
        fields.text("Behavior") or RELEASE,
        _ttl(fields.text("TTL")),
        checks if named else (NODE_ALIVE_ID,),
        fields.children("ServiceChecks", _service_check),
    )


def _ttl(text: str) -> str:
    """Returns the session's TTL, or "" for none. Raises SessionRefused if the TTL is out of range. The error
    has Consul's HTTP status and message, because Patroni checks both."""
    try:
        ns = parse_duration_ns(text or "0")
    except InvalidDuration:
        return text  # the catalog reports the error
    if ns and not SESSION_TTL_MS_MIN <= ns / 10**6 <= SESSION_TTL_MS_MAX:
        raise SessionRefused(f"Invalid Session TTL '{ns}', must be between [10s=24h0m0s]")
    return text if ns else ""


def _service_check(fields: Fields) -> str:
    fields.raw("Namespace")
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
    session_id = call.needed(MISSING)
    row = call.parts.log.view()[SESSIONS].get((session_id,))
    if row is None:
        return call.json(True)
    call.caller.require_found("session", row.node, Access.WRITE)
    await call.parts.writer.propose(lambda stamp: end_session(stamp, session_id))
    return call.json(True)


async def renew(call: Call) -> Reply:
    """Restarts a session's TTL. Only the leader tracks that time."""
    session_id = call.needed(MISSING)
    stored = call.parts.log.view()[SESSIONS].get((session_id,))
    if stored is not None:
        call.caller.require_found("session", stored.node, Access.WRITE)
    row = await call.parts.server.session_timers.renew(session_id) if stored else None
    if row is None:
        raise NotFound(f"Session id '{session_id[:64]}' not found")
    return call.json([shown(row)])


def info(reading: ReadRequest) -> Answer:
    session_id = reading.name
    if not session_id:
        raise BadRequest(MISSING)
    read = read_session(reading.state, session_id)
    rows = [read.rows] if read.rows else []
    return answer(read, list(map(shown, reading.read_filter.keep(rows, readable))))


def on_node(reading: ReadRequest) -> Answer:
    state = reading.state
    read = any_case.of_node(state, reading.needed("Missing node name"), partial(read_node_sessions, state))
    return answer(read, list(map(shown, reading.read_filter.keep(read.rows, readable))))


def list_all(reading: ReadRequest) -> Answer:
    read = read_sessions(reading.state)
    return answer(read, list(map(shown, reading.read_filter.keep(read.rows, readable))))


def readable(may: Authorizer, row: Session) -> bool:
    return may.allows("session", row.node, Access.READ)


def shown(row: Session) -> Json:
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
