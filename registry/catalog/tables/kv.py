"""Keys and values, their locks, and the delay after a lost lock."""

from collections.abc import Generator, Iterator
from dataclasses import dataclass
from itertools import islice

from weft.kernel.steps import Steps
from weft.pb.catalog.v1 import kv_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import InvalidCommand, InvalidSession
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft, on_delete
from ..rows import NO_INDEXES, Indexes, with_values
from ..rules import refuse_unless
from ..state import Read, State, WatchKey
from ..table import Expiry, Table, Watch
from .sessions import DELETE, SESSIONS, Session

KV_KEY_BYTES_MAX = 2048
"""The longest key. A key must fit an HTTP request line, and its directories are stored as watch keys."""

KV_VALUE_BYTES_MAX = 512 * 1024
"""Consul's limit, so that Weft and Consul accept the same values."""

KV_WATCHED_DEPTH_MAX = 8
"""Directories down to this depth have their own watch key. A write updates each of them."""

LOCKS_PER_SESSION_MAX = 4096
"""The most locks per session. An ending session releases them without yielding, which takes up to 0.2 s."""

ROWS_PER_STEP = 64
"""How many keys a recursive delete removes between two yields: about a millisecond of work."""

_TREES = (kv_pb2.KvOp.DELETE_TREE, kv_pb2.KvOp.GET_TREE)


@dataclass(frozen=True, slots=True)
class KeyValue:
    key: str
    value: bytes = b""
    flags: int = 0  # 64 opaque bits for the client
    session: str = ""  # the lock's holder, or "" if the key is unlocked
    lock_index: int = 0  # how often the lock was taken
    indexes: Indexes = NO_INDEXES


@dataclass(frozen=True, slots=True)
class LockDelay:
    """After a session loses its lock on `key`, no session may take the lock before `until_ms`."""

    key: str
    until_ms: int


KV: Table[KeyValue] = Table(
    Layout("kv", KeyValue, unshared=("key",), weigh=lambda row: len(row.value)),
    place=7,
    key=("key",),
    watches=lambda row: (watch_key(row.key), *_directory_watch_keys(row.key)),
)
KV_BY_SESSION = KV.index("session", "key", where="session")

LOCK_DELAYS = Table(Layout("lock_delay", LockDelay, unshared=("key",)), place=9, key=("key",))
LOCK_DELAYS_BY_END = LOCK_DELAYS.index("until_ms", "key")
_EXPIRY = Expiry(LOCK_DELAYS, LOCK_DELAYS_BY_END)

watch_key: Watch = Watch("kv", KV)
_DIRECTORY = Watch("kv-directory", lambda state, prefix: next(scan_prefix(state, prefix), None))


def watch_directory(prefix: str) -> WatchKey:
    """Returns the watch key of the prefix's deepest directory: "a/" for both "a/b" and "a/"."""
    return _directory_watch_keys(prefix)[-1]


def _directory_watch_keys(key: str) -> list[WatchKey]:
    watches: list[WatchKey] = [(_DIRECTORY.word, "")]
    end = 0
    while len(watches) <= KV_WATCHED_DEPTH_MAX and (end := key.find("/", end) + 1):
        watches.append((_DIRECTORY.word, key[:end]))
    return watches


# Reads


def read_key(state: State, key: str) -> Read[KeyValue | None]:
    """Reads and watches one key. As in Consul, a missing key is reported with the whole KV store's index."""
    row = state[KV].get((key,))
    return state.read(row, watch_key(key)) if row else Read(None, _store_index(state), (watch_key(key),))


def read_keys_under(state: State, prefix: str) -> Read[tuple[KeyValue, ...]]:
    """Returns the keys that begin with the prefix, in order.

    The returned index covers only these keys, including deleted ones. A blocking query watches their whole
    directory, so other keys there can wake the query without advancing the index.

    As in Consul, a prefix without keys reports the whole store's index, so a change nearby ends the query.
    Spring Cloud polls its prefixes in turn, and would otherwise block until timeout on each empty prefix.
    """
    index = 0
    for key, moved in state.moved.items(watch_key(prefix)):
        if key[0] != watch_key.word or not key[1].startswith(prefix):
            break
        index = max(index, moved.index)
    rows = tuple(scan_prefix(state, prefix))
    if not (rows or index):
        return Read((), _store_index(state), (_nearest_nonempty_directory(state, prefix),))
    return Read(rows, max(index, state.floor), (watch_directory(prefix),))


