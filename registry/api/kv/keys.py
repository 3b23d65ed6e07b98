"""`/v1/kv/:key`: keys and values."""

import base64
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Annotated, Any

from msgspec.structs import replace

from weft.answers import kv as answers
from weft.answers import omit_empty
from weft.answers.marks import MAY_BE_EMPTY
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.catalog.v1.kv_pb2 import KvOp

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.caller import Caller, PermissionDenied
from ...catalog.command import Builder, Stamp
from ...catalog.cross_table.txn import READS
from ...catalog.state import Read
from ...catalog.tables.kv import (
    KeyValue,
    delete_kv,
    delete_kv_tree,
    lock_kv,
    read_key,
    read_keys_under,
    set_kv,
    unlock_kv,
    validate_key,
)
from ...errors import InvalidSession
from .. import review
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, ValueTooLarge
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.operation import NOT_FOUND, Binary, Rights, Sees, Status, Text
from ..http.parameters import Parameter
from ..http.permission import IN_HANDLER
from ..http.query import Query
from ..http.respond import Reply

MISSING_NAME = "Missing key name"
MISSING_SESSION = "missing session"
_SLASHES = re.compile(r"/(\.?/)+")
RAW_TYPE = "text/plain"
RAW_HEADERS = {"X-Content-Type-Options": "nosniff", "Content-Security-Policy": "sandbox"}
"""Headers for `?raw` responses. They stop a browser from running an untrusted KV value."""

ROUTES = Routes("kv")
_KEY = parameters.text("key", "The key. It may hold slashes.")
_RECURSE = parameters.flag("recurse", "Take all keys with this prefix.")
_KEYS = parameters.flag("keys", "List only the names of the keys with this prefix.")
_SEPARATOR = Parameter(
    "separator",
    "With `keys`, cut each name after this text.",
    str,
    lambda query, name: query.text(name) or query.text("seperator"),  # Consul takes this spelling too
)
_RAW = parameters.flag("raw", "Answer with the value alone.")
_FLAGS = parameters.unsigned("flags", "A number that is stored with the value.")
_CAS = parameters.unsigned("cas", "Write only if this is the `ModifyIndex`. With 0, the key must be new.")
_ACQUIRE = parameters.text("acquire", "Lock the key for this session.")
_RELEASE = parameters.text("release", "Unlock the key from this session.")
_MAY_READ = Rights(
    "`key:read` on one key. A prefix needs `key:list` if the servers enable the key list policy"
)
_Found = list[answers.KeyValue] | list[str] | Text
_Written = Annotated[
    bool, "False if `cas`, `acquire` or `release` fails. An unknown session gives 500, as in Consul."
]


def authorize(caller: Caller, verb: int, key: str, *, key_list_policy: bool) -> None:
    """Raises PermissionDenied unless the caller may run this KV operation, alone or in a transaction. A
    recursive read passes and is filtered later, but with `key_list_policy` it needs key:list."""
    if verb == KvOp.DELETE_TREE:
        caller.require_all("key", key, Access.WRITE)
    elif verb != KvOp.GET_TREE:
        caller.require("key", key, Access.READ if verb in READS else Access.WRITE)
    elif key_list_policy:
        caller.require("key", key, Access.LIST)


@ROUTES.add(
    "GET /v1/kv/{key}",
    IN_HANDLER,
    _Found,
    _MAY_READ,
    Sees("keys with `key:read`"),
    _KEY,
    _RECURSE,
    _KEYS,
    _SEPARATOR,
    _RAW,
    NOT_FOUND,
)
def get(reading: ReadRequest) -> ReadResult:
    """Read a key, or the keys with a prefix."""
    result = _get(reading)
    if result.missing is not None and (clean := _SLASHES.sub("/", reading.name)) != reading.name:
        with suppress(PermissionDenied):
            other = _get(replace(reading, name=clean))  # Consul redirects `a//b` to `a/b`
            return other if other.missing is None else replace(result, keys=(*result.keys, *other.keys))
    return result


def _get(reading: ReadRequest) -> ReadResult:
    query = reading.query
    if _KEYS.of(query):
        return _list_keys(reading)
    if _RECURSE.of(query):
        read, rows = _read_prefix(reading)
        return read_result(read, list(map(render_key, rows))) if rows else _not_found(read)
    key = _parse_key(reading.name)
    _authorize(reading, KvOp.GET, key)
    one = read_key(reading.state, key)
    if one.rows is None:
        return _not_found(one)
    if _RAW.of(query):
        return ReadResult(one.rows.value, one.index, one.keys, RAW_TYPE, headers=RAW_HEADERS)
    return read_result(one, [render_key(one.rows)])


def _list_keys(reading: ReadRequest) -> ReadResult:
    """Lists key names for `?keys`. As in Consul, an empty result is `[]` at the root and 404 elsewhere."""
    read, rows = _read_prefix(reading)
    prefix = _parse_key(reading.name, is_prefix=True)
    if not rows and prefix:
        return _not_found(read)
    separator = _SEPARATOR.of(reading.query)
    return read_result(read, list(_truncate_at_separator((row.key for row in rows), prefix, separator)))


def _truncate_at_separator(keys: Iterable[str], prefix: str, separator: str) -> Iterator[str]:
    """Cuts each key at the first separator after the prefix, and drops duplicates. `keys` is sorted."""
    last = None
    for key in keys:
        if separator and (at := key.find(separator, len(prefix))) >= 0:
            key = key[: at + len(separator)]
        if key != last:
            yield key
        last = key


