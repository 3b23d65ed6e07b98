"""Reads JSON into the type that declares it: a `TypedDict`, with `weft.answers.marks`. Sans-IO.

As in Consul, `ServiceName`, `servicename` and `service_name` are the same field, null is absence, and an
absent field is its type's zero. Only a `NotRequired` field stays absent. An unknown key is refused, so a
misspelt security setting never falls back to its default.
"""

from collections.abc import Callable, Mapping
from functools import cache, cached_property, partial
from types import NoneType, UnionType
from typing import Any, Literal, Union, cast, get_args, get_origin, get_type_hints, is_typeddict

from ..answers import Duration, Schema
from ..answers.marks import (
    MAY_BE_EMPTY,
    MAY_BE_TINY,
    Between,
    Default,
    Limit,
    ReadBy,
    Reading,
    find,
    unwrap,
)
from ..kernel.durations import InvalidDuration, check_unitless, parse_duration_s
from ..kernel.errors import UsageError
from .json_body import INTEGER_MAX, LIST_ITEMS_MAX, TEXT_CHARS_MAX, Undecodable, decode_json, decode_object
from .json_fields import by_canonical_key, canonical_key, require_type

Reader = Callable[[Any, str], Any]
"""Takes a JSON value and its path. Returns the type's zero for null."""

_MUTABLE = (list, dict)
_ANY_INTEGER = Between(-INTEGER_MAX, INTEGER_MAX)


class RefusedField(UsageError):
    """Expected. A key that `Reading.refuses` names has a value."""


def read[T](kind: type[T], raw: object, path: str = "") -> T:
    """Raises Undecodable, RefusedField, and the errors of a `ReadBy`."""
    return cast(T, _reader(cast(Any, kind))(raw, path))


def read_body(hint: Any, body: bytes) -> Any:
    """Reads a request's body. Raises as `read`."""
    bare, marks = unwrap(hint)
    if bare is bytes:
        return body
    if MAY_BE_EMPTY in marks and not body.strip():
        return read(hint, None)
    if get_origin(bare) is not list:
        return read(hint, decode_object(body))
    if not isinstance(items := decode_json(body), list):
        raise Undecodable("the body must be a JSON list")
    return read(hint, items)


def seconds(duration: str | None, default_s: float = 0.0) -> float:
    """Converts a `Duration` that has been read."""
    return parse_duration_s(duration) if duration else default_s


def either(body: Mapping[str, Any], name: str, other: str, prefix: str = "") -> Any:
    """Returns a field that has two names. Raises Undecodable if both are set."""
    if body[name] and body[other]:
        raise Undecodable(f'unknown field "{prefix}{other}"')
    return body[name] or body[other]


@cache
def _reader(hint: Any) -> Reader:
    """Builds a type's reader at its first use, so that declarations do not slow the start of a process."""
    bare, marks = unwrap(hint)
    reader = _type_reader(bare, marks)
    if own := find(marks, ReadBy):
        reader = partial(_either, reader, own.read)
    if default := find(marks, Default):
        reader = partial(_either, lambda _raw, _path: default.value, reader)
    return reader


def _either(absent: Reader, present: Reader, raw: object, path: str) -> object:
    return absent(raw, path) if raw is None else present(raw, path)


def _type_reader(bare: Any, marks: tuple[Any, ...]) -> Reader:
    origin = get_origin(bare)
    arguments = get_args(bare)
    limit = find(marks, Limit) or Limit(TEXT_CHARS_MAX if bare is str else LIST_ITEMS_MAX)
    if is_typeddict(bare):
        return _ObjectReader(bare)
    if bare == Duration | int or (bare is str and find(marks, Schema) == Schema("duration")):
        return partial(_read_duration, MAY_BE_TINY in marks)
    if origin in (Union, UnionType):
        (present,) = (argument for argument in arguments if argument is not NoneType)
        return partial(_either, _read_any, _reader(present))
    if origin is Literal:
        return partial(_read_choice, arguments)
    if origin is list:
        return partial(_read_list, _reader(arguments[0]), is_typeddict(arguments[0]), limit)
    if origin is dict:
        return partial(_read_map, _reader(arguments[1]), arguments[1] is str, limit)
    if bare is str:
        return partial(_read_text, limit)
    if bare is int:
        return partial(_read_integer, find(marks, Between) or _ANY_INTEGER)
    plain: dict[Any, Reader] = {bool: _read_boolean, float: _read_number, Any: _read_any}
    return plain[bare]