def _store_index(state: State) -> int:
    return max(state.index_of(watch_directory("")), state.floor)


def _nearest_nonempty_directory(state: State, prefix: str) -> WatchKey:
    everything, *inner = _directory_watch_keys(prefix)
    return next((key for key in reversed(inner) if _DIRECTORY.has_rows(state, key[1])), everything)


def scan_prefix(state: State, prefix: str) -> Iterator[KeyValue]:
    for (key,), row in state[KV].items((prefix,)):
        if not key.startswith(prefix):
            return
        yield row


# Commands


def _kv_command(stamp: Stamp, op: kv_pb2.KvOp) -> Command:
    command = new_command(stamp)
    command.change_kv.op.CopyFrom(op)
    return command


def set_kv(
    stamp: Stamp, key: str, value: bytes = b"", flags: int = 0, *, expected_index: int | None = None
) -> Command:
    """Builds the command that writes a key. Its result is "true", or "false" if `expected_index` is stale. An
    absent key has index 0."""
    if expected_index is None:
        return _kv_command(stamp, kv_pb2.KvOp(verb=kv_pb2.KvOp.SET, key=key, value=value, flags=flags))
    op = kv_pb2.KvOp(verb=kv_pb2.KvOp.CAS, key=key, value=value, flags=flags, index=expected_index)
    return _kv_command(stamp, op)


def lock_kv(stamp: Stamp, key: str, session: str, value: bytes = b"", flags: int = 0) -> Command:
    """Builds the command that locks a key. It fails with InvalidSession if the session does not exist. Its
    result is "false" while another session holds the lock, or during the key's lock delay."""
    op = kv_pb2.KvOp(verb=kv_pb2.KvOp.LOCK, key=key, value=value, flags=flags, session=session)
    return _kv_command(stamp, op)


def unlock_kv(stamp: Stamp, key: str, session: str, value: bytes = b"", flags: int = 0) -> Command:
    """Builds the command that unlocks a key. Its result is "false" unless the session holds the lock."""
    op = kv_pb2.KvOp(verb=kv_pb2.KvOp.UNLOCK, key=key, value=value, flags=flags, session=session)
    return _kv_command(stamp, op)


def delete_kv(stamp: Stamp, key: str, *, expected_index: int | None = None) -> Command:
    """Builds the command that deletes a key. Its result is "true" even if the key is absent, and "false" if
    `expected_index` is stale."""
    if expected_index is None:
        return _kv_command(stamp, kv_pb2.KvOp(verb=kv_pb2.KvOp.DELETE, key=key))
    return _kv_command(stamp, kv_pb2.KvOp(verb=kv_pb2.KvOp.DELETE_CAS, key=key, index=expected_index))


def delete_kv_tree(stamp: Stamp, prefix: str) -> Command:
    """Deletes all keys that begin with the prefix. An empty prefix deletes every key."""
    return _kv_command(stamp, kv_pb2.KvOp(verb=kv_pb2.KvOp.DELETE_TREE, key=prefix))


@validates("change_kv")
def _validate_change(command: kv_pb2.ChangeKv) -> None:
    validate_op(command.op)


@handles("change_kv")
def _apply_change_kv(draft: Draft, command: kv_pb2.ChangeKv) -> Steps[str]:
    op = command.op
    if op.verb == kv_pb2.KvOp.DELETE_TREE:
        yield from delete_tree(draft, op.key)
        return "true"
    return "true" if run_op(draft, op) else "false"


def validate_op(op: kv_pb2.KvOp) -> None:
    validate_key(op.key, is_prefix=op.verb in _TREES)
    refuse_unless(
        len(op.value) <= KV_VALUE_BYTES_MAX,
        f'Value for key "{op.key[:256]}" is too large ({len(op.value)} > {KV_VALUE_BYTES_MAX} bytes)',
    )