def _read_prefix(reading: ReadRequest) -> tuple[Read[tuple[KeyValue, ...]], list[KeyValue]]:
    prefix = _parse_key(reading.name, is_prefix=True)
    _authorize(reading, KvOp.GET_TREE, prefix)
    read = read_keys_under(reading.state, prefix)
    return read, reading.read_filter.filter(read.rows, may_read)


def may_read(may: Authorizer, row: KeyValue) -> bool:
    return may.allows("key", row.key, Access.READ)


def _not_found(read: Read[Any]) -> ReadResult:
    return ReadResult(None, read.index, read.keys, missing="")


def render_key(row: KeyValue, *, with_value: bool = True) -> answers.KeyValue:
    """Returns a key as JSON. As in Consul, an empty value is null, and an unlocked key has no `Session`."""
    value = base64.b64encode(row.value).decode() if row.value and with_value else None
    shown: answers.KeyValue = {
        "LockIndex": row.lock_index,
        "Key": row.key,
        "Flags": row.flags,
        "Value": value,
        "Session": row.session,
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }
    return omit_empty(shown, "Session")


@ROUTES.add(
    "PUT /v1/kv/{key}",
    IN_HANDLER,
    _Written,
    Rights("`key:write` on the key"),
    _KEY,
    _FLAGS,
    _CAS,
    _ACQUIRE,
    _RELEASE,
    too_large=ValueTooLarge,
)
async def put(call: Call, body: Annotated[Binary, MAY_BE_EMPTY, "The value, up to 512 KiB."]) -> Reply:
    """Write, lock or unlock a key."""
    _reject_conflicting_flags(call.query, _CAS, _ACQUIRE, _RELEASE)
    key = _parse_key(call.name)
    _authorize(call, KvOp.SET, key)
    _refuse_namesake(call, key)
    flags = _FLAGS.of(call.query) or 0
    expected = _CAS.of(call.query)
    acquire = _ACQUIRE.of(call.query)
    release = _RELEASE.of(call.query)
    if (_ACQUIRE.is_in(call.query) or _RELEASE.is_in(call.query)) and not (acquire or release):
        raise InvalidSession(MISSING_SESSION)

    def build(stamp: Stamp) -> Command:
        if acquire:
            return lock_kv(stamp, key, acquire, body, flags)
        if release:
            return unlock_kv(stamp, key, release, body, flags)
        return set_kv(stamp, key, body, flags, expected_index=expected)

    return await _propose(call, build)


@ROUTES.add(
    "DELETE /v1/kv/{key}",
    IN_HANDLER,
    Annotated[bool, "False if the key exists and `cas` fails."],
    Rights("`key:write` on the key, or on the whole prefix"),
    _KEY,
    _RECURSE,
    _CAS,
    review.SHOWN,
    review.ACCEPT,
    Status(409, Annotated[Text, "With `recurse`: `shown` does not fit."]),
)
async def delete(call: Call) -> Reply:
    """Delete a key, or the keys with a prefix.

    An empty prefix deletes all keys. A prefix that begins with a slash is refused, unless the request
    has `shown`.
    """
    _reject_conflicting_flags(call.query, _RECURSE, _CAS)
    expected = _CAS.of(call.query)
    if _RECURSE.of(call.query):
        is_shown = review.SHOWN.is_in(call.query)
        if call.name.startswith("/") and not is_shown:  # as from a shell's "$UNSET/"
            raise BadRequest(
                f"Prefix {call.name[:256]!r}: this path ignores leading slashes, and would delete other "
                "keys; omit them, or use delete-tree in /v1/txn"
            )
        prefix = call.name
        validate_key(prefix, is_prefix=True)
        _authorize(call, KvOp.DELETE_TREE, prefix)
        if is_shown:
            review.require_shown(call, describe_deletion(call, prefix))
        return await _propose(call, lambda stamp: delete_kv_tree(stamp, prefix))
    key = _parse_key(call.name)
    _authorize(call, KvOp.DELETE, key)
    _refuse_namesake(call, key)
    return await _propose(call, lambda stamp: delete_kv(stamp, key, expected_index=expected))


def describe_deletion(call: Call, prefix: str) -> list[str]:
    count = len(read_keys_under(call.parts.log.view(), prefix).rows)
    return [f"this deletes {count:,} key{'s' * (count != 1)}"] if count else []


def _refuse_namesake(call: Call, key: str) -> None:
    """Refuses a write to `/a`, which would reach `a`, if a transaction has made a key `/a` too."""
    if key != call.name and read_key(call.parts.log.view(), call.name).rows:
        raise BadRequest(
            f"Key {call.name[:256]!r}: this path ignores leading slashes, and would change {key[:256]!r}; "
            "use /v1/txn"
        )


async def _propose(call: Call, build: Builder) -> Reply:
    result = await call.parts.writer.propose(build)
    return call.json(result.value == "true")


def _authorize(request: Call | ReadRequest, verb: int, key: str) -> None:
    authorize(request.caller, verb, key, key_list_policy=request.parts.key_list_policy)


def _parse_key(name: str, *, is_prefix: bool = False) -> str:
    key = name.lstrip("/")
    if not key and not is_prefix:
        raise BadRequest(MISSING_NAME)
    validate_key(key, is_prefix=is_prefix)
    return key


def _reject_conflicting_flags(query: Query, *flags: Parameter[Any]) -> None:
    if not query.is_empty and len([flag for flag in flags if query.flag(flag.name)]) > 1:
        raise BadRequest(f"Conflicting flags: {query.to_redacted_string()}\n")
