"""Definitions in files, brought into the shape of the HTTP API's bodies. Sans-IO.

    service { name = "web"  port = 80  check { ... } }      services = [{...}, {...}]
    check { name = "disk"  ttl = "60s" }                     checks = [{...}]

HCL cannot tell an object from a list of one, so the field's name decides. Keys have any case.
"""

from collections.abc import Iterable
from pathlib import PurePath

from weft.formats.hcl import Value
from weft.formats.json_fields import canonical_key
from weft.kernel.durations import InvalidDuration, check_unitless
from weft.kernel.errors import UsageError
from weft.kernel.text import as_number

Body = dict[str, Value]
FILE_BYTES_MAX = 16 * 1024 * 1024  # 10,000 services with a check each take 2 MB
SUFFIXES = (".hcl", ".json")
_ROOTS = ("service", "services", "check", "checks")
_LISTS = ("checks", "ports", "upstreams", "paths", "envoyextensions")
_NUMBERS = ("port", "passing", "warning", "critical", "size")  # suffixes of numeric fields
_DATA = ("config", "meta", "header", "arguments")  # the user chooses the keys inside these fields
_API_SPELLING = {
    name.lower(): name
    for name in (
        *("Checks", "Paths", "Path", "LocalPathPort", "ListenerPort", "Protocol", "Mode", "Region", "Zone"),
        *("OutboundListenerPort", "DialedDirectly", "Enabled", "DisableListenerLogs", "JSONFormat"),
        *("TextFormat", "Type", "Required", "Arguments", "Name"),
    )
}
"""The API's spelling of some field names, by lower-case name. The API echoes these fields as they were
registered, so a file's spelling must be corrected first."""


def is_definition_file(path: PurePath) -> bool:
    return path.suffix.lower() in SUFFIXES


def split_definitions(document: Body) -> tuple[Body, Body]:
    ours = {key: value for key, value in document.items() if key.lower() in _ROOTS}
    return ours, {key: value for key, value in document.items() if key not in ours}


def to_api_bodies(document: Body, kind: str, file: str) -> list[Body]:
    """Returns a document's blocks of `kind`, "service" or "check", as API bodies. Raises UsageError."""
    shaped = []
    for key, value in document.items():
        if key.lower() in (kind, f"{kind}s") and value is not None:
            for body in _as_list(value):
                if not isinstance(body, dict):
                    raise UsageError(f"{file}: {key} must be an object, or a list of objects")
                try:
                    shaped.append(_merge_blocks([body]))
                except InvalidDuration as error:
                    raise UsageError(f"{describe_block(body, kind, file)}: interval {error}") from None
    return shaped


def describe_block(body: Body, kind: str, file: str) -> str:
    name = get_field(body, "id", "name")
    return f"{file}: {kind} " + (f'"{name[:100]}"' if isinstance(name, str) else "without a name")


def get_field(body: Body, *names: str) -> Value:
    """The first of these fields that has a value. `names` are in lower case."""
    values = (value for name in names for key, value in body.items() if canonical_key(key) == name and value)
    return next(values, None)


def _merge_blocks(blocks: Iterable[Body]) -> Body:
    """Merges repeated blocks into one object. Raises InvalidDuration."""
    by_name: dict[str, tuple[str, list[Value]]] = {}
    for block in blocks:
        for key, value in block.items():
            if value is not None:
                by_name.setdefault(canonical_key(key), (key, []))[1].append(value)
    if (checks := by_name.get("check")) and (checks[1][1:] or isinstance(checks[1][0], list)):
        by_name.setdefault("checks", ("checks", []))[1][:0] = by_name.pop("check")[1]
    return {
        _API_SPELLING.get(name, key): _merge_field(name, values) for name, (key, values) in by_name.items()
    }


def _merge_field(name: str, values: list[Value]) -> Value:
    if name.endswith(_NUMBERS):
        values = [as_number(value) for value in values]
    if name == "interval" and isinstance(values[-1], int):
        check_unitless(values[-1])
    if not all(isinstance(value, list | dict) for value in values):
        return values[-1]
    items = [item for value in values for item in _as_list(value)]
    blocks = [item for item in items if isinstance(item, dict)]
    if not blocks or len(blocks) < len(items):
        return items
    if name in _LISTS:
        return [_merge_blocks([block]) for block in blocks]
    if name not in (*_DATA, "taggedaddresses"):
        return _merge_blocks(blocks)
    return {
        key: value if name in _DATA else _merge_field("", [value])
        for block in blocks
        for key, value in block.items()
    }


def _as_list(value: Value) -> list[Value]:
    return value if isinstance(value, list) else [value]
