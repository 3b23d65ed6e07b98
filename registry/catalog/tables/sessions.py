"""Sessions. A session holds locks, and ends when its node is deleted or one of its checks fails."""

from dataclasses import dataclass

from weft.kernel.durations import InvalidDuration, parse_duration_ns
from weft.pb.catalog.v1 import session_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import Conflict, SessionRefused
from .. import limits, rules
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft, on_delete, on_put
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import Read, State, WatchKey
from ..table import Table, Watch
from .checks import CHECKS, CRITICAL, Check
from .nodes import NODES, Node, validate_node_name

SESSION_CHECKS_MAX = 64

SESSION_TTL_MS_MIN = 10 * 1000
SESSION_TTL_MS_MAX = 24 * 60 * 60 * 1000
LOCK_DELAY_MS_MAX = 60 * 1000
"""The limits of a session's TTL and lock delay are the same as Consul's."""

RELEASE = "release"
DELETE = "delete"


@dataclass(frozen=True, slots=True)
class Session:
    id: str
    node: str
    name: str = ""
    lock_delay_ms: int = 15_000  # how long the session's keys cannot be locked after it ends
    behavior: str = RELEASE  # whether the session's keys are unlocked or deleted when it ends
    ttl: str = ""  # as the client wrote it; "" never expires
    node_checks: tuple[str, ...] = ()
    service_checks: tuple[str, ...] = ()
    indexes: Indexes = NO_INDEXES

    def depends_on(self, check_id: str) -> bool:
        return check_id in self.node_checks or check_id in self.service_checks


SESSIONS: Table[Session] = Table(
    Layout("session", Session, unshared=("id",)),
    place=8,
    key=("id",),
    watches=lambda row: (WATCH_SESSIONS, watch_session(row.id)),
)
SESSIONS_BY_NODE = SESSIONS.index("node", "id")

WATCH_SESSIONS: WatchKey = ("sessions",)
watch_session: Watch = Watch("session", SESSIONS)


# Reads


def read_session(state: State, session_id: str) -> Read[Session | None]:
    return state.read(state[SESSIONS].get((session_id,)), watch_session(session_id))


def read_sessions(state: State) -> Read[tuple[Session, ...]]:
    return state.read(tuple(state[SESSIONS].values()), WATCH_SESSIONS)


def read_node_sessions(state: State, node: str) -> Read[tuple[Session, ...]]:
    return state.read(tuple(state[SESSIONS_BY_NODE].prefix((node,))), WATCH_SESSIONS)


def ttl_ms(row: Session) -> int:
    try:
        return parse_duration_ns(row.ttl) // 10**6 if row.ttl and len(row.ttl) <= 32 else 0
    except InvalidDuration:
        return 0


# Changes


def create_session(stamp: Stamp, row: Session) -> Command:
    """Builds the command that creates a session. Its result is the session's id. It fails with SessionRefused
    for a missing node, or a missing or critical check."""
    command = new_command(stamp)
    command.create_session.CopyFrom(session_pb2.CreateSession(session=session_to_pb(row)))
    return command


def end_session(stamp: Stamp, session_id: str, *, expected_index: int = 0) -> Command:
    """Builds the command that ends a session. Its result is "ended", or "" if the session did not exist. It
    fails with Conflict if `expected_index` is given and the session was created at another index."""
    command = new_command(stamp)
    command.end_session.CopyFrom(session_pb2.EndSession(id=session_id, expected_index=expected_index))
    return command


@handles("create_session")
def _apply_create_session(draft: Draft, command: session_pb2.CreateSession) -> str:
    row = session_from_pb(command.session)
    if (row.node,) not in draft.state[NODES]:
        raise SessionRefused(f"Missing node registration: {row.node[:128]!r}")
    if (row.id,) in draft.state[SESSIONS]:
        raise Conflict(f"ID {row.id}: is used by another session")
    for check_id in (*row.node_checks, *row.service_checks):
        check = draft.state[CHECKS].get((row.node, check_id))
        if check is None:
            raise SessionRefused(f"Missing check '{check_id[:128]}' registration")
        if check.status == CRITICAL:
            raise SessionRefused(f"Check '{check_id}' is in {CRITICAL} state")
    draft.put(SESSIONS, row)
    return row.id


@handles("end_session")
def _apply_end_session(draft: Draft, command: session_pb2.EndSession) -> str:
    row = draft.state[SESSIONS].get((command.id,))
    if row is None:
        return ""
    if command.expected_index and row.indexes.create != command.expected_index:
        raise Conflict(f"session {row.id} is another one")
    draft.delete(SESSIONS, row)
    return "ended"


def _end_dependent_sessions(draft: Draft, check: Check) -> None:
    rows = draft.state[SESSIONS_BY_NODE].prefix((check.node,))
    draft.delete(SESSIONS, *(row for row in rows if row.depends_on(check.id)))


@on_put(CHECKS)
def _end_on_critical_check(draft: Draft, old: Check | None, check: Check) -> None:
    if check.status == CRITICAL:
        _end_dependent_sessions(draft, check)


@on_delete(CHECKS)
def _end_on_check_delete(draft: Draft, check: Check) -> None:
    _end_dependent_sessions(draft, check)


@on_delete(NODES)
def _end_on_node_delete(draft: Draft, node: Node) -> None:
    draft.delete(SESSIONS, *draft.state[SESSIONS_BY_NODE].prefix((node.name,)))


@validates("create_session")
def _validate_session(command: session_pb2.CreateSession) -> None:
    row = session_from_pb(command.session)
    rules.check_uuid("ID", row.id)
    validate_node_name(row.node)
    rules.check_length("Name", row.name, limits.LABEL_BYTES_MAX)
    refuse_unless(
        row.behavior in (RELEASE, DELETE),
        f"Invalid Behavior setting '{row.behavior[:64]}': release or delete",
    )
    refuse_unless(0 <= row.lock_delay_ms <= LOCK_DELAY_MS_MAX, "LockDelay: must be between 0s and 60s")
    refuse_unless(
        len(row.node_checks) + len(row.service_checks) <= SESSION_CHECKS_MAX,
        f"Checks: use at most {SESSION_CHECKS_MAX}",
    )
    if row.ttl:
        refuse_unless(
            SESSION_TTL_MS_MIN <= ttl_ms(row) <= SESSION_TTL_MS_MAX,
            f"Invalid Session TTL '{row.ttl[:32]}', must be between [10s=24h0m0s]",
        )


# Protobuf


_FIELDS = ("id", "node", "name", "lock_delay_ms", "behavior", "ttl")


def session_from_pb(row: session_pb2.Session) -> Session:
    return Session(
        **{name: getattr(row, name) for name in _FIELDS},
        node_checks=tuple(row.node_checks),
        service_checks=tuple(row.service_checks),
    )


def session_to_pb(row: Session) -> session_pb2.Session:
    return session_pb2.Session(
        **{name: getattr(row, name) for name in _FIELDS},
        node_checks=row.node_checks,
        service_checks=row.service_checks,
    )