class _ObjectReader:
    def __init__(self, kind: Any) -> None:
        self._options: Reading = getattr(kind, "reading", Reading())
        self._ignored = frozenset(map(canonical_key, self._options.ignores))
        self._refused = {canonical_key(name): name for name in self._options.refuses}
        self._hints = get_type_hints(kind, include_extras=True)
        self._filled = [name for name in self._hints if name in kind.__required_keys__]
        self._names = {canonical_key(name): name for name in self._hints if name not in self._options.lacks}
        self._readers: dict[str, Reader] = {}

    def __call__(self, raw: object, path: str) -> dict[str, object]:
        prefix = path and f"{path}."
        given = self._given(raw, path, prefix)
        values = {}
        for key, (spelling, value) in given.items():
            if key in self._refused:
                if value:
                    name = self._refused[key]
                    raise RefusedField(f"{prefix}{name}: {self._options.refuses[name]}")
            elif key in self._ignored:
                continue
            elif name := self._names.get(key, ""):
                values[name] = self._field(name)(value, prefix + name)
            elif not self._options.is_lenient:
                raise Undecodable(f'unknown field "{(prefix + spelling)[:200]}"')
        for name, zero in self._zeros:
            if name not in values:
                values[name] = self._field(name)(None, name) if isinstance(zero, _MUTABLE) else zero
        return values

    @cached_property
    def _zeros(self) -> list[tuple[str, object]]:
        return [(name, self._field(name)(None, name)) for name in self._filled]

    @staticmethod
    def _given(raw: object, path: str, prefix: str) -> dict[str, tuple[str, object]]:
        fields = _sized(raw, dict, path, LIST_ITEMS_MAX, "fields")
        return by_canonical_key(
            fields, lambda key: Undecodable(f"{prefix}{key[:100]} is written twice, with different values")
        )

    def _field(self, name: str) -> Reader:
        if name not in self._readers:
            self._readers[name] = _reader(self._hints[name])
        return self._readers[name]


def _sized(raw: object, kind: type[Any], path: str, maximum: int | None, unit: str) -> Any:
    value = require_type(raw, kind, Undecodable, path or "the body")
    if maximum is not None and len(value) > maximum:
        raise Undecodable(f"{path or 'the body'} has more than {maximum} {unit}")
    return value


def _read_list(item: Reader, has_objects: bool, limit: Limit, raw: object, path: str) -> list[object]:
    items = _sized(raw, list, path, limit.maximum, "items")
    if has_objects and None in items:
        raise Undecodable(f"{path}[{items.index(None)}] must be an object")
    return [item(value, f"{path}[{at}]") for at, value in enumerate(items)]


def _read_map(item: Reader, is_sorted: bool, limit: Limit, raw: object, path: str) -> dict[str, object]:
    pairs = _sized(raw, dict, path, limit.maximum, "entries")
    return {key: item(pairs[key], f"{path}.{key[:100]}") for key in (sorted(pairs) if is_sorted else pairs)}


def _read_text(limit: Limit, raw: object, path: str) -> str:
    text = raw if type(raw) is str else require_type(raw, str, Undecodable, path)
    if limit.maximum is not None and len(text) > limit.maximum:
        raise Undecodable(f"{path} is longer than {limit.maximum} characters")
    return text


def _read_choice(choices: tuple[str, ...], raw: object, path: str) -> str:
    if (text := require_type(raw, str, Undecodable, path)) not in choices:
        raise Undecodable(f"{path} must be one of {', '.join(filter(None, choices))}")
    return text


def _read_duration(may_be_tiny: bool, raw: object, path: str) -> str:
    """Takes a Go duration (`10s`) or an integer of nanoseconds. Returns the former, or ""."""
    try:
        if type(raw) is int and abs(raw) <= INTEGER_MAX:
            if not may_be_tiny:
                check_unitless(raw)
            raw = f"{raw}ns"
        if isinstance(raw, str | None):
            seconds(raw)
            return raw or ""
    except InvalidDuration as error:
        raise Undecodable(f"{path}: {error}") from None
    raise Undecodable(f"{path} must be a duration such as 10s")


def _read_integer(bounds: Between, raw: object, path: str) -> int:
    value = require_type(raw, int, Undecodable, path)
    if raw is None or bounds.minimum <= value <= bounds.maximum:
        return value
    if bounds is _ANY_INTEGER:
        raise Undecodable(f"{path} is out of range")
    raise Undecodable(f"{path} must be between {bounds.minimum} and {bounds.maximum}")


def _read_number(raw: object, path: str) -> float:
    if isinstance(raw, bool) or not isinstance(raw, int | float | None):
        raise Undecodable(f"{path} must be a number")
    return float(raw or 0)


def _read_boolean(raw: object, path: str) -> bool:
    return require_type(raw, bool, Undecodable, path)


def _read_any(raw: object, _path: str) -> object:
    return raw
