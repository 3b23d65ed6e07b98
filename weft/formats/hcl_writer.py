"""Writes JSON values as HCL that `hcl.loads` reads back unchanged. Sans-IO."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

import orjson

_WORD = re.compile(r"[A-Za-z_][\w-]*", re.ASCII)
_UNSAFE_GAP = re.compile(r"\$\{(?![\w. -]*\})", re.ASCII)  # HCL reads no escapes inside ${...}
_WIDTH = 100
_INDENT = "  "
_FIRST = ("Kind", "Name")


def dumps(document: Mapping[str, Any]) -> str:
    return "".join(f"{line}\n" for line in _format_members(document, ""))


def _format_members(document: Mapping[str, Any], margin: str) -> Iterator[str]:
    for key, value in _sorted_items(document):
        yield from _format_value(f"{key} = ", value, "", margin)


def _sorted_items(document: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    for key in sorted(document, key=lambda key: key not in _FIRST):
        yield key if _WORD.fullmatch(key) else _format_inline(key), document[key]


def _format_value(head: str, value: Any, tail: str, margin: str) -> Iterator[str]:
    """Yields the HCL lines of `value`, between `head` and `tail` and indented by `margin`.

    Each object of a list gets a line of its own, so that a diff in git stays small.
    """
    line = f"{margin}{head}{_format_inline(value)}{tail}"
    if isinstance(value, list) and (len(line) > _WIDTH or any(isinstance(item, dict) for item in value)):
        yield f"{margin}{head}["
        for item in value:
            yield from _format_value("", item, ",", margin + _INDENT)
        yield f"{margin}]{tail}"
    elif isinstance(value, dict) and len(line) > _WIDTH:
        yield f"{margin}{head}{{"
        yield from _format_members(value, margin + _INDENT)
        yield f"{margin}}}{tail}"
    else:
        yield line


def _format_inline(value: Any) -> str:
    if isinstance(value, dict):
        members = ", ".join(f"{key} = {_format_inline(member)}" for key, member in _sorted_items(value))
        return f"{{ {members} }}" if members else "{}"
    if isinstance(value, list):
        return f"[{', '.join(map(_format_inline, value))}]"
    text = _UNSAFE_GAP.sub(r"\\u0024{", orjson.dumps(value).decode())
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else rf"\U{ord(character):08x}" for character in text)