def validate_key(key: str, *, is_prefix: bool = False) -> None:
    """Refuses keys that a URL path could misrepresent (CVE-2025-11392). Raises InvalidCommand."""
    if not (key or is_prefix):
        raise InvalidCommand("Missing key name")
    if len(key.encode()) > KV_KEY_BYTES_MAX:
        raise InvalidCommand(f"Key {key[:64]!r}...: use at most {KV_KEY_BYTES_MAX} bytes")
    if "../" in key:
        raise InvalidCommand(f"Key {key[:256]!r}: must not contain '../'")
    if key != key.strip(" "):
        raise InvalidCommand(f"Key {key[:256]!r}: must not begin or end with a space")


def run_op(draft: Draft, op: kv_pb2.KvOp) -> bool:
    """Applies one write. Returns False if its CAS or lock fails. Raises InvalidSession, InvalidCommand."""
    old = draft.state[KV].get((op.key,))
    match op.verb:
        case kv_pb2.KvOp.SET:
            draft.put(KV, _updated_row(op, old))
        case kv_pb2.KvOp.CAS:
            if op.index != (old.indexes.modify if old else 0):
                return False
            draft.put(KV, _updated_row(op, old))
        case kv_pb2.KvOp.LOCK:
            return _lock(draft, op, old)
        case kv_pb2.KvOp.UNLOCK:
            return _unlock(draft, op, old)
        case kv_pb2.KvOp.DELETE if old:
            draft.delete(KV, old)
        case kv_pb2.KvOp.DELETE_CAS if old:
            if op.index != old.indexes.modify:
                return False
            draft.delete(KV, old)
        case kv_pb2.KvOp.DELETE | kv_pb2.KvOp.DELETE_CAS:
            pass  # gone already
        case _:
            raise InvalidCommand(f"verb {op.verb}: is not a valid operation on a key")
    return True


def delete_tree(draft: Draft, prefix: str) -> Generator[None]:
    for count, row in enumerate(scan_prefix(draft.state, prefix), 1):
        draft.delete(KV, row)
        if not count % ROWS_PER_STEP:
            yield


def _updated_row(op: kv_pb2.KvOp, old: KeyValue | None) -> KeyValue:
    if old is None:
        return KeyValue(op.key, op.value, op.flags)
    return with_values(old, value=op.value, flags=op.flags)


def _lock(draft: Draft, op: kv_pb2.KvOp, old: KeyValue | None) -> bool:
    """Tries to lock the key, and returns whether it succeeded. A repeat by the holder updates the value."""
    if (op.session,) not in draft.state[SESSIONS]:
        raise InvalidSession(f'invalid session "{op.session[:64]}"')
    row = _updated_row(op, old)
    if row.session == op.session:
        draft.put(KV, row)
        return True
    delay = draft.state[LOCK_DELAYS].get((op.key,))
    if row.session or (delay and delay.until_ms > draft.now_ms):
        return False
    locks = islice(draft.state[KV_BY_SESSION].prefix((op.session,)), LOCKS_PER_SESSION_MAX)
    has_room = sum(1 for _ in locks) < LOCKS_PER_SESSION_MAX
    refuse_unless(has_room, f"session: holds {LOCKS_PER_SESSION_MAX} locks already; use more sessions")
    draft.put(KV, with_values(row, session=op.session, lock_index=row.lock_index + 1))
    return True


def _unlock(draft: Draft, op: kv_pb2.KvOp, old: KeyValue | None) -> bool:
    if old is None or old.session != op.session:
        return False
    draft.put(KV, with_values(_updated_row(op, old), session=""))
    return True


@on_delete(SESSIONS)
def _release_locks(draft: Draft, session: Session) -> None:
    for row in draft.state[KV_BY_SESSION].prefix((session.id,)):
        if session.behavior == DELETE:
            draft.delete(KV, row)
        else:
            draft.put(KV, with_values(row, session=""))
        if session.lock_delay_ms:
            draft.put(LOCK_DELAYS, LockDelay(row.key, draft.now_ms + session.lock_delay_ms))
