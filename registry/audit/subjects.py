"""Extracts the names and ids from a command for the audit log, but never the contents. Sans-IO."""

from collections.abc import Iterator
from functools import cache
from itertools import islice
from typing import Any

import orjson

from weft.pb.catalog.v1.command_pb2 import Command

SUBJECTS_MAX = 8
"""The most names and ids in one audit line. A transaction may have 64; the line's request id leads to all of
them in the replicated log."""

SUBJECT_CHARS_MAX = 128
_DEPTH_MAX = 3
_SCANNED_MAX = 4 * SUBJECTS_MAX  # a command may hold thousands of names; the factor allows for repeats
_NAME_FIELDS = frozenset(
    (
        *("accessor_id", "auth_method", "binding_rule", "check_id", "destination", "id", "instance_key"),
        *("key", "kind", "name", "node", "policy", "role", "service", "service_ids", "source", "token"),
        *("addresses", "gateway", "issuer", "login_name", "names", "peer", "subject"),
    )
)
"""The command fields to record, which hold a name or id in every message type. `token` is an accessor id."""


def command_kind(command: Command) -> str:
    return command.WhichOneof("body") or ""


def extract_subjects(command: Command) -> tuple[str, ...]:
    """Returns `field=value` for each distinct name or id in the command, in schema order."""
    kind = command_kind(command)
    if not kind:
        return ()
    if kind == "set_config_entry":  # the body holds the config entry as JSON
        return _entry_subjects(command.set_config_entry.body)
    if kind == "move_canary":
        return _entry_subjects(command.move_canary.body)
    if kind == "apply_entries":
        written = (
            f"entry={write.kind}/{write.name}" for write in command.apply_entries.writes if not write.keeps
        )
        return tuple(subject[:SUBJECT_CHARS_MAX] for subject in islice(written, SUBJECTS_MAX))
    names = dict.fromkeys(islice(_iter_names(getattr(command, kind), _DEPTH_MAX), _SCANNED_MAX))
    return tuple(names)[:SUBJECTS_MAX]


def _entry_subjects(body: bytes) -> tuple[str, ...]:
    try:
        entry = orjson.loads(body)
    except ValueError:  # the catalog refuses such a command when it applies it
        return ()
    named = entry if isinstance(entry, dict) else {}
    return tuple(f"{key.lower()}={named.get(key, '')}"[:SUBJECT_CHARS_MAX] for key in ("Kind", "Name"))


def _iter_names(message: Any, depth: int) -> Iterator[str]:
    wanted = _name_fields(message.DESCRIPTOR)
    for described, value in message.ListFields():
        if (is_text := wanted.get(described)) is None:
            continue
        items = value if described.is_repeated else (value,)
        for item in items:
            if is_text:
                yield f"{described.name}={item[:SUBJECT_CHARS_MAX]}"
            elif depth:
                yield from _iter_names(item, depth - 1)


@cache
def _name_fields(message_type: Any) -> dict[Any, bool]:
    """Maps each field that is a name to True, and each message that may hold names to False."""
    return {
        field: field.type == field.TYPE_STRING
        for field in message_type.fields
        if (field.type == field.TYPE_STRING and field.name in _NAME_FIELDS)
        or (field.type == field.TYPE_MESSAGE and not field.message_type.GetOptions().map_entry)
    }
