"""Parses exports in JSON or YAML.

YAML scalars stay text, so `1.10` and `on` keep their spelling. `Field` converts them where it needs a number.
"""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import yaml

from weft.kernel.errors import UsageError
from weft.kernel.text import describe_json_error

from .budget import DEPTH_MAX, child_values

FILE_BYTES_MAX = 32 * 1024 * 1024  # enough for the state of a large Terraform project
ALIASED_VALUES_MAX = 200_000  # the most values that one file's YAML aliases may expand to
CHARS_PER_VALUE = 100  # for that limit, a long string counts as one more value per this many characters
_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_NULLS = ("", "~", "null", "Null", "NULL")
_TYPO_HINTS = {
    "\t": "indent with spaces, not tabs",
    "\xa0": "replace the no-break space here or in the line above",
    "```": "remove the Markdown fence",
}
_NOT_BLANK = re.compile(r"\S")


class Document(NamedTuple):
    file: str
    value: Any
    chars: int = 0  # the file's length, divided by its number of documents


def parse(text: str, file: str) -> list[Document]:
    """Parses the JSON or YAML `text` of `file`, and returns its non-empty documents. Raises UsageError."""
    is_json = text.lstrip().startswith(("{", "[", "/")) and not file.lower().endswith((".yaml", ".yml"))
    try:
        values = list(_parse_json_stream(text) if is_json else _Yaml(text).documents())
        if is_too_deep(values):
            raise RecursionError
    except json.JSONDecodeError as error:
        raise UsageError(f"{file} {describe_json_error(error)}") from None
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        near = "".join(text.split("\n")[max(line - 2, 0) : line])
        reason = next((hint for slip, hint in _TYPO_HINTS.items() if slip in near), error.problem)
        raise UsageError(f"{file} is not valid YAML: line {line}: {reason}") from None
    except RecursionError:
        raise UsageError(f"{file}: nests more than {DEPTH_MAX} levels deep") from None
    except (yaml.YAMLError, ValueError) as error:
        raise UsageError(f"{file}: {error}") from None
    return [Document(file, value, len(text) // len(values)) for value in values if value is not None]


def is_too_deep(level: list[Any]) -> bool:
    for _ in range(DEPTH_MAX):
        level = list(child_values(level))
    return bool(level)


def _parse_json_stream(text: str) -> Iterator[Any]:
    """Yields each JSON document in `text`. There may be several, if outputs were appended with `>>`."""
    decoder = json.JSONDecoder(object_pairs_hook=_build_mapping)
    at = 0
    while start := _NOT_BLANK.search(text, at):
        value, at = decoder.raw_decode(text, start.start())
        json.dumps(value, ensure_ascii=False).encode()  # raises ValueError for an unpaired surrogate
        yield value


def _build_mapping(pairs: Iterable[tuple[Any, Any]]) -> dict[str, Any]:
    mapping: dict[str, Any] = {}
    for key, value in pairs:
        if not isinstance(key, str):
            raise ValueError("a mapping key is not a string; render the file first if it is a template")
        if key in mapping and mapping[key] != value:
            raise ValueError(f"the key {key[:80]!r} appears twice in one object; keep one")
        mapping[key] = value
    return mapping


class _Yaml:
    """Builds values from YAML parser events, because PyYAML's loaders limit neither depth nor aliases."""

    def __init__(self, text: str) -> None:
        self._events: Iterator[Any] = yaml.parse(text, _LOADER)
        self._anchors: dict[str, tuple[Any, int]] = {}  # the value, and the number of values in it
        self._written = 0
        self._aliased = 0

    def documents(self) -> Iterator[Any]:
        return (self._read_value(event) for event in self._events if isinstance(event, yaml.NodeEvent))

    def _read_value(self, event: Any) -> Any:
        if isinstance(event, yaml.AliasEvent):
            return self._resolve_alias(str(event.anchor))
        before = self._written + self._aliased
        self._written += 1 + (len(getattr(event, "value", "")) + len(event.tag or "")) // CHARS_PER_VALUE
        value = self._read_untagged(event)
        if event.tag and event.tag.startswith("!") and (name := event.tag[1:]):  # CloudFormation's short form
            value = {name if name in ("Ref", "Condition") else f"Fn::{name}": value}
        if event.anchor:
            self._anchors[event.anchor] = value, self._written + self._aliased - before
        return value

    def _read_untagged(self, event: Any) -> Any:
        if isinstance(event, yaml.ScalarEvent):
            return None if not event.style and event.value in _NULLS else event.value
        children = []
        while not isinstance(child := next(self._events), yaml.CollectionEndEvent):
            children.append(self._read_value(child))
        if isinstance(event, yaml.SequenceStartEvent):
            return children
        mapping = _build_mapping(zip(children[::2], children[1::2], strict=True))
        bases = mapping.pop("<<", [])
        if not isinstance(bases, list):
            bases = [bases]
        merged: dict[str, Any] = {}
        for base in reversed(bases):
            if not isinstance(base, dict):
                raise ValueError(f"line {event.start_mark.line + 1}: merge key << must refer to a mapping")
            merged |= base
        return merged | mapping

    def _resolve_alias(self, anchor: str) -> Any:
        if anchor not in self._anchors:
            raise ValueError(f"the alias *{anchor[:80]} has no anchor; put it in quotes if it is text")
        value, size = self._anchors[anchor]
        self._aliased += size
        if self._aliased > ALIASED_VALUES_MAX:
            raise ValueError(f"aliases expand to more than {ALIASED_VALUES_MAX} values; split the file")
        return value
